//! Decides, without I/O, when layers are frozen, what each step writes, and when a batch must wait.

use core::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::Slot;

use super::file::PAGE_BYTES;
use super::rows::{Change, Layer, ROW_WEIGHT, Summary, bytes_of};
use super::state::State;

/// A step has one row for this much of the cache. Its pages then fit among the pending ones, and
/// are written only once.
const CACHE_BYTES_PER_STEP_ROW: usize = 64 << 10;
/// Every commit writes some pages of its own.
const STEP_ROWS_MIN: usize = 64;
const STEP_ROWS_MAX: usize = 256;
const STEP_BYTES_MAX: usize = 1 << 20;
/// The file keeps the pages that a flush replaces. They may take this share of a large state.
const REPLACED_SHARE: u64 = 4;
/// Fractions are in parts of this.
const WHOLE: u64 = 1 << 16;
/// How far the newer layers may fill before a flush has made its first step.
const HEAD_START: u64 = WHOLE / 4;

fn fraction(part: usize, whole: usize) -> u64 {
    (part as u64 * WHOLE).div_ceil(whole.max(1) as u64)
}

fn rows(layers: &[Arc<Layer>]) -> usize {
    layers.iter().map(|layer| layer.changes().len()).sum()
}

fn memory_bytes(layers: &[Arc<Layer>]) -> usize {
    layers.iter().map(|layer| layer.memory_bytes()).sum()
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The memory of all layers, frozen or not.
    pub(crate) bytes: usize,
    /// The rows that fill the layers of a small state.
    rows_min: usize,
    step_rows: usize,
}

/// How far a flush has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frozen {
    /// It writes this many of the oldest layers.
    pub(crate) layers: usize,
    written: u64,
}

impl Limits {
    pub(crate) fn within(cache_bytes: usize) -> Self {
        let rows_min = (cache_bytes / (2 * PAGE_BYTES)).max(1);
        let step_rows =
            (cache_bytes / CACHE_BYTES_PER_STEP_ROW).clamp(STEP_ROWS_MIN, STEP_ROWS_MAX);
        Self { bytes: cache_bytes / 8 * 3, rows_min, step_rows: step_rows.min(rows_min) }
    }

    /// Returns whether a flush must begin, or make a step, before the next batch. The room for newer
    /// layers grows with each step, so a batch waits only for work in proportion to its own size.
    ///
    /// `batch_rows` is the size of the largest batch in those layers.
    pub(crate) fn is_exceeded(
        self,
        state: &State,
        frozen: Option<Frozen>,
        batch_rows: usize,
    ) -> bool {
        let written = frozen.map_or(WHOLE, |frozen| frozen.written);
        self.fill(state, frozen, batch_rows) > HEAD_START + written * (WHOLE - HEAD_START) / WHOLE
    }

    /// Returns whether a flush can pause, and still end well before the newer layers are full.
    pub(crate) fn is_ahead(self, state: &State, frozen: Frozen, batch_rows: usize) -> bool {
        self.fill(state, Some(frozen), batch_rows) < frozen.written * (WHOLE - HEAD_START) / WHOLE
    }

    /// Returns the fraction of their room that the newer layers take.
    fn fill(self, state: &State, frozen: Option<Frozen>, batch_rows: usize) -> u64 {
        let (older, newer) = state.layers.split_at(frozen.map_or(0, |frozen| frozen.layers));
        let Some(room) = self.bytes.checked_sub(memory_bytes(older)) else { return u64::MAX };
        let by_bytes = fraction(memory_bytes(newer), room.min(self.bytes / 2));

        let pages = (state.summary.totals().bytes / REPLACED_SHARE / PAGE_BYTES as u64) as usize;
        // A batch that filled the layers by itself would wait for the whole flush.
        let two_batches = if frozen.is_some() { 2 * batch_rows } else { 0 };
        let by_rows = fraction(rows(newer), pages.max(self.rows_min).max(two_batches));
        by_bytes.max(by_rows)
    }
}

/// The layers of one state, which are written in the order of their keys.
pub(crate) struct Flush {
    pub(crate) slot: Slot,
    pub(crate) summary: Arc<Summary>,
    layers: Vec<Arc<Layer>>,
    /// The start of the keys that are not written yet.
    position: Bound<Bytes>,
    weight: usize,
    written_weight: usize,
}

/// The content of one commit.
pub(crate) struct Step {
    pub(crate) changes: Vec<(Bytes, Change)>,
    pub(crate) is_last: bool,
    weight: usize,
}

impl Flush {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            slot: state.slot,
            summary: Arc::clone(&state.summary),
            layers: state.layers.clone(),
            position: Bound::Unbounded,
            weight: state.weight(),
            written_weight: 0,
        }
    }

    pub(crate) fn frozen(&self) -> Frozen {
        Frozen { layers: self.layers.len(), written: fraction(self.written_weight, self.weight) }
    }

    /// Returns the newest change of each of the next keys.
    pub(crate) fn next_step(&self, limits: Limits) -> Step {
        // No batch runs beside layers that leave it no room, and one commit takes the least space.
        let is_whole = memory_bytes(&self.layers) > limits.bytes;
        let rows_max = if is_whole { rows(&self.layers) } else { limits.step_rows };
        let bytes_max = if is_whole { usize::MAX } else { STEP_BYTES_MAX };

        let bounds = (self.position.as_ref(), Bound::Unbounded);
        let newest_first = self.layers.iter().rev();
        // One more than fits, which shows whether any are left.
        let mut next: Vec<_> = newest_first
            .flat_map(|layer| layer.changes().range::<Bytes, _>(bounds).take(rows_max + 1))
            .collect();
        next.sort_by_key(|(key, _)| *key);

        let mut step = Step { changes: Vec::with_capacity(rows_max), is_last: true, weight: 0 };
        let mut bytes = 0;
        for (key, change) in next {
            let len = bytes_of(key, change.as_ref());
            if step.changes.last().is_none_or(|(last, _)| last != key) {
                if step.changes.len() == rows_max || bytes >= bytes_max {
                    step.is_last = false;
                    break;
                }
                step.changes.push((key.clone(), change.clone()));
                bytes += len;
            }
            step.weight += ROW_WEIGHT + len;
        }
        step
    }

    pub(crate) fn on_written(&mut self, step: &Step) {
        self.written_weight += step.weight;
        if let Some((key, _)) = step.changes.last() {
            self.position = Bound::Excluded(key.clone());
        }
    }
}
