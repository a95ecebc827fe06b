//! Bootstraps a new cluster from a backup or from a surviving replica's log.
//!
//! [`Bootstrap`] produces the write batches that fill a new directory. [`rebase_snapshot`] adapts
//! snapshot metadata to the new cluster. [`salvage`] decides what to keep from a replica whose
//! quorum is permanently lost. As with etcd's snapshot restore, the result has a new identity;
//! Consul's peers.json serves the same purpose. See protocol.md §17.
//!
//! # Invariants
//!
//! - Only this module and the outbox create write batches, and no replica runs in the incarnation
//!   that writes these.
//! - The batches record the trimmed prefix, then the chosen values, then the committed prefix.
//! - The same input produces the same writes for every replica.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use crate::ballot::Ballot;
use crate::durable::{Write, WriteBatch, WriteSequence};
use crate::ids::{ClientId, GroupId, LogClock, RequestNumber, SessionId, Slot};
use crate::membership::Membership;
use crate::message::Origin;
use crate::session::SessionTable;
use crate::snapshot::{EffectiveMembership, SnapshotMeta};
use crate::stored::{Recovered, Start};
use crate::value::{Batch, Command, CommandKind, Value};

/// Maximum close-session commands per batch.
const CLOSED_PER_BATCH: usize = 1024;
/// The client id of the close-session commands. No real client has it.
const CLOSER: ClientId = ClientId::new(0);

/// The reason a directory cannot be bootstrapped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum BootstrapError {
    /// The directory was started before or holds data.
    NotEmpty,
    /// The snapshot is of another group or membership.
    Foreign,
    /// The session table's clock differs from the snapshot's.
    Table,
}

impl fmt::Display for BootstrapError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotEmpty => "cannot restore into a used directory: format an empty one",
            Self::Foreign => "the snapshot belongs to another group or membership",
            Self::Table => "the session table does not belong to the snapshot",
        })
    }
}

impl std::error::Error for BootstrapError {}

/// Returns the metadata that a snapshot has in a new cluster with membership `first`. The image is
/// unchanged. Rule B3.
pub fn rebase_snapshot(meta: &SnapshotMeta, group: GroupId, first: &Membership) -> SnapshotMeta {
    let governs = vec![EffectiveMembership { from: Slot::FIRST, membership: first.clone() }];
    SnapshotMeta { group, governs, ..meta.clone() }
}

/// Produces the writes that fill a newly formatted directory with existing data.
///
/// Pass it the values of all slots after the snapshot, in order, and persist each batch it returns.
/// Start the replica, in a new incarnation, only after the last batch is durable (B5).
#[derive(Debug)]
pub struct Bootstrap {
    origin: Origin,
    sequence: WriteSequence,
    /// The next slot to fill.
    next: Slot,
    /// The highest batch clock so far.
    clock: LogClock,
    /// Sessions that may be open.
    sessions: BTreeSet<SessionId>,
    gathered: Vec<Write>,
    gathered_bytes: usize,
}

impl Bootstrap {
    /// Starts bootstrapping the directory from which `recovered` was read.
    ///
    /// `snapshot` is the metadata from [`rebase_snapshot`] and the session table in the image. The
    /// snapshot must already be durable in the directory.
    pub fn begin(
        recovered: Recovered,
        snapshot: Option<(&SnapshotMeta, &SessionTable)>,
    ) -> Result<Self, BootstrapError> {
        let Recovered { format, start, incarnation, promised, committed, .. } = recovered;
        let voted = !recovered.votes.is_empty() || !recovered.chosen.is_empty();
        let others = !recovered.peers.is_empty() || !recovered.governs.is_empty();
        let used = voted || promised.is_some() || others;
        if start != Start::First || used || committed != Slot::ZERO {
            return Err(BootstrapError::NotEmpty);
        }

        let mut bootstrap = Self {
            origin: Origin {
                cluster: format.cluster,
                group: format.group,
                epoch: format.membership.epoch(),
                membership: format.membership.initial_digest(),
                replica: format.replica,
                incarnation,
            },
            sequence: WriteSequence::default(),
            next: Slot::FIRST,
            clock: LogClock::default(),
            sessions: BTreeSet::new(),
            gathered: Vec::new(),
            gathered_bytes: 0,
        };

        if let Some((meta, table)) = snapshot {
            if *meta != rebase_snapshot(meta, format.group, &format.membership) {
                return Err(BootstrapError::Foreign);
            }
            if table.clock() != meta.clock {
                return Err(BootstrapError::Table);
            }
            bootstrap.next = meta.slot.next();
            bootstrap.clock = meta.clock;
            bootstrap.sessions.extend(table.ids());
            bootstrap.gathered.push(Write::Trimmed(meta.slot));
        }
        Ok(bootstrap)
    }

    /// Returns the next slot to fill.
    pub fn next(&self) -> Slot {
        self.next
    }

    /// Fills the next slot. A membership becomes a no-op (B3).
    pub fn fill(&mut self, value: Value) {
        let value = match value {
            Value::Membership(_) => Value::Noop,
            Value::Noop | Value::Batch(_) => value,
        };

        if let Value::Batch(batch) = &value {
            self.clock = self.clock.max(batch.clock());
            for command in batch.commands() {
                match command.kind {
                    CommandKind::OpenSession { session, .. } => {
                        self.sessions.insert(session);
                    }
                    CommandKind::CloseSession { session } => {
                        self.sessions.remove(&session);
                    }
                    CommandKind::Apply
                    | CommandKind::InSession { .. }
                    | CommandKind::Raise { .. } => {}
                }
            }
        }

        self.gathered_bytes += value.encoded_len();
        self.gathered.push(Write::Chosen { slot: self.next, value });
        self.next = self.next.next();
    }

    /// Returns the bytes of values added since the last batch was taken.
    pub fn gathered_bytes(&self) -> usize {
        self.gathered_bytes
    }

    /// Returns the writes added since the last batch, if there are any.
    pub fn take_batch(&mut self) -> Option<WriteBatch> {
        if self.gathered.is_empty() {
            return None;
        }
        self.gathered_bytes = 0;
        self.sequence = self.sequence.next();
        let writes = core::mem::take(&mut self.gathered);
        Some(WriteBatch::new(self.origin, self.sequence, writes))
    }

    /// Closes every session that may be open (B4) and marks all slots as committed. Returns the
    /// last slot and the final batch, which is `None` if there are no slots.
    pub fn finish(mut self) -> (Slot, Option<WriteBatch>) {
        let sessions: Vec<_> = self.sessions.iter().copied().collect();
        for (number, sessions) in sessions.chunks(CLOSED_PER_BATCH).enumerate() {
            let commands = sessions.iter().zip(number * CLOSED_PER_BATCH..).map(closing).collect();
            self.fill(Value::Batch(Batch::new(self.clock, commands)));
        }

        let last = self.next.previous();
        if last == Slot::ZERO {
            return (last, None);
        }

        self.gathered.push(Write::Committed(last));
        (last, self.take_batch())
    }
}

/// Returns the command that closes `session`, which is at index `number` among those to close.
fn closing((session, number): (&SessionId, usize)) -> Command {
    Command {
        kind: CommandKind::CloseSession { session: *session },
        client: CLOSER,
        request: RequestNumber::new(number as u64 + 1),
        acknowledged_below: RequestNumber::default(),
        is_group: false,
        payload: bytes::Bytes::new(),
    }
}

/// The reason for the value that [`salvage`] puts in a slot.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum SalvageReason {
    /// The value is known to be chosen.
    Chosen,
    /// The value was accepted here at this ballot and may have been chosen.
    Accepted(Ballot),
    /// The disk may have lost a vote, possibly for a chosen value. The slot gets a no-op.
    Lost,
    /// Nothing is known about the slot. It gets a no-op.
    Unknown,
}

/// The outcome of [`salvage`] for one slot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Salvaged {
    /// The slot.
    pub slot: Slot,
    /// The slot's value in the new cluster.
    pub value: Value,
    /// The reason for that value.
    pub grounds: SalvageReason,
}

/// Returns the last slot known to be committed, from the log or the newest snapshot.
pub fn known_prefix(recovered: &Recovered) -> Slot {
    let snapshot = recovered.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
    recovered.committed.max(snapshot)
}

/// Chooses values for the slots above the committed prefix of a replica whose quorum is permanently
/// lost, up to the highest slot that the replica knows of. Rule B6.
pub fn salvage(recovered: &Recovered) -> Vec<Salvaged> {
    let prefix = known_prefix(recovered);
    let mut found: BTreeMap<Slot, (Value, SalvageReason)> = BTreeMap::new();
    for slot in recovered.lost.iter().filter(|slot| **slot > prefix) {
        found.insert(*slot, (Value::Noop, SalvageReason::Lost));
    }
    for vote in &recovered.votes {
        found.insert(vote.slot, (vote.value.clone(), SalvageReason::Accepted(vote.ballot)));
    }

    for (slot, value) in &recovered.chosen {
        found.insert(*slot, (value.clone(), SalvageReason::Chosen));
    }

    let Some((last, _)) = found.last_key_value().map(|(last, held)| (*last, held)) else {
        return Vec::new();
    };

    let mut salvaged = Vec::new();
    let mut slot = prefix;
    while slot < last {
        slot = slot.next();
        let (value, grounds) = found.remove(&slot).unwrap_or((Value::Noop, SalvageReason::Unknown));
        salvaged.push(Salvaged { slot, value, grounds });
    }
    salvaged
}
