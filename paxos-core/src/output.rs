//! The effects, errors and status that a replica returns to its host.
//!
//! The host may execute each [`Output`] as soon as it appears, in any order and in parallel, with
//! two exceptions: `Persist` and `Load` run in sequence, and `Apply` runs in sequence. The replica
//! holds back anything else that depends on an effect until the host reports that effect complete.

mod error;
mod status;

pub(crate) use error::RECOVERY_ADVICE;
pub use error::{
    Halt, InstallError, NotProposed, ProposeError, QuorumReadLoss, ReadError, ReconfigureError,
    RecoverError, TransferError, TrimError,
};
pub use status::{Counters, JoiningStatus, PeerFlow, Role, Status, StatusSummary};

use crate::ballot::Ballot;
use crate::durable::WriteBatch;
use crate::ids::{ReplicaId, Slot, Time};
use crate::message::Message;
use crate::stored::LoadRange;
use crate::value::Value;

/// The next effect of a replica.
#[derive(Debug)]
#[must_use]
pub enum Output {
    /// A message for the transport. It may be lost.
    Send {
        /// The recipients.
        to: Recipients,
        /// The message.
        message: Message,
    },
    /// Writes for the storage. Pass the durability proof to
    /// [`crate::replica::Replica::handle_durable`].
    Persist(WriteBatch),
    /// A log read for the storage. Pass the values to [`crate::replica::Replica::handle_loaded`].
    Load {
        /// The id of this request.
        ticket: LoadTicket,
        /// The slots to read.
        range: LoadRange,
    },
    /// A committed value for the state machine. Values come in slot order, once per incarnation,
    /// and skip the slots covered by an installed snapshot. Report completion to
    /// [`crate::replica::Replica::handle_applied`].
    Apply {
        /// The slot.
        slot: Slot,
        /// Its chosen value.
        value: Value,
    },
    /// Pending reads up to this ticket may be answered once the state machine has applied `point`.
    /// That state includes every write that completed before the reads were requested.
    ReadsReady {
        /// The last ticket.
        through: ReadTicket,
        /// The read index.
        point: Slot,
    },
    /// Pending reads up to this ticket failed because this replica is no longer the leader. They
    /// may be retried on another replica.
    ReadsLost {
        /// The last ticket.
        through: ReadTicket,
    },
    /// Pending quorum reads up to this ticket may be answered once the state machine has applied
    /// `point`, which is committed here. That state includes every write that completed before the
    /// reads were requested.
    QuorumReadsReady {
        /// The last quorum read ticket.
        through: ReadTicket,
        /// The read index.
        point: Slot,
    },
    /// Pending quorum reads up to this ticket timed out. They may be retried on any replica.
    QuorumReadsLost {
        /// The last quorum read ticket.
        through: ReadTicket,
        /// The cause.
        reason: QuorumReadLoss,
    },
    /// The peers have trimmed slots that this replica lacks. Fetch a snapshot of a slot above
    /// `above` from `from`, make it durable, and pass it to [`crate::replica::Replica::install`].
    ///
    /// Repeats every [`crate::config::Config::fetch_timeout`], naming the peers in turn. A host
    /// whose snapshot transfer is making progress ignores the repeats.
    SnapshotWanted {
        /// The peer to ask.
        from: ReplicaId,
        /// This replica's committed prefix.
        above: Slot,
    },
    /// The replica has stopped permanently. The host should shut down and report the reason.
    Halt(Halt),
    /// There are no more outputs until `wake_at` or the next input.
    Idle {
        /// The time at which to call [`crate::replica::Replica::handle_timeout`].
        wake_at: Option<Time>,
    },
}

/// The recipients of a message.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Recipients {
    /// A single peer.
    One(ReplicaId),
    /// Every peer: [`crate::replica::Replica::peers`].
    AllPeers,
}

/// Identifies a request to read the log.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LoadTicket(pub(crate) u64);

/// Identifies a read that is waiting for its read index. Tickets count up from 1 in each
/// incarnation. Quorum reads have a separate sequence.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ReadTicket(u64);

impl ReadTicket {
    /// Returns the ticket with this number. This does not request a read.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The highest possible ticket.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the ticket's number.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// The slot and ballot of a proposal. If a different value is chosen in this slot, the proposed
/// commands are never applied.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Proposed {
    /// The slot.
    pub slot: Slot,
    /// The leader's ballot.
    pub ballot: Ballot,
}
