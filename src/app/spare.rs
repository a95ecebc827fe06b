//! Keeps the memory of an app's last image for the next one. The kernel clears and maps new memory
//! page by page, which takes longer than encoding large values into it.
//!
//! # Invariants
//!
//! - Nobody waits for the buffer. While a slow disk holds it, the next image gets new memory.
//! - One buffer is kept at most, of up to twice the size of the image that it last held.
//! - It is freed with the state machine, or [`LIFETIME`] after the last large snapshot.

use core::mem;
use core::time::Duration;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::base::blocking::spawn_blocking;
use crate::base::task::SpawnBoxed as _;

/// A smaller image gains too little for a timer.
const BYTES_MIN: usize = 1 << 20;
/// If snapshots are further apart, new memory is a small part of a node's work.
const LIFETIME: Duration = Duration::from_secs(60);

type Shelf = Mutex<Vec<u8>>;

#[derive(Default)]
pub(super) struct Spare {
    lease: Mutex<Lease>,
    is_off: bool,
}

#[derive(Default)]
struct Lease {
    shelf: Weak<Shelf>,
    /// Owns the shelf, so that the buffer is freed however this task ends.
    timer: JoinSet<()>,
}

impl Spare {
    /// Keeps nothing.
    pub(super) fn off() -> Self {
        Self { is_off: true, ..Self::default() }
    }

    fn shelf(&self) -> Option<Arc<Shelf>> {
        self.lease.lock().shelf.upgrade()
    }

    /// Returns an empty buffer.
    pub(super) fn take(&self) -> Vec<u8> {
        self.shelf().map_or_default(|shelf| mem::take(&mut *shelf.lock()))
    }

    /// Returns the bytes of `buffer`, whose memory comes back once they and their slices are dropped.
    pub(super) fn lend(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        if buffer.len() < BYTES_MIN || buffer.capacity() > 2 * buffer.len() {
            return buffer.into();
        }
        Bytes::from_owner(Loan { buffer, lender: Arc::downgrade(self) })
    }

    /// Starts the [`LIFETIME`] again, if a snapshot of this size is large.
    pub(super) fn on_snapshot(&self, bytes: usize) {
        // The node simulator has no runtime.
        if self.is_off || bytes < BYTES_MIN || Handle::try_current().is_err() {
            return;
        }

        let mut lease = self.lease.lock();
        let kept = lease.shelf.upgrade().unwrap_or_default();
        *lease = Lease { shelf: Arc::downgrade(&kept), timer: JoinSet::new() };
        lease.timer.spawn_boxed(async move {
            tokio::time::sleep(LIFETIME).await;
            // Unmapping a large buffer would hold up the runtime.
            spawn_blocking(move || drop(kept));
        });
    }
}

struct Loan {
    buffer: Vec<u8>,
    lender: Weak<Spare>,
}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(shelf) = self.lender.upgrade().and_then(|spare| spare.shelf()) {
            self.buffer.clear();
            // A buffer that was there is freed with this loan, outside the lock.
            mem::swap(&mut self.buffer, &mut shelf.lock());
        }
    }
}

#[cfg(test)]
mod tests;
