//! Encodes write batches as records in a buffer (docs/formats/log.md, "Record" and "Several
//! groups").
//!
//! # Invariants
//!
//! - Records are numbered without gaps, both in the log and within their group.
//! - Every record carries its group's progress.
//! - A Watermark of the outgoing group precedes every group switch, so any other record is followed
//!   by one of the same group.

use std::collections::BTreeMap;

use paxos_core::codec::{encode_membership, value_kind};
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Value;

use crate::index::{Group, Segments};
use crate::layout::{
    End, Kind, Progress, RecordFields, RecordHead, RecordTag, peer_payload, put_record, record_len,
};
use crate::locations::{Holds, Location};
use crate::parity::{Stripe, trailer_len};

/// A stripe ends with the first write that makes it this long.
const STRIPE_LEN: u64 = 128 << 10;

/// Buffers the records of one write.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) buffer: Vec<u8>,
    pub(crate) salt: u32,
    pub(crate) boot: u32,
    /// The last record buffered.
    pub(crate) end: End,
    /// The last record that is durable.
    pub(crate) durable: u64,
    /// The number of facts in this segment.
    pub(crate) facts: u32,
    /// The parity of the segment since its last parity record, if parity is written.
    pub(crate) stripe: Option<Stripe>,
    /// The current group and its progress.
    group: GroupId,
    progress: Progress,
    /// The progress of the other groups.
    others: BTreeMap<GroupId, Progress>,
}

#[expect(
    clippy::inline_always,
    reason = "passing a header through memory costs as much as its checksum"
)]
impl Writer {
    /// Creates a writer that continues after `end`.
    pub(crate) fn new(boot: u32, groups: &BTreeMap<GroupId, Group>, end: End) -> Self {
        let mut others: BTreeMap<_, _> =
            groups.iter().map(|(id, group)| (*id, group.progress())).collect();
        let (group, progress) = others.pop_first().expect("a log is that of a group");
        let buffer = Vec::new();
        let salt = 0;
        let facts = 0;
        Self {
            buffer,
            salt,
            boot,
            end,
            durable: end.lsn,
            facts,
            stripe: None,
            group,
            progress,
            others,
        }
    }

    /// Returns the current group.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Adds a group that has no records yet.
    pub(crate) fn add_group(&mut self, group: GroupId) {
        self.others.insert(group, Progress::default());
    }

    /// Removes a group other than the current one.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        assert_ne!(group, self.group, "the writer has switched to a group that stays");
        self.others.remove(&group);
    }

    /// Returns the number of records written for a group.
    pub(crate) fn records(&self, group: GroupId) -> u64 {
        let other = self.others.get(&group);
        other.map_or(self.progress.records, |progress| progress.records)
    }

    /// Switches to `group`, writing a Watermark if it differs from the current one.
    pub(crate) fn turn_to(&mut self, group: GroupId) {
        if group == self.group {
            return;
        }
        self.put(RecordFields::of_log(Kind::Watermark), &[]);
        let progress = self.others.remove(&group).expect("a batch of an unknown group was refused");
        self.others.insert(self.group, core::mem::replace(&mut self.progress, progress));
        self.group = group;
    }

    /// Counts the group switches needed to write records for `groups` in order.
    pub(crate) fn turns(&self, groups: impl IntoIterator<Item = GroupId>) -> u64 {
        let turn = |last: &mut GroupId, group| Some(core::mem::replace(last, group) != group);
        groups.into_iter().scan(self.group, turn).map(u64::from).sum()
    }

    /// Returns the encoded size of these batches.
    pub(crate) fn len_of(&self, batches: &[WriteBatch]) -> u64 {
        let batches = batches.iter().filter(|batch| !batch.writes().is_empty());
        let turns = self.turns(batches.clone().map(|batch| batch.origin().group));
        let writes = batches.flat_map(WriteBatch::writes).map(write_len).sum::<usize>();
        turns * record_len(0) as u64 + writes as u64
    }

    /// Returns the length that the trailer has after `more` bytes of records.
    pub(crate) fn trailer_len(&self, more: u64) -> u64 {
        self.stripe
            .as_ref()
            .map_or(0, |stripe| trailer_len(self.end.offset + more - stripe.start()))
    }

    /// Returns whether the stripe is long enough for [`Writer::put_parity`].
    pub(crate) fn is_stripe_full(&self) -> bool {
        self.stripe.as_ref().is_some_and(|stripe| self.end.offset - stripe.start() >= STRIPE_LEN)
    }

    /// Ends the stripe with a record that holds its trailer. That record begins the next stripe.
    pub(crate) fn put_parity(&mut self) {
        self.extend_stripe();
        let Some(stripe) = &mut self.stripe else { return };

        let mut trailer = Vec::new();
        stripe.put_trailer(self.salt, self.end.offset + record_len(0) as u64, &mut trailer);
        *stripe = Stripe::new(self.end.offset);
        self.put(RecordFields::of_log(Kind::Watermark), &trailer);
    }

    /// Completes the buffer with a trailer, which the next write overwrites. Returns the buffer's
    /// offset in the segment.
    pub(crate) fn finish(&mut self) -> u64 {
        let offset = self.end.offset - self.buffer.len() as u64;
        self.extend_stripe();
        if let Some(stripe) = &self.stripe {
            stripe.put_trailer(self.salt, self.end.offset, &mut self.buffer);
        }
        offset
    }

    fn extend_stripe(&mut self) {
        if let Some(stripe) = &mut self.stripe {
            let added = (self.end.offset - stripe.end()) as usize;
            stripe.extend(&self.buffer[self.buffer.len() - added..]);
        }
    }

    /// Appends a record, twice if it is a fact, and returns the offset of the last copy.
    pub(crate) fn put(&mut self, subject: RecordFields, payload: &[u8]) -> u64 {
        if subject.kind.is_fact() {
            self.facts += 1;
            self.put_of(self.boot, subject, payload);
        }
        self.put_of(self.boot, subject, payload)
    }

    /// Appends a record attributed to the incarnation `boot`.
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

    /// Appends the record for `write` and updates the index. Updating before the fsync is safe,
    /// because a log is never read after a failed write.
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
                group.govern(EffectiveMembership {
                    from: *from,
                    membership: (**membership).clone(),
                });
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

    /// Appends a record with a value, and returns its offset and length.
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
