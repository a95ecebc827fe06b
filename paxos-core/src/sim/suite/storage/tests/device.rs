//! A storage with every method, on a device with every fault. It is correct but for one [`Bug`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::super::Testbed;
use super::super::harness::{GROUP, expected, expected_load, format, value};
use super::catalogue::Bug;
use super::store::{Images, Store};
use crate::ballot::Ballot;
use crate::codec::encode_value;
use crate::durable::{Durable, Write, WriteBatch};
use crate::ids::{GroupId, Incarnation, ReplicaId, Slot};
use crate::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Start, Storage,
    StorageError,
};
use crate::value::{Batch, Value};

pub(super) type Result<T> = core::result::Result<T, StorageError>;

pub(super) fn mismatch<T>() -> Result<T> {
    Err(StorageError::Mismatch { what: "refused".to_owned() })
}

pub(super) fn corrupt<T>() -> Result<T> {
    Err(StorageError::Corrupt { what: "damaged".to_owned() })
}

fn io_error<T>() -> Result<T> {
    Err(StorageError::Io { what: "a write".to_owned(), source: io::ErrorKind::Other.into() })
}

#[derive(Clone, Default)]
pub(super) struct Data {
    incarnation: Option<Incarnation>,
    formats: BTreeMap<GroupId, Format>,
    logs: BTreeMap<GroupId, Vec<Write>>,
    retired: BTreeMap<GroupId, ReplicaId>,
    refused: BTreeMap<GroupId, (ReplicaId, Incarnation)>,
    pub(super) images: BTreeMap<GroupId, Images>,
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) cached: Data,
    durable: Data,
    syncs_left: Option<u64>,
    fails_once: bool,
    is_full: bool,
    damaged: Option<Vec<u8>>,
}

impl Disk {
    pub(super) fn sync(&mut self) -> Result<()> {
        if core::mem::take(&mut self.fails_once) || self.syncs_left == Some(0) {
            return io_error();
        }
        self.syncs_left = self.syncs_left.map(|left| left - 1);
        self.durable = self.cached.clone();
        Ok(())
    }

    pub(super) fn is_damaged(&self, bytes: &[u8]) -> bool {
        self.damaged.as_ref().is_some_and(|part| bytes.windows(part.len()).any(|at| at == part))
    }
}

#[derive(Clone)]
pub(super) struct Device {
    disk: Arc<Mutex<Disk>>,
    pub(super) bug: Bug,
}

impl Device {
    pub(super) fn new(bug: Bug) -> Self {
        Self { disk: Arc::default(), bug }
    }

    pub(super) fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sync_unless(&self, bug: Bug) -> Result<()> {
        if self.bug == bug { Ok(()) } else { self.disk().sync() }
    }
}

impl Testbed for Device {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>> {
        self.disk().cached.formats.insert(format.group, format.clone());
        let device = self.clone();
        Ok(Box::new(Log { device, bug: self.bug, is_poisoned: false, is_full: false, stores: 0 }))
    }

    fn crash(&mut self, _seed: u64) {
        let mut disk = self.disk();
        disk.cached = disk.durable.clone();
        disk.syncs_left = None;
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.disk().syncs_left = Some(changes);
        true
    }

    fn fail_once(&mut self) -> bool {
        self.disk().fails_once = true;
        true
    }

    fn fill(&mut self) -> bool {
        self.disk().is_full = true;
        true
    }

    fn make_space(&mut self) {
        self.disk().is_full = false;
    }

    fn damage(&mut self, bytes: &[u8]) -> bool {
        self.disk().damaged = Some(bytes.to_vec());
        true
    }
}

struct Log {
    device: Device,
    bug: Bug,
    is_poisoned: bool,
    is_full: bool,
    stores: u32,
}

/// Appends a record to a group's log.
fn append(log: &mut Vec<Write>, mut write: Write, bug: Bug) {
    let votes_in = |old: &Write, at| matches!(old, Write::Accepted { slot, .. } if *slot == at);
    match (bug, &mut write) {
        (Bug::LastPromiseWins, new @ Write::Promised(_))
        | (Bug::LastCommitWins, new @ Write::Committed(_))
        | (Bug::LastTrimWins, new @ Write::Trimmed(_))
        | (Bug::OneMembership, new @ Write::Governs { .. }) => {
            log.retain(|old| core::mem::discriminant(old) != core::mem::discriminant(new));
        }
        (Bug::FirstVoteWins, Write::Accepted { .. }) | (Bug::FirstPeerWins, Write::Peer { .. }) => {
            return log.insert(0, write);
        }
        (Bug::ChosenErasesVote, Write::Chosen { slot, .. }) => {
            log.retain(|old| !votes_in(old, *slot));
        }
        (Bug::VoteErasesChosen, Write::Accepted { slot: at, .. }) => {
            log.retain(|old| !matches!(old, Write::Chosen { slot, .. } if slot == at));
        }
        (Bug::ClockTrimmed, Write::Trimmed(at)) => {
            log.retain(|old| !matches!(old, Write::Chosen { slot, .. } if *slot <= *at));
        }
        (Bug::MembershipTrimmed, Write::Trimmed(at)) => {
            log.retain(|old| !matches!(old, Write::Governs { from, .. } if *from <= *at));
        }
        (Bug::TrimStopsAtCommit, Write::Trimmed(at)) => *at = expected(log).committed.min(*at),
        (Bug::ShortSlots, Write::Accepted { slot, .. }) => {
            *slot = Slot::new(slot.number() % (1 << 32));
        }
        (Bug::ShortRounds, Write::Accepted { ballot, .. }) => {
            *ballot = Ballot::new(ballot.round() % (1 << 32), ballot.leader());
        }
        (Bug::OneCommand, Write::Accepted { value: Value::Batch(batch), .. }) => {
            *batch = Batch::new(batch.clock(), batch.commands()[..1].to_vec());
        }
        (Bug::LargeValueLost, Write::Accepted { value, .. }) if value.encoded_len() > 4 << 20 => {
            return;
        }
        (Bug::MembershipValueLost, Write::Accepted { value: Value::Membership(_), .. }) => return,
        _ => {}
    }
    log.push(write);
}

impl Log {
    fn running_unless(&self, bug: Bug) -> Result<()> {
        if self.is_poisoned && self.bug != bug { Err(StorageError::Poisoned) } else { Ok(()) }
    }

    fn sync_unless(&mut self, bug: Bug) -> Result<()> {
        self.device.sync_unless(bug).inspect_err(|_| self.is_poisoned = true)
    }

    fn key(&self, group: GroupId) -> GroupId {
        if self.bug == Bug::ShortGroupIds {
            GroupId::new(group.number() % (1 << 32))
        } else {
            group
        }
    }

    fn read(&self, group: GroupId) -> Result<Vec<Write>> {
        let disk = self.device.disk();
        let mut log = disk.cached.logs.get(&self.key(group)).cloned().unwrap_or_default();
        for write in log.iter_mut().filter(|_| disk.damaged.is_some()) {
            if let Write::Accepted { value: stored, .. } = write
                && disk.is_damaged(&encode_value(stored))
            {
                match self.bug {
                    Bug::DamageEmptiesLog => return Ok(Vec::new()),
                    Bug::DamageUnnoticed => *stored = value(0, 1),
                    _ => return corrupt(),
                }
            }
        }
        Ok(log)
    }

    fn state(&self, format: &Format, start: Start, incarnation: Incarnation) -> Result<Recovered> {
        let mut state = expected(&self.read(format.group)?);
        let mut snapshot = Store(self.device.clone()).newest(format.group, state.trimmed)?;
        match self.bug {
            Bug::SnapshotUnreported => snapshot = None,
            Bug::PromiseLost => state.promised = state.votes.iter().map(|vote| vote.ballot).max(),
            Bug::PromiseTrimmed if state.trimmed > Slot::ZERO => state.promised = None,
            Bug::PeersLost => state.peers.clear(),
            Bug::VotesSortedAsText => state.votes.sort_by_key(|vote| vote.slot.to_string()),
            Bug::VotesCapped => state.votes.truncate(1000),
            Bug::PeersUnsorted => state.peers.reverse(),
            Bug::LossInvented => state.lost.push(state.committed.next()),
            _ => {}
        }
        Ok(Recovered { format: format.clone(), start, incarnation, snapshot, ..state })
    }

    fn admits(&self, new: &Format) -> bool {
        let data = &self.device.disk().cached;
        if data.formats.contains_key(&new.group) {
            return self.bug == Bug::CreatesTwice;
        }
        data.retired.get(&new.group).is_none_or(|last| match self.bug {
            Bug::CreatesRetired => true,
            Bug::ReturnsWithLowerId => new.replica != *last,
            Bug::ReturnsWithSameId => new.replica > format().replica,
            _ => new.replica > *last,
        })
    }
}

impl Storage for Log {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>> {
        let mut data = self.device.disk().cached.clone();
        match self.bug {
            Bug::RefusalLost => data.refused.clear(),
            Bug::AlwaysFirst => data.incarnation = None,
            Bug::IncarnationRepeated => {
                data.incarnation = data.incarnation.map(|_| Incarnation::first(nonce));
            }
            Bug::OnlyMainRefused => data.refused.retain(|id, _| *id == GROUP),
            Bug::RefusalRetired => data.refused.retain(|id, _| data.formats.contains_key(id)),
            Bug::RetirementForgotten => self.device.disk().cached.retired.clear(),
            Bug::MembersOfMain => {
                data.formats.values_mut().for_each(|own| own.membership = format().membership);
            }
            Bug::GroupsCapped => data.formats = data.formats.into_iter().take(256).collect(),
            _ => {}
        }
        if let Some(&(by, remembered)) = data.refused.values().next() {
            return Err(StorageError::Refused { by, remembered });
        }

        let nonce = if self.bug == Bug::NonceIgnored { 0 } else { nonce };
        let start = data.incarnation.map_or(Start::First, |_| Start::Again);
        let next = data.incarnation.map_or(Incarnation::first(nonce), |last| last.following(nonce));
        self.device.disk().cached.incarnation = Some(next);
        if self.bug == Bug::CacheTrusted {
            self.device.disk().durable.incarnation = Some(next);
        } else {
            self.sync_unless(Bug::IncarnationUnsynced)?;
        }
        data.formats.values().map(|format| self.state(format, start, next)).collect()
    }

    fn persist(&mut self, mut batches: Vec<WriteBatch>) -> Result<Vec<Durable>> {
        self.running_unless(Bug::WritesWhenPoisoned)?;
        assert!(self.bug != Bug::PanicsWithoutBatches || !batches.is_empty(), "no batch");
        if self.bug == Bug::ProofsByGroup {
            batches.sort_by_key(|batch| batch.origin().group);
        }
        if let Some(last) = batches.last() {
            let early = match self.bug {
                Bug::LastBatchLandsFirst => last.writes(),
                Bug::LastWriteLandsFirst => &last.writes()[last.writes().len().saturating_sub(1)..],
                _ => &[],
            };
            for write in early {
                let logs = &mut self.device.disk().durable.logs;
                logs.entry(last.origin().group).or_default().push(write.clone());
            }
        }

        for batch in &batches {
            let owner = if self.bug == Bug::OneGroupPerCall { &batches[0] } else { batch };
            let group = self.key(owner.origin().group);
            let data = &mut self.device.disk().cached;
            for write in batch.writes() {
                match (self.bug, write) {
                    (_, Write::Refused { by, remembered }) => {
                        data.refused.insert(group, (*by, *remembered));
                    }
                    (Bug::TrimsEveryGroup, Write::Trimmed(_)) => {
                        data.logs.values_mut().for_each(|log| log.push(write.clone()));
                    }
                    (Bug::FullRefusesTrims, Write::Trimmed(_))
                    | (Bug::FullRefusesPromises, Write::Promised(_))
                    | (Bug::NeverFull, _)
                        if self.is_full =>
                    {
                        return io_error();
                    }
                    _ => append(data.logs.entry(group).or_default(), write.clone(), self.bug),
                }
            }
        }

        match self.bug {
            Bug::ErrorSwallowed => drop(self.device.disk().sync()),
            Bug::ErrorForgotten => self.device.disk().sync()?,
            _ => self.sync_unless(Bug::WritesUnsynced)?,
        }
        self.is_full = self.device.disk().is_full || self.is_full && self.bug == Bug::FullForEver;
        match self.bug {
            Bug::ProofsReversed => batches.reverse(),
            Bug::ProofsCapped => batches.truncate(512),
            _ => {}
        }
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, mut range: LoadRange) -> Result<Loaded> {
        self.running_unless(Bug::LoadsWhenPoisoned)?;
        match self.bug {
            Bug::LoadsMain => range.group = GROUP,
            Bug::LoadsTooFar => range.through = range.through.next(),
            Bug::LoadsOneByteMore => range.bytes_max = range.bytes_max.saturating_add(1),
            Bug::LoadsAnyBytes => range.bytes_max = usize::MAX,
            _ => {}
        }

        let mut log = self.read(range.group)?;
        match self.bug {
            Bug::LoadsVote => log.retain(|write| !matches!(write, Write::Chosen { .. })),
            Bug::LoadsTrimmed => log.retain(|write| !matches!(write, Write::Trimmed(_))),
            _ => {}
        }
        let mut loaded = expected_load(&log, range);
        match self.bug {
            Bug::LoadsNoLargeValue => {
                loaded.values.retain(|value| value.encoded_len() <= range.bytes_max);
            }
            Bug::LoadHidesTrim => loaded.trimmed = Slot::ZERO,
            _ => {}
        }
        Ok(loaded)
    }

    fn room(&self) -> DiskSpace {
        let is_full = match self.bug {
            Bug::AlwaysFull => true,
            Bug::NeverFull => false,
            Bug::RoomChangesAnyTime => self.device.disk().is_full,
            _ => self.is_full,
        };
        if is_full { DiskSpace::Full } else { DiskSpace::Ample }
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        let state = expected(&self.read(group).unwrap_or_default());
        let first = if self.bug == Bug::CountsTrimmed { 0 } else { state.trimmed.number() };
        let last = state.committed.number() + u64::from(self.bug == Bug::CountsUncommitted);
        let stride = if self.bug == Bug::StepIgnored { 1 } else { step.div_ceil(100) };
        let slots = (first + 1..=last).step_by(stride as usize);
        slots.map(|slot| (Slot::new(slot), (slot - first) * 100)).collect()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.stores += 1;
        let has_store = self.stores == 1 || self.bug != Bug::StoreGivenOnce;
        has_store.then(|| Box::new(Store(self.device.clone())) as _)
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>> {
        self.running_unless(Bug::CreatesWhenPoisoned)?;
        if self.bug != Bug::CreatesSome && !formats.iter().all(|new| self.admits(new)) {
            self.is_poisoned = self.bug == Bug::MismatchPoisons;
            return if self.bug == Bug::DuplicateIsFatal { io_error() } else { mismatch() };
        }

        for new in formats {
            match self.bug {
                Bug::CreatesNothing => continue,
                Bug::CreatesSome if !self.admits(new) => return mismatch(),
                Bug::CreatesOneByOne => self.device.disk().sync()?,
                _ => {}
            }
            let data = &mut self.device.disk().cached;
            data.formats.insert(new.group, new.clone());
            data.retired.remove(&new.group);
        }
        match self.bug {
            Bug::CreationErrorIgnored => drop(self.device.disk().sync()),
            Bug::CreationErrorForgotten => self.device.disk().sync()?,
            _ => self.sync_unless(Bug::CreationUnsynced)?,
        }

        let mut formats = formats.to_vec();
        let mut current = self.device.disk().cached.incarnation.unwrap();
        match self.bug {
            Bug::CreatedSorted => formats.sort_by_key(|new| new.group),
            Bug::CreatedInFirstBoot => current = Incarnation::first(current.nonce()),
            _ => {}
        }
        Ok(formats.into_iter().map(|new| Recovered::formatted(new, current)).collect())
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<()> {
        self.running_unless(Bug::RetiresWhenPoisoned)?;
        for id in groups {
            let mut disk = self.device.disk();
            let old = disk.cached.formats.remove(id);
            match self.bug {
                Bug::AbsentNotRetired if old.is_none() => continue,
                Bug::AbsentRefused if old.is_none() => return mismatch(),
                Bug::RefusesAfterDeleting if old.is_some() => return mismatch(),
                Bug::RetiredRecovered => {
                    disk.cached.formats.extend(old.clone().map(|old| (*id, old)));
                }
                Bug::DeletesBeforeMarking => disk.sync()?,
                _ => {}
            }

            let data = &mut disk.cached;
            data.retired.entry(*id).or_insert(old.unwrap_or_else(format).replica);
            data.logs.retain(|own, _| own != id || self.bug == Bug::RetiredLogKept);
            data.images.retain(|own, _| own != id || self.bug == Bug::RetiredImagesKept);
        }
        self.sync_unless(Bug::RetirementUnsynced)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        let data = &self.device.disk().cached;
        match self.bug {
            Bug::NeverRetired => false,
            Bug::AbsentIsRetired => !data.formats.contains_key(&group),
            _ => data.retired.contains_key(&group),
        }
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        let logs = &self.device.disk().cached.logs;
        let bytes = 100 * logs.values().map(Vec::len).sum::<usize>() as u64;
        let is_due = bytes > bytes_max || self.bug == Bug::AlwaysWantsTrim;
        let count = if self.bug == Bug::NamesOneToTrim { 1 } else { logs.len() };
        logs.keys().copied().filter(|_| is_due).take(count).collect()
    }
}
