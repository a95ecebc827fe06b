//! Verifies each group's newest snapshot, which is the one that a start needs.
//!
//! A manifest is repaired from memory, and a block from the image's parity.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use paxos_core::ids::GroupId;
use paxos_core::port::StorageError;

use super::block::{Blocks, Found};
use super::manifest::{MANIFEST_BYTES_MAX, Manifest, Name, State};
use super::{Snapshots, StoreState, lock};
use crate::descriptors::RetryFs;
use crate::error::failed;
use crate::fs::{FileOf, FileSystem, LogFile, OpenExt as _, RealFs, read_up_to};
use crate::scrub::{Outcome, STEP_BYTES, Step};

/// The place at which a pass over a snapshot continues.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotCursor {
    image_number: u64,
    block: u64,
}

/// Verifies the snapshots of a running log. Each call blocks.
#[derive(Clone, Debug)]
pub struct SnapshotScrubber<F: FileSystem = RealFs>(Weak<Mutex<StoreState<RetryFs<F>>>>);

impl<F: FileSystem> SnapshotScrubber<F> {
    pub(crate) fn of(snapshots: &Snapshots<RetryFs<F>>) -> Self {
        Self(Arc::downgrade(&snapshots.kept))
    }

    /// Verifies the blocks at `cursor`. `None` begins a pass, with the manifest. The pass ends early
    /// if the group makes another snapshot.
    pub fn step(
        &self,
        group: GroupId,
        cursor: Option<SnapshotCursor>,
    ) -> Result<Step<SnapshotCursor>, StorageError> {
        let store = self.0.upgrade().ok_or(StorageError::Poisoned)?;
        let kept = lock(&store);
        let is_same = |newest: &&Manifest| cursor.is_none_or(|at| at.image_number == newest.number);
        let Some(manifest) = kept.newest(group).filter(is_same).cloned() else {
            return Ok(Step { bytes: 0, damage: None, next: None });
        };
        let Some(cursor) = cursor else { return kept.scrub_manifest(&manifest) };

        let path = kept.path(Name::Image(manifest.number));
        let file = kept.open_if_present(&path)?;
        drop(kept);
        drop(store);

        let step = file.and_then(|mut file| scrub_blocks(&mut file, &path, &manifest, cursor).ok());
        let damage = Some((path, Outcome::LostSnapshot(manifest.meta)));
        Ok(step.unwrap_or(Step { bytes: 0, damage, next: None }))
    }

    /// Returns whether this file is still the image of the group's newest snapshot.
    pub fn is_newest(&self, group: GroupId, image: &Path) -> bool {
        let Some(store) = self.0.upgrade() else { return false };
        let kept = lock(&store);
        kept.newest(group).is_some_and(|newest| kept.path(Name::Image(newest.number)) == image)
    }
}

impl<F: FileSystem> StoreState<F> {
    fn newest(&self, group: GroupId) -> Option<&Manifest> {
        self.groups.get(&group)?.finished.last()
    }

    fn open_if_present(&self, path: &Path) -> Result<Option<FileOf<F>>, StorageError> {
        match self.fs.open_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            file => file.map(Some).map_err(failed("cannot open", path)),
        }
    }

    fn scrub_manifest(&self, manifest: &Manifest) -> Result<Step<SnapshotCursor>, StorageError> {
        let name = manifest.name(State::Finished);
        let path = self.path(name);
        let mut file = match self.open_if_present(&path)? {
            Some(file) => file,
            None => self.create(name)?.0,
        };

        let found = read_up_to(&file, 0, MANIFEST_BYTES_MAX).unwrap_or_default();
        let mut damage = None;
        if !Manifest::decode(&found).is_ok_and(|found| found == *manifest) {
            let len = manifest.encode().map_or(found.len(), |bytes| bytes.len());
            file.set_size(len as u64).map_err(failed("cannot repair", &path))?;
            self.sync_manifest(manifest, State::Finished)?;
            damage = Some((path, Outcome::Repaired));
        }

        let first = SnapshotCursor { image_number: manifest.number, block: 0 };
        let next = manifest.head.is_none().then_some(first);
        Ok(Step { bytes: found.len() as u64, damage, next })
    }
}

/// Fails if a block is beyond repair.
fn scrub_blocks(
    file: &mut impl LogFile,
    path: &Path,
    manifest: &Manifest,
    cursor: SnapshotCursor,
) -> io::Result<Step<SnapshotCursor>> {
    let meta = &manifest.meta;
    let blocks = Blocks::new(manifest.owner, meta.group, manifest.number, manifest.block_bytes);
    let count = blocks.count(meta.bytes);
    let end = count.min(cursor.block + blocks.count(STEP_BYTES as u64));

    let next = (end < count).then_some(SnapshotCursor { block: end, ..cursor });
    let mut step = Step { bytes: 0, damage: None, next };
    for index in cursor.block..end {
        if let Ok(Found::Whole(bytes)) = blocks.take(file, index, meta.bytes) {
            step.bytes += bytes.len() as u64;
        } else {
            blocks.repair(file, index, meta.bytes)?;
            step.damage = Some((path.to_owned(), Outcome::Repaired));
        }
    }
    Ok(step)
}
