//! Writes for stable storage, and the proof that they are durable.
//!
//! The design follows etcd's asynchronous storage writes, with the ordering enforced by types. See
//! protocol.md §6.
//!
//! # Invariants
//!
//! - A [`Durable`] proof can only be made by consuming its [`WriteBatch`].
//! - A group's batches are numbered without gaps, and a proof also covers all earlier batches.
//!
//! A batch cannot be proved twice:
//!
//! ```compile_fail,E0382
//! fn twice(batch: paxos_core::durable::WriteBatch) {
//!     let _first = batch.into_durable();
//!     let _second = batch.into_durable();
//! }
//! ```
//!
//! It cannot be cloned:
//!
//! ```compile_fail,E0277
//! fn copy<T: Clone>() {}
//! copy::<paxos_core::durable::WriteBatch>();
//! ```
//!
//! A proof cannot be forged:
//!
//! ```compile_fail,E0451
//! fn forge(origin: paxos_core::message::Origin, through: paxos_core::durable::WriteSequence) {
//!     let _ = paxos_core::durable::Durable { origin, through };
//! }
//! ```

use std::sync::Arc;

use crate::ballot::Ballot;
use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::membership::Membership;
use crate::message::Origin;
use crate::value::Value;

/// One log record. Later records override earlier ones.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Write {
    /// A promise never to accept anything below this ballot.
    Promised(Ballot),
    /// A vote for a value in a slot at a ballot. Implies a promise of that ballot.
    Accepted {
        /// The slot.
        slot: Slot,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        value: Value,
    },
    /// A chosen value that this replica did not vote for at the ballot that chose it. When values
    /// are loaded it overrides the slot's [`Write::Accepted`], but it does not retract that vote.
    Chosen {
        /// The slot.
        slot: Slot,
        /// The value.
        value: Value,
    },
    /// Every slot up to this one is chosen, and the log holds the chosen values. No message waits
    /// for this record.
    Committed(Slot),
    /// A membership that is in effect from a slot until a later membership takes over. Written
    /// before any [`Write::Committed`] that covers the slot in which it was chosen.
    Governs {
        /// The first slot for which it is in effect.
        from: Slot,
        /// The membership.
        membership: Arc<Membership>,
    },
    /// Every slot up to this one may be deleted.
    Trimmed(Slot),
    /// A peer refused this incarnation. The directory may have lost votes and must never be started
    /// again.
    Refused {
        /// The peer.
        by: ReplicaId,
        /// The incarnation that the peer knows.
        remembered: Incarnation,
    },
    /// The newest known incarnation of a peer. Older ones are refused permanently.
    Peer {
        /// The peer.
        peer: ReplicaId,
        /// The peer's incarnation.
        incarnation: Incarnation,
    },
}

impl Write {
    /// Returns the encoded length of the record's value, or 0 if it has none.
    pub(crate) fn value_len(&self) -> usize {
        match self {
            Self::Accepted { value, .. } | Self::Chosen { value, .. } => value.encoded_len(),
            Self::Promised(_)
            | Self::Committed(_)
            | Self::Governs { .. }
            | Self::Trimmed(_)
            | Self::Refused { .. }
            | Self::Peer { .. } => 0,
        }
    }
}

/// The number of a write batch. Counts from 1 for each group in each incarnation.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct WriteSequence(u64);

impl WriteSequence {
    /// Returns the next sequence number.
    #[must_use]
    pub(crate) fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("write sequences are never exhausted"))
    }

    /// Returns this number relative to `proved`, or zero if it is not above it.
    #[must_use]
    pub(crate) fn since(self, proved: Self) -> Self {
        Self(self.0.saturating_sub(proved.0))
    }

    /// Returns the number.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// Records to write together, in order, after all earlier batches of their group.
#[must_use = "messages wait until this batch is durable"]
#[derive(Debug, Eq, Hash, PartialEq)]
pub struct WriteBatch {
    origin: Origin,
    sequence: WriteSequence,
    writes: Vec<Write>,
}

impl WriteBatch {
    pub(crate) fn new(origin: Origin, sequence: WriteSequence, writes: Vec<Write>) -> Self {
        Self { origin, sequence, writes }
    }

    /// Returns the replica, group and incarnation that produced the batch.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the batch's sequence number within its group.
    pub fn sequence(&self) -> WriteSequence {
        self.sequence
    }

    /// Returns the records in order.
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Declares that this batch and all earlier ones of its group survive a power failure.
    ///
    /// This is the only way to create a proof, so its call sites are the places to audit in a
    /// storage adapter.
    #[inline]
    pub fn into_durable(self) -> Durable {
        Durable { origin: self.origin, through: self.sequence }
    }
}

/// Proof that a write batch, and every earlier one of its group, is on stable storage.
#[must_use = "messages wait until the replica has this proof"]
#[derive(Debug)]
pub struct Durable {
    origin: Origin,
    through: WriteSequence,
}

impl Durable {
    /// Returns the origin of the batch.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the last batch that the proof covers.
    pub fn through(&self) -> WriteSequence {
        self.through
    }
}
