//! Command serialization: the [`CommandCodec`] trait and its default, [`Postcard`].
//!
//! The protocol treats commands as opaque bytes. Every replica, in every release that shares a
//! cluster, must decode them to the same command. A node stops at a command that it cannot decode,
//! because applying anything else would make replicas diverge.

#[cfg(feature = "service")]
pub(crate) mod cbor;
pub(crate) mod checked;
pub(crate) mod inspector;
mod limits;
#[cfg(feature = "service")]
pub(crate) mod program;
mod reader;
mod shape;
pub(crate) mod short_lived;

use core::fmt;
use core::ops::{Deref, RangeBounds};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

#[cfg(feature = "service")]
pub use self::cbor::Cbor;
#[doc(hidden)]
pub use self::inspector::Inspector;
pub use self::limits::DEFAULT_NESTING_MAX;
pub(crate) use self::limits::Limits;

/// Encodes commands on the caller's task and decodes them on the apply task.
pub trait CommandCodec<C>: Send + Sync + 'static {
    /// Encodes a command.
    fn encode(&self, command: &C) -> Result<Bytes, CodecError>;

    /// Appends the encoded command to `out`. Override it to save an allocation.
    fn encode_to(&self, command: &C, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.encode(command).map(|bytes| out.extend_from_slice(&bytes))
    }

    /// Like `encode`, for bytes that end with their request and may share their allocation.
    #[doc(hidden)]
    fn encode_short_lived(&self, command: &C) -> Result<Bytes, CodecError> {
        self.encode(command).map(|bytes| short_lived::copy(&bytes).unwrap_or(bytes))
    }

    /// Decodes a command. A codec for recursive types must refuse input nested deeper than
    /// [`Encoded::nesting_max`], or a remote client can overflow the node's stack.
    fn decode(&self, bytes: Encoded<'_>) -> Result<C, CodecError>;

    /// Checks that freshly encoded bytes can be decoded. Runs before a command is proposed, because
    /// an undecodable command would stay in the log and stop every node. A codec that always
    /// round-trips may return `Ok` without decoding.
    fn check(&self, encoded: Encoded<'_>) -> Result<(), CodecError> {
        self.decode(encoded).map(drop)
    }

    /// Returns whether `encode` and `encode_to` already read their output back, so that clients
    /// need not call [`CommandCodec::check`].
    fn encode_includes_check(&self) -> bool {
        false
    }

    /// Returns the nesting limit for commands from clients, and for the replies, queries and
    /// answers of remote clients. It does not apply to commands that are already in the log.
    fn nesting_max(&self) -> usize {
        DEFAULT_NESTING_MAX
    }

    /// Returns what a node needs to check commands against the members' releases.
    #[doc(hidden)]
    fn inspector(&self) -> Option<Inspector<C>> {
        None
    }
}

/// An encoded command, borrowed from a buffer that is shared with the log.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    bytes: &'a [u8],
    within: &'a Bytes,
    nesting_max: Option<usize>,
}

impl<'a> Encoded<'a> {
    /// Wraps the whole of `bytes`.
    pub fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, within: bytes, nesting_max: None }
    }

    /// Returns the same bytes, which are refused if they nest deeper than `levels`. Slices inherit
    /// the
    /// limit.
    #[must_use]
    pub fn with_nesting_max(self, levels: usize) -> Self {
        Self { nesting_max: Some(levels), ..self }
    }

    /// Returns the nesting limit that a decoder must enforce, if any.
    pub fn nesting_max(self) -> Option<usize> {
        self.nesting_max
    }

    /// Returns a subrange of the bytes.
    ///
    /// # Panics
    ///
    /// Panics if `range` is out of bounds.
    #[must_use]
    pub fn slice(self, range: impl RangeBounds<usize>) -> Self {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        Self { bytes: &self.bytes[bounds], ..self }
    }

    /// Returns an owned handle to the bytes without copying. The handle keeps the command's whole
    /// batch in memory.
    pub fn share(self) -> Bytes {
        self.within.slice_ref(self.bytes)
    }
}

impl Encoded<'_> {
    /// Splits off the first part of a group: a little-endian `u32` length, then that many bytes.
    /// Returns it and the rest, or `None` if the bytes end too early.
    #[inline]
    pub(crate) fn split_part(self) -> Option<(Self, Self)> {
        let (length, rest) = self.bytes.split_first_chunk()?;
        let (part, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some((Self { bytes: part, ..self }, Self { bytes: rest, ..self }))
    }
}

impl Deref for Encoded<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

/// A codec's message explaining why a command could not be encoded or decoded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CodecError(pub String);

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CodecError {}

/// The default codec: serde through postcard, which is compact and stores no field names. Adding a
/// variant at the end of an enum is compatible; changing a field is not.
///
/// Encoding fails, with the cause and the remedy, if the command would not be decoded as it is:
///
/// - it uses `tag`, `untagged`, `flatten` or `serde_json::Value`;
/// - `skip_serializing_if` omits a field, or a field has only one of `skip_serializing` and
///   `skip_deserializing`;
/// - its variant follows one that is marked `skip`;
/// - it is nested deeper than [`DEFAULT_NESTING_MAX`] levels.
#[derive(Clone, Copy, Debug, Default)]
pub struct Postcard;

impl Postcard {
    /// Returns the same codec with another nesting limit. Give it to every node and remote client.
    ///
    /// The default limit fits a 2 MiB stack. For each level above it, add 1,280 bytes to the stacks
    /// of the threads that run clients and nodes.
    pub const fn with_nesting_max(levels: usize) -> LimitedPostcard {
        LimitedPostcard { nesting_max: levels }
    }
}

/// [`Postcard`] with the nesting limit given to [`Postcard::with_nesting_max`].
#[derive(Clone, Copy, Debug)]
pub struct LimitedPostcard {
    nesting_max: usize,
}

const DEFAULT: LimitedPostcard = Postcard::with_nesting_max(DEFAULT_NESTING_MAX);

impl<C: Serialize + DeserializeOwned> CommandCodec<C> for Postcard {
    fn encode(&self, command: &C) -> Result<Bytes, CodecError> {
        DEFAULT.encode(command)
    }

    fn encode_to(&self, command: &C, out: &mut Vec<u8>) -> Result<(), CodecError> {
        DEFAULT.encode_to(command, out)
    }

    fn encode_short_lived(&self, command: &C) -> Result<Bytes, CodecError> {
        DEFAULT.encode_short_lived(command)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<C, CodecError> {
        DEFAULT.decode(bytes)
    }

    fn check(&self, encoded: Encoded<'_>) -> Result<(), CodecError> {
        CommandCodec::<C>::check(&DEFAULT, encoded)
    }

    fn encode_includes_check(&self) -> bool {
        true
    }
}

impl<C: Serialize + DeserializeOwned> CommandCodec<C> for LimitedPostcard {
    fn encode(&self, command: &C) -> Result<Bytes, CodecError> {
        checked::encode_to_bytes(command, Limits::request(self.nesting_max))
    }

    fn encode_to(&self, command: &C, out: &mut Vec<u8>) -> Result<(), CodecError> {
        checked::encode_to_vec(command, Limits::request(self.nesting_max), out)
    }

    fn encode_short_lived(&self, command: &C) -> Result<Bytes, CodecError> {
        checked::encode_short_lived(command, Limits::request(self.nesting_max))
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<C, CodecError> {
        checked::decode(&bytes, bytes.nesting_max.map(Limits::request))
    }

    fn check(&self, encoded: Encoded<'_>) -> Result<(), CodecError> {
        checked::decode::<C>(&encoded, Some(Limits::request(self.nesting_max))).map(drop)
    }

    fn encode_includes_check(&self) -> bool {
        true
    }

    fn nesting_max(&self) -> usize {
        self.nesting_max
    }
}

#[cfg(test)]
mod tests;
