//! Ballots: totally ordered ids of attempts to lead, comparable to Raft's terms.
//!
//! Ballots compare by round, then by replica, so two are equal only if they are the same attempt by
//! the same replica. `None` means "no ballot yet" and is lower than any ballot. See protocol.md §2
//! and Lamport, "The Part-Time Parliament".

use core::fmt;

use crate::ids::ReplicaId;

/// One replica's numbered attempt to lead.
///
/// A ballot is never reused: a replica picks a round above every ballot it has promised, and sends
/// its `Prepare` only after its own promise is durable.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Ballot {
    round: u64,
    leader: ReplicaId,
}

impl Ballot {
    /// Creates the ballot of `leader` for `round`. Rounds start at 1.
    pub const fn new(round: u64, leader: ReplicaId) -> Self {
        Self { round, leader }
    }

    /// Returns the round, which is compared first.
    pub const fn round(self) -> u64 {
        self.round
    }

    /// Returns the ballot's owner, the only replica that sends `Prepare` and `Accept` under it.
    pub const fn leader(self) -> ReplicaId {
        self.leader
    }

    /// Returns the ballot of `leader` in the round after `seen`.
    #[must_use]
    pub fn above(seen: Option<Self>, leader: ReplicaId) -> Self {
        let round = seen.map_or(0, |ballot| ballot.round);
        Self { round: round.checked_add(1).expect("rounds are never exhausted"), leader }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.leader.number())
    }
}
