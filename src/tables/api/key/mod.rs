//! The encoding of keys, whose bytes sort as `#[derive(Ord)]` sorts the keys. See
//! docs/formats/tables.md.
//!
//! # Invariants
//!
//! - No key is a prefix of another of its type, and no value starts with [`END`] or [`PAST`].

#![expect(clippy::big_endian_bytes, reason = "only big-endian numbers sort as their bytes do")]

mod amount;
mod borrowed;
mod reader;
mod timestamp;
mod writer;

use serde::de::value::Error;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::amount::with_amounts_as_text;
pub use self::amount::{Amount, ParseAmountError};
pub use self::borrowed::{Borrowed, Borrows, Element, TextPrefix};
pub(crate) use self::reader::{decode, decode_start, describe, describe_as_amounts};
pub use self::timestamp::Timestamp;
pub(crate) use self::writer::append;
use crate::types::codec::cbor::scratch;

const END: u8 = 0;
const NULL: u8 = 1;
const SOME: u8 = 2;
const FALSE: u8 = 3;
const TRUE: u8 = 4;
const TEXT: u8 = 5;
const BYTES: u8 = 6;
const SEQUENCE: u8 = 7;
const FLOAT: u8 = 8;
const VARIANT: u8 = 9;
/// Other integers have tags below and above these two, by their number of bytes.
const MINUS_ONE: u8 = 0x1f;
const ZERO: u8 = 0x20;
/// Sorts after every continuation of a key. In a string it follows each zero byte.
pub(crate) const PAST: u8 = 0xff;
/// The bytes after the last character of a string.
pub(crate) const TEXT_END_BYTES: usize = 2;
const SIGN: u64 = 1 << 63;

/// The key of a [`Table`](crate::tables::Table): a number, string, byte string, option, sequence, tuple,
/// struct or enum. It must not hold a map, or use `flatten`, `tag` or `skip_serializing_if`.
///
/// Scans follow the key's `Ord`. They are fast if that is the order which `#[derive(Ord)]` gives to
/// what the key serializes. Any other, such as that of `Reverse`, or of a time or a decimal that
/// serializes as text, makes each scan read and sort keys: take a [`Timestamp`] or an [`Amount`]
/// instead, and `rev` for a descending order. Keys that serialize differently are different keys.
pub trait Key: Ord + Serialize + DeserializeOwned + 'static {}

impl<K: Ord + Serialize + DeserializeOwned + 'static> Key for K {}

/// A type that stands for the key `K`: `K` itself, `str` for `String`, or a [`Borrowed`] tuple.
pub trait AsKey<K>: Serialize {}

impl<K: Key> AsKey<K> for K {}
impl AsKey<String> for str {}

/// The first elements of the key `K`. Implement it for the first field of a struct that is a key.
pub trait Prefix<K>: Serialize {}

impl<A: Key, B> Prefix<(A, B)> for A {}
impl<A: Key, B, C> Prefix<(A, B, C)> for A {}
impl<A: Key, B, C, D> Prefix<(A, B, C, D)> for A {}
impl<A: Key, B: Key, C> Prefix<(A, B, C)> for (A, B) {}
impl<A: Key, B: Key, C, D> Prefix<(A, B, C, D)> for (A, B) {}
impl<A: Key, B: Key, C: Key, D> Prefix<(A, B, C, D)> for (A, B, C) {}
impl<B> Prefix<(String, B)> for str {}
impl<B, C> Prefix<(String, B, C)> for str {}
impl<B, C, D> Prefix<(String, B, C, D)> for str {}

/// Checks that `K` reads `bytes` as a key with the same encoding and the same names.
pub(crate) fn verify<K: Key>(bytes: &[u8], names: u32) -> Result<(), Error> {
    let key = decode::<K>(bytes)?;
    let is_same = scratch::with(|rewritten| {
        append(&key, rewritten).map(|found| found == names && rewritten[..] == *bytes)
    });
    if is_same? {
        return Ok(());
    }
    Err(serde::de::Error::custom("its types, fields or variants are not those that were written"))
}
