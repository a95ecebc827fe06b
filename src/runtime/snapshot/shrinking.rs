//! Notices that a state has become much smaller than its snapshot, so that a new one frees the disk.
//!
//! Without this, the snapshot of deleted data would stay until as many bytes again were written.
//!
//! # Invariants
//!
//! - Only a size that was measured after the snapshot's slot counts.
//! - A state whose snapshots are simply larger than its memory causes one needless snapshot.

use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use paxos_core::ids::Slot;
use paxos_core::snapshot::SnapshotMeta;

/// A smaller gain is not worth a snapshot.
const GAIN_BYTES_MIN: u64 = 16 << 20;

/// The memory that a state takes, which the apply task tells the driver.
#[derive(Debug, Default)]
pub(crate) struct StateSize {
    bytes: AtomicU64,
    /// The slot at which it was measured, or zero while the state machine gives no size.
    slot: AtomicU64,
    /// Whether the snapshot is large enough for the size to matter.
    is_wanted: AtomicBool,
}

impl StateSize {
    #[inline]
    pub(crate) fn set(&self, bytes: u64, slot: Slot) {
        self.bytes.store(bytes, Ordering::Relaxed);
        self.slot.store(slot.number(), Ordering::Release);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shrinking {
    /// The snapshot that was last found to be too large, and the state's size then.
    replaced: Option<(Slot, u64)>,
    /// The bytes of a snapshot for each byte of memory, if that has proved to be more than one.
    expansion: u64,
}

impl Shrinking {
    /// Returns whether a new snapshot would have at most half the size of the `newest`.
    pub(crate) fn is_due(&mut self, newest: &SnapshotMeta, size: &StateSize) -> bool {
        let is_large = newest.bytes > GAIN_BYTES_MIN;
        if is_large != size.is_wanted() {
            size.is_wanted.store(is_large, Ordering::Relaxed);
        }
        if let Some((_, bytes)) = self.replaced.take_if(|(slot, _)| *slot < newest.slot)
            && is_large
        {
            self.expansion = newest.bytes / bytes.max(1);
        }
        if !is_large || size.slot.load(Ordering::Acquire) <= newest.slot.number() {
            return false;
        }

        let bytes = size.bytes.load(Ordering::Relaxed);
        let expected = bytes.max(1).saturating_mul(self.expansion.max(1));
        let is_due = expected <= (newest.bytes - GAIN_BYTES_MIN) / 2;
        if is_due {
            self.replaced = Some((newest.slot, bytes));
        }
        is_due
    }
}
