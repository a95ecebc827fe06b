//! The event trace, used for failure reports and for comparing runs.
//!
//! # Invariants
//!
//! - Two runs of one seed have the same hash, in any process and any build.
//! - The hash covers every event, including those that the ring no longer holds.

use core::fmt;
use core::hash::Hash;
use std::collections::VecDeque;

use crate::ids::{ReplicaId, Time};
use crate::trace::{Digest, Event};

/// An event with its time and replica.
#[derive(Clone, Debug)]
pub struct Record {
    /// The true simulation time.
    pub at: Time,
    /// The replica, or `None` for a cluster-wide event.
    pub replica: Option<ReplicaId>,
    /// The event.
    pub event: Event,
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at.since(Time::ZERO).as_secs_f64();
        match self.replica {
            None => write!(f, "{seconds:>12.6}  --  {}", self.event),
            Some(id) => write!(f, "{seconds:>12.6}  r{}  {}", id.number(), self.event),
        }
    }
}

/// A bounded ring of the latest events, and a running hash of all events.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Trace {
    ring: VecDeque<Record>,
    capacity: usize,
    digest: Option<Digest>,
    events: u64,
}

impl Trace {
    /// Creates a trace that hashes all events and keeps the last `capacity`. `None` disables both.
    pub fn new(capacity: Option<usize>) -> Self {
        let digest = capacity.map(|_| Digest::new());
        let capacity = capacity.unwrap_or_default();
        Self { ring: VecDeque::with_capacity(capacity.min(4096)), capacity, digest, events: 0 }
    }

    /// Adds an event.
    pub(crate) fn push(&mut self, at: Time, replica: Option<ReplicaId>, event: &Event) {
        self.events += 1;
        if self.is_kept() {
            self.keep(at, replica, event);
        }
    }

    /// Adds an event, building it only if it will be hashed or kept.
    pub(crate) fn push_with(
        &mut self,
        at: Time,
        replica: Option<ReplicaId>,
        event: impl FnOnce() -> Event,
    ) {
        self.events += 1;
        if self.is_kept() {
            self.keep(at, replica, &event());
        }
    }

    /// Returns whether events are hashed or kept.
    pub(crate) fn is_kept(&self) -> bool {
        self.digest.is_some() || self.capacity > 0
    }

    fn keep(&mut self, at: Time, replica: Option<ReplicaId>, event: &Event) {
        if let Some(digest) = &mut self.digest {
            (at, replica, event).hash(digest);
        }

        if self.capacity == 0 {
            return;
        }

        if self.ring.len() == self.capacity {
            self.ring.pop_front();
        }
        self.ring.push_back(Record { at, replica, event: event.clone() });
    }

    /// Returns the hash of all events, or `None` if hashing is disabled. Identical runs have equal
    /// hashes.
    pub fn hash(&self) -> Option<u128> {
        self.digest.as_ref().map(Digest::value)
    }

    /// Returns the total number of events.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the retained events in order.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = &Record> + ExactSizeIterator {
        self.ring.iter()
    }

    /// Returns the retained events as JSON, one object per line. docs/formats/traces.md has the schema.
    pub fn json(&self) -> String {
        let mut lines = String::new();
        for Record { at, replica, event } in &self.ring {
            event.write_json(*at, *replica, &mut lines);
        }
        lines
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ring.iter().try_for_each(|record| writeln!(f, "{record}"))
    }
}
