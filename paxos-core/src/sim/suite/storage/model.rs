//! Calls a storage as a node does, and compares it with a model of all its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Testbed;
use super::harness::{
    GROUP, MakeTestbed, difference, expected, expected_disk, format, origin, value, vote,
};
use super::images::{self, Store, failed};
use crate::durable::Write;
use crate::ids::{GroupId, Incarnation, ReplicaId, Slot};
use crate::membership::Membership;
use crate::port::{Format, LoadRange, Recovered, SnapshotWriter, Start, Storage, StorageError};
use crate::sim::{Batches, Rng};
use crate::snapshot::SnapshotMeta;
use crate::value::Value;

/// Unsorted ids that equal [`GROUP`] if they are truncated or matched by prefix, and the extremes.
pub(super) const OTHERS: [GroupId; 4] =
    [GroupId::new((1 << 32) + 5), GroupId::new(55), GroupId::new(u64::MAX), GroupId::new(0)];

/// Ends a case with a message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {{
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    }};
}
pub(super) use ensure;

/// Returns a format whose membership differs from that of [`GROUP`].
pub(super) fn format_of(group: GroupId, replica: ReplicaId) -> Format {
    let voters = [ReplicaId::new(1), replica, ReplicaId::new(4 + (group.number() % 97) as u16)];
    let membership = Membership::voters_only(voters).expect("three replicas are a membership");
    Format { group, replica, membership, ..format() }
}

#[derive(Clone)]
pub(super) struct Image {
    pub(super) meta: SnapshotMeta,
    pub(super) bytes: Bytes,
    pub(super) is_shallow: bool,
}

impl Image {
    pub(super) fn new(group: GroupId, slot: u64, len: usize) -> Self {
        let bytes = images::image(group.number() % 9973 + slot + len as u64, len);
        let meta = SnapshotMeta { group, ..images::meta(slot, &bytes) };
        Self { meta, bytes: bytes.into(), is_shallow: false }
    }

    /// Writes the bytes that `writer` lacks, and finishes it.
    pub(super) fn complete(&self, mut writer: Box<dyn SnapshotWriter>) -> Result<(), String> {
        let rest = self.bytes.get(writer.held() as usize..).ok_or("a writer holds too much")?;
        for piece in rest.chunks(1001 + rest.len() / 3) {
            writer.write(piece).map_err(failed("writing an image"))?;
        }

        let SnapshotMeta { bytes, digest, .. } = self.meta;
        ensure!(writer.held() == bytes, "held returns {} after {bytes} bytes", writer.held());
        ensure!(writer.image() == (bytes, digest), "a writer reports the wrong length or digest");
        writer.finish(&self.meta).map_err(failed("finishing an image"))
    }
}

#[derive(Clone)]
pub(super) struct Group {
    pub(super) format: Format,
    pub(super) writes: Vec<Write>,
    pub(super) images: BTreeMap<Slot, Image>,
    /// Removed snapshots, which a power failure may bring back.
    removed: Vec<SnapshotMeta>,
    note: Option<Bytes>,
}

impl Group {
    pub(super) fn new(format: Format) -> Self {
        Self {
            format,
            writes: Vec::new(),
            images: BTreeMap::new(),
            removed: Vec::new(),
            note: None,
        }
    }

    pub(super) fn state(&self) -> Recovered {
        let snapshot = self.images.values().next_back().map(|image| image.meta.clone());
        Recovered { format: self.format.clone(), snapshot, ..expected(&self.writes) }
    }

    pub(super) fn compare(&self, found: &Recovered) -> Result<(), String> {
        let group = self.format.group;
        let due = self.state();
        if let Some(what) = difference(found, &due) {
            return Err(format!("in {group}, {what}"));
        }
        ensure!(found.lost.is_empty(), "{group} is undamaged, but reports lost slots");
        ensure!(found.snapshot == due.snapshot, "{group} does not start with its newest snapshot");
        Ok(())
    }

    fn compare_loads(&self, storage: &mut dyn Storage) -> Result<(), String> {
        let group = self.format.group;
        let (mut disk, state) = expected_disk(&self.writes);
        let through = state.committed;
        for from in [Slot::FIRST, state.trimmed, state.trimmed.next(), through] {
            if !(Slot::FIRST..=through).contains(&from) {
                continue;
            }

            let whole = LoadRange { group, from, through, bytes_max: usize::MAX };
            let values = disk.load(whole).expect("memory can be read").values;
            let two: usize = values.iter().take(2).map(Value::encoded_len).sum();
            for bytes_max in [usize::MAX, two, two.saturating_sub(1)] {
                let range = LoadRange { bytes_max, ..whole };
                let found = storage.load(range).map_err(failed("a load"))?;
                let due = disk.load(range).expect("memory can be read");
                // The contract lets a load stop early.
                let is_right = found.trimmed == due.trimmed
                    && due.values.starts_with(&found.values)
                    && found.values.is_empty() == due.values.is_empty();
                ensure!(
                    is_right,
                    "a load of {group} from {from} to {through}, at most {bytes_max} bytes, \
                     returned the wrong values or trimmed slot"
                );
            }
        }
        Ok(())
    }

    fn compare_store(&self, store: &mut Store) -> Result<(), String> {
        let group = self.format.group;
        let mut listed = store.list(group).map_err(failed("listing images"))?;
        listed.retain(|meta| !self.removed.contains(meta));
        ensure!(
            listed.iter().eq(self.images.values().map(|image| &image.meta)),
            "{group} lists the snapshots {:?}, expected {:?} with unchanged metadata",
            listed.iter().map(|meta| meta.slot).collect::<Vec<_>>(),
            self.images.keys()
        );

        for (slot, Image { meta, bytes, is_shallow }) in &self.images {
            let head = store.load_shallow(meta).map_err(failed("load_shallow"))?;
            ensure!(
                head.as_ref() == is_shallow.then_some(bytes),
                "load_shallow is wrong at {slot}"
            );
            if *is_shallow {
                ensure!(!matches!(store.open(meta), Ok(Some(_))), "a shallow snapshot was opened");
            } else {
                let is_right = images::read(store, meta)?.is_some_and(|found| found == *bytes);
                ensure!(is_right, "the image of {slot} in {group} is missing or wrong");
            }
        }

        let note = store.load_note(group).map_err(failed("load_note"))?;
        ensure!(note == self.note, "the note of {group} is not the last one saved");
        store.free_bytes();
        Ok(())
    }
}

/// What a storage must hold.
#[derive(Clone)]
pub(super) struct Model {
    pub(super) groups: BTreeMap<GroupId, Group>,
    retired: BTreeSet<GroupId>,
}

/// A storage on its testbed. Each call that succeeds also updates the model.
pub(super) struct Subject {
    // The stores and the storage are dropped before their testbed.
    stores: BTreeMap<GroupId, Store>,
    storage: Option<Box<dyn Storage>>,
    pub(super) testbed: Box<dyn Testbed>,
    pub(super) model: Model,
    /// The result of the last recovery.
    recovered: Vec<Recovered>,
    batches: BTreeMap<GroupId, Batches>,
    /// Groups that the testbed adds by itself.
    foreign: Vec<GroupId>,
    pub(super) rng: Rng,
    nonce: u32,
}

impl Subject {
    pub(super) fn new(make_testbed: MakeTestbed<'_>) -> Result<Self, String> {
        let groups = BTreeMap::from([(GROUP, Group::new(format()))]);
        let mut subject = Self {
            stores: BTreeMap::new(),
            storage: None,
            testbed: make_testbed(),
            model: Model { groups, retired: BTreeSet::new() },
            recovered: Vec::new(),
            batches: BTreeMap::new(),
            foreign: Vec::new(),
            rng: Rng::new(1),
            nonce: 0,
        };

        subject.start().map_err(failed("a start"))?;
        subject.foreign = subject.batches.keys().copied().filter(|id| *id != GROUP).collect();
        subject.check_start(Start::First, Incarnation::first(subject.nonce))?;
        Ok(subject)
    }

    /// Like [`Subject::new`], with [`OTHERS`] if the storage can create groups.
    pub(super) fn with_groups(make_testbed: MakeTestbed<'_>) -> Result<Self, String> {
        let mut subject = Self::new(make_testbed)?;
        let ids: Vec<_> = OTHERS.into_iter().filter(|id| !subject.foreign.contains(id)).collect();
        subject.create(&ids)?;
        Ok(subject)
    }

    pub(super) fn storage(&mut self) -> &mut dyn Storage {
        self.storage.as_deref_mut().expect("the case has started the storage")
    }

    pub(super) fn has_snapshots(&self) -> bool {
        !self.stores.is_empty()
    }

    pub(super) fn store(&mut self, group: GroupId) -> Result<&mut Store, String> {
        self.stores.get_mut(&group).ok_or_else(|| format!("snapshots gave no store for {group}"))
    }

    pub(super) fn ids(&self) -> Vec<GroupId> {
        self.model.groups.keys().copied().collect()
    }

    pub(super) fn group(&mut self, group: GroupId) -> &mut Group {
        self.model.groups.get_mut(&group).expect("the case has created the group")
    }

    pub(super) fn found(&self, group: GroupId) -> Result<Recovered, String> {
        let mut found = self.recovered.iter().filter(|found| found.format.group == group);
        let first = found.next().ok_or_else(|| format!("recover has forgotten {group}"))?;
        ensure!(found.next().is_none(), "recover returns {group} twice");
        Ok(first.clone())
    }

    pub(super) fn stop(&mut self) {
        self.stores.clear();
        self.storage = None;
    }

    pub(super) fn crash(&mut self) {
        self.testbed.crash(self.rng.below(1 << 16));
        self.stop();
    }

    /// Opens and recovers the storage, without checking it.
    pub(super) fn start(&mut self) -> Result<(), StorageError> {
        let mut storage = self.testbed.open(&format())?;
        self.nonce = self.rng.bits() as u32;
        let recovered = storage.recover(self.nonce)?;
        storage.blocking();
        storage.watch_shutdown(Arc::default());

        self.storage = Some(storage);
        self.register(&recovered);
        self.recovered = recovered;
        Ok(())
    }

    fn register(&mut self, groups: &[Recovered]) {
        for found in groups {
            let group = found.format.group;
            self.batches.insert(group, Batches::new(origin(found)));
            self.storage().log_bytes(group, 1 << 20);
            if let Some(store) = self.storage().snapshots() {
                self.stores.insert(group, store);
            }
        }
    }

    /// Checks the storage before and after a power failure.
    pub(super) fn restart(&mut self) -> Result<(), String> {
        self.check()?;
        self.crash();
        self.resume()
    }

    /// Starts the stopped storage and checks it.
    pub(super) fn resume(&mut self) -> Result<(), String> {
        let last = self.found(GROUP)?.incarnation;
        self.start().map_err(failed("a restart"))?;
        self.check_start(Start::Again, last.following(self.nonce))
            .map_err(|what| format!("after a restart, {what}"))
    }

    fn check_start(&mut self, due_start: Start, due: Incarnation) -> Result<(), String> {
        for group in self.ids() {
            let Recovered { start, incarnation, .. } = self.found(group)?;
            ensure!(incarnation == due, "{group} has incarnation {incarnation}, expected {due}");
            ensure!(start == due_start, "{group} starts as {start:?}, expected {due_start:?}");
        }
        self.check_recovery()
    }

    /// Compares a storage that has just started with the model.
    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        for (id, group) in &self.model.groups {
            group.compare(&self.found(*id)?)?;
        }
        for id in self.recovered.iter().map(|found| found.format.group) {
            let is_known = self.model.groups.contains_key(&id) || self.foreign.contains(&id);
            ensure!(is_known, "recover returns {id}, which is retired or was not created");
        }
        self.check()
    }

    /// Compares a running storage with the model.
    pub(super) fn check(&mut self) -> Result<(), String> {
        let model = self.model.clone();
        for (id, group) in &model.groups {
            group.compare_loads(self.storage())?;
            if self.has_snapshots() || !group.images.is_empty() {
                group.compare_store(self.store(*id)?)?;
            }
            // The contract leaves the answer open for a group that has returned.
            let has_returned = group.format.replica != format().replica;
            ensure!(has_returned || !self.storage().is_retired(*id), "is_retired is true for {id}");
        }

        for id in &model.retired {
            ensure!(self.storage().is_retired(*id), "is_retired is false for the retired {id}");
        }
        Ok(())
    }

    /// Persists one batch per entry in one call. The model takes the writes even if the call fails.
    pub(super) fn persist(&mut self, call: Vec<(GroupId, Vec<Write>)>) -> Result<(), String> {
        let mut batches = Vec::new();
        for (group, writes) in call {
            self.group(group).writes.extend(writes.iter().cloned());
            batches.extend(self.batches.get_mut(&group).map(|source| source.batch(writes)));
        }

        let due: Vec<_> = batches.iter().map(|batch| (batch.origin(), batch.sequence())).collect();
        let proofs = self.storage().persist(batches).map_err(failed("a write"))?;
        let found = proofs.iter().map(|proof| (proof.origin(), proof.through()));
        ensure!(found.eq(due), "the proofs are not those of the batches, in their order");
        self.storage().room();
        self.storage().headroom();
        Ok(())
    }

    pub(super) fn write(&mut self, group: GroupId, writes: Vec<Write>) -> Result<(), String> {
        self.persist(vec![(group, writes)])
    }

    /// Commits `count` more slots in every group, and votes in the next one.
    pub(super) fn commit(&mut self, count: u64) -> Result<(), String> {
        let mut call = Vec::new();
        for (id, group) in &self.model.groups {
            let state = group.state();
            let round = state.promised.map_or(1, |ballot| ballot.round() + 1);
            let last = state.committed.plus(count);
            let mut writes: Vec<_> = (state.committed.number()..=last.number())
                .map(|before| vote(before + 1, round, value(self.rng.below(1 << 20), 100)))
                .collect();
            writes.push(Write::Committed(last));
            call.push((*id, writes));
        }
        self.persist(call)
    }

    /// Creates groups. Returns false if the storage refuses.
    pub(super) fn create(&mut self, ids: &[GroupId]) -> Result<bool, String> {
        self.create_as(ids, format().replica)
    }

    pub(super) fn create_as(&mut self, ids: &[GroupId], own: ReplicaId) -> Result<bool, String> {
        let formats: Vec<_> = ids.iter().map(|id| format_of(*id, own)).collect();
        let created = match self.storage().create_groups(&formats) {
            Err(StorageError::Mismatch { .. }) => return Ok(false),
            other => other.map_err(failed("create_groups"))?,
        };
        let is_ordered = created.iter().map(|found| &found.format).eq(&formats);
        ensure!(is_ordered, "create_groups does not return the given formats in their order");

        let current = self.found(GROUP)?.incarnation;
        for found in &created {
            let id = found.format.group;
            ensure!(!self.model.groups.contains_key(&id), "{id} exists, but was created again");
            ensure!(found.incarnation == current, "{id} is not in the current incarnation");
            let group = Group::new(found.format.clone());
            group.compare(found)?;
            self.model.groups.insert(id, group);
            self.model.retired.remove(&id);
        }
        self.register(&created);
        Ok(true)
    }

    /// Retires groups. Returns false if the storage refuses.
    pub(super) fn retire(&mut self, ids: &[GroupId]) -> Result<bool, String> {
        match self.storage().retire_groups(ids) {
            Err(StorageError::Mismatch { .. }) => return Ok(false),
            other => other.map_err(failed("retire_groups"))?,
        }

        for id in ids {
            self.stores.remove(id);
            self.model.groups.remove(id);
            self.model.retired.insert(*id);
        }
        Ok(true)
    }

    /// Starts a local image.
    pub(super) fn begin(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, String> {
        let writer = self.store(group)?.create(group).map_err(failed("beginning an image"))?;
        ensure!(writer.held() == 0, "a new image holds {} bytes", writer.held());
        Ok(writer)
    }

    pub(super) fn receive(&mut self, image: &Image) -> Result<Box<dyn SnapshotWriter>, String> {
        self.store(image.meta.group)?.receive(&image.meta).map_err(failed("receiving an image"))
    }

    pub(super) fn finish(
        &mut self,
        writer: Box<dyn SnapshotWriter>,
        image: &Image,
    ) -> Result<(), String> {
        image.complete(writer)?;
        self.group(image.meta.group).images.insert(image.meta.slot, image.clone());
        Ok(())
    }

    /// Makes a local snapshot, if the storage has a store.
    pub(super) fn snapshot(&mut self, image: &Image) -> Result<(), String> {
        if !self.has_snapshots() {
            return Ok(());
        }
        let writer = self.begin(image.meta.group)?;
        self.finish(writer, image)
    }

    /// Receives a whole snapshot, if the storage has a store.
    pub(super) fn download(&mut self, image: &Image) -> Result<(), String> {
        if !self.has_snapshots() {
            return Ok(());
        }
        let writer = self.receive(image)?;
        self.finish(writer, image)
    }

    /// Returns false if the storage keeps no shallow snapshots.
    pub(super) fn save_shallow(&mut self, image: Image) -> Result<bool, String> {
        let store = self.stores.get_mut(&image.meta.group);
        let Some(store) = store.filter(|store| store.supports_shallow()) else { return Ok(false) };
        store.save_shallow(&image.meta, image.bytes.clone()).map_err(failed("save_shallow"))?;

        let images = &mut self.group(image.meta.group).images;
        images.retain(|_, earlier| !earlier.is_shallow);
        images.insert(image.meta.slot, Image { is_shallow: true, ..image });
        Ok(true)
    }

    /// Returns false if the storage discards notes.
    pub(super) fn save_note(&mut self, group: GroupId, len: usize) -> Result<bool, String> {
        let Some(store) = self.stores.get_mut(&group) else { return Ok(false) };
        let note = Image::new(group, 0, len).bytes;
        store.save_note(group, &note).map_err(failed("save_note"))?;

        let is_kept = self.model.groups.values().any(|group| group.note.is_some())
            || store.load_note(group).map_err(failed("load_note"))?.is_some();
        self.group(group).note = is_kept.then_some(note);
        Ok(is_kept)
    }

    pub(super) fn remove_below(&mut self, id: GroupId, slot: Slot) -> Result<(), String> {
        let Some(store) = self.stores.get_mut(&id) else { return Ok(()) };
        store.remove_below(id, slot).map_err(failed("removing images"))?;
        let listed = store.list(id).map_err(failed("listing images"))?;

        let group = self.group(id);
        let newest = group.images.keys().next_back().copied().unwrap_or(Slot::ZERO);
        let kept = group.images.split_off(&slot.min(newest));
        for (slot, image) in core::mem::replace(&mut group.images, kept) {
            ensure!(!listed.contains(&image.meta), "the removed snapshot of {slot} is listed");
            group.removed.push(image.meta);
        }
        Ok(())
    }
}
