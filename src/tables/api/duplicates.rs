//! Keys that several rows have, or would have, in an index.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::tables::storage::database::End;
use crate::tables::storage::rows::Bounds;
use crate::tables::storage::scan::Scan;
use crate::tables::storage::state::State;

/// The most keys that are remembered. The indexes are read again when all of those are resolved.
const KEYS_MAX: usize = 1000;

/// A write would have given a second row the same key in a [unique](crate::tables::Index::unique) index.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("another row has the key {key} in the unique index {index:?}")]
#[non_exhaustive]
pub struct Duplicate {
    /// The name of the index. Of several, it is the first in the order of their names.
    pub index: String,
    /// The key as JSON, or the start of a long one. It is for people, so do not store it.
    pub key: String,
}

/// Counts the successive entries of an index that have the same key.
pub(crate) struct KeyRuns<'a> {
    scan: Scan<'a>,
    key: Bytes,
    count: u64,
}

impl<'a> KeyRuns<'a> {
    pub(crate) fn new(state: &'a State, bounds: Bounds) -> Self {
        Self { scan: state.scan(bounds), key: Bytes::new(), count: 0 }
    }

    /// Returns the key of the next entry, and the number of entries that have had it so far.
    pub(crate) fn advance(&mut self) -> io::Result<Option<(Bytes, u64)>> {
        let Some((entry, content)) = self.scan.next(End::Front)? else { return Ok(None) };
        let key = entry.slice(..content.hash as usize);
        self.count = if key == self.key { self.count + 1 } else { 1 };
        self.key = key.clone();
        Ok(Some((key, self.count)))
    }

    pub(crate) fn next_duplicate(&mut self) -> io::Result<Option<Bytes>> {
        while let Some((key, count)) = self.advance()? {
            if count == 2 {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Keys of unique indexes that several rows may have, each with its index's prefix.
#[derive(Default)]
pub(crate) struct Duplicates {
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) has_more: bool,
}

impl Duplicates {
    pub(crate) fn insert(&mut self, key: Bytes) {
        if self.keys.len() < KEYS_MAX {
            self.keys.insert(key);
        } else {
            self.has_more = true;
        }
    }
}
