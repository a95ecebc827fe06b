//! Reads the snapshot directory at startup and selects the newest intact snapshot.
//!
//! # Invariants
//!
//! - Every block of the newest snapshot is verified before it is reported.
//! - An older snapshot replaces a damaged one only if the log holds every slot after it.
//! - The directory is fsynced before its entries are relied on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;

use super::block::{Blocks, Found};
use super::footer;
use super::manifest::{
    At, MANIFEST_BYTES_MAX, Manifest, ManifestError, Name, SHALLOW_VERSION, State, VERSION, head_of,
};
use crate::error::{corrupt, failed};
use crate::fs::{FileSystem, OpenExt as _, read_up_to};
use crate::layout::Owner;
use crate::meta::Meta;

/// One group's snapshots as found at startup.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// Oldest first. The newest is fully verified; of the others, only the manifests are.
    pub(super) finished: Vec<Manifest>,
    /// A partly received image that is newer than every finished one.
    pub(super) receiving: Option<Manifest>,
    /// Finished snapshots that were found damaged and are not needed.
    pub(super) damaged: Vec<At>,
    /// An image number above those of all files, in any group.
    pub(super) next: u64,
}

impl Inventory {
    pub(crate) fn newest(&self) -> Option<&SnapshotMeta> {
        self.finished.last().map(|manifest| &manifest.meta)
    }

    /// Returns the finished snapshots, oldest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &SnapshotMeta> {
        self.finished.iter().map(|manifest| &manifest.meta)
    }

    /// Returns the partly received snapshot.
    pub(crate) fn unfinished(&self) -> Option<&SnapshotMeta> {
        self.receiving.as_ref().map(|manifest| &manifest.meta)
    }

    /// Returns the slots of the damaged snapshots.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = Slot> {
        self.damaged.iter().map(|at| at.slot)
    }

    pub(crate) fn shallow(&self, meta: &SnapshotMeta) -> Option<Bytes> {
        head_of(&self.finished, meta)
    }

    /// Opens the image of a finished snapshot, or returns `None` if it does not exist.
    pub(crate) fn open<F: FileSystem>(
        &self,
        fs: &F,
        dir: &Path,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        let found = self.finished.iter().find(|manifest| manifest.meta == *meta);
        found.map(|manifest| super::open_image(fs, dir, manifest)).transpose()
    }
}

/// Reads and checks the snapshots in `dir`, given each group's last trimmed slot. Ignores the files
/// of retired groups.
///
/// Fails with [`StorageError::Corrupt`] or [`StorageError::Io`] if a snapshot is damaged or
/// unreadable and no older one reaches the start of the log.
pub(crate) fn read<F: FileSystem>(
    fs: &F,
    dir: &Path,
    meta: &Meta,
    trimmed: &BTreeMap<GroupId, Slot>,
) -> Result<BTreeMap<GroupId, Inventory>, StorageError> {
    if !fs.exists(dir).map_err(failed("cannot access", dir))? {
        return Ok(trimmed.keys().map(|group| (*group, Inventory::default())).collect());
    }

    // A crashed process may have left directory entries that are not durable yet.
    fs.sync_dir(dir).map_err(failed("cannot sync", dir))?;

    let names = fs.list(dir).map_err(failed("cannot list", dir))?;
    let names: Vec<_> = names.iter().filter_map(|name| Name::parse(name)).collect();
    let owner = meta.owner();
    let mut manifests = BTreeMap::<GroupId, Vec<Name>>::new();
    let mut images = BTreeSet::new();
    for name in &names {
        match name {
            Name::Image(number) => drop(images.insert(*number)),
            Name::Manifest { at, .. } if trimmed.contains_key(&at.group) => {
                manifests.entry(at.group).or_default().push(*name);
            }
            Name::Manifest { at, .. } if meta.retired.contains(at.group) => {}
            Name::Manifest { at, .. } => {
                return Err(foreign(&dir.join(name.to_string()), owner, at.group));
            }
        }
    }

    let next = names.iter().map(|name| name.number().saturating_add(1)).max().unwrap_or_default();
    let of_group = |(group, trimmed): (&GroupId, &Slot)| {
        let reading =
            Reading { fs, dir, owner, group: *group, images: &images, damage: Vec::new() };
        let names = manifests.get(group).map_or_default(Vec::as_slice);
        Ok((*group, Inventory { next, ..reading.read(names, *trimmed)? }))
    };
    trimmed.iter().map(of_group).collect()
}

fn foreign(path: &Path, owner: Owner, group: GroupId) -> StorageError {
    StorageError::Mismatch {
        what: format!(
            "{} belongs to cluster {}, {}, {group}: it was copied here from elsewhere",
            path.display(),
            owner.cluster,
            owner.replica
        ),
    }
}

/// A finished snapshot that cannot be used.
#[derive(Debug)]
struct Damage {
    at: At,
    path: PathBuf,
    why: Why,
}

#[derive(Debug)]
enum Why {
    /// The contents are corrupt.
    Damaged(String),
    /// The device returned an error.
    Unreadable(io::Error),
}

struct Reading<'a, F> {
    fs: &'a F,
    dir: &'a Path,
    owner: Owner,
    group: GroupId,
    /// The numbers of all images in the directory.
    images: &'a BTreeSet<u64>,
    /// The damage found so far.
    damage: Vec<Damage>,
}

impl<F: FileSystem> Reading<'_, F> {
    fn read(mut self, names: &[Name], trimmed: Slot) -> Result<Inventory, StorageError> {
        let mut inventory = self.read_manifests(names)?;
        self.keep_whole(&mut inventory)?;
        self.judge(&inventory, trimmed)?;
        // Of two images for the same slot, the later one wins.
        inventory.finished.reverse();
        inventory.finished.dedup_by_key(|manifest| manifest.meta.slot);
        inventory.finished.reverse();

        let newest = inventory.newest().map(|meta| meta.slot);
        inventory.receiving =
            inventory.receiving.take().filter(|manifest| newest < Some(manifest.meta.slot));
        inventory.damaged.extend(self.damage.into_iter().map(|damage| damage.at));
        inventory.damaged.sort_unstable();
        Ok(inventory)
    }

    fn read_manifests(&mut self, names: &[Name]) -> Result<Inventory, StorageError> {
        let mut inventory = Inventory::default();
        for name in names {
            let Name::Manifest { state, at } = *name else { continue };
            match state {
                State::Making => {}
                State::Damaged => inventory.damaged.push(at),
                // An unreadable manifest of an unfinished snapshot is simply ignored.
                State::Receiving => {
                    let manifest = self.read_manifest(*name, at)?;
                    let has_image = self.images.contains(&at.number);
                    inventory.receiving =
                        manifest.ok().filter(|_| has_image).or(inventory.receiving);
                }
                State::Finished => match self.read_manifest(*name, at)? {
                    Ok(manifest) => inventory.finished.push(manifest),
                    Err(why) => {
                        let path = self.dir.join(name.to_string());
                        match self.manifest_copy(at, &path) {
                            Some(manifest) => inventory.finished.push(manifest),
                            None => self.damage.push(Damage { at, path, why }),
                        }
                    }
                },
            }
        }

        inventory.finished.sort_unstable_by_key(Manifest::at);
        Ok(inventory)
    }

    /// Returns the copy of the damaged manifest at `path`.
    fn manifest_copy(&self, at: At, path: &Path) -> Option<Manifest> {
        let copy =
            footer::manifest(self.fs, self.dir, at).filter(|copy| copy.owner == self.owner)?;
        tracing::warn!(file = %path.display(), "using the copy of a damaged file; check the device");
        Some(copy)
    }

    /// Reads a manifest. The inner error is damage, and the outer one is fatal.
    fn read_manifest(&self, name: Name, at: At) -> Result<Result<Manifest, Why>, StorageError> {
        let path = self.dir.join(name.to_string());
        let file = self.fs.open_file(&path).map_err(failed("cannot open", &path))?;
        let bytes = match read_up_to(&file, 0, MANIFEST_BYTES_MAX + 1) {
            Ok(bytes) => bytes,
            Err(error) => return Ok(Err(Why::Unreadable(error))),
        };
        let manifest = match Manifest::decode(&bytes) {
            Ok(manifest) => manifest,
            Err(ManifestError::Damaged(why)) => return Ok(Err(Why::Damaged(why))),
            Err(ManifestError::Version(version)) => {
                return Err(StorageError::Mismatch {
                    what: format!(
                        "{} has format version {version}, and this release reads {VERSION} and \
                         {SHALLOW_VERSION}: run the release that wrote it",
                        path.display()
                    ),
                });
            }
        };

        if (manifest.owner, manifest.meta.group) != (self.owner, self.group) {
            return Err(foreign(&path, manifest.owner, manifest.meta.group));
        }
        if manifest.at() != at {
            return Ok(Err(Why::Damaged("it is the manifest of another snapshot".to_owned())));
        }
        Ok(Ok(manifest))
    }

    /// Drops damaged snapshots, newest first, until one is intact.
    fn keep_whole(&mut self, inventory: &mut Inventory) -> Result<(), StorageError> {
        while let Some(newest) = inventory.finished.last() {
            let path = self.dir.join(Name::Image(newest.number).to_string());
            let Some(why) = self.damage_of(newest, &path)? else { break };
            let at = newest.at();
            self.damage.push(Damage { at, path, why });
            inventory.finished.pop();
        }
        Ok(())
    }

    /// Verifies every block of an image and returns the first problem.
    fn damage_of(&self, manifest: &Manifest, path: &Path) -> Result<Option<Why>, StorageError> {
        if manifest.head.is_some() {
            return Ok(None);
        }
        if !self.fs.exists(path).map_err(failed("cannot access", path))? {
            return Ok(Some(Why::Damaged("it is missing".to_owned())));
        }

        let file = self.fs.open_file(path).map_err(failed("cannot open", path))?;
        let blocks = Blocks::new(manifest.owner, self.group, manifest.number, manifest.block_bytes);
        for index in 0..blocks.count(manifest.meta.bytes) {
            match blocks.take_or_restore(&file, path, index, manifest.meta.bytes) {
                Ok(Found::Whole(_)) => {}
                Ok(Found::Damaged(why)) => {
                    return Ok(Some(Why::Damaged(format!("block {index}: {why}"))));
                }
                // A build with the `lz4` feature can read it.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    return Err(failed("cannot read", path)(error));
                }
                Err(error) => return Ok(Some(Why::Unreadable(error))),
            }
        }
        Ok(None)
    }

    /// Fails if a snapshot is damaged and the log does not continue from an intact one.
    fn judge(&mut self, inventory: &Inventory, trimmed: Slot) -> Result<(), StorageError> {
        let reached = inventory.newest().map_or(Slot::ZERO, |meta| meta.slot);
        let is_needed = |damage: &Damage| damage.at.slot >= trimmed;
        // Report a read error first, as it may be transient.
        let is_open =
            |damage: &Damage| is_needed(damage) && matches!(damage.why, Why::Unreadable(_));
        let needed = self.damage.iter().position(is_open);
        let needed = needed.or_else(|| self.damage.iter().position(is_needed));
        let Some(needed) = needed.filter(|_| trimmed > reached) else { return Ok(()) };

        let Damage { at, path, why } = self.damage.swap_remove(needed);
        Err(match why {
            Why::Unreadable(error) => failed("cannot read", &path)(error),
            Why::Damaged(why) => corrupt(
                format!("{}, the snapshot of slot {}", path.display(), at.slot.number()),
                format!(
                    "{why}; the log begins after slot {}, and no older snapshot covers that slot",
                    trimmed.number()
                ),
            ),
        })
    }
}
