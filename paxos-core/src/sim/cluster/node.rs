//! The state of one simulated machine: its process, disk, clock and state machine.
//!
//! # Invariants
//!
//! - Disk jobs run in the order in which the replica issued them.
//! - A durability proof goes only to the incarnation that issued the write.

use core::time::Duration;
use std::collections::VecDeque;

use super::host::Process;
use super::snapshots::SnapshotState;
use crate::config::Config;
use crate::durable::WriteBatch;
use crate::ids::{LogClock, ReplicaId, Slot, Time};
use crate::output::{Halt, LoadTicket, StatusSummary};
use crate::port::LoadRange;
use crate::sim::env::disk::CrashStorage;
use crate::sim::fault::WriteKind;
use crate::sim::fault::disk_failure::Failure;
use crate::sim::fault::hold::Survivors;

/// A queued disk operation.
#[derive(Debug)]
pub(crate) enum Job {
    Persist(WriteBatch),
    Load(LoadTicket, LoadRange),
    /// Checks whether there is disk space again.
    Look,
}

/// A node's clock, as a function of true time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The reading at `since`, in nanoseconds.
    pub(crate) origin: u64,
    /// The true time at which the rate was last set.
    pub(crate) since: Time,
    /// Speed in millionths of the true speed. Zero freezes the clock.
    pub(crate) rate: u64,
    /// Offset of the wall clock in milliseconds.
    pub(crate) wall_offset: i64,
}

impl Clock {
    pub(crate) const fn new(origin: u64, rate: u64) -> Self {
        Self { origin, since: Time::ZERO, rate, wall_offset: 0 }
    }

    pub(crate) fn local(self, now: Time) -> Time {
        let passed = now.nanos().saturating_sub(self.since.nanos());
        // 64-bit arithmetic suffices for hours of simulated time.
        let passed = match passed.checked_mul(self.rate) {
            Some(scaled) => scaled / 1_000_000,
            None => (u128::from(passed) * u128::from(self.rate) / 1_000_000) as u64,
        };
        Time::from_nanos(self.origin + passed)
    }

    /// Returns the first true time at which the clock reads at least `local`, or the maximum time
    /// if it is frozen before that.
    pub(crate) fn global(self, local: Time) -> Time {
        let passed = local.nanos().saturating_sub(self.origin);
        if passed == 0 {
            return self.since;
        }
        if self.rate == 0 {
            return Time::from_nanos(u64::MAX);
        }

        let passed = match passed.checked_mul(1_000_000) {
            Some(scaled) => scaled.div_ceil(self.rate),
            None => (u128::from(passed) * 1_000_000).div_ceil(u128::from(self.rate)) as u64,
        };
        self.since.after(Duration::from_nanos(passed))
    }

    pub(crate) fn wall(self, now: Time) -> LogClock {
        let shown = 1_700_000_000_000 + self.local(now).nanos() / 1_000_000;
        LogClock::from_millis(shown.saturating_add_signed(self.wall_offset))
    }

    /// Changes the rate without changing the current reading.
    pub(crate) fn set_rate(&mut self, now: Time, rate: u64) {
        *self = Self { origin: self.local(now).nanos(), since: now, rate, ..*self };
    }
}

/// The directory that a process will find when it starts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Directory {
    /// The one its last incarnation left.
    Its,
    /// A copy from an earlier incarnation, with an equally old state machine.
    OldCopy,
}

/// One simulated machine.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Node {
    /// `None` while the replica is down.
    pub(crate) process: Option<Process>,
    pub(crate) halted: Option<Halt>,
    /// The storage failure that stopped it.
    pub(crate) failed: Option<Failure>,
    pub(crate) storage: Box<dyn CrashStorage>,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    /// Number of starts, used to discard events meant for an earlier incarnation.
    pub(crate) generation: u32,
    pub(crate) jobs: VecDeque<Job>,
    /// Number of jobs that the disk is working on.
    pub(crate) busy: usize,
    /// The true time for which the next timer event is queued.
    pub(crate) armed: Option<Time>,
    /// The local time at which the process asked to be woken.
    pub(crate) wake_at: Option<Time>,
    pub(crate) paused_until: Time,
    /// Whether it was the leader when last checked.
    pub(crate) led: bool,
    /// The last slot delivered to the state machine.
    pub(crate) applied: Slot,
    /// The last slot that the state machine acknowledged.
    pub(crate) applied_said: Slot,
    pub(crate) applying: bool,
    /// The lowest applied slot that a durable state machine can have after a crash.
    pub(crate) applied_durable: Slot,
    pub(crate) trimmed: Slot,
    pub(crate) snapshot_state: SnapshotState,
    pub(crate) directory: Directory,
    /// The last status seen in this incarnation, for detecting changes.
    pub(crate) seen: Option<StatusSummary>,
    /// Whether a script has stalled the disk.
    pub(crate) disk_held: bool,
    /// The pending writes that will survive the next crash.
    pub(crate) survivors: Survivors,
}

impl Node {
    pub(crate) fn new(storage: Box<dyn CrashStorage>, config: Config, clock: Clock) -> Self {
        Self {
            process: None,
            halted: None,
            failed: None,
            storage,
            config,
            clock,
            generation: 0,
            jobs: VecDeque::new(),
            busy: 0,
            armed: None,
            wake_at: None,
            paused_until: Time::ZERO,
            led: false,
            applied: Slot::ZERO,
            applied_said: Slot::ZERO,
            applying: false,
            applied_durable: Slot::ZERO,
            trimmed: Slot::ZERO,
            snapshot_state: SnapshotState::default(),
            directory: Directory::Its,
            seen: None,
            disk_held: false,
            survivors: Survivors::Drawn,
        }
    }

    /// Resets the state for a new process whose state machine has applied up to `applied`.
    pub(crate) fn begin(&mut self, applied: Slot, now: Time) {
        self.halted = None;
        self.failed = None;
        self.generation += 1;
        self.seen = None;
        self.armed = None;
        self.wake_at = None;
        self.applying = false;
        self.paused_until = now;
        self.applied = applied;
        self.applied_said = applied;
        self.applied_durable = applied;
    }

    /// Empties the job queue and returns the writes that were not durable yet.
    pub(crate) fn unproved(&mut self) -> Vec<WriteBatch> {
        self.busy = 0;
        let batch = |job| match job {
            Job::Persist(batch) => Some(batch),
            Job::Load(..) | Job::Look => None,
        };
        self.jobs.drain(..).filter_map(batch).collect()
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the peer at `index` in a bare replica's peer list.
    pub(crate) fn peer(&self, index: usize) -> Option<ReplicaId> {
        let Some(Process::Replica(replica)) = &self.process else { return None };
        replica.peers().get(index).copied()
    }

    /// Returns whether a write of this kind is queued for the disk.
    pub(crate) fn is_writing(&self, fact: WriteKind) -> bool {
        self.jobs.iter().any(|job| match job {
            Job::Persist(batch) => batch.writes().iter().any(|write| fact.is_in(write)),
            Job::Load(..) | Job::Look => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_never_fires_before_its_local_time() {
        for rate in [900_000, 999_999, 1_000_000, 1_000_001, 1_100_000] {
            let clock = Clock::new(12_345, rate);
            for nanos in [12_345, 12_346, 1_000_003, 999_999_999_999] {
                let local = Time::from_nanos(nanos);
                assert!(clock.local(clock.global(local)) >= local, "{rate} {nanos}");
            }
        }
    }

    #[test]
    fn frozen_clock_fires_no_timer_and_resumes_at_same_reading() {
        let at = |seconds: u64| Time::from_nanos(seconds * 1_000_000_000);
        let mut clock = Clock::new(0, 1_000_000);
        clock.set_rate(at(2), 0);
        assert_eq!(clock.local(at(9)), at(2));
        assert_eq!(clock.global(at(2)), at(2));
        assert_eq!(clock.global(at(3)), Time::from_nanos(u64::MAX));

        clock.set_rate(at(10), 500_000);
        assert_eq!(clock.local(at(12)), at(3));
        assert_eq!(clock.global(at(3)), at(12));

        let wall = clock.wall(at(12));
        clock.wall_offset = -3_600_000;
        assert!(clock.wall(at(12)) < wall);
    }
}
