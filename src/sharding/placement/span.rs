//! Ranges of keys, and hash slots.

use serde::{Deserialize, Serialize};

/// The number of hash slots.
#[doc(hidden)]
pub const SLOTS: u16 = 16_384;

/// A range of keys in byte order. The default is all keys.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Span {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the span, or `None` if it has no end.
    pub end: Option<Vec<u8>>,
}

impl Span {
    /// Returns whether `key` is in the span.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns whether a split at `key` would leave two spans, neither of them empty.
    pub fn can_split_at(&self, key: &[u8]) -> bool {
        self.contains(key) && self.start != key
    }
}

/// Returns a key's hash slot, as Redis Cluster computes it. If the key has a non-empty *tag*
/// between its first `{` and the next `}`, only that is hashed, so related keys can share a slot.
///
/// ```
/// use paxos::sharding::placement::hash_slot;
///
/// assert_eq!(hash_slot(b"123456789"), 0x31c3);
/// assert_eq!(hash_slot(b"{user7}.cart"), hash_slot(b"user7"));
/// assert_ne!(hash_slot(b"{}a"), hash_slot(b"{}b"));
/// ```
pub fn hash_slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}')?])
    });

    // CRC-16/XMODEM.
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    let add = |crc: u16, byte: &u8| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift);
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key).iter().fold(0, add) % SLOTS
}
