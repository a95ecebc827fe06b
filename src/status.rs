//! The status that a node publishes to its handles.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, ReplicaId, Slot, Time};
use paxos_core::membership::Membership;
use paxos_core::output::{Counters, Status};
use paxos_core::port::{Room, TransportCounters};
use paxos_core::replica::Replica;
use paxos_core::value::Level;

use crate::error::StopReason;
use crate::history::HistoryConflict;
use crate::machine::StateDigest;
use crate::snapshot::status::SnapshotStatus;

/// What can be seen of a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// What its replica says of itself. `applied` is what its state machine holds.
    pub replica: Status,
    /// Whether its storage takes new commands.
    pub room: Room,
    /// Its snapshots.
    pub snapshots: SnapshotStatus,
    /// Whether its state is that of the others.
    pub comparison: ComparisonStatus,
    /// Members whose tunables do not go together with this node's, and how.
    pub mismatches: Vec<(ReplicaId, Mismatch)>,
    /// How its wall clock relates to log time and to the other voters' clocks.
    pub clock: ClockStatus,
    /// What the log was raised to, as far as it is applied here: see [`crate::Node::raise`].
    pub level: Level,
    /// What this node's release knows.
    pub known: Level,
    /// Why it stopped, if it did.
    pub stopped: Option<StopReason>,
}

/// What [`crate::Node::watch`] tells of.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct NodeEventState {
    /// The ballot of the leader that this node is or follows.
    pub leader: Option<Ballot>,
    /// Whether that is this node.
    pub is_leader: bool,
    /// The last slot that this node's state machine holds.
    pub applied: Slot,
}

/// Who leads, as far as a node knows: what [`crate::Node::leadership`] tells of.
///
/// A hint about the past, and no lock: by the time it is read another may lead, and two nodes may say
/// at once that they lead. Whoever acts upon it outside the state machine takes the ballot along as a
/// fencing token, and has it refused wherever a higher one was seen: ballots of later leaders are higher.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Leadership {
    /// The node knows no leader, or has stopped.
    #[default]
    Unknown,
    /// It leads, since it won this ballot.
    Leads(Ballot),
    /// It hears and follows the leader of this ballot: [`Ballot::leader`] names it.
    Follows(Ballot),
}

/// A digest that differs from this node's. See [`ComparisonStatus::differing`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Difference {
    /// After which slot.
    pub slot: Slot,
    /// This node's digest.
    pub own: StateDigest,
    /// Whose digest differs.
    pub peer: ReplicaId,
    /// That digest.
    pub theirs: StateDigest,
}

/// What a node knows of the equality of its state with those of others.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ComparisonStatus {
    /// The newest digest of this node's state, and after which slot; none if the state machine gives none.
    pub newest: Option<(Slot, StateDigest)>,
    /// The newest slot after which more than half of all members hold the state that this node holds.
    pub confirmed: Option<Slot>,
    /// The newest digest of a peer that differs from this node's after the same slot. One of the two went
    /// astray: that one stops by itself where a majority holds the other state; where there is none, as with two
    /// members, both go on and say this.
    pub differing: Option<Difference>,
    /// A peer that committed different values than this node, whatever the state machine. The node
    /// that disagrees with most members stops with [`StopReason::HistoryDiverged`].
    pub history: Option<HistoryConflict>,
}

/// How the tunables of a node and those of a peer do not go together. Each is said by the node that suffers
/// from it, or that would do the harm.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Mismatch {
    /// The peer's heartbeats come so seldom that this node takes it for dead when two are late:
    /// [`Config::election_timeout`] here is below three of its [`Config::heartbeat_interval`].
    Elections {
        /// For how long this node waits.
        timeout: Duration,
        /// How often the peer says that it is there.
        interval: Duration,
    },
    /// What this node may send is larger than the frames that the peer's transport takes:
    /// [`Config::page_bytes_max`] and [`Config::batch_bytes_max`] are too large for it.
    Frames {
        /// The largest message of this node.
        sends: u64,
        /// The largest frame that the peer takes.
        takes: u64,
    },
    /// Commands that clients of this node may send are refused while the peer leads:
    /// [`Config::batch_bytes_max`] is smaller there.
    Batches {
        /// The largest batch of this node.
        sends: u64,
        /// The largest batch of the peer.
        takes: u64,
    },
    /// While this node leads, it may have more under way than the peer takes before its disk has it, so that
    /// under load the peer falls behind: [`Config::window_bytes_max`] is smaller there.
    Window {
        /// What this node has in flight at most.
        sends: u64,
        /// What the peer takes at most.
        takes: u64,
    },
    /// States are compared after other slots, so that little is compared: [`NodeOptions::digest_slots`].
    Digests {
        /// After how many slots here.
        own: u64,
        /// After how many slots there.
        peer: u64,
    },
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Elections { timeout, interval } => write!(
                f,
                "its heartbeat_interval is {interval:?}, and election_timeout is {timeout:?} here, below three \
                 of them: there will be elections without need"
            ),
            Self::Frames { sends, takes } => write!(
                f,
                "its transport takes frames up to {takes} bytes, and messages of up to {sends} may be sent \
                 from here: large ones will never reach it"
            ),
            Self::Batches { sends, takes } => write!(
                f,
                "its batch_bytes_max is {takes}, and {sends} here: commands above it are refused while it leads"
            ),
            Self::Window { sends, takes } => write!(
                f,
                "its window_bytes_max is {takes}, and {sends} here: under load it falls behind when this one \
                 leads"
            ),
            Self::Digests { own, peer } => {
                write!(f, "its digest_slots is {peer}, and {own} here: few states are compared")
            }
        }
    }
}

/// A membership that somebody asked for governs, and no earlier one is needed any more: who was a member
/// of those alone may be switched off.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub struct Changed {
    /// Its number.
    pub epoch: Epoch,
    /// The first slot that it governs.
    pub from: Slot,
}

/// How a node's wall clock relates to log time and to the other voters' clocks.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ClockStatus {
    /// How far log time ([`crate::Batch::clock`]) is ahead of this node's wall clock.
    pub log_ahead: Duration,
    /// This node's wall clock minus the median of the voters' clocks, in milliseconds.
    pub skew_millis: i64,
}

impl ClockStatus {
    /// What an operator should know, if an offset exceeds five seconds.
    pub fn alarm(&self) -> Option<String> {
        if self.is_skewed() {
            let side = if self.skew_millis > 0 { "ahead of" } else { "behind" };
            Some(format!(
                "the wall clock is {} {side} that of other voters: check time synchronization on \
                 every member",
                Span(self.skew())
            ))
        } else if self.log_ahead > TOLERANCE {
            Some(format!(
                "log time is {} ahead of the wall clock: a leader's clock was ahead, or this one \
                 is behind. Timeouts still expire at the real rate, but Batch::clock is not the \
                 date; check time synchronization on every member",
                Span(self.log_ahead)
            ))
        } else {
            None
        }
    }

    pub(crate) fn is_skewed(&self) -> bool {
        self.skew() > TOLERANCE
    }

    pub(crate) fn skew(&self) -> Duration {
        Duration::from_millis(self.skew_millis.unsigned_abs())
    }
}

/// What the node's task wrote down last.
#[derive(Debug)]
pub(crate) struct Published {
    /// When.
    pub(crate) at: Time,
    pub(crate) status: Status,
    pub(crate) room: Room,
    pub(crate) snapshots: SnapshotStatus,
    pub(crate) comparison: ComparisonStatus,
    /// What each peer said that it knows.
    pub(crate) levels: Vec<(ReplicaId, Option<Level>)>,
    pub(crate) mismatches: Vec<(ReplicaId, Mismatch)>,
    pub(crate) clock: ClockStatus,
    pub(crate) membership: Membership,
    /// With those that are still needed, oldest first.
    pub(crate) memberships: Vec<(Option<Slot>, Arc<Membership>)>,
    pub(crate) core: Counters,
    pub(crate) transport: TransportCounters,
}

impl Published {
    /// Before anything happened.
    pub(crate) fn first(replica: &Replica, transport: TransportCounters) -> Self {
        let status = replica.status();
        log_repair(status.replica, None, status.repairing);
        Self {
            at: Time::ZERO,
            status,
            room: Room::Ample,
            membership: replica.membership().clone(),
            memberships: replica.memberships(),
            snapshots: SnapshotStatus::default(),
            comparison: ComparisonStatus::default(),
            levels: replica.peers().iter().map(|peer| (*peer, None)).collect(),
            mismatches: Vec::new(),
            clock: ClockStatus::default(),
            core: replica.counters(),
            transport,
        }
    }
}

/// Says what a damaged disk lost, and that it is made good.
pub(crate) fn log_repair(
    replica: ReplicaId,
    before: Option<(Slot, Slot)>,
    now: Option<(Slot, Slot)>,
) {
    match (before, now) {
        (None, Some((first, last))) => {
            tracing::warn!(%replica, "the log is damaged: repairing slots {first} to {last}");
        }
        (Some(_), None) => tracing::info!(%replica, "repaired: the log lacks nothing any more"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}

/// Clocks that differ by no more than this agree. Well above network delay and NTP error.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(5);

/// A duration in the largest unit that keeps it readable.
struct Span(Duration);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            seconds @ 0..600 => write!(f, "{seconds} s"),
            seconds @ 600..36_000 => write!(f, "{} min", seconds / 60),
            seconds @ 36_000..864_000 => write!(f, "{} h", seconds / 3600),
            seconds => write!(f, "{} days", seconds / 86_400),
        }
    }
}
