//! What a node reports about itself: its role, progress, snapshots and problems.
//!
//! [`Node::status`](crate::Node::status) returns a [`NodeStatus`], which holds most of these types.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, GroupId, ReplicaId, Slot, Time};
use paxos_core::membership::Membership;
use paxos_core::output::Counters;
use paxos_core::port::TransportCounters;
use paxos_core::replica::Replica;
use paxos_core::value::Level;

use crate::runtime::pipeline::drain::Overload;
use crate::types::error::StopReason;
use crate::types::machine::StateDigest;

pub use crate::base::problem::{Problem, Problems, Severity};
pub use crate::runtime::history::HistoryConflict;
pub use crate::runtime::snapshot::status::{Receiving, Sending, SnapshotInfo, SnapshotStatus};
pub use paxos_core::message::Connectivity;
pub use paxos_core::output::{Role, Status};
pub use paxos_core::port::DiskSpace;
pub use paxos_core::snapshot::ImageDigest;

/// The status of a node.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct NodeStatus {
    /// The replica's status. Its `applied` is the state machine's last applied slot.
    pub replica: Status,
    /// Whether the storage has space for new commands.
    pub room: DiskSpace,
    /// Snapshots stored, being made and being transferred.
    pub snapshots: SnapshotStatus,
    /// The result of comparing state and history with the other members.
    pub comparison: ComparisonStatus,
    /// Members whose settings conflict with this node's.
    pub mismatches: Vec<(ReplicaId, Mismatch)>,
    /// The wall clock's offset from log time and from the other voters' clocks.
    pub clock: ClockStatus,
    /// The log's level as of the last applied slot: see [`crate::Node::raise_level`].
    pub level: Level,
    /// The highest level that this release supports.
    pub known: Level,
    /// The reason why the node stopped, if it did.
    pub stopped: Option<StopReason>,
}

/// The state reported by [`crate::Node::watch`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct NodeEventState {
    /// The current leader's ballot, if a leader is known.
    pub leader: Option<Ballot>,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
}

/// The leader as known to a node, reported by [`crate::Node::leadership`].
///
/// This is a hint, not a lock: the leader may have changed by the time it is read, and two nodes
/// can both believe that they lead. To act on it outside the state machine, pass the ballot as a
/// fencing token and reject it wherever a higher one has been seen. Later leaders have higher
/// ballots.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[cfg_attr(feature = "service", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Leadership {
    /// The node knows no leader, or has stopped.
    #[default]
    Unknown,
    /// This node is the leader, with this ballot.
    Leads(Ballot),
    /// This node follows the leader of this ballot, which [`Ballot::leader`] names.
    Follows(Ballot),
}

/// A peer's state digest that differs from this node's. See [`ComparisonStatus::differing`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Difference {
    /// The slot after which both digests were taken.
    pub slot: Slot,
    /// This node's digest.
    pub own: StateDigest,
    /// The peer.
    pub peer: ReplicaId,
    /// The peer's digest.
    pub theirs: StateDigest,
}

/// The result of comparing this node's state and history with those of its peers.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ComparisonStatus {
    /// This node's latest state digest and its slot; `None` if the state machine provides no
    /// digest.
    pub newest: Option<(Slot, StateDigest)>,
    /// The latest slot at which more than half of all members had the same state as this node.
    pub confirmed: Option<Slot>,
    /// The latest state digest of a peer that differs from this node's. The node that disagrees
    /// with a majority stops. Without a majority, as with two members, both keep running and report
    /// this.
    pub differing: Option<Difference>,
    /// A peer that committed different values than this node, whatever the state machine. The node
    /// that disagrees with most members stops with [`StopReason::HistoryDiverged`].
    pub history: Option<HistoryConflict>,
}

/// A conflict between this node's settings and a peer's. It is reported by the node that suffers
/// from it or would cause the harm.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[cfg_attr(feature = "service", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Mismatch {
    /// This node's [`crate::Config::election_timeout`] is less than three of the peer's
    /// [`crate::Config::heartbeat_interval`], so two late heartbeats trigger an election.
    Elections {
        /// This node's election timeout.
        timeout: Duration,
        /// The peer's heartbeat interval.
        interval: Duration,
    },
    /// This node's messages can exceed the peer's frame size: [`crate::Config::page_bytes_max`] or
    /// [`crate::Config::batch_bytes_max`] is too large.
    Frames {
        /// This node's largest message, in bytes.
        sends: u64,
        /// The peer's largest frame, in bytes.
        takes: u64,
    },
    /// The peer's [`crate::Config::batch_bytes_max`] is smaller, so large commands from this node
    /// are rejected while the peer leads.
    Batches {
        /// This node's largest batch, in bytes.
        sends: u64,
        /// The peer's largest batch, in bytes.
        takes: u64,
    },
    /// The peer's [`crate::Config::window_bytes_max`] is smaller, so it falls behind under load
    /// while this node leads.
    Window {
        /// This node's limit on in-flight bytes.
        sends: u64,
        /// The peer's limit.
        takes: u64,
    },
    /// [`crate::NodeOptions::digest_slots`] differs, so few states are compared.
    Digests {
        /// This node's value.
        own: u64,
        /// The peer's value.
        peer: u64,
    },
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Elections { timeout, interval } => write!(
                f,
                "its heartbeat_interval is {interval:?}, but election_timeout is {timeout:?} here, less \
                 than three heartbeats: expect unnecessary elections"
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

/// A completed membership change. No earlier membership is needed, so removed members can be
/// switched off.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Deserialize, serde::Serialize))]
#[non_exhaustive]
pub struct Changed {
    /// The new membership's epoch.
    pub epoch: Epoch,
    /// The first slot for which it is in effect.
    pub from: Slot,
}

/// How a node's wall clock relates to log time and to the other voters' clocks.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ClockStatus {
    /// How far log time ([`crate::Batch::clock`]) is ahead of this node's wall clock.
    pub log_ahead: Duration,
    /// This node's wall clock minus the median of the voters' clocks, in milliseconds.
    pub skew_millis: i64,
}

impl ClockStatus {
    /// Returns a warning for operators if an offset exceeds five seconds.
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

/// Serializes as the message that `Display` prints.
#[cfg(feature = "service")]
impl serde::Serialize for StopReason {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Serializes as 32 hexadecimal digits.
#[cfg(feature = "service")]
impl serde::Serialize for StateDigest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Whether a replica reaches committed slots within [`Progress::limit`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Pace {
    /// It has started or reconnected, and has yet to reach one.
    #[default]
    Unknown,
    Current,
    Behind,
}

/// The delays that call for a longer election timeout than is configured.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(feature = "ctl"), allow(dead_code, reason = "only `admin` reads it"))]
pub(crate) struct Slowness {
    /// The longest round trip, and its peer.
    pub(crate) round_trip: Option<(Duration, ReplicaId)>,
    /// The time of a write to the log.
    pub(crate) write: Option<Duration>,
    /// The election timeout in effect.
    pub(crate) election_timeout: Duration,
    /// The timeout for the peer with the longest round trip.
    pub(crate) link_timeout: Duration,
    pub(crate) is_timeout_fixed: bool,
}

/// The driver's measurements for health checks.
#[derive(Debug, Default)]
#[cfg_attr(not(feature = "ctl"), allow(dead_code, reason = "only `admin` reads it"))]
pub(crate) struct Progress {
    /// The request timeout: a longer delay is a problem. `None` before the first measurement.
    pub(crate) limit: Option<Duration>,
    pub(crate) pace: Pace,
    /// Since when the replica has not been connected to a leader in both directions.
    pub(crate) leaderless_since: Option<Time>,
    pub(crate) is_disk_stalled: bool,
    pub(crate) slowness: Slowness,
    /// Present if commands have recently been refused.
    pub(crate) overload: Option<Overload>,
    /// The time that a command takes to apply, if the state machine is hardly ever idle.
    pub(crate) command_cost: Option<Duration>,
    /// The same for the queries that hold up commands.
    pub(crate) query_cost: Option<Duration>,
    /// The description of a refused link that may explain a missing member.
    pub(crate) refusal: Option<String>,
    /// The peers whose heartbeats arrive, whether or not their echoes are in time.
    pub(crate) heard_peers: Vec<ReplicaId>,
    /// The highest slot that is known to be committed, here or at a peer.
    pub(crate) known_committed: Slot,
    /// Each peer's committed prefix, as of its last heartbeat. Only group 0 lists them.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only `service` reads it"))]
    pub(crate) peer_prefixes: Vec<(ReplicaId, Slot)>,
    /// The peers that are connected, and store committed slots within the limit.
    pub(crate) live_peers: Vec<ReplicaId>,
    /// How long a call of the state machine has run, if a connected peer has applied more and the
    /// call is no part of a replay or restore.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only `service` reads it"))]
    pub(crate) stall: Option<Duration>,
}

/// A transfer of leadership that this replica has begun.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only `service` reads it"))]
pub(crate) struct HandedOver {
    /// The ballot under which it led.
    pub(crate) ballot: Ballot,
    pub(crate) to: ReplicaId,
    pub(crate) cause: &'static str,
}

/// The state that the driver last published.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) group: GroupId,
    /// The time of publication.
    pub(crate) at: Time,
    /// The driver has no timer, and publishes again only when something changes.
    pub(crate) is_quiescent: bool,
    pub(crate) status: Status,
    pub(crate) progress: Progress,
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only `service` reads it"))]
    pub(crate) handed_over: Option<HandedOver>,
    /// The last leadership whose holder has announced its shutdown.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only `service` reads it"))]
    pub(crate) shut_down: Option<Ballot>,
    pub(crate) disk_space: DiskSpace,
    pub(crate) snapshots: SnapshotStatus,
    pub(crate) comparison: ComparisonStatus,
    /// The level that each peer announced.
    pub(crate) levels: Vec<(ReplicaId, Option<Level>)>,
    pub(crate) mismatches: Vec<(ReplicaId, Mismatch)>,
    pub(crate) clock: ClockStatus,
    pub(crate) membership: Membership,
    /// The memberships still in use, oldest first.
    pub(crate) memberships: Vec<(Option<Slot>, Arc<Membership>)>,
    pub(crate) core: Counters,
    pub(crate) transport: TransportCounters,
}

impl Published {
    /// Returns the state at startup.
    pub(crate) fn first(group: GroupId, replica: &Replica, transport: TransportCounters) -> Self {
        let status = replica.status();
        log_repair(status.replica, None, status.repairing);
        Self {
            group,
            at: Time::ZERO,
            is_quiescent: false,
            status,
            progress: Progress::default(),
            handed_over: None,
            shut_down: None,
            disk_space: DiskSpace::Ample,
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

/// Logs the start and the end of a log repair.
pub(crate) fn log_repair(
    replica: ReplicaId,
    before: Option<(Slot, Slot)>,
    now: Option<(Slot, Slot)>,
) {
    let replica = replica.number();
    match (before, now) {
        (None, Some((first, last))) => {
            tracing::warn!(replica, "the log is damaged: repairing {first} to {last}");
        }
        (Some(_), None) => tracing::info!(replica, "repaired: the log is complete again"),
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
