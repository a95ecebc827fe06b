//! What happens at a replica, in one vocabulary: for people, as JSON, and to compare two runs.
//!
//! Owns: [`Event`], its words (`Display`) and its line of JSON ([`Event::write_json`]; the schema is
//! docs/formats/traces.md). The simulator and the host fill it in from what goes through their hands; no
//! protocol module knows of it.
//! Invariants: an event is a copy and changes nothing; a message is kept as the bytes that
//! travelled, and is put into words only when somebody reads it; no payload of a command stands in
//! the JSON, only its length and a digest.
//! Source: the trace of `TigerBeetle`'s simulator; the lines that trace validation reads
//! (Cirstea, Kuppe, Loillier, Merz, "Validating Traces of Distributed Programs Against TLA+").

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

/// Bytes on their way, with their digest, which stands for them wherever many are told apart.
#[derive(Clone, Debug)]
pub struct PacketBytes(Arc<Contents>);

#[derive(Debug)]
struct Contents {
    bytes: Bytes,
    /// Of the bytes, once somebody has asked for it.
    digest: OnceLock<u128>,
    /// What they say, if they are a message of the protocol: one to several is decoded once.
    message: Option<Message>,
}

impl PacketBytes {
    /// These bytes, which nobody reads on their way.
    pub fn new(bytes: Bytes) -> Self {
        Self(Arc::new(Contents { bytes, digest: OnceLock::new(), message: None }))
    }

    /// The bytes.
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

/// A message on its way.
#[derive(Clone, Debug, Hash)]
pub enum Packet {
    /// As bytes, and as what they say.
    Encoded(PacketBytes),
    /// As it is, where nobody asks for its bytes.
    Shared(Arc<Message>),
    /// Between hosts, and no message of the protocol.
    Host(PacketBytes),
    /// Between hosts too, on the channel of snapshots.
    Snapshot(PacketBytes),
}

impl Packet {
    /// A message as these bytes.
    ///
    /// # Panics
    ///
    /// If they are none that a replica encoded.
    pub fn encoded(bytes: Bytes) -> Self {
        let message = codec::decode(&bytes);
        Self::from_parts(bytes, message.expect("what one replica encodes every replica decodes"))
    }

    /// The same of bytes that are known to say this.
    pub(crate) fn from_parts(bytes: Bytes, message: Message) -> Self {
        let message = Some(message);
        Self::Encoded(PacketBytes(Arc::new(Contents { bytes, digest: OnceLock::new(), message })))
    }

    /// The message in it; none in what hosts say to each other.
    pub fn message(&self) -> Option<&Message> {
        match self {
            Self::Encoded(sealed) => sealed.0.message.as_ref(),
            Self::Shared(message) => Some(message),
            Self::Host(_) | Self::Snapshot(_) => None,
        }
    }
}

/// What became of a message when it left.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Delivery {
    /// It is on its way.
    Sent,
    /// It is on its way, and will arrive twice.
    Twice,
    /// It is lost.
    Lost,
    /// The way to the receiver is cut.
    Cut,
    /// A script keeps it until it says otherwise.
    Held,
    /// The transport had no room for it.
    Full,
}

impl Delivery {
    /// Every way to fare.
    pub const ALL: [Self; 6] =
        [Self::Sent, Self::Twice, Self::Lost, Self::Cut, Self::Held, Self::Full];

    /// Its name.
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

/// One thing that happened at a replica, or to the cluster.
#[derive(Clone, Debug, Hash)]
#[non_exhaustive]
pub enum Event {
    /// A replica started.
    Started {
        /// The life that began.
        incarnation: Incarnation,
        /// What its state machine holds.
        applied: Slot,
    },
    /// A replica lost its power.
    Crashed {
        /// How many facts were not proved.
        unproved: usize,
    },
    /// The process stands still.
    Paused {
        /// Until then.
        until: Time,
    },
    /// A message left.
    Sent {
        /// For whom.
        to: ReplicaId,
        /// What became of it.
        delivery: Delivery,
        /// The message.
        packet: Packet,
    },
    /// A message arrived.
    Received {
        /// From whom.
        from: ReplicaId,
        /// The message.
        packet: Packet,
    },
    /// A batch of facts was given to the disk.
    Persist {
        /// Its number.
        sequence: WriteSequence,
        /// The facts.
        writes: Vec<Write>,
    },
    /// The disk proved every batch up to this one.
    Durable {
        /// The last batch.
        through: WriteSequence,
    },
    /// A timer was due.
    Timeout,
    /// A value was handed to the state machine.
    Apply {
        /// The slot.
        slot: Slot,
        /// The value.
        value: Value,
    },
    /// The state machine said what it holds.
    Applied {
        /// The last slot.
        through: Slot,
    },
    /// Commands were proposed.
    Proposed {
        /// In this slot.
        slot: Slot,
        /// Under this ballot.
        ballot: Ballot,
    },
    /// Commands were refused.
    NotProposed {
        /// Why.
        reason: NotProposed,
    },
    /// The replica leads, follows or campaigns since this moment.
    Role {
        /// What it does.
        role: Role,
        /// The ballot of the leader that it is or follows.
        leader: Option<Ballot>,
    },
    /// The committed prefix grew.
    Committed {
        /// Its last slot.
        through: Slot,
    },
    /// The observer saw that an accept quorum durably voted for a value: nobody in the cluster
    /// knows it yet.
    Chosen {
        /// The slot.
        slot: Slot,
        /// At this ballot first.
        ballot: Ballot,
        /// The value.
        value: Value,
    },
    /// The log is read.
    Load {
        /// From this slot on.
        from: Slot,
        /// Up to this one.
        through: Slot,
    },
    /// The log was read.
    Loaded {
        /// How many values it gave.
        values: usize,
    },
    /// A read waits for its read point.
    ReadAsked {
        /// Its ticket.
        ticket: u64,
    },
    /// Reads may be answered.
    ReadsReady {
        /// The last ticket.
        through: u64,
        /// From a state that has applied this slot.
        point: Slot,
    },
    /// Reads are given up.
    ReadsLost {
        /// The last ticket.
        through: u64,
    },
    /// A read waits for what a prepare quorum knows.
    QuorumReadAsked {
        /// Its ticket, of those of quorum reads.
        ticket: u64,
    },
    /// Such reads may be answered.
    QuorumReadsReady {
        /// The last ticket.
        through: u64,
        /// From a state that has applied this slot.
        point: Slot,
    },
    /// Such reads are given up.
    QuorumReadsLost {
        /// The last ticket.
        through: u64,
        /// Why.
        reason: QuorumReadLoss,
    },
    /// What the replica lacks is gone from its peers' logs.
    SnapshotWanted {
        /// The one that is to give a snapshot.
        from: ReplicaId,
        /// The committed prefix.
        above: Slot,
    },
    /// A snapshot is durable here.
    SnapshotKept {
        /// Its slot.
        slot: Slot,
    },
    /// A snapshot took the place of the log up to its slot.
    Installed {
        /// Its slot.
        slot: Slot,
    },
    /// The replica stopped for good.
    Halted {
        /// Why.
        reason: Halt,
    },
    /// The network, or all of the cluster, changed.
    Note {
        /// How, in words.
        text: String,
    },
}

impl Event {
    /// The message that left or arrived.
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

    /// Its name, as in docs/formats/traces.md.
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

#[doc(hidden)]
#[deprecated(note = "renamed to `PacketBytes`")]
pub type Sealed = PacketBytes;

#[doc(hidden)]
pub use DisplayBody as Said;

#[cfg(test)]
mod tests;
