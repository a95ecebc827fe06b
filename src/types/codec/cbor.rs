//! [`Cbor`], the self-describing codec. See docs/formats/app.md for the encoding.
//!
//! # Invariants
//!
//! - Every traversal is bounded in depth and stack use.
//! - Bytes that [`encode`] returns have been decoded once, to a value that encodes alike.

mod byte_sequence;
mod comparison;
pub(crate) mod diff;
pub(crate) mod digest;
pub(crate) mod fields;
pub(crate) mod fingerprint;
pub(crate) mod inspect;
pub(crate) mod item;
pub(crate) mod json;
pub(crate) mod loss;
pub(crate) mod named;
mod outline;
mod reader;
pub(crate) mod scratch;
#[cfg(feature = "tables")]
pub(crate) mod stored;
mod writer;

use core::any::type_name;
use core::fmt;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::comparison::has_content_of;
use self::comparison::has_parts_of;
use self::item::Item;
use self::writer::Form;
use super::limits::{Fault, Guard};
use super::{CodecError, CommandCodec, DEFAULT_NESTING_MAX, Encoded, Inspector, short_lived};

/// The nesting limit for stored values. It fits the stack of [`crate::runtime::wire::replay::Stack::Large`].
pub(crate) const STORED_NESTING_MAX: usize = 160_000;

/// The CBOR tag of a `Some` whose content is null: "Some" in ASCII.
const SOME_TAG: u64 = 0x536f_6d65;

/// Messages can quote the input, so they are cut off after this many characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// A codec that stores the names of fields and variants: serde through CBOR (RFC 8949). It is the
/// codec of [`crate::App`].
///
/// A later release still reads its commands after it has:
///
/// - added or reordered variants, or reordered named fields;
/// - added a field that is an `Option` or has `#[serde(default)]`, or removed one;
/// - renamed a variant or field, and kept the old name as `#[serde(alias)]`;
/// - changed an integer's type to one that holds the stored values, or `T` to `Option<T>`.
///
/// `tag`, `untagged`, `flatten`, `skip_serializing_if`, `serde_json::Value`, nested options and
/// maps with any key type work. A `Vec<u8>` in a command is written as a byte string. Inside `tag`,
/// `untagged` and `flatten`, and in replies and states, it takes up to two bytes per element; use
/// [`Bytes`] or `serde_bytes` there. They read both forms, which a field that moves there needs.
///
/// Encoding fails, with the cause, if the bytes would not decode, or would decode to a value that
/// serializes differently, apart from text that its type normalizes. It also fails beyond
/// [`DEFAULT_NESTING_MAX`] levels of nesting. Inside `serde_json::Value`, `tag`, `untagged` and
/// `flatten`, each level counts as eight.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cbor;

impl<C: Serialize + DeserializeOwned> CommandCodec<C> for Cbor {
    fn encode(&self, command: &C) -> Result<Bytes, CodecError> {
        encode(command).map(Bytes::from)
    }

    fn encode_to(&self, command: &C, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        if append_compact(command, out).is_some() {
            return Ok(());
        }

        out.truncate(start);
        encode_plain(command).map(|bytes| out.extend_from_slice(&bytes))
    }

    fn encode_short_lived(&self, command: &C) -> Result<Bytes, CodecError> {
        let take = |buffer: &mut Vec<u8>| {
            short_lived::copy(buffer).unwrap_or_else(|| scratch::take(buffer).into())
        };
        encode_compact(command, take).map_or_else(|| encode_plain(command).map(Bytes::from), Ok)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<C, CodecError> {
        decode(&bytes, bytes.nesting_max().unwrap_or(STORED_NESTING_MAX))
    }

    fn check(&self, encoded: Encoded<'_>) -> Result<(), CodecError> {
        decode::<C>(&encoded, DEFAULT_NESTING_MAX).map(drop)
    }

    fn encode_includes_check(&self) -> bool {
        true
    }

    fn inspector(&self) -> Option<Inspector<C>> {
        Some(inspect::inspector())
    }
}

/// Encodes `value` within the default nesting limit, and reads it back.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, CodecError> {
    encode_compact(value, scratch::take).map_or_else(|| encode_plain(value), Ok)
}

/// Encodes a value that [`encode_compact`] refuses, and reads it back.
fn encode_plain<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, CodecError> {
    let bytes = encode_one_way(value)?;
    verify::<T>(&bytes, DEFAULT_NESTING_MAX)?;
    Ok(bytes)
}

/// Like [`append_compact`], with a buffer whose content `take` returns.
fn encode_compact<T: Serialize + DeserializeOwned, B>(
    value: &T,
    take: impl FnOnce(&mut Vec<u8>) -> B,
) -> Option<B> {
    scratch::with(|buffer| append_compact(value, buffer).map(|()| take(buffer)))
}

/// Encodes `value` with byte strings for its sequences of bytes. Returns `None` unless that reads
/// back as a value with the same encoding, in any order.
fn append_compact<T: Serialize + DeserializeOwned>(value: &T, out: &mut Vec<u8>) -> Option<()> {
    let write = |value: &T, out: &mut Vec<u8>| {
        writer::write_in_form(value, Form::ByteString, DEFAULT_NESTING_MAX, out).ok()
    };
    let start = out.len();
    let form = write(value, out)?;
    let bytes = &out[start..];

    let (copy, fidelity) = reader::read_with_fidelity::<T>(bytes, DEFAULT_NESTING_MAX).ok()?;
    // An untagged enum could take the byte string for another variant.
    if form == Form::ByteString && fidelity.has_untyped_bytes {
        return None;
    }
    if has_parts_of(&copy, bytes, Form::ByteString, DEFAULT_NESTING_MAX).ok()? {
        return Some(());
    }

    let mut rewritten = Vec::new();
    write(&copy, &mut rewritten)?;
    (Histogram::of(bytes) == Histogram::of(&rewritten)).then_some(())
}

/// Encodes `value` within the default nesting limit.
pub(crate) fn encode_one_way<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    scratch::with(|buffer| {
        append(value, DEFAULT_NESTING_MAX, buffer).map(|()| scratch::take(buffer))
    })
}

/// The longest encoding that a [`Compact`] holds without an allocation.
const INLINE_BYTES_MAX: usize = 30;

/// An encoding that is usually very short.
#[derive(Clone)]
pub(crate) enum Compact {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Allocated(Vec<u8>),
}

impl Compact {
    /// Like [`encode_one_way`].
    pub(crate) fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        scratch::with(|buffer| {
            append(value, DEFAULT_NESTING_MAX, buffer).map(|()| Self::take(buffer))
        })
    }

    fn take(buffer: &mut Vec<u8>) -> Self {
        let mut bytes = [0; INLINE_BYTES_MAX];
        let Some(prefix) = bytes.get_mut(..buffer.len()) else {
            return Self::Allocated(scratch::take(buffer));
        };

        prefix.copy_from_slice(buffer);
        Self::Inline { len: buffer.len() as u8, bytes }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Allocated(bytes) => bytes,
        }
    }
}

/// Appends the encoding of `value` to `out`, without reading it back.
pub(crate) fn append<T: Serialize>(
    value: &T,
    nesting_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let start = out.len();
    writer::write(value, nesting_max, &mut *out).map_err(|fault| {
        // Stands for the value that failed.
        out.push(0);
        error::<T>("encode", Item(&out[start..]).locate(fault, out.len() - start))
    })
}

/// Decodes all of `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    nesting_max: usize,
) -> Result<T, CodecError> {
    reader::read(bytes, nesting_max).map_err(|fault| error::<T>("decode", fault))
}

/// Checks that freshly encoded `bytes` decode to a value with the same encoding, in any order: two
/// equal hash maps iterate differently. A type may normalize a text, such as `-0` to `0`.
pub(crate) fn verify<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    nesting_max: usize,
) -> Result<(), CodecError> {
    let refuse = |why: fmt::Arguments<'_>| error::<T>("encode", why);
    let copy: T = reader::read(bytes, nesting_max)
        .map_err(|fault| refuse(format_args!("it could not be decoded again: {fault}")))?;

    let has_same_parts = has_parts_of(&copy, bytes, Form::Array, nesting_max);
    if !has_same_parts.map_err(|fault| error::<T>("encode", fault))?
        && let Some(path) = loss::altered(bytes, copy, nesting_max)?
    {
        return Err(refuse(format_args!(
            "`{path}` would be decoded as a different value; make its `Deserialize` read what its \
             `Serialize` writes, and mark a cache `skip` instead of `skip_deserializing`"
        )));
    }
    Ok(())
}

/// The number of occurrences of each byte value.
#[derive(PartialEq)]
struct Histogram([usize; 256]);

impl Histogram {
    fn of(bytes: &[u8]) -> Self {
        let mut counts = [0; 256];
        for byte in bytes {
            counts[usize::from(*byte)] += 1;
        }
        Self(counts)
    }
}

/// Fails if the traversal exceeded its limit. The guard's own message suggests a postcard option.
fn check_nesting(guard: Guard, nesting_max: usize) -> Result<(), Fault> {
    guard.finish().map_err(|_| {
        Fault::new(format_args!(
            "it is nested too deeply for the limit of {nesting_max} levels; flatten it, for \
             example into a list whose items refer to each other by index"
        ))
    })
}

#[cold]
fn error<T>(verb: &str, why: impl fmt::Display) -> CodecError {
    let mut message = format!("cannot {verb} `{}`: ", type_name::<T>());
    for character in why.to_string().chars().take(MESSAGE_CHARS_MAX) {
        if character.is_control() {
            message.extend(character.escape_default());
        } else {
            message.push(character);
        }
    }
    CodecError(message)
}

#[cfg(test)]
mod tests;
