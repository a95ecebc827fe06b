//! The plain data types that a [`crate::port::Storage`] takes and returns.
//!
//! They are separate from `port` so that protocol modules can use them without importing the
//! traits.

use crate::ballot::Ballot;
use crate::ids::{ClusterId, GroupId, Incarnation, LogClock, ReplicaId, Slot};
use crate::membership::Membership;
use crate::snapshot::{EffectiveMembership, SnapshotMeta};
use crate::value::Value;

/// The identity written into an empty directory when it is formatted.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(deny_unknown_fields))]
pub struct Format {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replicated log within the cluster.
    pub group: GroupId,
    /// The replica that owns the directory.
    pub replica: ReplicaId,
    /// The cluster's initial membership or, for a joining replica, the one that adds it.
    pub membership: Membership,
}

/// Whether a directory was started before.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Start {
    /// It was formatted and never started.
    First,
    /// It was started before, even if it holds no data.
    Again,
}

/// A vote read back from storage.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct RecoveredVote {
    /// The slot.
    pub slot: Slot,
    /// The ballot of the slot's last [`crate::durable::Write::Accepted`].
    pub ballot: Ballot,
    /// The value accepted at that ballot.
    pub value: Value,
}

/// The stored state of one group, with a new incarnation that is already durable.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Recovered {
    /// The identity that the directory was formatted with.
    pub format: Format,
    /// Whether this is the first start.
    pub start: Start,
    /// The new incarnation. Its boot counter is one above the previous one.
    pub incarnation: Incarnation,
    /// The highest ballot of any promise or vote.
    pub promised: Option<Ballot>,
    /// The highest committed prefix that was recorded.
    pub committed: Slot,
    /// Every slot up to this one was trimmed.
    pub trimmed: Slot,
    /// The votes above `committed`, in slot order.
    pub votes: Vec<RecoveredVote>,
    /// The values recorded as chosen above `committed`, in slot order.
    pub chosen: Vec<(Slot, Value)>,
    /// The slots above `trimmed` whose latest record was, or may have been, lost to damage, in
    /// ascending order. Up to `committed`, the chosen value is lost. Above it, a vote at a ballot
    /// up to `promised` is lost.
    pub lost: Vec<Slot>,
    /// The highest clock of any batch in the log.
    pub clock: LogClock,
    /// The newest known incarnation of each peer, in ascending order of id.
    pub peers: Vec<(ReplicaId, Incarnation)>,
    /// The memberships recorded by [`crate::durable::Write::Governs`], in slot order. Those that
    /// cover only trimmed slots may be omitted.
    pub governs: Vec<EffectiveMembership>,
    /// The newest snapshot. It covers any slots up to its own that the log lacks.
    pub snapshot: Option<SnapshotMeta>,
}

impl Recovered {
    /// Returns the state of a newly formatted directory.
    pub fn formatted(format: Format, incarnation: Incarnation) -> Self {
        Self {
            format,
            start: Start::First,
            incarnation,
            promised: None,
            committed: Slot::ZERO,
            trimmed: Slot::ZERO,
            votes: Vec::new(),
            chosen: Vec::new(),
            lost: Vec::new(),
            clock: LogClock::default(),
            peers: Vec::new(),
            governs: Vec::new(),
            snapshot: None,
        }
    }
}

/// A range of committed slots to read back.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct LoadRange {
    /// The replicated log.
    pub group: GroupId,
    /// The first slot wanted.
    pub from: Slot,
    /// The last slot wanted.
    pub through: Slot,
    /// The maximum bytes of values to return. The first value is returned even if it is larger.
    pub bytes_max: usize,
}

/// Values read back.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Loaded {
    /// The values of consecutive slots, starting at the first one requested. Empty if that slot was
    /// trimmed, lost or never written.
    pub values: Vec<Value>,
    /// The last trimmed slot. If the first requested slot is lost, at least that slot.
    pub trimmed: Slot,
}
