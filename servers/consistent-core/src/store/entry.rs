//! Entries, their revisions and their changes (the Versioned Value pattern).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The number of a write transaction, the same on every replica. An empty store is at [`Revision::FIRST`].
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Revision(pub(crate) i64);

impl Revision {
    /// The revision of an empty store.
    pub(crate) const FIRST: Self = Self(1);

    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A lease id. Zero means no lease.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct LeaseId(pub(crate) i64);

impl LeaseId {
    pub(crate) const NONE: Self = Self(0);
}

/// An existing key, with its value and metadata.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct KeyValue {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The revision that created the key. For a key used as a lock this is a fencing token: it is
    /// higher for each later holder.
    pub(crate) created: Revision,
    /// The revision of the last put.
    pub(crate) modified: Revision,
    /// Number of puts since the key was created, starting at 1.
    pub(crate) version: i64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub(crate) lease: LeaseId,
}

/// A change to one key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Change {
    Put(KeyValue),
    Delete { key: Bytes, at: Revision },
}

impl Change {
    pub(crate) fn key(&self) -> &Bytes {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Delete { key, .. } => key,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        match self {
            Self::Put(entry) => entry.modified,
            Self::Delete { at, .. } => *at,
        }
    }

    /// Returns the size of the key and the value.
    pub(crate) fn len(&self) -> usize {
        self.key().len() + self.entry().map_or(0, |entry| entry.value.len())
    }

    /// Returns the key's entry after this change.
    pub(crate) fn entry(&self) -> Option<&KeyValue> {
        match self {
            Self::Put(entry) => Some(entry),
            Self::Delete { .. } => None,
        }
    }
}
