//! A shard's rows, with their sizes and their indexes by time.

use core::ops::Bound;
use std::borrow::Cow;
use std::collections::BTreeSet;

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;

use super::row::{Entry, Row, VERSION_BYTES};
use crate::key::{Database, Key};
use crate::op::{Action, Outcome};
use crate::value::Patch;

/// The memory of an entry in one of the sets, and that of a list's item, besides their data.
const ENTRY_BYTES: usize = 96;
const ITEM_BYTES: usize = 64;

/// A copy of rows in the order of their keys, which shares their data with the table.
pub(crate) type Rows = Vec<Entry>;

/// Unlike the set itself, it also compares the rows.
#[derive(Debug, Default, Eq)]
struct Entries(BTreeSet<Entry>);

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 && self.0.iter().map(Entry::row).eq(other.0.iter().map(Entry::row))
    }
}

#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Table {
    entries: Entries,
    /// The key of each row that has a history, under its [`Row::first_replaced`].
    expiry: BTreeSet<(Timestamp, Entry)>,
    /// Each key whose newest value has a deadline, under that.
    deadlines: BTreeSet<(u64, Entry)>,
    /// No deletion that has left no row is later than this.
    pub(super) forgotten: Timestamp,
    /// The number of existing keys in each database.
    keys: [usize; 2],
    /// The number of items in the newest versions of all lists.
    items: usize,
    /// The size of the existing keys, without older versions.
    pub(super) bytes: usize,
    /// The size of the older versions.
    pub(super) history_bytes: usize,
}

impl Table {
    /// Returns the entries from `start` on, those of recently deleted keys included.
    pub(super) fn entries_from(&self, start: &[u8]) -> impl Iterator<Item = &Entry> + use<'_> {
        self.entries.0.range::<[u8], _>((Bound::Included(start), Bound::Unbounded))
    }

    pub(super) fn entries_in(&self, span: &Span) -> impl Iterator<Item = &Entry> {
        self.entries_from(&span.start).take_while(|entry| span.contains(entry.key()))
    }

    /// Returns a key's row. A key without one is absent since [`Table::forgotten`].
    pub(super) fn row(&self, key: &[u8]) -> Cow<'_, Row> {
        let absent = || Cow::Owned(Row { written: self.forgotten, ..Row::default() });
        self.entries.0.get(key).map_or_else(absent, Entry::row)
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.iter().sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let entries = self.entries.0.len() + self.expiry.len() + self.deadlines.len();
        // The allocator rounds sizes up by as much as a quarter.
        (self.bytes + self.history_bytes) / 4 * 5 + entries * ENTRY_BYTES + self.items * ITEM_BYTES
    }

    /// Counts the keys that existed at `at` in a span of one database. Also returns the time of the
    /// newest version up to then, among the rows that have a history. It visits only those rows,
    /// and the ones outside the span.
    pub(super) fn count(&self, span: &Span, at: Timestamp) -> (usize, Timestamp) {
        let database = Database::of(&span.start);
        let before = Span { end: Some(span.start.clone()), ..database.span() };
        let after = span.end.clone().map(|start| Span { start, ..database.span() });

        let outside = after.iter().chain([&before]).flat_map(|span| self.entries_in(span));
        let mut count =
            self.keys[database as usize] - outside.filter(|entry| entry.row().exists()).count();

        let mut newest = self.forgotten;
        for key in self.expiry.iter().map(|(_, entry)| entry.key()).filter(|key| span.contains(key))
        {
            let row = self.row(key);
            let (mut draft, written) = row.read(at);
            count += usize::from(draft.run(&Action::Kind) != Outcome::Nil);
            count -= usize::from(row.exists());
            newest = newest.max(written);
        }
        (count, newest)
    }

    /// Returns the keys whose deadlines are before this millisecond.
    pub(super) fn overdue(&self, now_millis: u64) -> impl Iterator<Item = &[u8]> {
        let overdue = self.deadlines.iter().take_while(move |(deadline, _)| *deadline < now_millis);
        overdue.map(|(_, entry)| entry.key())
    }

    /// Adds a version, which must be later than the key's others.
    pub(super) fn write(&mut self, key: &[u8], patch: Patch, at: Timestamp) {
        let new = Row { written: self.forgotten.min(at), ..Row::default() };
        let mut row = self.take(key).unwrap_or(new);
        let old_bytes = row.key_bytes(key);
        let added = patch.bytes();
        let undo = row.value.apply(patch);
        self.bytes = self.bytes + added + row.key_bytes(key) - undo.bytes() - old_bytes;

        let is_first = row.history.is_empty();
        if is_first {
            row.history.reserve_exact(1);
        }

        self.history_bytes += undo.bytes() + VERSION_BYTES;
        row.history.push_back((row.written, undo));
        row.written = at;
        self.insert(key, row, is_first.then_some(at));
    }

    /// Replaces or removes a whole row.
    pub(super) fn put(&mut self, key: &[u8], row: Option<Row>) {
        if let Some(old) = self.take(key) {
            self.bytes -= old.bytes(key);
            self.history_bytes -= old.history_bytes();
            if let Some(at) = old.first_replaced() {
                self.expiry.remove(&(at, Entry::new(key, Row::default())));
            }
        }

        if let Some(row) = row {
            self.bytes += row.bytes(key);
            self.history_bytes += row.history_bytes();
            let first_replaced = row.first_replaced();
            self.insert(key, row, first_replaced);
        }
    }

    /// Removes the rows of a span with all their versions, except those of the keys in `kept`.
    pub(super) fn remove_span<'a>(&mut self, span: &Span, kept: impl IntoIterator<Item = &'a Key>) {
        let kept =
            kept.into_iter().filter_map(|key| Some((key, self.entries.0.get(&key[..])?.clone())));
        let kept: Vec<_> = kept.collect();

        let mut ends = self.entries.0.first().into_iter().chain(self.entries.0.last());
        if ends.all(|entry| span.contains(entry.key())) {
            *self = Self { forgotten: self.forgotten, ..Self::default() };
        }
        for entry in self.entries_in(span).map(Entry::index_key).collect::<Vec<_>>() {
            self.put(entry.key(), None);
        }

        for (key, entry) in kept {
            self.put(key, Some(entry.into_row()));
        }
    }

    /// Returns the earliest horizon at which [`Table::prune`] has work.
    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiry.first().map(|(at, _)| *at)
    }

    /// Drops the versions that no read at `horizon` or later can see.
    pub(super) fn prune(&mut self, horizon: Timestamp) {
        while self.next_expiry().is_some_and(|at| at <= horizon) {
            let (_, indexed) = self.expiry.pop_first().expect("there is an entry");
            let mut row = self.take(indexed.key()).expect("each entry has a row");
            while row.first_replaced().is_some_and(|at| at <= horizon)
                && let Some((_, undo)) = row.history.pop_front()
            {
                self.history_bytes -= undo.bytes() + VERSION_BYTES;
            }

            if let Some(at) = row.first_replaced() {
                self.insert(indexed.key(), row, Some(at));
            } else if row.exists() {
                row.history.shrink_to_fit();
                self.insert(indexed.key(), row, None);
            } else {
                self.forgotten = self.forgotten.max(row.written);
            }
        }
    }

    /// Removes a row. The caller updates the sizes and `expiry`.
    fn take(&mut self, key: &[u8]) -> Option<Row> {
        let row = self.entries.0.take(key)?.into_row();
        self.keys[Database::of(key) as usize] -= usize::from(row.exists());
        self.items -= row.value.item_count();
        if let Some(deadline) = row.value.deadline() {
            self.deadlines.remove(&(deadline, Entry::new(key, Row::default())));
        }
        Some(row)
    }

    /// Adds a row, and lists it in `expiry` under this time, if any. The caller updates the sizes.
    fn insert(&mut self, key: &[u8], row: Row, expiry: Option<Timestamp>) {
        self.keys[Database::of(key) as usize] += usize::from(row.exists());
        self.items += row.value.item_count();
        let deadline = row.value.deadline();
        let entry = Entry::new(key, row);

        self.deadlines.extend(deadline.map(|deadline| (deadline, entry.index_key())));
        self.expiry.extend(expiry.map(|at| (at, entry.index_key())));
        self.entries.0.insert(entry);
    }
}
