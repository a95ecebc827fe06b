//! The snapshot image of an app: a header and the state as CBOR. See docs/formats/app.md.
//!
//! These functions recurse over the state, so they need a large stack.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use paxos_core::ids::LogClock;

use super::App;
use crate::codec::cbor;

const MAGIC: [u8; 8] = *b"PAXOSAPP";
const VERSION: u16 = 1;
/// Magic, version and clock.
const HEADER_LEN: usize = 18;

/// The nesting limit for making an image. Restoring allows twenty times as much, so that a build
/// with larger stack frames can read it.
pub(super) const NESTING_MAX: usize = cbor::STORED_NESTING_MAX / 20;

fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(super) fn encode<A: App>(state: &A, clock: LogClock) -> io::Result<Bytes> {
    let mut image = MAGIC.to_vec();
    image.put_u16_le(VERSION);
    image.put_u64_le(clock.millis());
    cbor::append(state, NESTING_MAX, &mut image).map_err(invalid)?;
    Ok(image.into())
}

/// Checks that the result of [`encode`] restores the state that it was made from.
pub(super) fn verify<A: App>(image: &[u8]) -> io::Result<()> {
    cbor::verify::<A>(&image[HEADER_LEN..], NESTING_MAX).map_err(invalid)
}

pub(super) fn decode<A: App>(image: &[u8]) -> io::Result<(A, LogClock)> {
    let Some(mut rest) = image.strip_prefix(&MAGIC).filter(|_| image.len() >= HEADER_LEN) else {
        return Err(invalid(
            "the snapshot was not made by an `App`; run the program that created this cluster",
        ));
    };
    let (version, clock) = (rest.get_u16_le(), LogClock::from_millis(rest.get_u64_le()));
    if version != VERSION {
        return Err(invalid(format!(
            "the app's snapshot has version {version}, but this release reads {VERSION}; upgrade it"
        )));
    }
    let state = cbor::decode(rest, cbor::STORED_NESTING_MAX).map_err(|error| {
        invalid(format!(
            "{error}; if the type has changed, give new fields `#[serde(default)]` and renamed \
             ones `#[serde(alias)]`"
        ))
    })?;
    Ok((state, clock))
}
