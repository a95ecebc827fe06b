//! Trace events, for reading, for JSON export and for comparing runs.
//!
//! The simulator and the host create an [`Event`] for each input and output of a replica; the
//! protocol modules do not use them. An event prints as one line of text (`Display`) or of JSON
//! ([`Event::write_json`], with the schema in docs/formats/traces.md). The design follows
//! `TigerBeetle`'s simulator and Cirstea, Kuppe, Loillier, Merz, "Validating Traces of Distributed
//! Programs Against TLA+".
//!
//! # Invariants
//!
//! - Recording an event never changes behaviour.
//! - A message is kept as it was sent, and is formatted only on demand.
//! - The JSON never contains a command's payload, only its length and digest.

mod json;
mod text;

use core::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub use crate::digest::Digest;
pub use text::DisplayBody;

use crate::ballot::Ballot;
use crate::codec;
use crate::durable::{Write, WriteSequence};
use crate::ids::{Incarnation, ReplicaId, Slot, Time};
use crate::message::Message;
use crate::output::{Halt, NotProposed, QuorumReadLoss, Role};
use crate::value::Value;

/// The shared bytes of a packet. They hash as a cached digest.
#[derive(Clone, Debug)]
pub struct PacketBytes(Arc<Contents>);

#[derive(Debug)]
struct Contents {
    bytes: Bytes,
    /// The digest of the bytes, computed on first use.
    digest: OnceLock<u128>,
    /// The decoded protocol message, if the bytes are one. A broadcast is decoded only once.
    message: Option<Message>,
}

impl PacketBytes {
    /// Wraps bytes without decoding them.
    pub fn new(bytes: Bytes) -> Self {
        Self(Arc::new(Contents { bytes, digest: OnceLock::new(), message: None }))
    }

    /// Returns the bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }
}

impl Hash for PacketBytes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let digest = || {
            let mut digest = Digest::new();
            self.0.bytes.hash(&mut digest);
            digest.value()
        };
        self.0.digest.get_or_init(digest).hash(state);
    }
}

/// A message in transit.
#[derive(Clone, Debug, Hash)]
pub enum Packet {
    /// A protocol message, both encoded and decoded.
    Encoded(PacketBytes),
    /// A protocol message that was never encoded.
    Shared(Arc<Message>),
    /// A host-to-host frame.
    Host(PacketBytes),
    /// A frame on the snapshot channel.
    Snapshot(PacketBytes),
}

impl Packet {
    /// Creates a packet from an encoded message.
    ///
    /// # Panics
    ///
    /// Panics if the bytes are not a valid message.
    pub fn encoded(bytes: Bytes) -> Self {
        let message = codec::decode(&bytes);
        Self::from_parts(bytes, message.expect("an encoded message decodes"))
    }

    /// Creates a packet from a message and its encoding.
    pub(crate) fn from_parts(bytes: Bytes, message: Message) -> Self {
        let message = Some(message);
        Self::Encoded(PacketBytes(Arc::new(Contents { bytes, digest: OnceLock::new(), message })))
    }

    /// Returns the protocol message, or `None` for host and snapshot frames.
    pub fn message(&self) -> Option<&Message> {
        match self {
            Self::Encoded(sealed) => sealed.0.message.as_ref(),
            Self::Shared(message) => Some(message),
            Self::Host(_) | Self::Snapshot(_) => None,
        }
    }
}

/// The network's handling of a sent message.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Delivery {
    /// It is in transit.
    Sent,
    /// It is in transit and will arrive twice.
    Twice,
    /// It was lost.
    Lost,
    /// The link to the receiver is cut.
    Cut,
    /// A script holds it for later release.
    Held,
    /// The transport's queue was full.
    Full,
}

impl Delivery {
    /// All variants.
    pub const ALL: [Self; 6] =
        [Self::Sent, Self::Twice, Self::Lost, Self::Cut, Self::Held, Self::Full];

    /// Returns the name used in traces.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Twice => "twice",
            Self::Lost => "lost",
            Self::Cut => "cut",
            Self::Held => "held",
            Self::Full => "full",
        }
    }
}

/// An event at one replica or in the whole cluster.
#[derive(Clone, Debug, Hash)]
#[non_exhaustive]
pub enum Event {
    /// A replica started.
    Started {
        /// The new incarnation.
        incarnation: Incarnation,
        /// The last slot in its state machine.
        applied: Slot,
    },
    /// A replica lost power.
    Crashed {
        /// The number of records that were not yet durable.
        unproved: usize,
    },
    /// The process was paused.
    Paused {
        /// The time at which it resumes.
        until: Time,
    },
    /// A message was sent.
    Sent {
        /// The receiver.
        to: ReplicaId,
        /// The network's handling of the message.
        delivery: Delivery,
        /// The message.
        packet: Packet,
    },
    /// A message arrived.
    Received {
        /// The sender.
        from: ReplicaId,
        /// The message.
        packet: Packet,
    },
    /// A write batch was given to the disk.
    Persist {
        /// The batch's number.
        sequence: WriteSequence,
        /// The records.
        writes: Vec<Write>,
    },
    /// Every batch up to this one became durable.
    Durable {
        /// The last batch.
        through: WriteSequence,
    },
    /// A timer was due.
    Timeout,
    /// A value was delivered to the state machine.
    Apply {
        /// The slot.
        slot: Slot,
        /// The value.
        value: Value,
    },
    /// The state machine reported its progress.
    Applied {
        /// The last applied slot.
        through: Slot,
    },
    /// Commands were proposed.
    Proposed {
        /// The slot.
        slot: Slot,
        /// The ballot.
        ballot: Ballot,
    },
    /// Commands were refused.
    NotProposed {
        /// The reason.
        reason: NotProposed,
    },
    /// The replica's role or leader changed.
    Role {
        /// The role.
        role: Role,
        /// The ballot of the current leader, which may be this replica.
        leader: Option<Ballot>,
    },
    /// The committed prefix grew.
    Committed {
        /// Its last slot.
        through: Slot,
    },
    /// The simulator saw an accept quorum durably vote for a value. No replica knows this yet.
    Chosen {
        /// The slot.
        slot: Slot,
        /// The first ballot at which it was chosen.
        ballot: Ballot,
        /// The value.
        value: Value,
    },
    /// A log read started.
    Load {
        /// The first slot.
        from: Slot,
        /// The last slot.
        through: Slot,
    },
    /// A log read completed.
    Loaded {
        /// The number of values returned.
        values: usize,
    },
    /// A read index was requested.
    ReadAsked {
        /// Its ticket.
        ticket: u64,
    },
    /// Reads may be answered.
    ReadsReady {
        /// The last ticket.
        through: u64,
        /// The read index.
        point: Slot,
    },
    /// Reads failed.
    ReadsLost {
        /// The last ticket.
        through: u64,
    },
    /// A quorum read was requested.
    QuorumReadAsked {
        /// Its quorum read ticket.
        ticket: u64,
    },
    /// Quorum reads may be answered.
    QuorumReadsReady {
        /// The last ticket.
        through: u64,
        /// The read index.
        point: Slot,
    },
    /// Quorum reads failed.
    QuorumReadsLost {
        /// The last ticket.
        through: u64,
        /// The reason.
        reason: QuorumReadLoss,
    },
    /// The replica needs a snapshot because its peers trimmed slots that it lacks.
    SnapshotWanted {
        /// The peer to ask.
        from: ReplicaId,
        /// The committed prefix.
        above: Slot,
    },
    /// A snapshot became durable.
    SnapshotKept {
        /// Its slot.
        slot: Slot,
    },
    /// A snapshot was installed.
    Installed {
        /// Its slot.
        slot: Slot,
    },
    /// The replica stopped permanently.
    Halted {
        /// The reason.
        reason: Halt,
    },
    /// The network or the whole cluster changed.
    Note {
        /// A description of the change.
        text: String,
    },
}

impl Event {
    /// Returns the packet of a `Sent` or `Received` event.
    pub fn packet(&self) -> Option<&Packet> {
        match self {
            Self::Sent { packet, .. } | Self::Received { packet, .. } => Some(packet),
            Self::Started { .. }
            | Self::Crashed { .. }
            | Self::Paused { .. }
            | Self::Persist { .. }
            | Self::Durable { .. }
            | Self::Timeout
            | Self::Apply { .. }
            | Self::Applied { .. }
            | Self::Proposed { .. }
            | Self::NotProposed { .. }
            | Self::Role { .. }
            | Self::Committed { .. }
            | Self::Chosen { .. }
            | Self::Load { .. }
            | Self::Loaded { .. }
            | Self::ReadAsked { .. }
            | Self::ReadsReady { .. }
            | Self::ReadsLost { .. }
            | Self::QuorumReadAsked { .. }
            | Self::QuorumReadsReady { .. }
            | Self::QuorumReadsLost { .. }
            | Self::SnapshotWanted { .. }
            | Self::SnapshotKept { .. }
            | Self::Installed { .. }
            | Self::Halted { .. }
            | Self::Note { .. } => None,
        }
    }

    /// Returns the event's name, as listed in docs/formats/traces.md.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Started { .. } => "started",
            Self::Crashed { .. } => "crashed",
            Self::Paused { .. } => "paused",
            Self::Sent { .. } => "sent",
            Self::Received { .. } => "received",
            Self::Persist { .. } => "persist",
            Self::Durable { .. } => "durable",
            Self::Timeout => "timeout",
            Self::Apply { .. } => "apply",
            Self::Applied { .. } => "applied",
            Self::Proposed { .. } => "proposed",
            Self::NotProposed { .. } => "not_proposed",
            Self::Role { .. } => "role",
            Self::Committed { .. } => "committed",
            Self::Chosen { .. } => "chosen",
            Self::Load { .. } => "load",
            Self::Loaded { .. } => "loaded",
            Self::ReadAsked { .. } => "read_asked",
            Self::ReadsReady { .. } => "reads_ready",
            Self::ReadsLost { .. } => "reads_lost",
            Self::QuorumReadAsked { .. } => "quorum_read_asked",
            Self::QuorumReadsReady { .. } => "quorum_reads_ready",
            Self::QuorumReadsLost { .. } => "quorum_reads_lost",
            Self::SnapshotWanted { .. } => "snapshot_wanted",
            Self::SnapshotKept { .. } => "snapshot_kept",
            Self::Installed { .. } => "installed",
            Self::Halted { .. } => "halted",
            Self::Note { .. } => "note",
        }
    }
}

#[cfg(test)]
mod tests;
