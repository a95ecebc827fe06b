//! Postcard with the checks that make a value arrive as it was sent.
//!
//! Postcard stores neither names nor types, so a field or variant that only one of `Serialize` and
//! `Deserialize` knows shifts everything after it, and the result may still decode.

use core::any::type_name;
use std::borrow::Cow;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::CodecError;
use super::limits::{Fault, Limits};
use super::reader;
use super::shape::{self, Shape};
use super::short_lived;

/// Values up to this size are encoded on the stack.
const SHORT_LEN: usize = 256;
/// Values up to this size are encoded there at a second attempt.
const MEDIUM_LEN: usize = 2048;

/// Encodes `value`, if the bytes decode to the same fields and variants.
pub(crate) fn encode_to_bytes<T>(value: &T, limits: Limits) -> Result<Bytes, CodecError>
where
    T: Serialize + DeserializeOwned,
{
    let check = |bytes: &[u8], shape| verify::<T>(bytes, shape, limits);
    write(value, limits, check, into_bytes)
}

/// Like [`encode_to_bytes`], for bytes that are [`short_lived`].
pub(crate) fn encode_short_lived<T>(value: &T, limits: Limits) -> Result<Bytes, CodecError>
where
    T: Serialize + DeserializeOwned,
{
    let check = |bytes: &[u8], shape| verify::<T>(bytes, shape, limits);
    write(value, limits, check, into_short_lived)
}

/// Like [`encode_to_bytes`], but appends to `out`.
pub(crate) fn encode_to_vec<T: Serialize + DeserializeOwned>(
    value: &T,
    limits: Limits,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let check = |bytes: &[u8], shape| verify::<T>(bytes, shape, limits);
    write(value, limits, check, |bytes| out.extend_from_slice(&bytes))
}

/// Encodes a value that cannot be decoded here: a query, or an answer. Its bytes are [`short_lived`].
pub(crate) fn encode_one_way<T: Serialize>(value: &T, limits: Limits) -> Result<Bytes, CodecError> {
    write(value, limits, |_, _| Ok(()), into_short_lived)
}

/// Encodes a reply for [`decode_kept`]. Every replica keeps every reply and few are read again, so
/// this makes only the checks that need the original value.
pub(crate) fn encode_kept<T: Serialize + DeserializeOwned>(
    value: &T,
    limits: Limits,
    keep: impl FnOnce(&[u8]),
) -> Result<(), CodecError> {
    let check = |bytes: &[u8], shape: Shape| {
        if shape.has_numbered_fields { verify::<T>(bytes, shape, limits) } else { Ok(()) }
    };
    write(value, limits, check, |bytes| keep(&bytes))
}

/// Decodes a reply from the session table, without limits. `None` if it is not the reply that was
/// kept.
pub(crate) fn decode_kept<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    reader::read_unlimited(bytes).ok().filter(|value| encodes_to(value, bytes))
}

/// Decodes all of `bytes`, within `limits` if there are any.
pub(crate) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    limits: Option<Limits>,
) -> Result<T, CodecError> {
    let value = match limits {
        Some(limits) => reader::read(bytes, limits).map(|(value, _)| value),
        None => reader::read_unlimited(bytes),
    };
    value.map_err(|fault| CodecError(format!("cannot decode `{}`: {fault}", type_name::<T>())))
}

fn into_bytes(bytes: Cow<'_, [u8]>) -> Bytes {
    bytes.into_owned().into()
}

fn into_short_lived(bytes: Cow<'_, [u8]>) -> Bytes {
    short_lived::copy(&bytes).unwrap_or_else(|| into_bytes(bytes))
}

fn write<T: Serialize, R>(
    value: &T,
    limits: Limits,
    check: impl FnOnce(&[u8], Shape) -> Result<(), Fault>,
    then: impl FnOnce(Cow<'_, [u8]>) -> R,
) -> Result<R, CodecError> {
    let refuse = |fault| CodecError(format!("cannot encode `{}`: {fault}", type_name::<T>()));
    let shape = shape::of(value, limits).map_err(refuse)?;
    let mut short = [0; SHORT_LEN];
    let mut medium;
    let output = if let Ok(bytes) = postcard::to_slice(value, &mut short) {
        Cow::Borrowed(&*bytes)
    } else {
        // Only now, so that short values do not pay for the zeros.
        medium = [0; MEDIUM_LEN];
        match postcard::to_slice(value, &mut medium) {
            Ok(bytes) => Cow::Borrowed(&*bytes),
            Err(_) => Cow::Owned(postcard::to_vec(value).map_err(Fault::new).map_err(refuse)?),
        }
    };
    check(&output, shape).map_err(refuse)?;
    Ok(then(output))
}

/// Checks that `bytes`, encoded from a value of shape `written`, decode to the same shape.
fn verify<T>(bytes: &[u8], written: Shape, limits: Limits) -> Result<(), Fault>
where
    T: Serialize + DeserializeOwned,
{
    let (copy, fields_read) = reader::read::<T>(bytes, limits)?;
    if fields_read == written.fields && written.variants == 0 {
        return Ok(());
    }

    let reread = shape::of(&copy, limits);
    // `alias` and `rename` make the names differ harmlessly; then the bytes decide.
    let same_fields = fields_read == written.fields
        || reread.as_ref().is_ok_and(|shape| shape.fields == written.fields)
            && encodes_to(&copy, bytes);
    if !same_fields {
        return Err(Fault::new(
            "it would be decoded as a different value, because the fields written are not the \
             fields read; remove `skip_serializing_if`, and replace `skip_serializing` or \
             `skip_deserializing` with `skip`",
        ));
    }

    if reread?.variants != written.variants {
        return Err(Fault::new(
            "it would be decoded as a different enum variant; move variants marked `skip` or \
             `skip_deserializing` to the end of their enum",
        ));
    }
    Ok(())
}

/// Returns whether `value` encodes to `bytes` in any order: two equal hash maps iterate
/// differently.
fn encodes_to<T: Serialize>(value: &T, bytes: &[u8]) -> bool {
    let histogram = |bytes: &[u8]| {
        let mut counts = [0_usize; 256];
        for byte in bytes {
            counts[usize::from(*byte)] += 1;
        }
        counts
    };
    postcard::to_vec(value)
        .is_ok_and(|again| again == bytes || histogram(&again) == histogram(bytes))
}
