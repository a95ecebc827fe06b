//! Leader leases, which let a leader serve reads without a round trip.
//!
//! Leases belong to the pacemaker because they depend on time. To the acceptor, a grant looks like
//! a lost `Prepare`. See protocol.md §12; Gray, Cheriton, "Leases"; and Chandra, Griesemer,
//! Redstone, "Paxos Made Live".
//!
//! # Invariants
//!
//! - A replica has at most one grant. It ends by the grantor's clock, or when its holder releases
//!   the round (R6, R8).
//! - A lease starts when its round was first sent, and applies only to the membership that was
//!   asked (R7).
//! - A starting replica waits as if it had just made a grant (R9).

use core::time::Duration;

use crate::ballot::Ballot;
use crate::ids::{Epoch, ReplicaId, Time};
use crate::read::Granted;

/// A lease that this replica granted to a leader.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Grant {
    ballot: Ballot,
    round: u64,
    until: Time,
}

/// A lease that the voters of one membership granted to this replica.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Held {
    by: Epoch,
    until: Time,
}

/// A replica's lease state, as grantor and as holder.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Leases {
    /// The duration of this replica's grants.
    duration: Option<Duration>,
    /// No new promise is made before this time (R9).
    startup_wait_until: Time,
    grant: Option<Grant>,
    /// The newest round and the time at which it was first sent.
    asked: Option<(u64, Time)>,
    /// This replica's own lease.
    held: Option<Held>,
    /// The highest round whose grants this replica has released.
    released: u64,
}

impl Leases {
    pub(super) fn new(duration: Option<Duration>, now: Time) -> Self {
        let startup_wait_until = duration.map_or(now, |duration| now.after(duration));
        let grant = None;
        let asked = None;
        let held = None;
        Self { duration, startup_wait_until, grant, asked, held, released: 0 }
    }

    /// Returns whether leases are enabled.
    pub(super) fn are_granted(&self) -> bool {
        self.duration.is_some()
    }

    /// Sets the duration of future grants. The existing grant is unaffected.
    pub(super) fn set_duration(&mut self, duration: Option<Duration>) {
        self.duration = duration;
    }

    /// Returns a copy for state comparison, with times in whole seconds relative to `now` and
    /// without expired leases.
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

    /// Records the start of a round.
    pub(super) fn on_asked(&mut self, round: u64, now: Time) {
        self.asked = Some((round, now));
    }

    /// Returns whether a renewal round is due even without reads.
    pub(super) fn wants_renewal(&self, interval: Duration, now: Time) -> bool {
        self.asked.is_none_or(|(_, at)| now.since(at) >= interval)
    }

    /// Records a lease that an accept quorum granted by confirming `round`. Rule R7.
    pub(super) fn on_granted(&mut self, Granted { by, terms }: Granted, round: u64) {
        if let Some((asked, at)) = self.asked
            && asked == round
            && round > self.released
        {
            let until = self.held_until(by).max(Some(at.after(terms.leader_duration())));
            self.held = until.map(|until| Held { by, until });
        }
    }

    /// Returns the expiry of the lease granted by the voters of epoch `by`.
    pub(super) fn held_until(&self, by: Epoch) -> Option<Time> {
        self.held.filter(|held| held.by == by).map(|held| held.until)
    }

    /// Releases the grants of every round sent so far. Rule R8.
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

    /// Grants a lease for a round and returns true, unless a grant to another leader or to a higher
    /// ballot is still running. Rule R6.
    pub(super) fn grant(&mut self, ballot: Ballot, round: u64, now: Time) -> bool {
        // With leases disabled, a new grant expires at once, but a running one still binds.
        let until = now.after(self.duration.unwrap_or_default());
        let running = self.grant.as_mut().filter(|grant| now < grant.until);
        match running {
            // Rounds can be reordered and terms can get shorter. Neither shortens the grant.
            Some(grant) if grant.ballot == ballot => {
                grant.round = grant.round.max(round);
                grant.until = grant.until.max(until);
            }
            // Only the same leader at a higher ballot may replace a running grant.
            Some(grant) if grant.ballot.leader() != ballot.leader() || grant.ballot > ballot => {
                return false;
            }
            Some(_) | None => self.grant = Some(Grant { ballot, round, until }),
        }
        true
    }

    /// Ends the grant if its holder released the rounds up to `through`. Rule R8.
    pub(super) fn on_released(&mut self, by: ReplicaId, through: u64) {
        let ends = |grant: &mut Grant| grant.ballot.leader() == by && grant.round <= through;
        self.grant.take_if(ends);
    }

    /// Returns the time until which no new promise may go to this candidate, if any. Rules R6 and
    /// R9.
    pub(super) fn withheld_until(&self, candidate: ReplicaId, now: Time) -> Option<Time> {
        let granted = self.grant.as_ref().filter(|grant| grant.ballot.leader() != candidate);
        let granted = granted.map_or(Time::ZERO, |grant| grant.until);
        let until = self.startup_wait_until.max(granted);
        (now < until).then_some(until)
    }
}
