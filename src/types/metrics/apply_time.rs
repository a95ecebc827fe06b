//! The time that the apply task spends in the state machine on commands, also during a replay, and on
//! slow queries.

use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::time::Duration;

use paxos_core::ids::Time;

/// In the place of a time, between batches.
const IDLE: u64 = u64::MAX;
/// Counting a quicker query would slow it down noticeably.
const SLOW_QUERY_NANOS: u64 = 100_000;

/// What the state machine has done.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Work {
    pub(crate) nanos: u64,
    pub(crate) batches: u64,
    pub(crate) commands: u64,
}

impl Work {
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            nanos: self.nanos.saturating_sub(earlier.nanos),
            batches: self.batches.saturating_sub(earlier.batches),
            commands: self.commands.saturating_sub(earlier.commands),
        }
    }
}

/// The work of the batches that had a command of this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnWork {
    pub(crate) total: Work,
    /// When the last of them ended.
    pub(crate) ended: Time,
}

#[derive(Debug, Default)]
struct Counters {
    nanos: AtomicU64,
    batches: AtomicU64,
    commands: AtomicU64,
}

impl Counters {
    fn add(&self, nanos: u64, commands: u64) {
        self.nanos.fetch_add(nanos, Relaxed);
        self.batches.fetch_add(1, Relaxed);
        self.commands.fetch_add(commands, Release);
    }

    fn read(&self) -> Work {
        // In this order, the time includes all commands that are counted.
        let commands = self.commands.load(Acquire);
        let batches = self.batches.load(Relaxed);
        Work { nanos: self.nanos.load(Relaxed), batches, commands }
    }
}

/// Written only by the apply task, except that a reader counts its own slow query.
#[derive(Debug)]
pub(crate) struct ApplyTime {
    all: Counters,
    own: Counters,
    slow_queries: Counters,
    began_nanos: AtomicU64,
    own_ended_nanos: AtomicU64,
}

impl Default for ApplyTime {
    fn default() -> Self {
        Self {
            all: Counters::default(),
            own: Counters::default(),
            slow_queries: Counters::default(),
            began_nanos: AtomicU64::new(IDLE),
            own_ended_nanos: AtomicU64::new(0),
        }
    }
}

impl ApplyTime {
    pub(crate) fn begin_batch(&self, now: Time) {
        self.began_nanos.store(now.nanos(), Relaxed);
    }

    pub(crate) fn end_batch(&self, commands: u64, has_own: bool, now: Time) {
        let took = now.nanos().saturating_sub(self.began_nanos.swap(IDLE, Relaxed));
        self.all.add(took, commands);
        if has_own {
            self.own_ended_nanos.store(now.nanos(), Relaxed);
            self.own.add(took, commands);
        }
    }

    #[inline]
    pub(crate) fn on_query(&self, began: Time, ended: Time) {
        let took = ended.nanos().saturating_sub(began.nanos());
        if took >= SLOW_QUERY_NANOS {
            self.slow_queries.add(took, 1);
        }
    }

    /// Each counts as a batch of one command.
    pub(crate) fn slow_queries(&self) -> Work {
        self.slow_queries.read()
    }

    pub(crate) fn all(&self) -> Work {
        self.all.read()
    }

    pub(crate) fn own(&self) -> OwnWork {
        let total = self.own.read();
        OwnWork { total, ended: Time::from_nanos(self.own_ended_nanos.load(Relaxed)) }
    }

    /// Returns the time of all batches that have ended.
    pub(crate) fn total(&self) -> Duration {
        Duration::from_nanos(self.all.read().nanos)
    }

    /// Returns when the batch in progress began, on the node's clock.
    pub(crate) fn batch_began(&self) -> Option<Time> {
        let began = self.began_nanos.load(Relaxed);
        (began != IDLE).then(|| Time::from_nanos(began))
    }
}
