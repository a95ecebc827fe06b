//! The retained changes of all keys, in revision order.
//!
//! They are kept in copy-on-write chunks, so that a clone copies one pointer per chunk. The changes
//! of one revision are always in the same chunk.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::store::entry::{Change, Revision};

/// A chunk of this length takes no further revision.
const CHUNK_LEN: usize = if cfg!(test) { 4 } else { 512 };

#[derive(Clone, Debug, Default)]
pub(super) struct Changelog {
    /// No chunk is empty.
    chunks: VecDeque<Arc<Vec<Arc<Change>>>>,
}

impl Changelog {
    /// Appends the changes of the next revision, which must have some.
    pub(super) fn push(&mut self, changes: impl Iterator<Item = Arc<Change>>) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_LEN => Arc::make_mut(last).extend(changes),
            _ => self.chunks.push_back(Arc::new(changes.collect())),
        }
    }

    /// Removes up to `max` of the oldest changes, all from revisions before `before`.
    pub(super) fn pop(&mut self, before: Revision, max: usize) -> Vec<Arc<Change>> {
        let Some(first) = self.chunks.front_mut() else { return Vec::new() };
        let count = first.partition_point(|change| change.revision() < before).min(max);
        let popped = Arc::make_mut(first).drain(..count).collect();
        if first.is_empty() {
            self.chunks.pop_front();
        }
        popped
    }

    /// Returns the changes from a revision on, one slice per chunk.
    fn tail(&self, from: Revision) -> impl Iterator<Item = &[Arc<Change>]> {
        let first = self.chunks.partition_point(|chunk| chunk[chunk.len() - 1].revision() < from);
        let chunks = self.chunks.range(first..);
        chunks.map(move |chunk| &chunk[chunk.partition_point(|change| change.revision() < from)..])
    }

    /// Returns the changes of one revision.
    pub(super) fn at(&self, revision: Revision) -> &[Arc<Change>] {
        let tail = self.tail(revision).next().unwrap_or_default();
        &tail[..tail.partition_point(|change| change.revision() == revision)]
    }

    /// Returns the changes of each revision from `from` on.
    pub(super) fn since(&self, from: Revision) -> impl Iterator<Item = &[Arc<Change>]> {
        let chunks = self.tail(from);
        chunks.flat_map(|chunk| chunk.chunk_by(|one, next| one.revision() == next.revision()))
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }
}
