//! All retained versions of all keys, indexed by key and by revision.
//!
//! # Invariants
//!
//! - Each revision belongs to one write transaction and changes at least one key.
//! - Compacted revisions are unreadable, whether or not they have been freed yet.
//! - A restore compacts at its floor as far as commands and digests can tell, so they agree on every
//!   release. Reads and watches still get the revisions that the backup had, but none of the gap.
//! - Cloning is cheap, and a clone does not see later changes.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use server_kit::digest;

use crate::store::Refusal;
use crate::store::changelog::Changelog;
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::index::Index;
use crate::store::range::{Range, RangeResult};
use crate::store::span::Span;

/// Approximate memory that a version needs besides its key and value.
pub(super) const VERSION_OVERHEAD: u64 = 192;

#[derive(Clone, Debug)]
pub(crate) struct History {
    keys: Index,
    log: Changelog,
    /// The changes of the transaction in progress.
    pending: Vec<Arc<Change>>,
    revision: Revision,
    /// The last compaction or floor. Every revision from it on is readable.
    trimmed: Revision,
    /// The oldest revision that is kept. It is below `trimmed` from a restore to the next compaction.
    oldest: Revision,
    /// The last compaction that has been freed completely.
    swept: Revision,
    present: Totals,
    /// The size of all versions that have not been freed.
    retained: u64,
}

/// Totals over the keys that currently exist.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Totals {
    pub(crate) keys: u64,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
    /// Sum of the entries' hashes, which is independent of their order.
    pub(crate) digest: u128,
}

impl Default for History {
    fn default() -> Self {
        Self::starting_at(Revision::default())
    }
}

impl History {
    /// Creates an empty history that starts at `trimmed`. [`History::restore_entry`] fills in the
    /// state at that revision.
    pub(crate) fn starting_at(trimmed: Revision) -> Self {
        Self {
            keys: Index::default(),
            log: Changelog::default(),
            pending: Vec::new(),
            revision: trimmed.max(Revision::FIRST),
            trimmed,
            oldest: trimmed,
            swept: trimmed,
            present: Totals::default(),
            retained: 0,
        }
    }

    /// Returns the last finished revision.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision that the transaction in progress creates, or the last finished one if
    /// it has changed nothing yet.
    pub(crate) fn newest(&self) -> Revision {
        if self.pending.is_empty() { self.revision } else { self.revision.next() }
    }

    pub(crate) fn trimmed(&self) -> Revision {
        self.trimmed
    }

    pub(crate) fn oldest(&self) -> Revision {
        self.oldest
    }

    /// Continues at a later revision, and keeps the history.
    pub(crate) fn skip_to(&mut self, floor: Revision) {
        self.revision = floor;
        self.trimmed = floor;
    }

    /// Returns the first readable revision from `from` on.
    pub(crate) fn first_readable(&self, from: Revision) -> Revision {
        if from >= self.trimmed {
            return from;
        }

        // A revision is no part of a gap if it has changes, or if the next one has.
        let from = from.max(self.oldest);
        let changed = self.log.since(from).next().map(|changes| changes[0].revision());
        changed.map_or(self.trimmed, |next| from.max(Revision(next.0 - 1)).min(self.trimmed))
    }

    pub(crate) fn present(&self) -> Totals {
        self.present
    }

    /// Returns the size of all versions that have not been freed, with their overhead.
    pub(crate) fn retained(&self) -> u64 {
        self.retained
    }

    /// Returns a key's current entry, including changes of the transaction in progress.
    pub(crate) fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)?.changes.back()?.entry()
    }

    /// Returns the current entries in a span, including changes of the transaction in progress.
    pub(crate) fn entries(&self, span: &Span) -> impl Iterator<Item = &KeyValue> {
        self.keys.entries(span.bounds(), self.revision.next())
    }

    /// Checks that a revision is neither compacted, nor lost in a restore, nor in the future.
    pub(crate) fn check_readable(&self, at: Option<Revision>) -> Result<(), Refusal> {
        self.check_usable(at.filter(|at| *at > self.revision || self.first_readable(*at) != *at))
    }

    /// Checks a revision that a command names, which must not be below the floor either.
    pub(crate) fn check_usable(&self, at: Option<Revision>) -> Result<(), Refusal> {
        match at {
            Some(at) if at > self.revision => Err(Refusal::Future),
            Some(at) if at < self.trimmed => Err(Refusal::Trimmed(self.trimmed)),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the sum of the entries' hashes at a revision. A negative one has no entries.
    pub(crate) fn digest_at(&self, revision: Revision) -> Result<u128, Refusal> {
        if revision.0 < 0 {
            return Ok(0);
        }
        if revision == self.revision {
            return Ok(self.present.digest);
        }

        self.check_readable(Some(revision))?;
        let entries = self.keys.entries((Bound::Unbounded, Bound::Unbounded), revision);
        Ok(entries.map(|entry| Totals::of_entry(entry).digest).fold(0, u128::wrapping_add))
    }

    /// Executes a range read whose revision has passed [`History::check_readable`].
    pub(crate) fn range(&self, range: &Range) -> RangeResult {
        let now = self.newest();
        let at = range.at.unwrap_or(now);
        let bounds = range.span.bounds();
        RangeResult::choose(range, now, self.keys.entries(bounds, at), || {
            self.keys.count(bounds, at)
        })
    }

    /// Sets a key in the transaction in progress. `None` keeps the current value or lease. Returns
    /// the key's previous change.
    pub(crate) fn put(
        &mut self,
        key: &Bytes,
        value: Option<Bytes>,
        lease: Option<LeaseId>,
    ) -> Option<Arc<Change>> {
        let modified = self.revision.next();
        self.push(key, |key, before| {
            Change::Put(KeyValue {
                key,
                value: value.or_else(|| Some(before?.value.clone())).unwrap_or_default(),
                created: before.map_or(modified, |before| before.created),
                modified,
                version: before.map_or(0, |before| before.version) + 1,
                lease: lease.or_else(|| Some(before?.lease)).unwrap_or(LeaseId::NONE),
            })
        })
    }

    /// Deletes an existing key in the transaction in progress.
    pub(crate) fn delete(&mut self, key: &Bytes) {
        let at = self.revision.next();
        self.push(key, |key, _| Change::Delete { key, at });
    }

    /// Appends the change that `make` builds from the current entry, and returns the previous
    /// change. `make` gets the index's copy of the key, which all versions share.
    fn push(
        &mut self,
        key: &Bytes,
        make: impl FnOnce(Bytes, Option<&KeyValue>) -> Change,
    ) -> Option<Arc<Change>> {
        let (before, change) = self.keys.update(key, |versions| {
            let before = versions.changes.back().cloned();
            let entry = before.as_deref().and_then(Change::entry);
            let change = Arc::new(make(versions.key.clone(), entry));
            versions.changes.push_back(Arc::clone(&change));
            (before, change)
        });

        self.present = self.present.without(before.as_deref()).with(Some(&change));
        self.retained += size(&change);
        self.pending.push(change);
        before
    }

    /// Takes back the last change of the transaction in progress, and returns it.
    pub(crate) fn undo(&mut self) -> Option<Arc<Change>> {
        let change = self.pending.pop()?;
        let before = self.keys.update(change.key(), |versions| {
            versions.changes.pop_back();
            versions.changes.back().cloned()
        });
        self.present = self.present.without(Some(&change)).with(before.as_deref());
        self.retained -= size(&change);
        Some(change)
    }

    /// Finishes the transaction, creating a revision if it changed anything.
    pub(crate) fn finish(&mut self) -> Revision {
        if !self.pending.is_empty() {
            self.revision = self.revision.next();
            self.log.push(self.pending.drain(..));
        }
        self.revision
    }

    /// Marks the revisions before `before` as compacted. [`History::sweep`] frees them later.
    /// Up to a floor it does so although it refuses, because commands take those for compacted.
    pub(crate) fn trim(&mut self, before: Revision) -> Result<(), Refusal> {
        if before > self.revision {
            return Err(Refusal::Future);
        }
        self.oldest = self.oldest.max(before);
        if before <= self.trimmed {
            return Err(Refusal::Trimmed(self.trimmed));
        }
        self.trimmed = before;
        Ok(())
    }

    /// Returns whether some compacted changes have not been freed yet.
    pub(crate) fn has_garbage(&self) -> bool {
        self.swept < self.oldest
    }

    /// Frees about `changes_max` compacted changes, so that compacting a long history causes no
    /// pause.
    pub(crate) fn sweep(&mut self, changes_max: usize) {
        let mut left = changes_max;
        while left > 0 && self.has_garbage() {
            let mut changes = self.log.pop(self.oldest, left);
            if changes.is_empty() {
                // The changes of the oldest readable revision stay, but the versions that they
                // replaced can go.
                changes = self.log.at(self.oldest).to_vec();
                self.swept = self.oldest;
            }

            left = left.saturating_sub(changes.len());
            for change in &changes {
                self.sweep_key(change.key());
            }
        }
    }

    fn sweep_key(&mut self, key: &Bytes) {
        let oldest = self.oldest;
        self.retained -= self.keys.update(key, |versions| {
            let changes = &mut versions.changes;
            let known = changes.partition_point(|change| change.revision() <= oldest);
            // The last of these is the key's state at the oldest readable revision. Keep it unless
            // it is a delete.
            let exists = known > 0 && changes[known - 1].entry().is_some();
            let freed = changes.drain(..known - usize::from(exists));
            let freed: u64 = freed.map(|change| size(&change)).sum();
            if changes.capacity() > 4 * changes.len() {
                changes.shrink_to(2 * changes.len());
            }
            freed
        });
    }

    /// Returns the number of changes not yet freed.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.log.len()
    }

    /// Returns the changes of each readable revision from `from` on, in order.
    pub(crate) fn changes(&self, from: Revision) -> impl Iterator<Item = &[Arc<Change>]> {
        self.log.since(from.max(self.oldest))
    }

    /// Returns the changes of one readable revision.
    pub(crate) fn changes_at(&self, revision: Revision) -> &[Arc<Change>] {
        self.log.at(revision)
    }

    /// Returns a key's last change before `revision`, unless that state is compacted.
    pub(crate) fn before(&self, key: &[u8], revision: Revision) -> Option<&Arc<Change>> {
        let before = Revision(revision.0 - 1);
        if before < self.oldest {
            return None;
        }
        self.keys.get(key)?.change_at(before)
    }

    /// Returns the entries after `key` in the state at a revision.
    pub(crate) fn base_after(&self, key: &[u8], at: Revision) -> impl Iterator<Item = &KeyValue> {
        self.keys.entries((Bound::Excluded(key), Bound::Unbounded), at)
    }

    /// Restores one entry of the state at the oldest readable revision.
    pub(crate) fn restore_entry(&mut self, entry: KeyValue) {
        self.push(&entry.key.clone(), |_, _| Change::Put(entry));
        self.pending.clear();
    }

    /// Restores the changes of one revision, which must have some. Returns false if it is not the
    /// next revision.
    pub(crate) fn restore_revision(&mut self, revision: Revision, changes: Vec<Change>) -> bool {
        if revision == self.trimmed {
            // The restored entries already include these changes.
            self.log.push(changes.into_iter().map(Arc::new));
            return true;
        }

        for change in changes {
            self.push(&change.key().clone(), |key, _| match change {
                Change::Put(entry) => Change::Put(KeyValue { key, ..entry }),
                Change::Delete { at, .. } => Change::Delete { key, at },
            });
        }
        self.finish() == revision
    }
}

fn size(change: &Change) -> u64 {
    change.len() as u64 + VERSION_OVERHEAD
}

impl Totals {
    /// Returns the totals of the entry that a change leaves, if any.
    fn of(change: Option<&Change>) -> Self {
        change.and_then(Change::entry).map_or_default(Self::of_entry)
    }

    fn of_entry(entry: &KeyValue) -> Self {
        let numbers = [entry.created.0, entry.modified.0, entry.version, entry.lease.0];
        let numbers = numbers.map(i64::to_le_bytes);
        let numbers = digest::entry(numbers.as_flattened(), &[]);
        let digest = digest::combine([digest::entry(&entry.key, &entry.value), numbers]);
        Self { keys: 1, bytes: (entry.key.len() + entry.value.len()) as u64, digest }
    }

    fn with(self, change: Option<&Change>) -> Self {
        let more = Self::of(change);
        Self {
            keys: self.keys + more.keys,
            bytes: self.bytes + more.bytes,
            digest: self.digest.wrapping_add(more.digest),
        }
    }

    fn without(self, change: Option<&Change>) -> Self {
        let less = Self::of(change);
        Self {
            keys: self.keys - less.keys,
            bytes: self.bytes - less.bytes,
            digest: self.digest.wrapping_sub(less.digest),
        }
    }
}
