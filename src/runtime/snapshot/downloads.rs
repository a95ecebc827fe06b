//! Limits the large images of on-disk states that a host's groups download at once.
//!
//! Downloads share one rate. Many at once would all take so long that their senders could not keep
//! the log after them, and would all need their disk space at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Smaller images are limited only by the host's permits.
const LARGE_BYTES: u64 = 8 << 20;
/// The total size of the large images in progress, unless there is only one.
const TOTAL_BYTES_MAX: u64 = 256 << 20;

/// One group's share of the host's total. Dropping it returns the share.
#[derive(Debug, Default)]
pub(crate) struct DownloadShare {
    total: Arc<AtomicU64>,
    own: u64,
}

impl DownloadShare {
    /// Returns an empty share of the same total, for another group.
    pub(crate) fn sibling(&self) -> Self {
        Self { total: Arc::clone(&self.total), own: 0 }
    }

    /// Returns whether an image of this size may be downloaded now, and if so counts it. A group
    /// that has a share may always change its size.
    pub(crate) fn acquire(&mut self, image_bytes: u64) -> bool {
        // The size comes from a peer, and must not overflow the total.
        let wanted = if image_bytes < LARGE_BYTES { 0 } else { image_bytes.min(TOTAL_BYTES_MAX) };
        let updated = self.total.try_update(Ordering::Relaxed, Ordering::Relaxed, |total| {
            let total = total - self.own + wanted;
            (wanted == 0 || self.own > 0 || total <= TOTAL_BYTES_MAX).then_some(total)
        });

        if updated.is_ok() {
            self.own = wanted;
        }
        updated.is_ok()
    }

    pub(crate) fn release(&mut self) {
        if self.own > 0 {
            self.acquire(0);
        }
    }

    /// Returns the size of the other groups' large images.
    pub(crate) fn others_bytes(&self) -> u64 {
        self.total.load(Ordering::Relaxed) - self.own
    }
}

impl Drop for DownloadShare {
    fn drop(&mut self) {
        self.release();
    }
}
