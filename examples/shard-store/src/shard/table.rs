//! Versioned values: each key's newest value, and the patches that lead back to its older ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use paxos::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::op::OVERHEAD;
use crate::value::{Draft, Patch, Value};

/// The bytes counted for an older version, besides its data.
const VERSION_BYTES: usize = 64;

/// Rows by key. Shared rows make a copy for a snapshot or a split cheap.
pub(crate) type Rows = BTreeMap<Key, Arc<Row>>;

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Row {
    /// `Absent` while a deleted key still has older versions.
    pub(crate) value: Value,
    pub(crate) written: Timestamp,
    /// Oldest first: the time of each older version, and the patch from its successor to it.
    pub(crate) history: VecDeque<(Timestamp, Patch)>,
}

impl Row {
    /// Returns the time at which the oldest version was replaced.
    fn first_replaced(&self) -> Option<Timestamp> {
        self.history.front().map(|_| self.history.get(1).map_or(self.written, |(at, _)| *at))
    }

    pub(crate) fn bytes(&self, key: &Key) -> usize {
        self.key_bytes(key) + self.value.bytes()
    }

    fn history_bytes(&self) -> usize {
        self.history.iter().map(|(_, undo)| undo.bytes() + VERSION_BYTES).sum()
    }

    fn key_bytes(&self, key: &Key) -> usize {
        usize::from(self.exists()) * (key.len() + OVERHEAD)
    }

    fn exists(&self) -> bool {
        !matches!(self.value, Value::Absent)
    }
}

#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Table {
    rows: Rows,
    /// Each row that has a history, under its [`Row::first_replaced`].
    expiry: BTreeSet<(Timestamp, Key)>,
    /// No deletion that has left no row is later than this.
    pub(super) forgotten: Timestamp,
    /// The number of existing keys, and their size without older versions.
    pub(super) keys: usize,
    pub(super) bytes: usize,
    /// The size of the older versions.
    pub(super) history_bytes: usize,
}

impl Table {
    pub(crate) fn rows(&self) -> &Rows {
        &self.rows
    }

    /// Returns a key's value at `at`, and a time at or after which that value was written.
    pub(super) fn read(&self, key: &[u8], at: Option<Timestamp>) -> (Draft<'_>, Timestamp) {
        static ABSENT: Value = Value::Absent;
        let Some(row) = self.rows.get(key) else { return (Draft::of(&ABSENT), self.forgotten) };
        let mut draft = Draft::of(&row.value);
        let mut written = row.written;
        for (earlier, undo) in row.history.iter().rev() {
            if at.is_none_or(|at| written <= at) {
                break;
            }
            draft.undo(undo);
            written = *earlier;
        }
        (draft, written)
    }

    /// Adds a version, which must be later than the key's others.
    pub(super) fn write(&mut self, key: &Key, patch: Patch, at: Timestamp) {
        let new = || Arc::new(Row { written: self.forgotten.min(at), ..Row::default() });
        let row = Arc::make_mut(self.rows.entry(key.clone()).or_insert_with(new));
        let existed = row.exists();
        let old_bytes = row.key_bytes(key);
        let added = patch.bytes();
        let undo = row.value.apply(patch);
        self.bytes = self.bytes + added + row.key_bytes(key) - undo.bytes() - old_bytes;
        self.keys = self.keys + usize::from(row.exists()) - usize::from(existed);

        if row.history.is_empty() {
            row.history.reserve_exact(1);
            self.expiry.insert((at, key.clone()));
        }

        self.history_bytes += undo.bytes() + VERSION_BYTES;
        row.history.push_back((row.written, undo));
        row.written = at;
    }

    /// Replaces or removes a whole row.
    pub(super) fn put(&mut self, key: Key, row: Option<Arc<Row>>) {
        if let Some(old) = self.rows.remove(&key) {
            self.keys -= usize::from(old.exists());
            self.bytes -= old.bytes(&key);
            self.history_bytes -= old.history_bytes();
            if let Some(at) = old.first_replaced() {
                self.expiry.remove(&(at, key.clone()));
            }
        }

        if let Some(row) = row {
            self.keys += usize::from(row.exists());
            self.bytes += row.bytes(&key);
            self.history_bytes += row.history_bytes();
            self.expiry.extend(row.first_replaced().map(|at| (at, key.clone())));
            self.rows.insert(key, row);
        }
    }

    /// Returns the earliest horizon at which [`Table::prune`] has work.
    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiry.first().map(|(at, _)| *at)
    }

    /// Drops the versions that no read at `horizon` or later can see.
    pub(super) fn prune(&mut self, horizon: Timestamp) {
        while self.next_expiry().is_some_and(|at| at <= horizon) {
            let (_, key) = self.expiry.pop_first().expect("there is an entry");
            let row = Arc::make_mut(self.rows.get_mut(&key).expect("each entry has a row"));
            while row.first_replaced().is_some_and(|at| at <= horizon)
                && let Some((_, undo)) = row.history.pop_front()
            {
                self.history_bytes -= undo.bytes() + VERSION_BYTES;
            }

            if let Some(at) = row.first_replaced() {
                self.expiry.insert((at, key));
            } else if row.exists() {
                row.history = VecDeque::new();
            } else {
                self.forgotten = self.forgotten.max(row.written);
                self.rows.remove(&key);
            }
        }
    }
}
