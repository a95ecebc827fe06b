//! Decides which batches of scripts begin with a log command that holds their keys.
//!
//! A script that does not hold its keys saves a log command, but wastes one if it loses. So after a
//! loss the next scripts on those keys hold them, and a busy key wastes few commands.
//!
//! That command also tells the time. A script that must ask for it later occupies one of the few
//! interpreters meanwhile, so after any use of the time the next scripts hold their keys too.

use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;

use crate::store::map::hash;

/// Keys share this many counters. A collision only makes a script hold its keys.
const COUNTERS: usize = 1 << 14;
/// The number of batches that hold their keys after a loss or a use of the time.
const HOLDS: u8 = 32;

#[derive(Debug)]
pub(crate) struct Conflicts {
    /// The holds that are left for each key, and for all keys.
    of_keys: Vec<AtomicU8>,
    of_all: AtomicU8,
}

impl Conflicts {
    pub(crate) fn new() -> Self {
        let of_keys = (0..COUNTERS).map(|_| AtomicU8::new(0)).collect();
        Self { of_keys, of_all: AtomicU8::new(0) }
    }

    fn counter(&self, key: &[u8]) -> &AtomicU8 {
        &self.of_keys[hash(key) as usize % COUNTERS]
    }

    /// Records that a batch on these keys must run again.
    pub(crate) fn record<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        keys.for_each(|key| self.counter(key).store(HOLDS, Ordering::Relaxed));
    }

    /// Records that a batch has used the time.
    pub(crate) fn record_use_of_time(&self) {
        self.of_all.store(HOLDS, Ordering::Relaxed);
    }

    /// Returns whether a batch on these keys should hold them, and counts it.
    pub(crate) fn take_hold(&self, keys: &[Bytes]) -> bool {
        let take = |counter: &&AtomicU8| {
            counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1)).is_ok()
        };
        let counters = keys.iter().map(|key| self.counter(key)).chain([&self.of_all]);
        let taken = counters.filter(take).count();
        taken > 0
    }
}
