//! The messages that replicas exchange.
//!
//! protocol.md §5 specifies when each is sent.
//!
//! # Invariants
//!
//! - Every message carries the cluster, group, epoch, sender and sender's incarnation.
//! - Each message type implements exactly one of [`SendNow`] and [`SendAfterDurable`], which
//!   determines whether it waits for the disk.

use crate::agreement::MembershipDigest;
use crate::ballot::Ballot;
use crate::ids::{ClusterId, Epoch, GroupId, Incarnation, Priority, ReplicaId, Slot};
use crate::value::Value;

/// The source of a message, a [`crate::durable::WriteBatch`] or a log record.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Origin {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replicated log within the cluster.
    pub group: GroupId,
    /// The epoch of the newest membership that the replica knew.
    pub epoch: Epoch,
    /// The digest of the cluster's initial membership
    /// ([`crate::membership::Membership::initial_digest`]). Only messages carry it.
    pub membership: MembershipDigest,
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's incarnation.
    pub incarnation: Incarnation,
}

/// A message and its sender. It does not name the receiver, so every peer gets the same bytes.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Message {
    /// The sender. It must match the authenticated peer that the host passes with the message.
    pub origin: Origin,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub enum Body {
    /// Phase 1a.
    Prepare(Prepare),
    /// Phase 1b.
    Promise(Promise),
    /// Phase 2a.
    Accept(Accept),
    /// Phase 2b.
    Accepted(Accepted),
    /// A refusal that names the higher promised ballot.
    Reject(Reject),
    /// The leader's committed prefix.
    Commit(Commit),
    /// Liveness, connectivity and progress of the sender.
    Heartbeat(Heartbeat),
    /// A request for chosen values.
    Fetch(Fetch),
    /// Chosen values.
    Fetched(Fetched),
    /// A refusal of the receiver's incarnation.
    Refused(Refused),
    /// A leader's request to confirm its leadership, for a read index.
    Confirm(Confirm),
    /// The answer to `Confirm`: no higher ballot is promised.
    Confirmed(Confirmed),
    /// A leadership transfer to the receiver.
    Transfer(Transfer),
    /// A quorum read's request for a voter's highest slot.
    Survey(Survey),
    /// The answer to `Survey`.
    Surveyed(Surveyed),
    /// A notice that the receiver is no longer a member.
    Removed(Removed),
}

/// Phase 1a: a candidate asks for a promise and for the votes from slot `from` on.
///
/// The candidate repeats it with a higher `from` until the promise's pages cover every slot.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Prepare {
    /// The candidate's ballot.
    pub ballot: Ballot,
    /// The first slot that the answer must cover.
    pub from: Slot,
}

/// Phase 1b: one page of a promise.
///
/// Reports the sender's votes in the slots of `from..=through` above `committed`. A slot without an
/// entry is empty. Slots up to `committed` are chosen.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Promise {
    /// The ballot that is promised.
    pub ballot: Ballot,
    /// The sender's committed prefix.
    pub committed: Slot,
    /// The first slot of this page.
    pub from: Slot,
    /// The last slot of this page, or [`Slot::MAX`] on the last page.
    pub through: Slot,
    /// The non-empty slots within `from..=through`, in ascending order.
    pub entries: Vec<PromiseEntry>,
}

/// One slot's entry in a promise.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct PromiseEntry {
    /// The slot.
    pub slot: Slot,
    /// The slot's state.
    pub state: SlotState,
}

/// The state of a slot above an acceptor's committed prefix.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub enum SlotState {
    /// The acceptor's highest vote: this value at this ballot.
    Accepted(Ballot, Value),
    /// This value is chosen.
    Chosen(Value),
    /// The acceptor's disk may have lost a vote at or below this ballot. For this slot, the promise
    /// counts toward a prepare quorum only as rule P5 allows.
    Unknown(Ballot),
}

impl SlotState {
    /// Returns the encoded length of the value, or 0 if there is none.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Accepted(_, value) | Self::Chosen(value) => value.encoded_len(),
            Self::Unknown(_) => 0,
        }
    }
}

/// Phase 2a: the leader proposes values for consecutive slots and announces its committed prefix.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Accept {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The leader's committed prefix, with the same meaning as in [`Commit`].
    pub committed: Slot,
    /// The slot of the first value.
    pub first: Slot,
    /// The values of `first` and the slots after it. Never empty.
    pub values: Vec<Value>,
}

/// Phase 2b: the sender accepted the proposals for these slots at exactly this ballot.
///
/// It goes to the ballot's leader, or from that leader to a follower
/// ([`crate::replica::Replica::share_vote`]).
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Accepted {
    /// The ballot.
    pub ballot: Ballot,
    /// The first slot.
    pub first: Slot,
    /// The last slot, not before `first`.
    pub last: Slot,
}

/// The answer to a `Prepare`, `Accept` or `Confirm` below the promised ballot. Advisory: it affects
/// election timing, never safety.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Reject {
    /// The ballot that was refused.
    pub refused: Ballot,
    /// The ballot that is promised.
    pub promised: Ballot,
}

/// The leader's commit watermark. Every slot up to `committed` is chosen, and any value proposed in
/// one of them under `ballot` is the chosen value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Commit {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The last slot of its committed prefix.
    pub committed: Slot,
}

/// Whether a replica exchanges heartbeats, both ways, with enough voters for both kinds of quorum.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Connectivity {
    /// It reaches too few voters.
    Partial,
    /// It reaches a prepare quorum and an accept quorum, itself included.
    Quorum,
}

/// Sent to every peer once per heartbeat interval.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Heartbeat {
    /// Counts the heartbeats of this incarnation, from 1.
    pub sequence: u64,
    /// The newest heartbeat received from each peer in this incarnation. An echo proves that the
    /// link works in both directions, even if messages are delayed.
    pub echoes: Vec<Echo>,
    /// The highest ballot that the sender has promised. Advisory.
    pub promised: Option<Ballot>,
    /// The sender's ballot if it leads, or that of a leader it hears directly.
    pub leader: Option<Ballot>,
    /// Whether the sender reaches enough voters to lead.
    pub connectivity: Connectivity,
    /// The sender's committed prefix. From the leader, it counts as a [`Commit`].
    pub committed: Slot,
    /// The highest slot in which the sender has a durable vote, or whose value was on its disk when
    /// this incarnation started. Later incarnations must not report less (D7).
    pub durable: Slot,
    /// The sender's durable committed prefix. The prefix and its values survive any restart.
    pub held: Slot,
    /// The sender has released the lease grants of its `Confirm` rounds up to this one.
    pub released: u64,
    /// The sender's preference as leader.
    pub priority: Priority,
}

/// Acknowledges the newest heartbeat received from a peer.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[doc(hidden)]
pub struct Echo {
    /// The peer that sent the heartbeat.
    pub peer: ReplicaId,
    /// That peer's incarnation.
    pub incarnation: Incarnation,
    /// The heartbeat's sequence number.
    pub sequence: u64,
}

/// Asks for the chosen values from `from` on, at most up to `through`.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Fetch {
    /// The first slot wanted.
    pub from: Slot,
    /// The last slot wanted.
    pub through: Slot,
}

/// Chosen values of consecutive slots. Also sent unrequested to a leader that proposes in a slot
/// the sender knows is chosen.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Fetched {
    /// The slot of the first value.
    pub first: Slot,
    /// The values; empty where the sender no longer has slot `first`.
    pub values: Vec<Value>,
    /// The sender's committed prefix.
    pub committed: Slot,
    /// The sender's last trimmed slot. Slots up to it are only available as a snapshot.
    pub trimmed: Slot,
}

/// Tells the receiver that it may have lost votes, because its directory was wiped or is a copy.
/// Either its incarnation does not succeed the one the sender knows, or its disk holds less than
/// that incarnation reported (D7).
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Refused {
    /// The refused incarnation.
    pub refused: Incarnation,
    /// The incarnation that the sender knows.
    pub remembered: Incarnation,
}

/// Asks a voter to confirm that it has promised no higher ballot. The leader uses this to establish
/// a read index or renew its lease.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Confirm {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The round number, counted within the leader's incarnation.
    pub round: u64,
}

/// States that the sender had promised nothing above `ballot` when it answered.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Confirmed {
    /// The ballot.
    pub ballot: Ballot,
    /// The round that is answered.
    pub round: u64,
}

/// Transfers leadership: the receiver may campaign even though the leader is healthy.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Transfer {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The leader's committed prefix, with the same meaning as in [`Commit`].
    pub committed: Slot,
    /// As in [`Heartbeat`]. It ensures that the leader's lease does not block the campaign.
    pub released: u64,
}

/// Asks a voter for its highest accepted or committed slot, for a quorum read. Any replica may send
/// it.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Survey {
    /// The round number, counted within the sender's incarnation.
    pub round: u64,
}

/// States that the sender had neither voted (durably or not) nor committed above `highest` when it
/// answered.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Surveyed {
    /// The incarnation that asked. Round numbers restart in each incarnation.
    pub asker: Incarnation,
    /// The round that is answered.
    pub round: u64,
    /// The sender's committed prefix, from which the receiver may fetch.
    pub committed: Slot,
    /// The highest slot that the sender has voted in or knows is chosen; at least `committed`.
    pub highest: Slot,
}

/// Tells the receiver that it is in no current membership and that its data is no longer needed.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Removed {
    /// The epoch of the membership in effect, as far as the sender knows.
    pub epoch: Epoch,
    /// The first slot for which that membership is in effect.
    pub from: Slot,
}

mod sealed {
    pub trait Sealed {}
}

/// Messages that make no claim about the sender's disk and are sent immediately.
#[doc(hidden)]
pub trait SendNow: Into<Body> + sealed::Sealed {}

/// Messages that are sent only after the writes they depend on are durable.
///
/// Sending a `Promise` early does not compile:
///
/// ```compile_fail,E0277
/// fn leaves_at_once(_: impl paxos_core::message::SendNow) {}
/// fn early(promise: paxos_core::message::Promise) {
///     leaves_at_once(promise);
/// }
/// ```
///
/// Neither does sending a `Prepare` or an `Accepted` early:
///
/// ```compile_fail,E0277
/// fn leaves_at_once(_: impl paxos_core::message::SendNow) {}
/// fn early(prepare: paxos_core::message::Prepare) {
///     leaves_at_once(prepare);
/// }
/// ```
///
/// ```compile_fail,E0277
/// fn leaves_at_once(_: impl paxos_core::message::SendNow) {}
/// fn early(accepted: paxos_core::message::Accepted) {
///     leaves_at_once(accepted);
/// }
/// ```
#[doc(hidden)]
pub trait SendAfterDurable: Into<Body> + sealed::Sealed {}

macro_rules! bodies {
    ($kind:ident: $($name:ident),*) => {$(
        impl From<$name> for Body {
            fn from(message: $name) -> Self {
                Self::$name(message)
            }
        }
        impl sealed::Sealed for $name {}
        impl $kind for $name {}
    )*};
}

bodies!(SendNow: Accept, Reject, Commit, Heartbeat, Fetch, Fetched, Refused);
bodies!(SendNow: Confirm, Confirmed, Transfer, Survey, Surveyed, Removed);
bodies!(SendAfterDurable: Prepare, Promise, Accepted);

/// The highest plausible slot or round. Only a faulty peer exceeds it, and counting on from such a
/// number could overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

impl Body {
    /// Returns whether every slot and round in the message is within `NUMBER_MAX`.
    pub(crate) fn is_plausible(&self) -> bool {
        let slot = |slot: Slot| slot.number() <= NUMBER_MAX;
        let ballot = |ballot: Ballot| ballot.round() <= NUMBER_MAX;
        match self {
            // `Slot::MAX` requests no slots and only signals that the campaign continues.
            Self::Prepare(prepare) => {
                ballot(prepare.ballot) && (prepare.from == Slot::MAX || slot(prepare.from))
            }
            Self::Promise(promise) => {
                // The last page ends at `Slot::MAX`.
                let end = promise.through == Slot::MAX || slot(promise.through);
                let entries = promise.entries.iter().all(|entry| slot(entry.slot));
                ballot(promise.ballot) && slot(promise.committed) && end && entries
            }
            Self::Accept(accept) => {
                ballot(accept.ballot) && slot(accept.committed) && slot(accept.first)
            }
            Self::Accepted(accepted) => ballot(accepted.ballot) && slot(accepted.last),
            Self::Reject(reject) => ballot(reject.refused) && ballot(reject.promised),
            Self::Commit(commit) => ballot(commit.ballot) && slot(commit.committed),
            Self::Heartbeat(heartbeat) => {
                heartbeat.promised.is_none_or(ballot)
                    && heartbeat.leader.is_none_or(ballot)
                    && slot(heartbeat.committed)
                    && slot(heartbeat.durable)
                    && slot(heartbeat.held)
            }
            Self::Fetch(fetch) => slot(fetch.from) && slot(fetch.through),
            Self::Fetched(fetched) => {
                slot(fetched.first) && slot(fetched.committed) && slot(fetched.trimmed)
            }
            Self::Confirm(confirm) => ballot(confirm.ballot),
            Self::Confirmed(confirmed) => ballot(confirmed.ballot),
            Self::Transfer(transfer) => ballot(transfer.ballot) && slot(transfer.committed),
            Self::Refused(_) | Self::Survey(_) => true,
            Self::Surveyed(surveyed) => {
                slot(surveyed.highest) && surveyed.committed <= surveyed.highest
            }
            Self::Removed(removed) => slot(removed.from),
        }
    }

    /// Returns the message's name, as used in protocol.md.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Prepare(_) => "Prepare",
            Self::Promise(_) => "Promise",
            Self::Accept(_) => "Accept",
            Self::Accepted(_) => "Accepted",
            Self::Reject(_) => "Reject",
            Self::Commit(_) => "Commit",
            Self::Heartbeat(_) => "Heartbeat",
            Self::Fetch(_) => "Fetch",
            Self::Fetched(_) => "Fetched",
            Self::Refused(_) => "Refused",
            Self::Confirm(_) => "Confirm",
            Self::Confirmed(_) => "Confirmed",
            Self::Transfer(_) => "Transfer",
            Self::Survey(_) => "Survey",
            Self::Surveyed(_) => "Surveyed",
            Self::Removed(_) => "Removed",
        }
    }
}
