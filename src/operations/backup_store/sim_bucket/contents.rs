//! The objects of a simulated bucket, and the record of what happened to them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::SystemTime;

use bytes::Bytes;

use crate::operations::backup_store::Manifest;
use crate::operations::backup_store::backend::PartialUpload;
use crate::operations::backup_store::id::MANIFEST;

/// An object that a client has deleted.
pub(super) struct Deletion {
    pub(super) key: String,
    /// Why it should have stayed, if it should have.
    pub(super) violation: Option<&'static str>,
}

pub(super) struct StoredObject {
    pub(super) bytes: Bytes,
    pub(super) modified: SystemTime,
    pub(super) is_foreign: bool,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, StoredObject>,
    /// The parts of each upload, by index.
    pub(super) uploads: BTreeMap<PartialUpload, BTreeMap<usize, Bytes>>,
    pub(super) uploads_started: u64,
    pub(super) capacity: Option<u64>,
    /// The folders that clients have written to, in the order of their first requests.
    pub(super) begun: Vec<String>,
    /// The folders that have had a manifest, in the order in which they got it.
    pub(super) completed: Vec<String>,
    /// The folders that have lost a file.
    broken: BTreeSet<String>,
    pub(super) deletions: Vec<Deletion>,
}

/// Returns the start of a key or a folder, without its last segment.
pub(super) fn parent(key: &str) -> &str {
    key.trim_end_matches('/').rfind('/').map_or("", |slash| &key[..=slash])
}

impl Contents {
    pub(super) fn used_bytes(&self) -> u64 {
        let parts = self.uploads.values().flat_map(BTreeMap::values);
        let all = self.objects.values().map(|object| &object.bytes).chain(parts);
        all.map(|bytes| bytes.len() as u64).sum()
    }

    /// Checks that there is room for a write, and records its folder.
    pub(super) fn admit(&mut self, key: &str, bytes: usize) -> io::Result<()> {
        if self.capacity.is_some_and(|capacity| self.used_bytes() + bytes as u64 > capacity) {
            return Err(io::Error::new(ErrorKind::StorageFull, "the bucket is full"));
        }

        add_once(&mut self.begun, parent(key));
        Ok(())
    }

    pub(super) fn object(&self, key: &str) -> io::Result<&Bytes> {
        Ok(&self.objects.get(key).ok_or(ErrorKind::NotFound)?.bytes)
    }

    pub(super) fn store(&mut self, key: &str, bytes: Bytes, modified: SystemTime) {
        self.objects.insert(key.to_owned(), StoredObject { bytes, modified, is_foreign: false });
        if let Some(folder) = key.strip_suffix(MANIFEST) {
            add_once(&mut self.completed, folder);
        }
    }

    /// Returns the folders that have a manifest, in the order in which they got it.
    pub(super) fn backups(&self) -> impl Iterator<Item = &String> {
        self.completed
            .iter()
            .filter(|folder| self.objects.contains_key(&format!("{folder}{MANIFEST}")))
    }

    pub(super) fn manifest(&self, folder: &str) -> Option<Manifest> {
        let bytes = self.object(&format!("{folder}{MANIFEST}")).ok()?;
        Manifest::decode(bytes, folder).ok().map(|(_, manifest)| manifest)
    }

    fn has_whole_backup(&self, cluster_folder: &str) -> bool {
        self.backups()
            .any(|folder| parent(folder) == cluster_folder && !self.broken.contains(folder))
    }

    pub(super) fn delete(&mut self, key: &str) {
        let folder = parent(key);
        let had_backup = self.has_whole_backup(parent(folder));
        let is_manual = self.manifest(folder).is_some_and(|manifest| manifest.is_manual);
        let Some(object) = self.objects.remove(key) else { return };
        if !key.ends_with(MANIFEST) {
            self.broken.insert(folder.to_owned());
        }

        let violation = if object.is_foreign {
            Some("it is another program's object")
        } else if is_manual {
            Some("it is part of a backup that an operator took")
        } else if had_backup && !self.has_whole_backup(parent(folder)) {
            Some("it is part of its cluster's last complete backup")
        } else {
            None
        };
        self.deletions.push(Deletion { key: key.to_owned(), violation });
    }
}

fn add_once(folders: &mut Vec<String>, folder: &str) {
    if folders.iter().rev().all(|known| known != folder) {
        folders.push(folder.to_owned());
    }
}
