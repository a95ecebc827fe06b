//! The snapshot store in `DIR/snapshots`: images in checksummed blocks, each with a manifest.
//!
//! The store shares only the directory lock with the log, so either survives the other's failure.
//! As in etcd and hashicorp/raft, a rename commits a snapshot. The format is in
//! docs/formats/snapshot-store.md.
//!
//! # Invariants
//!
//! - A snapshot is finished by renaming its manifest, after both files and their names are durable.
//! - A manifest's removal is durable before its image is removed.
//! - A snapshot reported as finished was fsynced by this incarnation or checked at its start.
//! - A superseded writer writes nothing.
//! - After startup, the cost of a call does not depend on the number of groups.

mod block;
#[cfg(feature = "ctl")]
pub(crate) mod check;
mod cleanup;
mod footer;
mod inventory;
mod manifest;
mod note;
mod reader;
mod removal;
pub(crate) mod scrub;
mod shallow;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{SnapshotReader, SnapshotStore, SnapshotWriter, StorageError};
use paxos_core::snapshot::SnapshotMeta;

use crate::error::failed;
use crate::fs::{FileOf, FileSystem, OpenExt as _, sync, write_all};
use crate::layout::Owner;
use crate::log::SnapshotUsage;
use crate::retired::Retired;
use block::Blocks;
use footer::Footer;
use manifest::{At, Manifest, Name, State};
use reader::Reader;
use removal::Removal;
use writer::Writer;

pub(crate) use inventory::{Inventory, read};

/// The smallest block size of a snapshot image.
#[doc(hidden)]
pub const SNAPSHOT_BLOCK_BYTES_MIN: u32 = 512;
/// The largest block size of a snapshot image.
#[doc(hidden)]
pub const SNAPSHOT_BLOCK_BYTES_MAX: u32 = 4 << 20;
/// The directory of snapshots in a replica's directory.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
/// An optional image stays only while this many times the size of all images is free. A disk that was
/// sized for one image per group then keeps none.
const SPARE_FREE_FACTOR: u64 = 2;

/// Returns whether `block_bytes` is a valid block size.
pub(crate) fn block_bytes_fit(block_bytes: u32) -> bool {
    (SNAPSHOT_BLOCK_BYTES_MIN..=SNAPSHOT_BLOCK_BYTES_MAX).contains(&block_bytes)
        && block_bytes.is_multiple_of(SNAPSHOT_BLOCK_BYTES_MIN)
}

/// A handle to a replica's snapshot store. Clones share the store.
#[derive(Debug)]
pub(crate) struct Snapshots<F: FileSystem> {
    kept: Arc<Mutex<StoreState<F>>>,
    activity: Arc<AtomicU64>,
}

impl<F: FileSystem> Clone for Snapshots<F> {
    fn clone(&self) -> Self {
        Self { kept: Arc::clone(&self.kept), activity: Arc::clone(&self.activity) }
    }
}

/// The location, owner and settings of a snapshot store.
#[derive(Debug)]
pub(crate) struct StoreSetup<F: FileSystem> {
    pub(crate) fs: F,
    /// The replica's directory.
    pub(crate) root: PathBuf,
    pub(crate) owner: Owner,
    /// The length of a block of new images.
    pub(crate) block_bytes: u32,
    /// Whether new blocks are compressed.
    pub(crate) compress: bool,
    /// The directory lock, held until the last writer is dropped.
    pub(crate) lock: Arc<F::Lock>,
}

impl<F: FileSystem> Snapshots<F> {
    /// Opens the store with each group's inventory, and removes unneeded files.
    pub(crate) fn begin(
        setup: StoreSetup<F>,
        inventories: BTreeMap<GroupId, Inventory>,
        retired: &Retired,
    ) -> Result<Self, StorageError> {
        let dir = setup.root.join(SNAPSHOTS_DIR);
        let next =
            inventories.values().map(|inventory| inventory.next).max().unwrap_or_default().max(1);
        let groups = inventories
            .into_iter()
            .map(|(group, inventory)| (group, GroupSnapshots::of(inventory)));

        let mut kept = StoreState {
            fs: setup.fs,
            dir,
            root: setup.root,
            owner: setup.owner,
            block_bytes: setup.block_bytes,
            compress: setup.compress,
            groups: groups.collect(),
            next,
            turns: 0,
            activity: Arc::default(),
            suspects: BTreeMap::new(),
            removal: Removal::default(),
            ready: false,
            _lock: setup.lock,
        };

        kept.set_damaged_aside()?;
        kept.sweep(retired)?;
        Ok(Self { activity: Arc::clone(&kept.activity), kept: Arc::new(Mutex::new(kept)) })
    }

    /// Adds groups without snapshots.
    pub(crate) fn add_groups(&self, groups: impl Iterator<Item = GroupId>) {
        let mut kept = self.kept();
        kept.turns += 1;
        let added_at = kept.turns;
        let empty = || GroupSnapshots { added_at, ..GroupSnapshots::default() };
        kept.groups.extend(groups.map(|group| (group, empty())));
    }

    /// Removes retired groups now, and their files in the background. Their writers fail from now
    /// on.
    pub(crate) fn remove_groups(&self, groups: &[GroupId]) {
        let kept = &mut *self.kept();
        let mut files = Vec::new();
        for group in groups {
            kept.suspect_files_of(*group);
            files.extend(note::names(*group));
            kept.groups.remove(group);
        }

        kept.suspects.retain(|file, group| {
            let is_retired = group.is_some_and(|group| !kept.groups.contains_key(&group));
            files.extend(is_retired.then(|| file.clone()));
            !is_retired
        });

        if !files.is_empty() {
            kept.removal.add(&kept.fs, &kept.dir, files);
        }
    }

    /// Durably removes what is left of these retired groups.
    pub(crate) fn delete_durably(&self, groups: &BTreeSet<GroupId>) -> Result<(), StorageError> {
        self.kept().delete_durably(groups)
    }

    /// Returns a count of bytes that shows, without waiting, by how much the usage may have grown. An
    /// image counts as it is written, and again when it is finished and needs space for its successor.
    pub(crate) fn activity(&self) -> u64 {
        self.activity.load(Ordering::Relaxed)
    }

    /// Returns the disk usage, or `None` if that would mean waiting for the store.
    pub(crate) fn usage(&self) -> Option<SnapshotUsage> {
        let kept = self.kept.try_lock().ok()?;
        let mut largest = [0; 2];
        let mut transient = 0;
        // The other groups trim their logs without an image.
        for group in kept.groups.values().filter(|group| !group.has_state_on_disk) {
            let mut images = group.finished.iter().map(|manifest| &manifest.meta);
            let newest = images.next_back().map_or(0, |meta| meta.bytes);
            let replaced = images.filter(|meta| meta.slot >= group.kept_below);
            let is_writing = group.making.is_some() || group.receiving.is_some();
            transient += replaced.map(|meta| meta.bytes).sum::<u64>();
            transient += if is_writing { group.written.min(newest) } else { 0 };

            largest[0] = newest.max(largest[0]);
            largest.sort_unstable();
        }
        Some(SnapshotUsage { largest: largest.iter().sum(), transient })
    }

    fn kept(&self) -> MutexGuard<'_, StoreState<F>> {
        lock(&self.kept)
    }
}

fn lock<F: FileSystem>(kept: &Mutex<StoreState<F>>) -> MutexGuard<'_, StoreState<F>> {
    kept.lock().expect("no call of the snapshots panics while it holds the lock")
}

impl<F: FileSystem> SnapshotStore for Snapshots<F> {
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        let kept = self.kept();
        Ok(kept.group(group)?.finished.iter().map(|manifest| manifest.meta.clone()).collect())
    }

    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let kept = &mut *self.kept();
        kept.group_state(group)?.making = None;
        kept.make_ready()?;

        let number = kept.number();
        let turn = kept.turn(group);
        kept.group_state(group)?.making = Some((turn, number));

        let created = kept.create(Name::Image(number));
        let file = kept.forget_on_error(turn, created)?;
        let blocks = Blocks::new(kept.owner, group, number, kept.block_bytes);
        let blocks = blocks.compressed(kept.compress);
        let footer = kept.fs.needs_parity().then(Footer::default);
        Ok(Box::new(Writer::new(Arc::clone(&self.kept), file, blocks, footer, turn, None)))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let mut kept = self.kept();
        let turn = kept.turn(meta.group);
        let own = kept.group_state(meta.group)?;
        let same = own.receiving.take().filter(|(_, manifest)| manifest.meta == *meta);
        own.receiving = same.map(|(_, manifest)| (turn, manifest));
        kept.make_ready()?;

        let begun = kept.resume_receiving(meta, turn);
        let (manifest, file) = kept.forget_on_error(turn, begun)?;
        let compress = kept.compress;
        let footer = kept.fs.needs_parity().then(Footer::default);
        drop(kept);

        let number = manifest.number;
        let block_bytes = manifest.block_bytes;
        let blocks = Blocks::new(manifest.owner, meta.group, number, block_bytes);
        let blocks = blocks.compressed(compress);
        let kept = Arc::clone(&self.kept);
        let mut writer = Writer::new(kept, file, blocks, footer, turn, Some(&manifest));
        // This can be slow, so it runs without the store's lock.
        writer.resume()?;
        Ok(Box::new(writer))
    }

    fn unfinished(&mut self, group: GroupId) -> Result<Option<SnapshotMeta>, StorageError> {
        let kept = self.kept();
        Ok(kept.group(group)?.receiving.as_ref().map(|(_, manifest)| manifest.meta.clone()))
    }

    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        let kept = self.kept();
        let finished = &kept.group(meta.group)?.finished;
        let Some(manifest) = finished.iter().find(|manifest| manifest.meta == *meta).cloned()
        else {
            return Ok(None);
        };
        open_image(&kept.fs, &kept.dir, &manifest).map(Some)
    }

    fn remove_below(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        self.remove_below_except(group, slot, None)
    }

    fn remove_below_except(
        &mut self,
        group: GroupId,
        slot: Slot,
        spared: Option<Slot>,
    ) -> Result<(), StorageError> {
        let kept = &mut *self.kept();
        let spared = spared.filter(|_| kept.has_room_to_spare());
        let own = kept.group_state(group)?;
        let newest = own.finished.last().map_or(Slot::ZERO, |manifest| manifest.meta.slot);
        let through = slot.min(newest);
        let stays = |slot| slot >= through || Some(slot) == spared;
        own.finished.retain(|manifest| stays(manifest.meta.slot));
        own.damaged.retain(|at| at.slot >= through);
        own.kept_below = newest;
        kept.clear()
    }

    fn save_note(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), StorageError> {
        let mut kept = self.kept();
        let writer = kept.group(group)?.identity(group);
        kept.make_ready()?;
        let fs = kept.fs.clone();
        let dir = kept.dir.clone();
        drop(kept);

        note::save(&fs, &dir, group, bytes, |from, to| self.rename_for(writer, from, to))
    }

    fn supports_shallow(&self) -> bool {
        true
    }

    fn save_shallow(&mut self, meta: &SnapshotMeta, head: Bytes) -> Result<(), StorageError> {
        self.write_shallow(meta, head)
    }

    fn load_shallow(&mut self, meta: &SnapshotMeta) -> Result<Option<Bytes>, StorageError> {
        Ok(manifest::head_of(&self.kept().group(meta.group)?.finished, meta))
    }

    fn free_bytes(&self) -> Option<u64> {
        let kept = self.kept();
        kept.fs.free_bytes(&kept.root)
    }

    fn load_note(&mut self, group: GroupId) -> Result<Option<Bytes>, StorageError> {
        let kept = self.kept();
        note::load(&kept.fs, &kept.dir, group)
    }
}

/// Opens the image that a manifest names.
fn open_image<F: FileSystem>(
    fs: &F,
    dir: &Path,
    manifest: &Manifest,
) -> Result<Box<dyn SnapshotReader>, StorageError> {
    if manifest.head.is_some() {
        return Err(StorageError::Mismatch {
            what: format!(
                "the snapshot of {} in {} is shallow: the state is in the application's own files",
                manifest.meta.slot,
                dir.display()
            ),
        });
    }

    let path = dir.join(Name::Image(manifest.number).to_string());
    let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
    let group = manifest.meta.group;
    let number = manifest.number;
    let blocks = Blocks::new(manifest.owner, group, number, manifest.block_bytes);
    Ok(Box::new(Reader::new(file, path, blocks, &manifest.meta)))
}

/// Identifies a writer, so that a superseded one can be rejected.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct WriterId {
    group: GroupId,
    /// Counts from 1.
    number: u64,
}

/// One group's snapshots.
#[derive(Debug, Default)]
struct GroupSnapshots {
    /// Oldest first.
    finished: Vec<Manifest>,
    damaged: Vec<At>,
    /// The images below this slot have outlasted a removal, so their space is not about to be free.
    kept_below: Slot,
    /// The writer and image number of the snapshot being created locally.
    making: Option<(WriterId, u64)>,
    /// The writer and manifest of the image being received, which may be resumed.
    receiving: Option<(WriterId, Manifest)>,
    /// The bytes that the latest writer has written.
    written: u64,
    /// Whether the group has had a shallow snapshot in this incarnation.
    has_state_on_disk: bool,
    /// The store's count of writers when the group was added.
    added_at: u64,
}

impl GroupSnapshots {
    fn of(inventory: Inventory) -> Self {
        let Inventory { finished, damaged, receiving, .. } = inventory;
        let receiving = receiving.map(|manifest| (WriterId::default(), manifest));
        let has_state_on_disk = finished.iter().any(|manifest| manifest.head.is_some());
        Self { finished, damaged, receiving, has_state_on_disk, ..Self::default() }
    }

    /// Returns a writer's id that is valid until this replica of the group is retired.
    fn identity(&self, group: GroupId) -> WriterId {
        WriterId { group, number: self.added_at }
    }

    /// Returns whether this writer has not been superseded.
    fn is_current(&self, turn: WriterId) -> bool {
        let making = self.making.as_ref().map(|(turn, _)| turn);
        let receiving = self.receiving.as_ref().map(|(turn, _)| turn);
        making == Some(&turn) || receiving == Some(&turn)
    }

    /// Returns the files that the group needs.
    fn files(&self) -> impl Iterator<Item = Name> {
        let finished = self.finished.iter().map(|manifest| (State::Finished, manifest.at()));
        let receiving =
            self.receiving.iter().map(|(_, manifest)| (State::Receiving, manifest.at()));
        let damaged = self.damaged.iter().map(|at| (State::Damaged, *at));
        let manifests = finished.chain(receiving).chain(damaged);
        let files = manifests
            .flat_map(|(state, at)| [Name::Manifest { state, at }, Name::Image(at.number)]);
        files.chain(self.making.map(|(_, number)| Name::Image(number)))
    }
}

fn no_snapshots(group: GroupId, dir: &Path) -> StorageError {
    StorageError::Mismatch { what: format!("{group} has no snapshots in {}", dir.display()) }
}

/// The state shared by all handles and writers.
#[derive(Debug)]
struct StoreState<F: FileSystem> {
    fs: F,
    dir: PathBuf,
    root: PathBuf,
    owner: Owner,
    block_bytes: u32,
    compress: bool,
    groups: BTreeMap<GroupId, GroupSnapshots>,
    /// The number of the next image.
    next: u64,
    /// The number of writers so far.
    turns: u64,
    /// See [`Snapshots::activity`].
    activity: Arc<AtomicU64>,
    /// The files to check at the next cleanup, each with the group that may still need it.
    suspects: BTreeMap<String, Option<GroupId>>,
    /// Whether this incarnation has made the directory's entry durable.
    ready: bool,
    /// Declared before the lock, so that it is dropped first.
    removal: Removal,
    /// Declared last, so that the lock is released after every file is closed.
    _lock: Arc<F::Lock>,
}

impl<F: FileSystem> StoreState<F> {
    /// Returns whether an image that no start needs may stay.
    fn has_room_to_spare(&self) -> bool {
        let images = self.groups.values().flat_map(|group| &group.finished);
        let bytes: u64 = images.map(|manifest| manifest.meta.bytes).sum();
        self.fs.free_bytes(&self.root).is_none_or(|free| free / SPARE_FREE_FACTOR >= bytes)
    }

    fn group(&self, group: GroupId) -> Result<&GroupSnapshots, StorageError> {
        self.groups.get(&group).ok_or_else(|| no_snapshots(group, &self.dir))
    }

    /// Returns a group's state for a change, after which it may no longer need some of its files.
    fn group_state(&mut self, group: GroupId) -> Result<&mut GroupSnapshots, StorageError> {
        self.suspect_files_of(group);
        self.groups.get_mut(&group).ok_or_else(|| no_snapshots(group, &self.dir))
    }

    fn path(&self, name: Name) -> PathBuf {
        self.dir.join(name.to_string())
    }

    fn number(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        number
    }

    fn note_written(&mut self, group: GroupId, bytes: u64) {
        if let Some(group) = self.groups.get_mut(&group) {
            self.activity.fetch_add(bytes.saturating_sub(group.written), Ordering::Relaxed);
            group.written = bytes;
        }
    }

    fn turn(&mut self, group: GroupId) -> WriterId {
        self.note_written(group, 0);
        self.turns += 1;
        WriterId { group, number: self.turns }
    }

    /// Creates the directory if necessary, and removes leftovers of earlier writers.
    fn make_ready(&mut self) -> Result<(), StorageError> {
        if !self.ready {
            self.fs.create_dir(&self.dir).map_err(failed("cannot create", &self.dir))?;
            // An earlier incarnation may have created it and crashed before this fsync.
            self.fs.sync_dir(&self.root).map_err(failed("cannot sync", &self.root))?;
            self.ready = true;
        }
        self.clear()
    }

    fn create(&self, name: Name) -> Result<(FileOf<F>, PathBuf), StorageError> {
        let path = self.path(name);
        let file = self.fs.create_file(&path).map_err(failed("cannot create", &path))?;
        Ok((file, path))
    }

    fn open(&self, name: Name) -> Result<(FileOf<F>, PathBuf), StorageError> {
        let path = self.path(name);
        let file = self.fs.open_file(&path).map_err(failed("cannot open", &path))?;
        Ok((file, path))
    }

    /// Opens or creates the image being received. Always fsyncs the manifest and the directory, as
    /// an earlier incarnation may have failed to.
    fn resume_receiving(
        &mut self,
        meta: &SnapshotMeta,
        turn: WriterId,
    ) -> Result<(Manifest, (FileOf<F>, PathBuf)), StorageError> {
        let receiving = self.group_state(meta.group)?.receiving.as_ref();
        let manifest = if let Some((_, manifest)) = receiving {
            manifest.clone()
        } else {
            let owner = self.owner;
            let number = self.number();
            let block_bytes = self.block_bytes;
            let manifest = Manifest { owner, number, block_bytes, meta: meta.clone(), head: None };
            self.group_state(meta.group)?.receiving = Some((turn, manifest.clone()));
            self.create(Name::Image(number))?;
            self.create(manifest.name(State::Receiving))?;
            manifest
        };
        self.sync_manifest(&manifest, State::Receiving)?;

        let file = self.open(Name::Image(manifest.number))?;
        Ok((manifest, file))
    }

    /// Writes a manifest to its existing file for `state`, and fsyncs the file and the directory.
    fn sync_manifest(&self, manifest: &Manifest, state: State) -> Result<(), StorageError> {
        let Some(bytes) = manifest.encode() else {
            return Err(StorageError::Mismatch {
                what: format!(
                    "the metadata of the snapshot of {} is invalid or too large",
                    manifest.meta.slot
                ),
            });
        };

        let (mut file, path) = self.open(manifest.name(state))?;
        write_all(&mut file, &bytes, 0).map_err(failed("cannot write", &path))?;
        sync(&mut file).map_err(failed("cannot sync", &path))?;
        self.fs.sync_dir(&self.dir).map_err(failed("cannot sync", &self.dir))
    }

    /// Returns whether this writer has not been superseded.
    fn is_current(&self, turn: WriterId) -> bool {
        self.group(turn.group).is_ok_and(|group_state| group_state.is_current(turn))
    }

    /// Commits a complete, durable image as a snapshot.
    fn commit(&mut self, turn: WriterId, meta: &SnapshotMeta) -> Result<(), StorageError> {
        if meta.group != turn.group {
            let what = format!("an image of {} was finished for {}", turn.group, meta.group);
            return Err(StorageError::Mismatch { what });
        }

        let own = self.group_state(meta.group)?;
        let making = own.making.filter(|(making, _)| *making == turn);
        let (manifest, state) = match (making, &own.receiving) {
            (Some((_, number)), _) => {
                let owner = self.owner;
                let block_bytes = self.block_bytes;
                let manifest =
                    Manifest { owner, number, block_bytes, meta: meta.clone(), head: None };
                self.suspect(meta.group, manifest.name(State::Making));
                drop(self.create(manifest.name(State::Making))?);
                self.sync_manifest(&manifest, State::Making)?;
                (manifest, State::Making)
            }
            (None, Some((_, manifest))) => (manifest.clone(), State::Receiving),
            (None, None) => unreachable!("the caller checked that the writer is current"),
        };
        self.suspect(meta.group, manifest.name(State::Finished));

        let from = self.path(manifest.name(state));
        let to = self.path(manifest.name(State::Finished));
        self.fs.rename(&from, &to).map_err(failed("cannot rename a file to", &to))?;
        self.fs.sync_dir(&self.dir).map_err(failed("cannot sync", &self.dir))?;
        self.take_finished(manifest);
        self.activity.fetch_add(meta.bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Registers a durable snapshot and drops the images it makes obsolete.
    fn take_finished(&mut self, manifest: Manifest) {
        let slot = manifest.meta.slot;
        let number = manifest.number;
        if let Ok(group_state) = self.group_state(manifest.meta.group) {
            group_state.finished.retain(|older| older.meta.slot != slot);
            group_state.finished.push(manifest);
            group_state.finished.sort_unstable_by_key(Manifest::at);
            group_state.making = group_state.making.filter(|(_, making)| *making != number);
            group_state.receiving =
                group_state.receiving.take().filter(|(_, other)| other.meta.slot > slot);
        }

        // The snapshot is already durable. A failed cleanup is retried later.
        let _ = self.clear();
    }

    /// Discards a writer's image.
    fn forget(&mut self, turn: WriterId) {
        self.give_up_making(turn);
        if let Ok(group_state) = self.group_state(turn.group) {
            group_state.receiving =
                group_state.receiving.take().filter(|(receiving, _)| *receiving != turn);
        }
        // The caller reports the original error. A failed cleanup is retried later.
        let _ = self.clear();
    }

    /// Abandons a locally created image, which cannot be resumed.
    fn give_up_making(&mut self, turn: WriterId) {
        if let Ok(group_state) = self.group_state(turn.group) {
            group_state.making = group_state.making.filter(|(making, _)| *making != turn);
        }
    }

    fn forget_on_error<T>(
        &mut self,
        turn: WriterId,
        result: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if result.is_err() {
            self.forget(turn);
        }
        result
    }

    /// Renames damaged manifests, so that no later start uses them. The newest is kept for
    /// debugging until `remove_below` passes it.
    fn set_damaged_aside(&mut self) -> Result<(), StorageError> {
        for group_state in self.groups.values_mut() {
            let surplus = group_state.damaged.len().saturating_sub(1);
            group_state.damaged.drain(..surplus);
        }

        for at in self.groups.values().flat_map(|group_state| &group_state.damaged) {
            let name = |state| self.path(Name::Manifest { state, at: *at });
            let from = name(State::Finished);
            let to = name(State::Damaged);
            if self.fs.exists(&from).map_err(failed("cannot access", &from))? {
                self.fs.rename(&from, &to).map_err(failed("cannot rename a file to", &to))?;
            }
        }
        Ok(())
    }
}
