//! The records of one call, gathered in a buffer.
//!
//! Owns: [`Writer`], and what each fact of a replica becomes on disk. Opens no file.
//! Invariants: records are numbered without gaps, in the log and within their group; each tells what the log
//! of its group had come to; between the records of two groups stands a Watermark of the first, so that the
//! record after any other one is of the same group.
//! Source: docs/formats/log.md, sections "Record" and "Several groups".

use std::collections::BTreeMap;

use paxos_core::codec::{encode_membership, value_kind};
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::snapshot::Governs;
use paxos_core::value::Value;

use crate::index::{Group, Segments};
use crate::layout::{
    End, Kind, Progress, RecordFields, RecordHead, RecordTag, peer_payload, put_record, record_len,
};
use crate::locations::{Holds, Location};

/// Gathers the records of one call.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) buffer: Vec<u8>,
    pub(crate) salt: u32,
    pub(crate) boot: u32,
    /// The last record gathered.
    pub(crate) end: End,
    /// The last record that is durable.
    pub(crate) durable: u64,
    /// The facts in this segment.
    pub(crate) facts: u32,
    /// Whose records are being gathered, and what its log has come to.
    group: GroupId,
    progress: Progress,
    /// The same of the other groups.
    others: BTreeMap<GroupId, Progress>,
}

#[expect(
    clippy::inline_always,
    reason = "passing a header through memory costs as much as its checksum"
)]
impl Writer {
    /// Of a life that goes on after this record.
    pub(crate) fn new(boot: u32, groups: &BTreeMap<GroupId, Group>, end: End) -> Self {
        let mut others: BTreeMap<_, _> =
            groups.iter().map(|(id, group)| (*id, group.progress())).collect();
        let (group, progress) = others.pop_first().expect("a log is that of a group");
        let (buffer, salt, facts) = (Vec::new(), 0, 0);
        Self { buffer, salt, boot, end, durable: end.lsn, facts, group, progress, others }
    }

    /// Whose records are being gathered.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// How many records there were of a group.
    pub(crate) fn records(&self, group: GroupId) -> u64 {
        let other = self.others.get(&group);
        other.map_or(self.progress.records, |progress| progress.records)
    }

    /// Goes on with the records of this group.
    pub(crate) fn turn_to(&mut self, group: GroupId) {
        if group == self.group {
            return;
        }
        self.put(RecordFields::of_log(Kind::Watermark), &[]);
        let progress = self.others.remove(&group).expect("a batch of an unknown group was refused");
        self.others.insert(self.group, core::mem::replace(&mut self.progress, progress));
        self.group = group;
    }

    /// How often records of these groups, one after the other, make it turn to another.
    pub(crate) fn turns(&self, groups: impl IntoIterator<Item = GroupId>) -> u64 {
        let turn = |last: &mut GroupId, group| Some(core::mem::replace(last, group) != group);
        groups.into_iter().scan(self.group, turn).map(u64::from).sum()
    }

    /// How many bytes the records of these batches take.
    pub(crate) fn len_of(&self, batches: &[WriteBatch]) -> u64 {
        let batches = batches.iter().filter(|batch| !batch.writes().is_empty());
        let turns = self.turns(batches.clone().map(|batch| batch.origin().group));
        let writes = batches.flat_map(WriteBatch::writes).map(write_len).sum::<usize>();
        turns * record_len(0) as u64 + writes as u64
    }

    /// Adds a record, and a copy of it if it is a fact; returns its offset in the segment.
    pub(crate) fn put(&mut self, subject: RecordFields, payload: &[u8]) -> u64 {
        if subject.kind.is_fact() {
            self.facts += 1;
            self.put_of(self.boot, subject, payload);
        }
        self.put_of(self.boot, subject, payload)
    }

    /// Adds a record that this life, or an earlier one, decided.
    #[inline(always)]
    pub(crate) fn put_of(&mut self, boot: u32, subject: RecordFields, payload: &[u8]) -> u64 {
        let RecordFields { kind, value_kind, epoch, slot, ballot } = subject;
        let head = RecordHead {
            kind,
            value_kind,
            epoch,
            lsn: self.end.lsn + 1,
            synced_lsn: self.durable,
            facts: self.facts,
            group: self.group.number(),
            slot,
            progress: Progress { promised: ballot.or(self.progress.promised), ..self.progress },
            previous: self.end.last,
            boot,
        };
        let offset = self.end.offset;
        let crc = put_record(&mut self.buffer, self.salt, &head, payload);
        self.progress.records = self.progress.records.saturating_add(1);
        self.end = End {
            offset: offset + record_len(payload.len()) as u64,
            lsn: head.lsn,
            crc,
            last: Some(RecordTag { kind, slot }),
        };
        offset
    }

    /// Adds the record of a fact, and takes note of it. What is noted too early is never seen: if the write
    /// fails, nothing more is read from this log.
    pub(crate) fn put_write(
        &mut self,
        write: &Write,
        epoch: u32,
        sequence: u64,
        group: &mut Group,
        segments: &mut Segments,
    ) {
        let of = |kind, slot: Slot| RecordFields {
            epoch,
            slot: slot.number(),
            ..RecordFields::of_log(kind)
        };
        match write {
            Write::Promised(ballot) => {
                self.put(
                    RecordFields { ballot: Some(*ballot), ..of(Kind::Promised, Slot::ZERO) },
                    &[],
                );
                group.promise(*ballot);
            }
            Write::Accepted { slot, ballot, value } => {
                let subject = RecordFields { ballot: Some(*ballot), ..of(Kind::Accepted, *slot) };
                let location = self.put_value(subject, value);
                group.promise(*ballot);
                note_value(group, value);
                group.insert(*slot, Location::new(sequence, location, Holds::Accepted), segments);
            }
            Write::Chosen { slot, value } => {
                let location = self.put_value(of(Kind::Chosen, *slot), value);
                note_value(group, value);
                group.insert(*slot, Location::new(sequence, location, Holds::Chosen), segments);
            }
            Write::Committed(through) => {
                self.put(of(Kind::Committed, *through), &[]);
                group.commit(*through, segments);
            }
            Write::Governs { from, membership } => {
                self.put(of(Kind::Governs, *from), &encode_membership(membership));
                group.govern(Governs { from: *from, membership: (**membership).clone() });
            }
            Write::Trimmed(through) => {
                self.put(of(Kind::Trimmed, *through), &[]);
                group.trim(*through, segments);
            }
            Write::Peer { peer, incarnation } => {
                self.put(of(Kind::Peer, Slot::ZERO), &peer_payload(*peer, *incarnation));
                group.peers.insert(*peer, *incarnation);
            }
            Write::Refused { by, remembered } => {
                self.put(of(Kind::Refused, Slot::ZERO), &peer_payload(*by, *remembered));
                group.refused = Some((*by, *remembered));
            }
        }
        self.progress = Progress { records: self.progress.records, ..group.progress() };
    }

    /// Adds a record with a value; returns where in the segment it stands, and its length.
    #[inline(always)]
    fn put_value(&mut self, subject: RecordFields, value: &Value) -> (u64, usize) {
        let subject = RecordFields { value_kind: value_kind(value), ..subject };
        let payload: &[u8] = match value {
            Value::Noop => &[],
            Value::Membership(membership) => &encode_membership(membership),
            Value::Batch(batch) => batch.encoded(),
        };
        let offset = self.put_of(self.boot, subject, payload);
        (offset, (self.end.offset - offset) as usize)
    }
}

#[inline]
fn write_len(write: &Write) -> usize {
    match write {
        Write::Promised(_) | Write::Committed(_) | Write::Trimmed(_) => record_len(0),
        Write::Accepted { value, .. } | Write::Chosen { value, .. } => {
            record_len(value.encoded_len())
        }
        Write::Governs { membership, .. } => 2 * record_len(encode_membership(membership).len()),
        Write::Peer { .. } | Write::Refused { .. } => 2 * record_len(16),
    }
}

fn note_value(group: &mut Group, value: &Value) {
    if let Value::Batch(batch) = value {
        group.saw_clock(batch.clock());
    }
}
