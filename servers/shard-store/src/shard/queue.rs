//! The transactions that wait for a shard's locks, so that the oldest gets them next.
//!
//! A waiter only causes refusals, so no guarantee depends on this queue.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use serde::{Deserialize, Serialize};

use super::Refusal;
use crate::key::Key;

/// A waiter loses its place after this time, in case its gateway has died. All replicas must agree
/// on both limits.
const WAIT_MAX: Duration = Duration::from_secs(1);
const WAITERS_MAX: usize = 256;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Waiter {
    until: Timestamp,
    keys: BTreeSet<Key>,
}

/// Each waiter, under the start of its transaction.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Queue(BTreeMap<Timestamp, Waiter>);

impl Queue {
    /// Adds a waiter. If there are too many, the youngest has no place.
    pub(super) fn join(&mut self, start: Timestamp, keys: Vec<Key>, now: Timestamp) {
        let keys = keys.into_iter().collect();
        self.0.insert(start, Waiter { until: now.after(WAIT_MAX), keys });
        if self.0.len() > WAITERS_MAX {
            self.0.pop_last();
        }
    }

    pub(super) fn leave(&mut self, start: Timestamp) {
        self.0.remove(&start);
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, waiter| now < waiter.until);
    }

    /// Fails if a transaction that started before `start` waits for the key.
    pub(super) fn check(&self, start: Timestamp, key: &Key, now: Timestamp) -> Result<(), Refusal> {
        self.check_older(start, now, |keys| keys.contains(key))
    }

    /// Likewise, for any key of a span.
    pub(super) fn check_span(
        &self,
        start: Timestamp,
        span: &Span,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        self.check_older(start, now, |keys| keys.iter().any(|key| span.contains(key)))
    }

    fn check_older(
        &self,
        start: Timestamp,
        now: Timestamp,
        conflicts: impl Fn(&BTreeSet<Key>) -> bool,
    ) -> Result<(), Refusal> {
        let mut older = self.0.range(..start).map(|(_, waiter)| waiter);
        if older.any(|waiter| now < waiter.until && conflicts(&waiter.keys)) {
            return Err(Refusal::Queued);
        }
        Ok(())
    }
}
