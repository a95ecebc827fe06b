//! Decides when to give up on commands that were sent to a former leader.
//!
//! A new leader re-proposes the values that it finds, so most such commands get their real outcome
//! soon after a failover. Only after a grace period are the rest reported as `Unknown`, which is
//! safe because it allows either outcome.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::Time;

/// The highest ballot known to lead, and the deadline for giving up on lower ones.
#[derive(Debug)]
pub(crate) struct Failover {
    grace: Duration,
    highest: Option<Ballot>,
    due: Option<Time>,
}

impl Failover {
    pub(crate) fn new(grace: Duration) -> Self {
        Self { grace, highest: None, due: None }
    }

    pub(crate) fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Records a leader. Further changes do not extend a grace period that has begun.
    pub(crate) fn on_leader(&mut self, ballot: Ballot, now: Time) {
        if self.highest.is_some_and(|highest| highest < ballot) {
            self.due.get_or_insert(now.after(self.grace));
        }
        self.highest = self.highest.max(Some(ballot));
    }

    pub(crate) fn due(&self) -> Option<Time> {
        self.due
    }

    /// Returns the highest ballot once the grace period has ended. Leaders with lower ballots are
    /// deposed.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<Ballot> {
        self.due.take_if(|due| *due <= now)?;
        self.highest
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::ReplicaId;

    use super::*;

    fn ballot(round: u64) -> Ballot {
        Ballot::new(round, ReplicaId::new(1))
    }

    fn at(nanos: u64) -> Time {
        Time::from_nanos(nanos)
    }

    #[test]
    fn only_a_higher_ballot_deposes_and_only_after_the_grace_period() {
        let mut failover = Failover::new(Duration::from_nanos(10));
        failover.on_leader(ballot(2), at(0));
        failover.on_leader(ballot(2), at(1));
        failover.on_leader(ballot(1), at(2));
        assert_eq!(failover.take_due(at(100)), None);

        failover.on_leader(ballot(3), at(100));
        assert_eq!(failover.due(), Some(at(110)));
        assert_eq!(failover.take_due(at(109)), None);

        // A further change is covered without extending the deadline.
        failover.on_leader(ballot(4), at(105));
        assert_eq!(failover.take_due(at(110)), Some(ballot(4)));
        assert_eq!(failover.take_due(at(200)), None);
    }

    #[test]
    fn same_round_only_the_higher_leader_deposes_the_other() {
        let [low, high] = [2, 3].map(|leader| Ballot::new(1, ReplicaId::new(leader)));
        for (first, second, verdict) in [(low, high, Some(high)), (high, low, None)] {
            let mut failover = Failover::new(Duration::from_nanos(10));
            failover.on_leader(first, at(0));
            failover.on_leader(second, at(0));
            assert_eq!(failover.take_due(at(10)), verdict);
        }
    }
}
