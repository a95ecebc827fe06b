//! Ranges of keys whose rows have all been removed, so that a scan need not pass each of those keys.
//!
//! Scans find the gaps, and leave them in the layers. A queue thus passes each removed key only a few times.
//!
//! # Invariants
//!
//! - No key in a layer's gap has a row in that layer, or in what it covers. A newer layer may have one.
//! - The gaps of one layer do not overlap.

use core::ops::Range;
use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

/// A scan that takes fewer steps over removed keys leaves no gap.
pub(super) const STEPS_MIN: usize = 8;
/// Rows that are undone split gaps too, so a layer may have only this many more gaps than changes.
const SPARE_GAPS: usize = 256;

/// Returns the first key after this one.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The end of each gap, by its start.
type Ends = BTreeMap<Bytes, Bytes>;

#[derive(Debug, Default)]
pub(super) struct Gaps(Mutex<Ends>);

impl Clone for Gaps {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.lock().clone()))
    }
}

fn around(ends: &Ends, key: &Bytes) -> Option<Range<Bytes>> {
    let (start, end) = ends.range::<Bytes, _>(..=key).next_back()?;
    (key < end).then(|| start.clone()..end.clone())
}

impl Gaps {
    fn lock(&self) -> MutexGuard<'_, Ends> {
        self.0.lock()
    }

    pub(super) fn around(&self, key: &Bytes) -> Option<Range<Bytes>> {
        around(&self.lock(), key)
    }

    /// Adds a gap, and joins it with those that it touches.
    pub(super) fn insert(&self, mut gap: Range<Bytes>) {
        let mut ends = self.lock();
        while let Some((start, end)) = ends.range::<Bytes, _>(..=&gap.end).next_back()
            && *end >= gap.start
        {
            let start = start.clone();
            gap = gap.start.min(start.clone())..gap.end.max(end.clone());
            ends.remove(&start);
        }
        ends.insert(gap.start, gap.end);
    }

    /// Takes out a key that may now have a row, in a layer with this many changes.
    pub(super) fn exclude(&mut self, key: &Bytes, changes: usize) {
        let ends = self.0.get_mut();
        let Some(Range { start, end }) = around(ends, key) else { return };

        ends.remove(&start);
        if start < *key {
            ends.insert(start, key.clone());
        }
        let next = successor(key);
        if next < end && ends.len() < changes + SPARE_GAPS {
            ends.insert(next, end);
        }
    }

    /// Adds the gaps of a newer layer, whose changes this one has taken.
    pub(super) fn absorb(&self, newer: Self) {
        for (start, end) in newer.0.into_inner() {
            self.insert(start..end);
        }
    }
}
