//! The longest that a commit and a failover may take, given the round trips. Does no I/O.
//!
//! It shares no code with the rules that it checks. Nodes are named by their index.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeMap;

/// Covers the writes, the delays of fast links, and the difference that a leader tolerates (E18).
const COMMIT_MARGIN: Duration = Duration::from_millis(150);
/// Covers the writes, the first commit, and the time between two looks at the nodes.
const FAILOVER_MARGIN: Duration = Duration::from_millis(500);

/// The default election timeout, with all of its jitter.
const ELECTION_TIMER: Duration = Duration::from_millis(750);
/// The round trip that adds one to the timeout factor (E15).
const FACTOR_STEP: Duration = Duration::from_millis(125);
const FACTOR_MAX: u128 = 8;
/// The longest round trip of a fast link, including the waits for idle processes.
const FAST_ROUND_TRIP: Duration = Duration::from_millis(40);

/// What each slow link adds to the round trip of a fast one.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<[usize; 2], Duration>);

/// The voters of a group.
#[derive(Debug)]
pub(crate) struct Voters {
    pub(crate) running: Vec<usize>,
    pub(crate) majority: usize,
}

impl RoundTrips {
    pub(crate) fn between(&self, one: usize, other: usize) -> Duration {
        self.0.get(&[one.min(other), one.max(other)]).copied().unwrap_or_default()
    }

    /// Makes a link at least this slow.
    pub(crate) fn raise(&mut self, one: usize, other: usize, round_trip: Duration) {
        let known = self.0.entry([one.min(other), one.max(other)]).or_default();
        *known = round_trip.max(*known);
    }

    /// Returns the round trip from `node` to its nearest quorum, if a quorum runs.
    fn quorum_of(&self, node: usize, voters: &Voters) -> Option<Duration> {
        let mut times: Vec<_> =
            voters.running.iter().map(|voter| self.between(node, *voter)).collect();
        times.sort_unstable();
        times.get(voters.majority - 1).copied()
    }

    fn best_quorum(&self, voters: &Voters) -> Option<Duration> {
        voters.running.iter().filter_map(|voter| self.quorum_of(*voter, voters)).min()
    }

    /// Returns the longest that a commit may take at the leader, if a quorum runs.
    pub(crate) fn commit_limit(&self, voters: &Voters) -> Option<Duration> {
        Some(self.best_quorum(voters)? * 2 + COMMIT_MARGIN)
    }

    /// Returns whether the round trip to the leader's quorum alone exceeds the limit on a commit.
    pub(crate) fn is_far(&self, leader: usize, voters: &Voters) -> bool {
        self.quorum_of(leader, voters) > self.commit_limit(voters)
    }

    /// Returns the longest that a read may take at the leader, if a quorum runs. A read waits for
    /// the round that is under way, and then for its own (R2). Only a leader that is not distant
    /// (E18) is allowed its own round trips.
    pub(crate) fn read_limit(&self, leader: usize, voters: &Voters) -> Option<Duration> {
        let own = self.quorum_of(leader, voters)?;
        let best = self.best_quorum(voters)?;
        let is_distant = own > best * 3 / 2 + FAST_ROUND_TRIP;
        let round_trip = if is_distant { best } else { own };
        Some(round_trip * 2 + COMMIT_MARGIN)
    }

    /// Returns the longest time from the leader's failure to the next commit, if a quorum survives.
    pub(crate) fn failover_limit(&self, leader: usize, voters: &Voters) -> Option<Duration> {
        let mut survivors = Voters { running: voters.running.clone(), majority: voters.majority };
        survivors.running.retain(|voter| *voter != leader);
        survivors.running.sort_by_key(|voter| self.between(leader, *voter));
        survivors.running.first()?;

        // Any survivor may win that misses the leader before the nearer ones have elected another.
        let mut round_trip = self.quorum_of(leader, voters)?;
        for &survivor in &survivors.running {
            if self.between(leader, survivor) <= round_trip * 2 + FACTOR_STEP {
                round_trip = round_trip.max(self.quorum_of(survivor, &survivors)?);
            }
        }

        // A survivor within another's quorum vouches for the leader while its heartbeats still arrive.
        let is_near = |one: usize, other: usize| {
            one != other && self.between(one, other) <= round_trip + FACTOR_STEP
        };
        let running = || survivors.running.iter().copied();
        let vouchers = running().filter(|one| running().any(|other| is_near(*one, other)));
        let in_transit = vouchers.map(|voter| self.between(leader, voter) / 2).max();
        let late = in_transit.unwrap_or_default().saturating_sub(round_trip);

        // One timer notices the failure, and the other allows for a second campaign.
        let factor = 1 + (round_trip + FAST_ROUND_TRIP).as_millis() / FACTOR_STEP.as_millis();
        let timer = ELECTION_TIMER * factor.min(FACTOR_MAX) as u32;
        Some(late + timer * 2 + round_trip * 6 + FAILOVER_MARGIN)
    }
}

impl fmt::Display for RoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("round trips: ")?;
        for ([one, other], round_trip) in &self.0 {
            write!(f, "n{one}-n{other} {} ms, ", round_trip.as_millis())?;
        }
        f.write_str("any others fast")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn voters(count: usize) -> Voters {
        Voters { running: (0..count).collect(), majority: count / 2 + 1 }
    }

    #[test]
    fn slow_node_raises_a_limit_only_if_the_quorum_needs_it() {
        let mut round_trips = RoundTrips::default();
        for other in 1..5 {
            round_trips.raise(other, 0, SECOND);
        }

        assert_eq!(round_trips.commit_limit(&voters(3)), Some(COMMIT_MARGIN));
        assert_eq!(round_trips.commit_limit(&voters(2)), Some(2 * SECOND + COMMIT_MARGIN));

        assert_eq!(round_trips.failover_limit(1, &voters(5)), Some(2 * SECOND));
        assert_eq!(round_trips.failover_limit(1, &voters(3)), Some(18 * SECOND + FAILOVER_MARGIN));
        assert_eq!(round_trips.failover_limit(1, &voters(2)), None);
        assert_eq!(round_trips.failover_limit(0, &voters(1)), None);
    }

    /// Found by seed 105500989 at depth `cluster`, on disk.
    #[test]
    fn reads_are_allowed_the_round_trips_of_a_leader_that_is_not_distant() {
        let limit_at = |own| {
            let mut round_trips = RoundTrips::default();
            round_trips.raise(0, 1, 2 * SECOND);
            round_trips.raise(0, 2, own);
            round_trips.raise(1, 2, own);
            round_trips.read_limit(2, &voters(3))
        };

        assert_eq!(limit_at(3 * SECOND), Some(6 * SECOND + COMMIT_MARGIN));
        assert_eq!(limit_at(3 * SECOND + SECOND / 10), Some(4 * SECOND + COMMIT_MARGIN));
    }
}
