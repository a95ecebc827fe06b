//! The observable state and counters of a replica.

use core::fmt;

use crate::agreement::Disagreement;
use crate::ballot::Ballot;
use crate::ids::{Epoch, Incarnation, ReplicaId, Slot, Time};
use crate::message::Connectivity;

/// A replica's current role.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Role {
    /// Votes and follows the leader.
    Follower,
    /// Campaigns for promises.
    Candidate,
    /// Proposes values.
    Leader,
    /// Receives the log but does not vote.
    Observer,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Observer => "observer",
        })
    }
}

/// The part of [`Status`] that any step may change. It is cheap enough to read after every step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
pub struct StatusSummary {
    /// The replica's incarnation.
    pub incarnation: Incarnation,
    /// The replica's role.
    pub role: Role,
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The ballot of the current leader, which may be this replica.
    pub leader: Option<Ballot>,
    /// The last slot of the committed prefix.
    pub committed: Slot,
    /// The last slot that the host reported as applied.
    pub applied: Slot,
    /// Slots that this leader has proposed and that are not yet chosen.
    pub slots_in_flight: usize,
    /// Messages waiting for a write to become durable.
    pub messages_waiting: usize,
    /// Votes kept in memory for slots that are not committed here.
    pub votes_held: usize,
    /// Slots delivered to the state machine and not yet reported as applied.
    pub slots_being_applied: usize,
}

impl StatusSummary {
    /// Returns this replica's ballot if it is the leader.
    pub fn leader_ballot(&self) -> Option<Ballot> {
        self.leader.filter(|_| self.role == Role::Leader)
    }
}

/// The observable state of a replica.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
pub struct Status {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The replica's incarnation.
    pub incarnation: Incarnation,
    /// The replica's role.
    pub role: Role,
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The ballot of the current leader, which may be this replica.
    pub leader: Option<Ballot>,
    /// The epoch of the newest known membership.
    pub epoch: Epoch,
    /// The last slot of the committed prefix.
    pub committed: Slot,
    /// The last slot that the host reported as applied.
    pub applied: Slot,
    /// The last trimmed slot.
    pub trimmed: Slot,
    /// Whether the replica reaches enough voters to lead.
    pub connectivity: Connectivity,
    /// The peers with which heartbeats flow in both directions.
    pub connected_peers: Vec<ReplicaId>,
    /// Slots that this leader has proposed and that are not yet chosen.
    pub slots_in_flight: usize,
    /// Total bytes of the values in those slots.
    pub bytes_in_flight: usize,
    /// Write batches given to the storage and not yet durable.
    pub writes_pending: u64,
    /// Messages waiting for a write to become durable.
    pub messages_waiting: usize,
    /// Votes kept in memory for slots that are not committed here.
    pub votes_held: usize,
    /// Values known to be chosen beyond a gap in the log.
    pub values_ahead: usize,
    /// Slots delivered to the state machine and not yet reported as applied.
    pub slots_being_applied: usize,
    /// Reads waiting for a read index from this leader.
    pub reads_waiting: u64,
    /// Quorum reads that wait either for answers from a prepare quorum, or for this replica to
    /// commit their read index.
    pub quorum_reads_waiting: u64,
    /// The expiry of this leader's lease on its own clock, possibly in the past. Until then it
    /// serves reads without a round trip. `None` if it is not the leader or has no lease.
    pub lease_until: Option<Time>,
    /// The target of this leader's leadership transfer, if one is in progress.
    pub transferring: Option<ReplicaId>,
    /// Replicas of this cluster that were formatted with a different initial membership, and the
    /// difference. Their messages are ignored until one side is reformatted.
    pub disagreeing: Vec<(ReplicaId, Disagreement)>,
    /// Flow control state for each peer. Empty unless this replica is the leader.
    pub flows: Vec<PeerFlow>,
    /// Observers that become voters once they have caught up.
    pub joining: Vec<JoiningStatus>,
    /// The first and last slot that the disk lost and that still need repair.
    pub repairing: Option<(Slot, Slot)>,
}

/// The progress of an observer that is waiting to become a voter.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
pub struct JoiningStatus {
    /// The observer.
    pub id: ReplicaId,
    /// The voter that it replaces, if any.
    pub replaces: Option<ReplicaId>,
    /// The observer's last reported durable committed prefix.
    pub held: Slot,
}

/// The unacknowledged proposals that a leader has sent to one peer.
///
/// The values are shared with the log's tail and the in-flight slots, not copied. Apart from
/// answers to fetches, the transport queues at most this much for the peer.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
pub struct PeerFlow {
    /// The peer.
    pub peer: ReplicaId,
    /// The number of slots, at most twice the window.
    pub slots: usize,
    /// Total bytes of their values: at most [`crate::config::Config::window_bytes_max`], or one
    /// message.
    pub bytes: usize,
    /// Whether the peer gets one message at a time because it is slow or silent.
    pub probed: bool,
}

/// Event counts for the replica's current incarnation.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(default))]
#[non_exhaustive]
pub struct Counters {
    /// Campaigns started.
    pub campaigns: u64,
    /// Campaigns won.
    pub elections_won: u64,
    /// Times this replica stepped down as leader without a restart.
    pub step_downs: u64,
    /// Leadership transfers started by this replica.
    pub transfers_begun: u64,
    /// Transfers that ended with a promise to the target.
    pub transfers_done: u64,
    /// Transfers that timed out, after which this replica remained leader.
    pub transfers_given_up: u64,
    /// `Transfer` messages ignored because their ballot was not the current leader's, or because
    /// this replica could not lead.
    pub transfers_ignored: u64,
    /// Campaigns started because of a `Transfer` message.
    pub transfers_taken: u64,
    /// Slots in which this replica, as a new leader, adopted a previously accepted value.
    pub values_adopted: u64,
    /// Slots that this replica, as a new leader, filled with no-ops.
    pub gaps_filled: u64,
    /// Committed membership changes, excluding those ignored as invalid.
    pub memberships: u64,
    /// Membership changes proposed by this replica, including promotions.
    pub changes: u64,
    /// Promotions of caught-up observers proposed by this replica.
    pub promotions: u64,
    /// Slots filled with no-ops so that a new membership takes effect sooner.
    pub slots_filled: u64,
    /// `Accept` messages retransmitted.
    pub retransmissions: u64,
    /// Proposals not sent to a peer immediately because it was slow or silent.
    pub proposals_held_back: u64,
    /// Values learned through `Fetch`.
    pub values_fetched: u64,
    /// Times this replica asked its host to fetch a snapshot.
    pub snapshots_wanted: u64,
    /// Snapshots installed.
    pub snapshots_installed: u64,
    /// Values chosen while this replica was leader.
    pub values_chosen: u64,
    /// Reads requested from this replica as leader.
    pub reads_asked: u64,
    /// `Confirm` rounds started, for reads or to renew a lease.
    pub read_rounds: u64,
    /// Reads served under a lease.
    pub lease_reads: u64,
    /// Quorum reads requested from this replica.
    pub quorum_reads_asked: u64,
    /// `Survey` rounds started for quorum reads.
    pub surveys: u64,
    /// Quorum reads that timed out.
    pub quorum_reads_lost: u64,
    /// `Prepare` messages left unanswered because of a lease grant or a log repair.
    pub prepares_withheld: u64,
    /// Messages dropped for a wrong cluster, group or sender.
    pub dropped_foreign: u64,
    /// Messages dropped because the sender has a different initial membership.
    pub dropped_disagreeing: u64,
    /// Messages dropped because the sender's incarnation is outdated or not yet accepted.
    pub dropped_stale_life: u64,
    /// Messages dropped for an outdated ballot, and duplicate votes.
    pub dropped_stale: u64,
    /// Invalid messages, which a correct peer never sends.
    pub dropped_absurd: u64,
    /// `Accept` messages dropped for being beyond the window. The leader retransmits them.
    pub dropped_beyond_window: u64,
}
