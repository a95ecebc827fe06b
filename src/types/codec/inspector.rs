//! What the compatibility check needs to know about a command type. Only the CBOR codec provides it.

use core::fmt;
use std::collections::BTreeSet;

use super::{CodecError, Encoded};

/// Decodes a command, and also returns whether decoding may have ignored a part of it.
type Decode<C> = fn(Encoded<'_>) -> Result<(C, bool), CodecError>;

/// Functions that examine commands of type `C`.
pub struct Inspector<C> {
    pub(crate) schema: Schema,
    pub(crate) decode: Decode<C>,
    /// Returns whether all of the command's [`Outline::shapes`] are in the sorted list.
    pub(crate) has_shapes_in: fn(&C, &[u64]) -> bool,
}

impl<C> fmt::Debug for Inspector<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inspector").finish_non_exhaustive()
    }
}

/// The functions of an [`Inspector`] that work on bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema {
    /// Hashes the fields, variants and primitive types that the command type reads.
    pub(crate) fingerprint: fn() -> u64,
    /// Returns how many bytes are read before decoding ends or fails.
    pub(crate) bytes_read: fn(&[u8]) -> usize,
    /// Decodes a command and encodes it again.
    pub(crate) reencode: fn(&[u8]) -> Result<Reencoded, CodecError>,
}

/// A command as this release understands it.
#[derive(Debug)]
pub(crate) struct Reencoded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) outline: Outline,
}

/// The parts of a command that come from its type and not from its data.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// The names of fields and variants.
    pub(crate) names: BTreeSet<String>,
    /// The names that select the variant of a tagged enum.
    pub(crate) tags: BTreeSet<String>,
    /// A hash for each pair of a field or variant and the class of its value, such as "negative,
    /// 16 bits".
    pub(crate) shapes: BTreeSet<u64>,
}

/// Adds a number to a hash. Hashes are stored, so this function must not change.
#[inline]
pub(crate) fn mix(hash: u64, number: u64) -> u64 {
    (hash.rotate_left(23) ^ number).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Adds bytes to a hash.
#[inline]
pub(crate) fn mix_bytes(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(mix(hash, bytes.len() as u64), |hash, byte| mix(hash, u64::from(*byte)))
}
