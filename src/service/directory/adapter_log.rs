//! Reads and fills the storage adapter of a stopped node, for the verbs of `paxosctl`. Everything
//! here blocks on the disk.
//!
//! # Invariants
//!
//! - A storage is read only through the checks of a start, because that begins an incarnation.
//! - A new storage is named in `storage.json` only when it is complete, with its incarnation (rule B5).
//! - A recovery takes effect with one atomic write of that file, and keeps the old storage.

use core::fmt;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use paxos_core::ids::{ClusterId, GroupId, Slot};
use paxos_core::port::{
    Format, LoadRange, Loaded, Recovered, SnapshotReader, SnapshotStore, Storage, StorageError,
};
use paxos_core::snapshot::SnapshotMeta;
use paxos_env::random;

use crate::operations::backup::state_files::{cluster_dir, delete};
use crate::operations::backup::stopped::StoppedLog;
use crate::operations::backup::{BackupError, Founded, Recovery};
use crate::service::directory::{
    ADAPTER_DIR, ADAPTER_RECORD, AdapterRecord, Directory, REPLICA, Record, create_durably,
    storage, write_json,
};
use crate::service::error::ServiceError;
use crate::settings::{Adapters, Settings};

/// Begins the name of the copy of `storage.json` that a recovery keeps.
const KEPT_PREFIX: &str = "storage.of-cluster-";

/// The groups in a stopped node's storage adapter.
pub(crate) struct AdapterLog {
    groups: BTreeMap<GroupId, Recovered>,
    selected: GroupId,
    /// The head of each group's newest snapshot, if that is shallow.
    heads: BTreeMap<GroupId, Bytes>,
    handles: Mutex<Handles>,
    /// Declared last, so that the directory is unlocked after the storage is closed.
    directory: Arc<Directory>,
}

struct Handles {
    snapshots: Option<Box<dyn SnapshotStore>>,
    storage: Box<dyn Storage>,
}

/// Locks the stopped node in `dir`, and opens its log. That counts as a start. Returns `None` unless
/// both the directory and `settings` have a storage adapter.
#[doc(hidden)]
pub fn open_adapter_log(
    dir: &Path,
    settings: &Settings,
) -> Result<Option<Box<dyn StoppedLog>>, ServiceError> {
    if settings.adapters.storage.is_none() {
        return Ok(None);
    }
    let log = AdapterLog::open(&Arc::new(Directory::lock(dir)?), &settings.adapters)?;
    Ok(log.map(|log| Box::new(log) as Box<dyn StoppedLog>))
}

impl AdapterLog {
    /// Returns `None` unless both the directory and the program have a storage adapter.
    pub(crate) fn open(
        directory: &Arc<Directory>,
        adapters: &Adapters,
    ) -> Result<Option<Self>, ServiceError> {
        let failed = |error: StorageError| directory.failed(&error);
        let Some(record) = directory.adapter_record()? else { return Ok(None) };
        let Some(mut storage) = storage::open_adapter(directory, adapters, false)? else {
            return Ok(None);
        };
        let all = storage.recover_in(directory, random::next_u64() as u32)?;
        let mut snapshots = storage.snapshots();

        let mut heads = BTreeMap::new();
        if let Some(store) = &mut snapshots {
            for meta in all.iter().filter_map(|recovered| recovered.snapshot.as_ref()) {
                heads.extend(
                    store.load_shallow(meta).map_err(failed)?.map(|head| (meta.group, head)),
                );
            }
        }

        Ok(Some(Self {
            groups: all.into_iter().map(|recovered| (recovered.format.group, recovered)).collect(),
            selected: record.format.group,
            heads,
            handles: Mutex::new(Handles { snapshots, storage: Box::new(storage) }),
            directory: Arc::clone(directory),
        }))
    }

    fn handles(&self) -> MutexGuard<'_, Handles> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for AdapterLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdapterLog").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl StoppedLog for AdapterLog {
    fn turn_to(&mut self, group: GroupId) -> bool {
        let is_known = self.groups.contains_key(&group);
        if is_known {
            self.selected = group;
        }
        is_known
    }

    fn format(&self) -> &Format {
        &self.groups[&self.selected].format
    }

    fn slots(&self) -> Option<(Slot, Slot)> {
        let Recovered { trimmed, committed, votes, chosen, .. } = &self.groups[&self.selected];
        let voted = votes.last().map(|vote| vote.slot);
        let above = voted.max(chosen.last().map(|(slot, _)| *slot));
        let last = above.unwrap_or(*committed);
        (last > *trimmed).then(|| (trimmed.next(), last))
    }

    fn is_refused(&self) -> bool {
        // A storage that a peer has refused does not recover, so it could not have been opened.
        false
    }

    fn recovered(&mut self) -> Result<Recovered, StorageError> {
        Ok(self.groups[&self.selected].clone())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.handles().storage.load(range)
    }

    fn open_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        self.handles().snapshots.as_mut().map_or(Ok(None), |store| store.open(meta))
    }

    fn shallow_snapshot(&self, meta: &SnapshotMeta) -> Option<Bytes> {
        self.heads.get(&meta.group).cloned()
    }
}

impl Directory {
    /// Returns the adapter's directory in a cluster that a recovery of this node has created.
    pub(super) fn recovered_adapter_dir(&self, cluster: ClusterId) -> PathBuf {
        self.path.join(REPLICA).join(format!("{ADAPTER_DIR}-{cluster}"))
    }

    /// Returns the clusters from which a recovery has begun. If it was interrupted, that includes
    /// the current one.
    pub(super) fn kept_adapter_clusters(&self) -> Vec<ClusterId> {
        let cluster_of = |name: &str| -> Option<ClusterId> {
            name.strip_prefix(KEPT_PREFIX)?.strip_suffix(".json")?.parse().ok()
        };
        let entries = paxos_env::fs::read_dir(self.path.join(REPLICA)).into_iter().flatten();
        entries.flatten().filter_map(|entry| cluster_of(entry.file_name().to_str()?)).collect()
    }

    /// Like [`Directory::create_replica`], with the log in the adapter.
    pub(crate) fn restore_into_adapter(
        &self,
        adapters: &Adapters,
        format: &Format,
        record: &Record,
        group_count: usize,
        fill: impl FnOnce(&mut dyn Storage) -> Result<Founded, BackupError>,
    ) -> Result<(), ServiceError> {
        self.create_with(record, |pending| {
            let (filled, _) =
                self.fill_adapter(adapters, &pending.join(ADAPTER_DIR), format, group_count, fill)?;
            write_json(pending, ADAPTER_RECORD, &filled).map_err(|error| self.failed(&error))
        })
    }

    /// Makes this the directory of the replica that `format` names, with a new storage that `fill`
    /// writes.
    pub(crate) fn recover_into_adapter(
        &self,
        adapters: &Adapters,
        format: &Format,
        group_count: usize,
        fill: impl FnOnce(&mut dyn Storage) -> Result<Founded, BackupError>,
    ) -> Result<Recovery, ServiceError> {
        let home = self.path.join(REPLICA);
        let mut old: AdapterRecord = self.read_json(ADAPTER_RECORD)?;
        let old_cluster = old.format.cluster;
        if let Some(abandoned) = old.recovering_to.take() {
            // No replica has run on these.
            delete(&self.recovered_adapter_dir(abandoned));
            delete(&cluster_dir(&home, abandoned));
        }

        // The next start derives the order to replace the old cluster from the node's record.
        if let Some(record) = self.record()?.filter(|record| record.cluster.is_none()) {
            self.update(&Record { cluster: Some(old_cluster), ..record })?;
        }
        write_json(&home, &format!("{KEPT_PREFIX}{old_cluster}.json"), &old)
            .map_err(|error| self.failed(&error))?;
        old.recovering_to = Some(format.cluster);
        self.update_adapter_record(&old)?;

        let kept = Some(self.adapter_dir(old_cluster)?);
        let dir = self.recovered_adapter_dir(format.cluster);
        let (filled, founded) = self.fill_adapter(adapters, &dir, format, group_count, fill)?;
        self.update_adapter_record(&filled)?;
        Ok(Recovery { dir, kept, cluster: format.cluster, founded: Some(founded) })
    }

    /// Fills a new storage, and opens it again to confirm that it has kept `group_count` groups.
    fn fill_adapter(
        &self,
        adapters: &Adapters,
        dir: &Path,
        format: &Format,
        group_count: usize,
        fill: impl FnOnce(&mut dyn Storage) -> Result<Founded, BackupError>,
    ) -> Result<(AdapterRecord, Founded), ServiceError> {
        let open = &adapters.storage.as_ref().expect("the program has a storage adapter").0;
        let failed = |reason: &dyn fmt::Display| {
            self.failed(&format!(
                "cannot fill a new storage: {reason}. An adapter that keeps its data outside the \
                 directory that it is given needs an empty place for cluster {}",
                format.cluster
            ))
        };

        create_durably(dir).map_err(|error| self.failed(&error))?;
        let mut storage = open(dir, format).map_err(|error| failed(&error))?;
        let founded = fill(storage.as_mut()).map_err(|error| failed(&error))?;
        drop(storage);

        let nonce = random::next_u64() as u32;
        let groups = open(dir, format).and_then(|mut storage| storage.recover(nonce));
        let groups = groups.map_err(|error| failed(&error))?;
        let own = groups.iter().find(|own| {
            own.format.cluster == format.cluster
                && own.format.group == format.group
                && own.committed == founded.last
        });
        let own = own.filter(|_| groups.len() == group_count);
        let own = own.ok_or_else(|| failed(&"it has not kept what was written"))?;
        paxos_env::fs::sync_dir(dir).map_err(|error| self.failed(&error))?;

        let mut record = AdapterRecord::new(format);
        record.incarnation = Some(own.incarnation.bits());
        record.groups.add(groups.iter().map(|recovered| &recovered.format));
        Ok((record, founded))
    }
}
