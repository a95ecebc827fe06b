//! The stored form of keys, which puts both databases into one ordered key space.
//!
//! | Database | Stored key | Partitioned by |
//! |---|---|---|
//! | 0 | `0`, the hash slot (2 bytes), a hash of the name (4 bytes), the name | hash slots |
//! | 1 | `1`, the name | key ranges |
#![expect(clippy::big_endian_bytes, reason = "stored keys sort as their numbers do")]

use bytes::Bytes;
use paxos::sharding::placement::{SLOTS, Span, hash_slot};

/// A stored key.
pub type Key = Bytes;

/// The length of a key's database and slot, and of everything before its name, in database 0.
const SLOT_END: usize = 3;
const HASH_END: usize = 7;
/// The most bytes that a stored key has before its name.
pub(crate) const PREFIX_BYTES_MAX: usize = HASH_END;

/// One of the two databases.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Database {
    /// Database 0, which spreads keys over hash slots.
    #[default]
    Hashed,
    /// Database 1, which keeps keys in order.
    Ordered,
}

impl Database {
    /// Returns the database of a stored key.
    pub fn of(key: &[u8]) -> Self {
        if key.first().is_none_or(|number| *number == 0) { Self::Hashed } else { Self::Ordered }
    }

    /// Returns the stored key of a name.
    pub fn key(self, name: &[u8]) -> Key {
        match self {
            Self::Hashed => {
                let slot = hash_slot(name);
                let hash = crc32c::crc32c(name);
                [&[0][..], &slot.to_be_bytes(), &hash.to_be_bytes(), name].concat().into()
            }
            Self::Ordered => [&[1], name].concat().into(),
        }
    }

    /// Returns the span of all its keys.
    pub fn span(self) -> Span {
        let number = self as u8;
        Span { start: vec![number], end: Some(vec![number + 1]) }
    }
}

/// Returns the name in a stored key.
pub fn name(key: &Key) -> Bytes {
    key.slice(key.len().min(if key.first() == Some(&0) { HASH_END } else { 1 })..)
}

/// Returns the hash slot of a key or a boundary in database 0.
pub fn slot(key: &[u8]) -> Option<u16> {
    if let [0, high, low, ..] = *key { Some(u16::from_be_bytes([high, low])) } else { None }
}

/// Returns the `SCAN` cursor of a key of database 0: a number below 2^46.
pub fn cursor(key: &[u8]) -> u64 {
    (1..HASH_END).fold(0, |cursor, at| cursor << 8 | u64::from(key.get(at).copied().unwrap_or(0)))
}

/// Returns the first key of database 0 that has this cursor.
pub fn at_cursor(cursor: u64) -> Vec<u8> {
    cursor.min((1 << 48) - 1).to_be_bytes()[1..].to_vec()
}

/// Returns the last possible shard boundary at or before `key`. A slot is never divided.
pub fn boundary(key: &[u8]) -> &[u8] {
    if key.first() == Some(&0) { &key[..key.len().min(SLOT_END)] } else { key }
}

/// Returns the boundaries that divide the slots evenly. The last shard also gets database 1.
pub fn even_boundaries(shards: u16) -> Vec<Vec<u8>> {
    let slot = |shard| (u32::from(SLOTS) * u32::from(shard) / u32::from(shards)) as u16;
    (1..shards).map(|shard| [&[0][..], &slot(shard).to_be_bytes()].concat()).collect()
}

/// Describes a shard boundary for people. Bytes outside printable ASCII are escaped.
pub fn describe(boundary: &[u8]) -> String {
    match boundary {
        [] => "db 0 slot 0".to_owned(),
        [0, high, low, ..] => format!("db 0 slot {}", u16::from_be_bytes([*high, *low])),
        [database, name @ ..] => format!("db {database} key \"{}\"", name.escape_ascii()),
    }
}

/// Removes the user's key from a result of [`describe`], unless it is empty.
pub(crate) fn withhold_name(described: &mut String) {
    if let Some((database, name)) = described.split_once('"')
        && name != "\""
    {
        *described = format!("{database}(withheld)");
    }
}
