//! A memory budget shared by all connections.
//!
//! Reservations never exceed the budget, and dropping one returns its bytes. Reserving never waits,
//! because connections that hold half-received requests could deadlock. A connection that gets no
//! memory reports an error to its client instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::{BUFFERS_BYTES_MAX, BUFFERS_BYTES_MIN};

/// Bytes available to connections for requests and replies.
#[derive(Debug)]
pub struct Budget {
    free: AtomicUsize,
    total: usize,
}

impl Budget {
    /// Returns a budget of this size.
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { free: AtomicUsize::new(bytes), total: bytes })
    }

    /// Returns a budget of a 16th of the process's memory limit, within the fixed bounds. A request
    /// is copied several times on its way to the store.
    pub fn for_process() -> Arc<Self> {
        let limit = paxos::types::capacity::memory_limit();
        let share = limit.map_or(usize::MAX, |limit| limit.bytes as usize / 16);
        Self::new(share.clamp(BUFFERS_BYTES_MIN, BUFFERS_BYTES_MAX))
    }

    pub(crate) fn is_mostly_free(&self) -> bool {
        self.free() > self.total / 2
    }

    /// Returns the number of unreserved bytes.
    pub fn free(&self) -> usize {
        self.free.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> bool {
        self.free
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes))
            .is_ok()
    }
}

/// One connection's share of the budget.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    held: usize,
}

impl Reservation {
    /// Returns an empty reservation.
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { budget, held: 0 }
    }

    /// Grows or shrinks the reservation to `bytes`. Returns false and changes nothing if the budget
    /// is exhausted.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        if bytes > self.held {
            if !self.budget.take(bytes - self.held) {
                return false;
            }
        } else {
            self.budget.free.fetch_add(self.held - bytes, Ordering::Relaxed);
        }

        self.held = bytes;
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.held, Ordering::Relaxed);
    }
}
