//! Turns the writes of groups into records, and reads their values back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::codec::{decode_value, encode_membership, encode_value, value_kind};
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, StorageError};
use paxos_core::value::Value;

use super::images::Images;
use super::records::{Key, Kind, Record, Records, SCAN_ENTRIES_MAX};
use crate::layout::Owner;
use crate::lifecycle::{check_new, check_one_left};
use crate::retired::Retired;
use crate::returns::{Position, Return, Returns};

/// The records that hold a value, the preferred one first, and the bytes that precede the value.
const HEADS: [(Kind, u64); 2] = [(Kind::Chosen, 8), (Kind::Vote, 24)];
/// The records that end with their group, besides its images.
const GROUP_KINDS: [Kind; 7] = [
    Kind::Format,
    Kind::Progress,
    Kind::Peer,
    Kind::Membership,
    Kind::Vote,
    Kind::Chosen,
    Kind::Note,
];

/// The state that a storage shares with its snapshot stores.
pub(super) struct Log {
    pub(super) records: Records,
    pub(super) images: Images,
    pub(super) owner: Owner,
    /// `None` before recovery, and after an error.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) groups: BTreeMap<GroupId, Group>,
    pub(super) retired: Retired,
    pub(super) returns: Returns,
}

pub(super) struct Group {
    replica: ReplicaId,
    pub(super) progress: Progress,
    /// The size of the payloads of its votes and chosen values.
    pub(super) bytes: u64,
    pub(super) note: Option<Bytes>,
}

/// The quantities of a group that only rise.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(super) struct Progress {
    pub(super) committed: Slot,
    pub(super) trimmed: Slot,
    pub(super) clock: LogClock,
    pub(super) promised: Option<Ballot>,
}

pub(super) fn running(log: &Mutex<Log>) -> Result<MutexGuard<'_, Log>, StorageError> {
    log.lock().ok().filter(|log| log.incarnation.is_some()).ok_or(StorageError::Poisoned)
}

fn ballot_words(ballot: Ballot) -> [u64; 2] {
    [ballot.round(), ballot.leader().number().into()]
}

impl Record {
    pub(super) fn replica(&mut self) -> Result<ReplicaId, StorageError> {
        u16::try_from(self.word()?).map(ReplicaId::new).map_err(|error| self.key.damaged(error))
    }

    fn ballot(&mut self) -> Result<Ballot, StorageError> {
        Ok(Ballot::new(self.word()?, self.replica()?))
    }

    /// Decodes a vote, or a chosen value, which has no ballot.
    pub(super) fn into_value(mut self) -> Result<(Option<Ballot>, Value), StorageError> {
        let key = self.key;
        let ballot = (key.kind == Kind::Vote).then(|| self.ballot()).transpose()?;
        let kind = u8::try_from(self.word()?).map_err(|error| key.damaged(error))?;
        Ok((ballot, decode_value(kind, self.rest).map_err(|error| key.damaged(error))?))
    }
}

impl Progress {
    fn words(self) -> Vec<u64> {
        let mut words = vec![self.committed.number(), self.trimmed.number(), self.clock.millis()];
        words.extend(self.promised.into_iter().flat_map(ballot_words));
        words
    }

    pub(super) fn decode(mut record: Record) -> Result<Self, StorageError> {
        Ok(Self {
            committed: Slot::new(record.word()?),
            trimmed: Slot::new(record.word()?),
            clock: LogClock::from_millis(record.word()?),
            promised: if record.rest.is_empty() { None } else { Some(record.ballot()?) },
        })
    }
}

impl Group {
    pub(super) fn new(replica: ReplicaId) -> Self {
        Self { replica, progress: Progress::default(), bytes: 0, note: None }
    }

    fn stage(&mut self, id: GroupId, write: &Write, records: &mut Records) {
        let progress = &mut self.progress;
        match write {
            Write::Promised(ballot) => progress.promised = progress.promised.max(Some(*ballot)),
            Write::Accepted { slot, ballot, value } => {
                progress.promised = progress.promised.max(Some(*ballot));
                let [round, leader] = ballot_words(*ballot);
                let head = [round, leader, value_kind(value).into()];
                self.stage_value(Kind::Vote.of(id, slot.number()), &head, value, records);
            }
            Write::Chosen { slot, value } => {
                let head = [value_kind(value).into()];
                self.stage_value(Kind::Chosen.of(id, slot.number()), &head, value, records);
            }
            Write::Committed(through) => progress.committed = progress.committed.max(*through),
            Write::Trimmed(through) => {
                progress.committed = progress.committed.max(*through);
                progress.trimmed = progress.trimmed.max(*through);
                for kind in [Kind::Vote, Kind::Chosen] {
                    self.bytes -= records.delete_through(kind.of(id, through.number()));
                }
            }
            Write::Governs { from, membership } => {
                let key = Kind::Membership.of(id, from.number());
                records.put(key, &[], &encode_membership(membership));
            }
            Write::Peer { peer, incarnation } => {
                records.put(Kind::Peer.of(id, peer.number().into()), &[incarnation.bits()], &[]);
            }
            Write::Refused { by, remembered } => {
                records.put(Kind::Refusal.key(), &[by.number().into(), remembered.bits()], &[]);
            }
        }
    }

    fn stage_value(&mut self, key: Key, head: &[u64], value: &Value, records: &mut Records) {
        if let Value::Batch(batch) = value {
            self.progress.clock = self.progress.clock.max(batch.clock());
        }
        if key.number > self.progress.trimmed.number() {
            self.bytes -= records.payload_bytes(key).unwrap_or(0);
            self.bytes += records.put(key, head, &encode_value(value));
        }
    }
}

impl Log {
    pub(super) fn new(records: Records, format: &Format) -> Self {
        Self {
            records,
            images: Images::default(),
            owner: Owner { cluster: format.cluster, replica: format.replica },
            incarnation: None,
            groups: BTreeMap::new(),
            retired: Retired::default(),
            returns: Returns::new(),
        }
    }

    /// Runs `action`, and fails all later calls if it fails.
    pub(super) fn or_poison<T>(
        &mut self,
        action: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        action(self).inspect_err(|_| self.incarnation = None)
    }

    /// Makes the staged changes durable, and deletes the discarded images that nobody reads.
    pub(super) fn commit(&mut self) -> Result<(), StorageError> {
        self.images.delete_unread(&mut self.records);
        self.records.commit()
    }

    pub(super) fn persist(&mut self, batches: &[WriteBatch]) -> Result<(), StorageError> {
        for batch in batches {
            let origin = batch.origin();
            let group = self.groups.get_mut(&origin.group).filter(|group| {
                origin.cluster == self.owner.cluster
                    && origin.replica == group.replica
                    && Some(origin.incarnation) == self.incarnation
            });
            let Some(group) = group else {
                let what = format!(
                    "a write batch of {}, {}, incarnation {} was given to another replica's storage",
                    origin.replica, origin.group, origin.incarnation
                );
                return Err(StorageError::Mismatch { what });
            };

            let before = group.progress;
            for write in batch.writes() {
                group.stage(origin.group, write, &mut self.records);
            }
            if group.progress != before {
                self.records.put(Kind::Progress.of(origin.group, 0), &group.progress.words(), &[]);
            }
        }
        self.commit()
    }

    /// Returns the key and the size of the value of each slot in `from..=through`, up to the first gap.
    fn values(
        &self,
        group: GroupId,
        from: Slot,
        through: Slot,
    ) -> impl Iterator<Item = (Key, u64)> {
        (from.number()..=through.number()).map_while(move |slot| {
            HEADS.into_iter().find_map(|(kind, head_bytes)| {
                let key = kind.of(group, slot);
                Some((key, self.records.payload_bytes(key)?.saturating_sub(head_bytes)))
            })
        })
    }

    pub(super) fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let mut keys = Vec::new();
        let mut total = 0;
        for (key, bytes) in self.values(range.group, range.from, range.through) {
            total += bytes;
            if total > range.bytes_max as u64 && !keys.is_empty() {
                break;
            }
            keys.push(key);
        }

        let mut values = Vec::with_capacity(keys.len());
        let runs = keys.chunk_by(|left, right| left.kind == right.kind);
        for page in runs.flat_map(|run| run.chunks(SCAN_ENTRIES_MAX)) {
            for record in self.records.read(page[0], page.len())? {
                values.push(record.into_value()?.1);
            }
        }
        Ok(Loaded { values, trimmed: self.progress(range.group).trimmed })
    }

    pub(super) fn progress(&self, group: GroupId) -> Progress {
        self.groups.get(&group).map_or_default(|group| group.progress)
    }

    /// Returns committed slots with the cumulative size of their values, about `step` bytes apart.
    pub(super) fn sizes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        let Progress { committed, trimmed, .. } = self.progress(group);
        let mut sizes = Vec::new();
        let mut last = None;
        let mut total = 0;
        for (key, bytes) in self.values(group, trimmed.next(), committed) {
            total += bytes;
            last = Some((Slot::new(key.number), total));
            if total - sizes.last().map_or(0, |(_, listed)| *listed) >= step {
                sizes.extend(last.take());
            }
        }

        sizes.extend(last);
        sizes
    }

    /// Returns the largest groups that make up the excess over `bytes_max`.
    pub(super) fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        let mut total: u64 = self.groups.values().map(|group| group.bytes).sum();
        if total <= bytes_max {
            return Vec::new();
        }

        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_by_key(|(_, group)| Reverse(group.bytes));
        let excess = groups.into_iter().map_while(|(id, group)| {
            let is_needed = total > bytes_max;
            total -= group.bytes;
            is_needed.then_some(*id)
        });
        excess.collect()
    }

    pub(super) fn stage_group(&mut self, format: &Format) {
        let Format { group, replica, .. } = *format;
        let head = [replica.number().into()];
        self.records.put(Kind::Format.of(group, 0), &head, &encode_membership(&format.membership));
        self.groups.insert(group, Group::new(replica));

        if replica != self.owner.replica {
            self.records.delete(Kind::Retired.of(group, 0));
            self.records.put(Kind::Returned.of(group, 0), &head, &[]);
            self.retired.remove(group);
            self.returns.insert(group, Return { replica, start: Position::default() });
        }
    }

    pub(super) fn create_groups(
        &mut self,
        formats: &[Format],
    ) -> Result<Vec<Recovered>, StorageError> {
        let incarnation = self.incarnation.ok_or(StorageError::Poisoned)?;
        check_new(formats, self.owner, &self.retired, &self.returns, |group| {
            self.groups.contains_key(&group)
        })?;

        for format in formats {
            self.stage_group(format);
        }
        self.or_poison(Self::commit)?;
        Ok(formats.iter().map(|format| Recovered::formatted(format.clone(), incarnation)).collect())
    }

    pub(super) fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        let existing: BTreeSet<_> =
            groups.iter().copied().filter(|id| self.groups.contains_key(id)).collect();
        check_one_left(&Vec::from_iter(existing), self.groups.len())?;

        for &group in groups {
            for kind in GROUP_KINDS {
                self.records.delete_through(kind.of(group, u64::MAX));
            }
            self.images.discard(group, &mut self.records, |_| true);
            self.records.put(Kind::Retired.of(group, 0), &[], &[]);
        }
        self.or_poison(Self::commit)?;

        for &group in groups {
            self.groups.remove(&group);
            self.retired.insert(group);
        }
        Ok(())
    }
}
