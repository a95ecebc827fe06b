//! Rows without their types, and what is known about them without reading them.

use core::ops::Bound;
use std::collections::BTreeMap;

use bytes::Bytes;
use paxos_core::snapshot::ImageHasher;
use serde::{Deserialize, Serialize};

use super::arena::SHARED_BYTES_MAX;
use super::gaps::Gaps;
use crate::types::machine::outcomes::Outcomes;

/// The length of the prefix that names a key's table.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The first byte of every row's key.
pub(crate) const ROW: u8 = 1;
/// The first byte of the key of every entry of an index.
pub(crate) const ENTRY: u8 = 3;
/// What a row counts for in a [`Layer`] beyond its bytes, since writing it may rewrite a page.
pub(crate) const ROW_WEIGHT: usize = 2048;
/// The memory that it takes there beyond its bytes.
const ROW_MEMORY: usize = 224;

pub(crate) type Bounds = (Bound<Bytes>, Bound<Bytes>);

/// Returns the bounds of all rows after `key`, or of all rows.
pub(crate) fn after(key: Option<Bytes>) -> Bounds {
    let start = key.unwrap_or(Bytes::from_static(&[ROW]));
    (Bound::Excluded(start), Bound::Excluded(Bytes::from_static(&[ROW + 1])))
}

#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) value: Bytes,
    /// The value's hash, from the release that wrote it.
    pub(crate) hash: u64,
}

impl Row {
    pub(crate) fn head(&self) -> Head {
        Head { hash: self.hash, len: self.value.len() }
    }
}

/// The hash and the length of a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) hash: u64,
    pub(crate) len: usize,
}

/// A row's new content, or `None` if it was removed.
pub(crate) type Change = Option<Row>;

/// Returns the length of a change's key and value.
pub(crate) fn bytes_of(key: &[u8], row: Option<&Row>) -> usize {
    key.len() + row.map_or(0, |row| row.value.len())
}

/// Changes that the database does not have yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layer {
    changes: BTreeMap<Bytes, Change>,
    weight: usize,
    /// What replaced, undone and refused rows may still take in an arena.
    dropped_bytes: usize,
    pub(super) gaps: Gaps,
}

impl Layer {
    pub(crate) fn changes(&self) -> &BTreeMap<Bytes, Change> {
        &self.changes
    }

    /// Measures both the memory that the changes take, and the work of writing them.
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.weight - self.changes.len() * (ROW_WEIGHT - ROW_MEMORY) + self.dropped_bytes
    }

    /// Counts a row of this length, which the layer does not keep.
    pub(crate) fn on_dropped(&mut self, bytes: usize) {
        self.dropped_bytes += bytes.min(2 * SHARED_BYTES_MAX);
    }

    /// Sets or, with `None`, forgets the change of a key. Returns the previous one.
    pub(crate) fn replace(&mut self, key: Bytes, change: Option<Change>) -> Option<Change> {
        let fixed = ROW_WEIGHT + key.len();
        let weigh = |change: &Change| fixed + change.as_ref().map_or(0, |row| row.value.len());

        self.weight += change.as_ref().map_or(0, weigh);
        if !matches!(change, Some(None)) {
            self.gaps.exclude(&key, self.changes.len());
        }
        let previous = match change {
            Some(change) => self.changes.insert(key, change),
            None => self.changes.remove(&key),
        };
        if let Some(weight) = previous.as_ref().map(weigh) {
            self.weight -= weight;
            self.on_dropped(weight - ROW_WEIGHT);
        }
        previous
    }

    pub(crate) fn absorb(&mut self, newer: Self) {
        self.dropped_bytes += newer.dropped_bytes;
        for (key, change) in newer.changes {
            self.replace(key, Some(change));
        }
        self.gaps.absorb(newer.gaps);
    }
}

/// Sums over some rows.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    /// The lengths of the keys and values.
    pub(crate) bytes: u64,
    pub(crate) digest: u128,
}

impl Totals {
    pub(crate) fn of(key: &[u8], head: Head) -> Self {
        let mut hasher = ImageHasher::new();
        hasher.update(&head.hash.to_le_bytes());
        hasher.update(key);
        Self { rows: 1, bytes: (key.len() + head.len) as u64, digest: hasher.finish().0 }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            rows: self.rows.wrapping_add(other.rows),
            bytes: self.bytes.wrapping_add(other.bytes),
            digest: self.digest.wrapping_add(other.digest),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            rows: self.rows.wrapping_sub(other.rows),
            bytes: self.bytes.wrapping_sub(other.bytes),
            digest: self.digest.wrapping_sub(other.digest),
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct TableSummary {
    pub(crate) totals: Totals,
    /// Some keys that the table has held, by the hash of their fields' and variants' names. A release
    /// that reads these differently would misread others.
    pub(crate) sample_keys: BTreeMap<u32, Vec<u8>>,
}

/// For each table, the fingerprint of the types that have read or written all of its rows.
pub(crate) type Fingerprints = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct IndexSummary {
    /// Identifies the executable that has derived or verified all entries.
    pub(crate) program: Option<u64>,
    pub(crate) totals: Totals,
}

impl IndexSummary {
    /// The `program` of an index that is known not to match its rows. The next start builds it again.
    pub(crate) const UNUSABLE: Option<u64> = Some(0);

    pub(crate) fn is_usable(&self) -> bool {
        self.program != Self::UNUSABLE
    }
}

/// The indexes that are complete, by name.
pub(crate) type Indexes = BTreeMap<String, IndexSummary>;

/// The tables and indexes whose keys are stored in the order of their `Ord`, by prefix, each with the
/// fingerprint of the types that have compared them. It omits those whose types cannot sort otherwise.
pub(crate) type SortedKeys = BTreeMap<[u8; PREFIX_BYTES], Option<u64>>;

/// The part of the state that is not in rows.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Summary {
    /// The highest clock of any applied batch, in milliseconds.
    pub(crate) clock: u64,
    /// The tables that have rows.
    pub(crate) tables: BTreeMap<String, TableSummary>,
    /// Local to a replica, so an image leaves these three out.
    #[serde(skip)]
    pub(crate) indexes: Indexes,
    #[serde(skip)]
    pub(crate) sorted: SortedKeys,
    #[serde(skip)]
    pub(crate) outcomes: Outcomes,
}

impl Summary {
    pub(crate) fn totals(&self) -> Totals {
        self.tables.values().fold(Totals::default(), |sum, table| sum.plus(table.totals))
    }

    pub(crate) fn totals_of(&self, name: &str) -> Totals {
        self.tables.get(name).map_or_default(|table| table.totals)
    }
}
