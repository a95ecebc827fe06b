//! A key's versions, and the compact form in which a table stores them.

use core::borrow::Borrow;
use core::cmp::Ordering;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use paxos::sharding::clocks::Timestamp;
use serde::{Deserialize, Serialize};

use crate::op::OVERHEAD;
use crate::value::{Draft, Patch, Value};

/// The bytes counted for an older version, besides its data.
pub(super) const VERSION_BYTES: usize = 64;
/// A row above either limit is not packed, because every access would have to decode it.
const PACKED_BYTES_MAX: usize = 512;
const PACKED_HISTORY_MAX: usize = 2;

/// A key's newest value, and the patches that lead back to its older ones.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Row {
    /// `Absent` while a deleted key still has older versions.
    pub(crate) value: Value,
    pub(crate) written: Timestamp,
    /// Oldest first: the time of each older version, and the patch from its successor to it.
    pub(crate) history: VecDeque<(Timestamp, Patch)>,
}

impl Row {
    /// Returns the value at `at`, and a time at or before which that value was written.
    pub(super) fn read(&self, at: Timestamp) -> (Draft<'_>, Timestamp) {
        let mut draft = Draft::of(&self.value);
        let mut written = self.written;
        for (earlier, undo) in self.history.iter().rev() {
            if written <= at {
                break;
            }
            draft.undo(undo);
            written = *earlier;
        }
        (draft, written)
    }

    /// Returns the time at which the oldest version was replaced.
    pub(super) fn first_replaced(&self) -> Option<Timestamp> {
        self.history.front().map(|_| self.history.get(1).map_or(self.written, |(at, _)| *at))
    }

    pub(super) fn bytes(&self, key: &[u8]) -> usize {
        self.key_bytes(key) + self.value.bytes()
    }

    pub(super) fn history_bytes(&self) -> usize {
        self.history.iter().map(|(_, undo)| undo.bytes() + VERSION_BYTES).sum()
    }

    pub(super) fn key_bytes(&self, key: &[u8]) -> usize {
        usize::from(self.exists()) * (key.len() + OVERHEAD)
    }

    pub(super) fn exists(&self) -> bool {
        !matches!(self.value, Value::Absent)
    }
}

/// A key with its row. Cheap to clone. Entries are compared by their keys alone.
#[derive(Clone, Debug)]
pub(crate) enum Entry {
    /// The key's length in one byte, the key, and the row's postcard encoding.
    Packed(Arc<[u8]>),
    Large(Arc<(Box<[u8]>, Row)>),
}

fn pack(key: &[u8], row: &Row) -> Option<Arc<[u8]>> {
    let length =
        u8::try_from(key.len()).ok().filter(|_| row.history.len() <= PACKED_HISTORY_MAX)?;
    let mut buffer = [0; PACKED_BYTES_MAX];
    buffer[0] = length;
    buffer[1..=key.len()].copy_from_slice(key);

    let row_bytes = postcard::to_slice(row, &mut buffer[1 + key.len()..]).ok()?.len();
    Some(buffer[..=key.len() + row_bytes].into())
}

impl Entry {
    pub(super) fn new(key: &[u8], row: Row) -> Self {
        pack(key, &row).map_or_else(|| Self::Large(Arc::new((key.into(), row))), Self::Packed)
    }

    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Packed(bytes) => &bytes[1..=usize::from(bytes[0])],
            Self::Large(large) => &large.0,
        }
    }

    pub(super) fn row(&self) -> Cow<'_, Row> {
        match self {
            Self::Packed(bytes) => {
                let row = postcard::from_bytes(&bytes[1 + usize::from(bytes[0])..]);
                Cow::Owned(row.expect("`pack` encoded it"))
            }
            Self::Large(large) => Cow::Borrowed(&large.1),
        }
    }

    pub(super) fn into_row(self) -> Row {
        match self {
            Self::Packed(_) => self.row().into_owned(),
            Self::Large(large) => Arc::unwrap_or_clone(large).1,
        }
    }

    /// Returns whether another entry of the same key has the same newest version.
    pub(super) fn has_version_of(&self, other: &Self) -> bool {
        // A key's timestamps only grow, so an equal one means an equal value.
        core::ptr::eq(self.key(), other.key()) || self.row().written == other.row().written
    }

    /// Returns an entry with the same key, for an index. It shares no large row, which the next
    /// write would then have to copy.
    pub(super) fn index_key(&self) -> Self {
        match self {
            Self::Packed(_) => self.clone(),
            Self::Large(_) => Self::new(self.key(), Row::default()),
        }
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Entry {}
