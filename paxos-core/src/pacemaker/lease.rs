//! Leases: the time for which a leader may give read points without asking (Lease; Clock-Bound Wait).
//!
//! Owns: [`Leases`]: what this replica granted, and the lease that it holds itself. Part of the
//! pacemaker, the only one that sees time; the acceptor learns of a grant as a Prepare that does not
//! reach it.
//! Invariants: a grant ends by this replica's own clock, or when its holder gave up the round it was
//! for, and there is one at a time (R6, R8); a lease counts from the moment at which its round was first
//! asked for, and for the membership that was asked (R7); a replica that starts waits as if it had granted
//! just before (R9).
//! Source: protocol.md §12; Gray, Cheriton, "Leases"; Chandra, Griesemer, Redstone, "Paxos Made Live",
//! for leases of a master.

use core::time::Duration;

use crate::ballot::Ballot;
use crate::ids::{Epoch, ReplicaId, Time};
use crate::read::Granted;

/// What was granted, and to which reign.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Grant {
    ballot: Ballot,
    round: u64,
    until: Time,
}

/// What the voters of one membership granted this replica.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Held {
    by: Epoch,
    until: Time,
}

/// Both sides of the leases of a replica.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Leases {
    /// For how long this replica grants.
    duration: Option<Duration>,
    /// Nothing new is promised to anybody before.
    startup_wait_until: Time,
    grant: Option<Grant>,
    /// The newest round asked for, and when that was first done.
    asked: Option<(u64, Time)>,
    /// This replica's own lease.
    held: Option<Held>,
    /// The highest round that this replica no longer relies on.
    released: u64,
}

impl Leases {
    pub(super) fn new(duration: Option<Duration>, now: Time) -> Self {
        let startup_wait_until = duration.map_or(now, |duration| now.after(duration));
        let (grant, asked, held) = (None, None, None);
        Self { duration, startup_wait_until, grant, asked, held, released: 0 }
    }

    /// Whether this replica grants any.
    pub(super) fn are_granted(&self) -> bool {
        self.duration.is_some()
    }

    /// From here on this replica grants for so long. What was granted stays.
    pub(super) fn set_duration(&mut self, duration: Option<Duration>) {
        self.duration = duration;
    }

    /// The same for comparing: with times in whole seconds from `now` on, as far as they are not over.
    pub(super) fn normalized(&self, now: Time) -> Self {
        let seconds = |span: Duration| (span + Duration::from_millis(500)).as_secs();
        let left = |until: Time| Time::from_nanos(seconds(until.since(now)));
        let lasts = |until: Time| until > Time::ZERO;
        let grant = self.grant.clone().map(|grant| Grant { until: left(grant.until), ..grant });
        let held = self.held.map(|held| Held { until: left(held.until), ..held });
        // A lease is never longer than what this replica would grant itself.
        let age = |at| now.since(at).min(self.duration.unwrap_or_default());
        Self {
            duration: self.duration,
            startup_wait_until: left(self.startup_wait_until),
            grant: grant.filter(|grant| lasts(grant.until)),
            asked: self.asked.map(|(round, at)| (round, Time::from_nanos(seconds(age(at))))),
            held: held.filter(|held| lasts(held.until)),
            released: self.released,
        }
    }

    // --- as a leader

    /// A round begins.
    pub(super) fn on_asked(&mut self, round: u64, now: Time) {
        self.asked = Some((round, now));
    }

    /// Whether it is time for a round even if nobody reads.
    pub(super) fn wants_renewal(&self, interval: Duration, now: Time) -> bool {
        self.asked.is_none_or(|(_, at)| now.since(at) >= interval)
    }

    /// An accept quorum has granted a lease by confirming a round. Rule R7.
    pub(super) fn on_granted(&mut self, Granted { by, terms }: Granted, round: u64) {
        if let Some((asked, at)) = self.asked
            && asked == round
            && round > self.released
        {
            let until = self.held_until(by).max(Some(at.after(terms.leader_duration())));
            self.held = until.map(|until| Held { by, until });
        }
    }

    /// Until when the lease lasts that the voters of this epoch granted.
    pub(super) fn held_until(&self, by: Epoch) -> Option<Time> {
        self.held.filter(|held| held.by == by).map(|held| held.until)
    }

    /// This replica relies on no round that it has asked for. Rule R8.
    pub(super) fn release(&mut self) {
        self.held = None;
        if let (Some(_), Some((round, _))) = (self.duration, self.asked) {
            self.released = round;
        }
    }

    pub(super) fn released(&self) -> u64 {
        self.released
    }

    // --- as a voter

    /// This replica is to confirm a round. Rule R6: not while it grants a lease to another leader, or to
    /// a higher ballot. Returns whether it may.
    pub(super) fn grant(&mut self, ballot: Ballot, round: u64, now: Time) -> bool {
        // Where leases were turned off nothing new is granted, and what was granted binds as before.
        let until = now.after(self.duration.unwrap_or_default());
        let running = self.grant.as_mut().filter(|grant| now < grant.until);
        match running {
            // Rounds may come out of their order; the time runs from the last that came, and terms that have
            // become shorter take nothing back.
            Some(grant) if grant.ballot == ballot => {
                grant.round = grant.round.max(round);
                grant.until = grant.until.max(until);
            }
            // Who leads at a higher ballot now gave up what it was granted at a lower one.
            Some(grant) if grant.ballot.leader() != ballot.leader() || grant.ballot > ballot => {
                return false;
            }
            Some(_) | None => self.grant = Some(Grant { ballot, round, until }),
        }
        true
    }

    /// A peer relies on no round of its own up to this one. Rule R8.
    pub(super) fn on_released(&mut self, by: ReplicaId, through: u64) {
        let ends = |grant: &mut Grant| grant.ballot.leader() == by && grant.round <= through;
        self.grant.take_if(ends);
    }

    /// Until when nothing new may be promised to this candidate, if it must wait. Rules R6 and R9.
    pub(super) fn withheld_until(&self, candidate: ReplicaId, now: Time) -> Option<Time> {
        let granted = self.grant.as_ref().filter(|grant| grant.ballot.leader() != candidate);
        let granted = granted.map_or(Time::ZERO, |grant| grant.until);
        let until = self.startup_wait_until.max(granted);
        (now < until).then_some(until)
    }
}
