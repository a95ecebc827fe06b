//! The snapshot image of an app: a header and the state as CBOR. See docs/formats/app.md.
//!
//! These functions recurse over the state, so they need a large stack.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use ciborium_ll::Header;
use paxos_core::ids::LogClock;
use serde::{Serialize, de::DeserializeOwned};

use super::App;
use crate::types::codec::cbor::{self, item::Item, loss};

const MAGIC: [u8; 8] = *b"PAXOSAPP";
const VERSION: u16 = 1;
/// Magic, version and clock.
pub(crate) const HEADER_LEN: usize = 18;
/// The first bytes of an array and a map whose length takes eight bytes. Earlier releases of this
/// library read that form but never write it, so it marks an image as protected against dropped
/// fields.
const PROTECTED_ARRAY: u8 = 0x9b;
const PROTECTED_MAP: u8 = 0xbb;

/// The nesting limit for making an image. Restoring allows twenty times as much, so that a build
/// with larger stack frames can read it.
pub(super) const NESTING_MAX: usize = cbor::STORED_NESTING_MAX / 20;

fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(crate) fn encode<A: App>(state: &A, clock: LogClock) -> io::Result<Vec<u8>> {
    encode_into(Vec::new(), state, clock)
}

/// Like [`encode`], into the memory of an empty buffer.
pub(super) fn encode_into<A: App>(
    mut image: Vec<u8>,
    state: &A,
    clock: LogClock,
) -> io::Result<Vec<u8>> {
    image.put_slice(&MAGIC);
    image.put_u16_le(VERSION);
    image.put_u64_le(clock.millis());
    cbor::append(state, NESTING_MAX, &mut image).map_err(invalid)?;
    Ok(image)
}

/// Returns the two parts of the image to store for a result of [`encode`]. The length of the
/// outermost array or map is rewritten in eight bytes.
#[expect(clippy::big_endian_bytes, reason = "CBOR is big-endian")]
pub(super) fn protect(image: &Bytes) -> [Bytes; 2] {
    let state = Item(&image[HEADER_LEN..]);
    let (Header::Array(declared) | Header::Map(declared)) = state.header() else {
        return [image.clone(), Bytes::new()];
    };
    let is_map = matches!(state.header(), Header::Map(_));
    let len = declared.unwrap_or_else(|| state.children().count() / if is_map { 2 } else { 1 });

    let mut head = image[..HEADER_LEN].to_vec();
    head.push(if is_map { PROTECTED_MAP } else { PROTECTED_ARRAY });
    head.extend((len as u64).to_be_bytes());

    let body_start = image.len() - state.body().len();
    // An indefinite length has an end marker.
    let body_end = image.len() - usize::from(declared.is_none());
    [head.into(), image.slice(body_start..body_end)]
}

/// Checks that the result of [`encode`] restores the state that it was made from.
pub(super) fn verify<A: App>(image: &[u8]) -> io::Result<()> {
    cbor::verify::<A>(&image[HEADER_LEN..], NESTING_MAX).map_err(invalid)
}

/// Verifies the result of [`encode`], and returns the image to store.
#[cfg(any(test, feature = "sim"))]
pub(crate) fn finish<A: App>(image: Vec<u8>) -> io::Result<Bytes> {
    verify::<A>(&image)?;
    Ok(protect(&image.into()).concat().into())
}

/// Restores a state. It may lack only the data of `drop_fields` and [`App::REMOVED_FIELDS`].
pub(crate) fn decode<A: App>(image: &[u8], drop_fields: &[String]) -> io::Result<(A, LogClock)> {
    decode_as(image, &droppable::<A>(drop_fields))
}

/// Returns the clock of the image that begins with `start`, if it is an app's.
#[cfg(feature = "tables")]
pub(crate) fn clock(start: &[u8]) -> Option<LogClock> {
    let millis = start.get(..HEADER_LEN)?.strip_prefix(&MAGIC)?.last_chunk()?;
    Some(LogClock::from_millis(u64::from_le_bytes(*millis)))
}

/// Returns the CBOR in an image, if that is an app's and of this version.
pub(crate) fn state(image: &[u8]) -> Option<&[u8]> {
    image.strip_prefix(&MAGIC)?.strip_prefix(&VERSION.to_le_bytes())?;
    image.get(HEADER_LEN..)
}

/// Restores a state of any type. It may lack only the data of the `allowed` fields.
pub(crate) fn decode_as<T: Serialize + DeserializeOwned>(
    image: &[u8],
    allowed: &[String],
) -> io::Result<(T, LogClock)> {
    let Some(mut rest) = image.strip_prefix(&MAGIC).filter(|_| image.len() >= HEADER_LEN) else {
        return Err(invalid(
            "the snapshot was not made by an `App`; run the program that created this cluster",
        ));
    };
    let version = rest.get_u16_le();
    let clock = LogClock::from_millis(rest.get_u64_le());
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
    check_dropped(rest, &state, allowed)?;
    Ok((state, clock))
}

/// Returns the names of the fields whose data may be dropped.
pub(super) fn droppable<A: App>(drop_fields: &[String]) -> Vec<String> {
    let mut allowed = drop_fields.to_vec();
    allowed.extend(A::REMOVED_FIELDS.iter().map(|name| (*name).to_owned()));
    allowed
}

fn check_dropped<T: Serialize + DeserializeOwned>(
    encoded: &[u8],
    state: &T,
    allowed: &[String],
) -> io::Result<()> {
    if cbor::has_content_of(state, encoded, cbor::STORED_NESTING_MAX) {
        return Ok(());
    }

    let losses = loss::dropped(encoded, state, allowed, cbor::STORED_NESTING_MAX);
    let losses = losses.map_err(invalid)?;
    if losses.is_empty() {
        return Ok(());
    }

    let paths = losses.iter().map(|loss| format!("`{}`", loss.path)).collect::<Vec<_>>().join(", ");
    if !matches!(encoded.first(), Some(&(PROTECTED_ARRAY | PROTECTED_MAP))) {
        // The program may have removed these fields when that needed no declaration.
        tracing::warn!(
            "dropping {paths} from a snapshot: this release's state has no place for it"
        );
        return Ok(());
    }
    let names: Vec<_> = losses.iter().map(|loss| &loss.name).collect();
    Err(invalid(format!(
        "it holds data in {paths} that this release would drop; give a renamed field \
         `#[serde(alias)]`, or, to delete the data, list {names:?} in `App::REMOVED_FIELDS` or in \
         the setting `drop_fields` (PAXOS_DROP_FIELDS)"
    )))
}

#[cfg(test)]
pub(super) mod tests;
