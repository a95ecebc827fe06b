//! The [`Inspector`] of commands in CBOR.

use std::panic::catch_unwind;

use serde::{Serialize, de::DeserializeOwned};

use super::reader::Fidelity;
use super::{STORED_NESTING_MAX, error, fingerprint, outline, reader};
use crate::types::codec::inspector::{Inspector, Reencoded, Schema};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

pub(super) fn inspector<C: Serialize + DeserializeOwned>() -> Inspector<C> {
    Inspector {
        schema: schema::<C>(),
        decode: |bytes| decode(&bytes, bytes.nesting_max().unwrap_or(STORED_NESTING_MAX)),
        has_shapes_in: outline::has_shapes_in::<C>,
    }
}

pub(crate) fn schema<C: Serialize + DeserializeOwned>() -> Schema {
    Schema {
        fingerprint: fingerprint::of::<C>,
        bytes_read: bytes_read::<C>,
        reencode: reencode::<C>,
    }
}

/// Also returns whether decoding may have ignored a part of the bytes.
pub(crate) fn decode<C: Serialize + DeserializeOwned>(
    bytes: &[u8],
    nesting_max: usize,
) -> Result<(C, bool), CodecError> {
    let read = reader::read_with_fidelity(bytes, nesting_max);
    let (command, fidelity) = read.map_err(|fault| error::<C>("decode", fault))?;

    let Fidelity { has_loss, is_buffered, text_sum, .. } = fidelity;
    let may_have_loss = has_loss || is_buffered && outline::text_sum(&command) != Some(text_sum);
    Ok((command, may_have_loss))
}

fn bytes_read<C: DeserializeOwned>(bytes: &[u8]) -> usize {
    catch_unwind(|| reader::bytes_read::<C>(bytes, DEFAULT_NESTING_MAX)).unwrap_or(0)
}

/// The bytes may be edited or come from another release, so the type may not expect them.
fn reencode<C: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Reencoded, CodecError> {
    let reencoded = catch_unwind(|| {
        let command: C = super::decode(bytes, DEFAULT_NESTING_MAX)?;
        let bytes = super::encode_compact(&command, super::scratch::take)
            .map_or_else(|| super::encode_one_way(&command), Ok)?;
        let outline = outline::of(&command).map_err(|fault| error::<C>("encode", fault))?;
        Ok(Reencoded { bytes, outline })
    });
    reencoded.unwrap_or_else(|_| Err(error::<C>("decode", "its serde implementation panicked")))
}
