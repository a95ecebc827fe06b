//! Removes the files that no group needs.
//!
//! The directory is listed only at startup and when a replica returns. Otherwise the files of a
//! group become suspects before its state changes, and a cleanup checks only those.

use std::collections::BTreeSet;
use std::path::Path;

use paxos_core::ids::GroupId;
use paxos_core::port::StorageError;

use super::manifest::Name;
use super::{StoreState, note};
use crate::error::failed;
use crate::fs::FileSystem;
use crate::retired::Retired;

impl<F: FileSystem> StoreState<F> {
    pub(super) fn suspect(&mut self, group: GroupId, name: Name) {
        self.suspects.insert(name.to_string(), Some(group));
    }

    pub(super) fn suspect_files_of(&mut self, group: GroupId) {
        let Some(state) = self.groups.get(&group) else { return };
        self.suspects.extend(state.files().map(|name| (name.to_string(), Some(group))));
    }

    /// Removes every unneeded file, including what a crash left of retired groups.
    pub(super) fn sweep(&mut self, retired: &Retired) -> Result<(), StorageError> {
        if !self.fs.exists(&self.dir).map_err(failed("cannot access", &self.dir))? {
            return Ok(());
        }

        for name in self.fs.list(&self.dir).map_err(failed("cannot list", &self.dir))? {
            let is_retired_note = note::group_of(&name).is_some_and(|id| retired.contains(id));
            if is_retired_note || Name::parse(&name).is_some() {
                self.suspects.insert(name, None);
            }
        }

        for name in self.groups.values().flat_map(super::GroupSnapshots::files) {
            self.suspects.remove(&name.to_string());
        }
        self.clear()
    }

    /// Durably removes the manifests and notes of retired groups. An image without a manifest is
    /// never read.
    pub(super) fn delete_durably(
        &mut self,
        groups: &BTreeSet<GroupId>,
    ) -> Result<(), StorageError> {
        // The job could otherwise remove the next replica's note.
        self.removal.wait();
        if !self.fs.exists(&self.dir).map_err(failed("cannot access", &self.dir))? {
            return Ok(());
        }

        let mut files = self.fs.list(&self.dir).map_err(failed("cannot list", &self.dir))?;
        files.retain(|file| match Name::parse(file) {
            Some(Name::Manifest { at, .. }) => groups.contains(&at.group),
            Some(Name::Image(_)) => false,
            None => note::group_of(file).is_some_and(|group| groups.contains(&group)),
        });
        remove_files(&self.fs, &self.dir, files.iter())?;
        self.fs.sync_dir(&self.dir).map_err(failed("cannot sync", &self.dir))
    }

    /// Removes the suspects that are not needed.
    pub(super) fn clear(&mut self) -> Result<(), StorageError> {
        let unneeded = self.suspects.iter().filter(|(file, group)| {
            let name = Name::parse(file);
            let state = group.and_then(|group| self.groups.get(&group));
            !state.is_some_and(|state| state.files().any(|needed| Some(needed) == name))
        });
        remove_files(&self.fs, &self.dir, unneeded.map(|(file, _)| file))?;
        self.suspects.clear();
        Ok(())
    }
}

/// Removes those of the files that exist. Manifests go first and durably, because a manifest that
/// reappeared without its image would look like device damage.
pub(super) fn remove_files<'a>(
    fs: &impl FileSystem,
    dir: &Path,
    files: impl Iterator<Item = &'a String>,
) -> Result<(), StorageError> {
    let mut manifests = Vec::new();
    let mut others = Vec::new();
    for file in files {
        let path = dir.join(file);
        if fs.exists(&path).map_err(failed("cannot access", &path))? {
            let is_manifest = matches!(Name::parse(file), Some(Name::Manifest { .. }));
            if is_manifest { &mut manifests } else { &mut others }.push(path);
        }
    }

    let remove = |path: &Path| fs.remove(path).map_err(failed("cannot remove", path));
    manifests.iter().try_for_each(|path| remove(path))?;
    if !manifests.is_empty() {
        fs.sync_dir(dir).map_err(failed("cannot sync", dir))?;
    }
    others.iter().try_for_each(|path| remove(path))
}
