//! All retained versions of all keys, indexed by key and by revision.
//!
//! # Invariants
//!
//! - Each revision belongs to one write transaction and changes at least one key.
//! - Compacted revisions are unreadable, whether or not they have been freed yet.
//! - Cloning is cheap, and a clone does not see later changes.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use crate::digest;
use crate::store::Refusal;
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::range::{Range, RangeResult};
use crate::store::span::Span;

/// The retained changes of one key, oldest first.
type Versions = Vec<Change>;

#[derive(Clone, Debug)]
pub(crate) struct History {
    keys: RedBlackTreeMapSync<Bytes, Versions>,
    log: RedBlackTreeMapSync<Revision, Arc<[Change]>>,
    /// The changes of the transaction in progress.
    pending: Vec<Change>,
    revision: Revision,
    /// The oldest readable revision.
    trimmed: Revision,
    /// Revisions before this one have been freed.
    swept: Revision,
    present: Totals,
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
            keys: RedBlackTreeMapSync::new_sync(),
            log: RedBlackTreeMapSync::new_sync(),
            pending: Vec::new(),
            revision: trimmed.max(Revision::FIRST),
            trimmed,
            swept: trimmed,
            present: Totals::default(),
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

    pub(crate) fn present(&self) -> Totals {
        self.present
    }

    /// Returns a key's current entry, including changes of the transaction in progress.
    pub(crate) fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)?.last()?.entry()
    }

    /// Returns the current entries in a span, including changes of the transaction in progress.
    pub(crate) fn entries(&self, span: &Span) -> impl Iterator<Item = &KeyValue> {
        self.entries_at(span, self.revision.next())
    }

    fn entries_at(&self, span: &Span, at: Revision) -> impl Iterator<Item = &KeyValue> {
        let within = self.keys.range::<[u8], _>(span.bounds());
        within.filter_map(move |(_, versions)| version_at(versions, at))
    }

    /// Checks that a revision is neither compacted nor in the future.
    pub(crate) fn check_readable(&self, at: Option<Revision>) -> Result<(), Refusal> {
        match at {
            Some(at) if at > self.revision => Err(Refusal::Future),
            Some(at) if at < self.trimmed => Err(Refusal::Trimmed(self.trimmed)),
            Some(_) | None => Ok(()),
        }
    }

    /// Executes a range read whose revision has passed [`History::check_readable`].
    pub(crate) fn range(&self, range: &Range) -> RangeResult {
        let now = self.newest();
        let at = range.at.unwrap_or(now);
        RangeResult::choose(range, now, self.entries_at(&range.span, at))
    }

    /// Sets a key in the transaction in progress.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes, lease: LeaseId) {
        let modified = self.revision.next();
        let before = self.latest(&key);
        let (created, version) =
            before.map_or((modified, 1), |before| (before.created, before.version + 1));
        self.push(Change::Put(KeyValue { key, value, created, modified, version, lease }));
    }

    /// Deletes an existing key in the transaction in progress.
    pub(crate) fn delete(&mut self, key: Bytes) {
        self.push(Change::Delete { key, at: self.revision.next() });
    }

    fn push(&mut self, change: Change) {
        if let Some(before) = self.latest(change.key()) {
            let sum = Totals::of(before);
            self.present = self.present.without(sum);
        }
        if let Some(entry) = change.entry() {
            self.present = self.present.with(Totals::of(entry));
        }
        if let Some(versions) = self.keys.get_mut(change.key()) {
            versions.push(change.clone());
        } else {
            self.keys.insert_mut(change.key().clone(), vec![change.clone()]);
        }
        self.pending.push(change);
    }

    /// Finishes the transaction, creating a revision if it changed anything.
    pub(crate) fn finish(&mut self) -> Revision {
        if !self.pending.is_empty() {
            self.revision = self.revision.next();
            let changes = std::mem::take(&mut self.pending);
            self.log.insert_mut(self.revision, changes.into());
        }
        self.revision
    }

    /// Marks the revisions before `before` as compacted. [`History::sweep`] frees them later.
    pub(crate) fn trim(&mut self, before: Revision) -> Result<(), Refusal> {
        if before <= self.trimmed {
            return Err(Refusal::Trimmed(self.trimmed));
        }
        self.check_readable(Some(before))?;
        self.trimmed = before;
        Ok(())
    }

    /// Frees about `changes_max` compacted changes, so that compacting a long history causes no
    /// pause.
    pub(crate) fn sweep(&mut self, changes_max: usize) {
        let mut left = changes_max;
        while self.swept < self.trimmed && left > 0 {
            let changes = self.log.get(&self.swept).cloned();
            for change in changes.iter().flat_map(|changes| changes.iter()) {
                self.sweep_key(change.key());
                left = left.saturating_sub(1);
            }
            self.log.remove_mut(&self.swept);
            self.swept = self.swept.next();
        }
    }

    fn sweep_key(&mut self, key: &Bytes) {
        let trimmed = self.trimmed;
        let Some(versions) = self.keys.get_mut(key) else { return };
        let known = versions.partition_point(|change| change.revision() <= trimmed);
        // The last of these is the key's state at the oldest readable revision. Keep it unless it
        // is a delete.
        let base = known.saturating_sub(1);
        let needless = versions
            .get(base)
            .is_some_and(|base| base.revision() <= trimmed && base.entry().is_none());
        versions.drain(..base + usize::from(needless));
        if versions.is_empty() {
            self.keys.remove_mut(key);
        }
    }

    /// Returns the number of revisions not yet freed.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.log.size()
    }

    /// Returns the changes of each revision from `from` on, in order.
    pub(crate) fn changes(
        &self,
        from: Revision,
    ) -> impl Iterator<Item = (Revision, &Arc<[Change]>)> {
        let from = from.max(self.trimmed);
        self.log.range(from..).map(|(revision, changes)| (*revision, changes))
    }

    /// Returns a key's entry just before `revision`, unless that state is compacted.
    pub(crate) fn before(&self, key: &[u8], revision: Revision) -> Option<&KeyValue> {
        let before = Revision(revision.0 - 1);
        if before < self.trimmed {
            return None;
        }
        version_at(self.keys.get(key)?, before)
    }

    /// Returns the first entry after `key` in the state at the oldest readable revision.
    pub(crate) fn base_after(&self, key: &[u8]) -> Option<&KeyValue> {
        let after = self.keys.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        after.into_iter().find_map(|(_, versions)| version_at(versions, self.trimmed))
    }

    /// Restores one entry of the state at the oldest readable revision.
    pub(crate) fn restore_entry(&mut self, entry: KeyValue) {
        self.present = self.present.with(Totals::of(&entry));
        self.keys.insert_mut(entry.key.clone(), vec![Change::Put(entry)]);
    }

    /// Restores the changes of one revision. Returns false if it is not the next revision.
    pub(crate) fn restore_revision(&mut self, revision: Revision, changes: Vec<Change>) -> bool {
        if revision == self.trimmed {
            // The restored entries already include these changes.
            self.log.insert_mut(revision, changes.into());
            return true;
        }
        for change in changes {
            self.push(change);
        }
        self.finish() == revision
    }
}

fn version_at(versions: &Versions, at: Revision) -> Option<&KeyValue> {
    let known = versions.partition_point(|change| change.revision() <= at);
    versions[..known].last()?.entry()
}

impl Totals {
    fn of(entry: &KeyValue) -> Self {
        let numbers = [entry.created.0, entry.modified.0, entry.version, entry.lease.0];
        let numbers = numbers.map(i64::to_le_bytes).concat();
        let parts = [digest::entry(&entry.key, &entry.value), digest::entry(&numbers, &[])];
        let bytes = (entry.key.len() + entry.value.len()) as u64;
        Self { keys: 1, bytes, digest: digest::combine(parts) }
    }

    fn with(self, more: Self) -> Self {
        Self {
            keys: self.keys + more.keys,
            bytes: self.bytes + more.bytes,
            digest: self.digest.wrapping_add(more.digest),
        }
    }

    fn without(self, less: Self) -> Self {
        Self {
            keys: self.keys - less.keys,
            bytes: self.bytes - less.bytes,
            digest: self.digest.wrapping_sub(less.digest),
        }
    }
}
