//! Where a node keeps the files of its on-disk state machines (docs/formats/state.md), and how a
//! recovery carries them into the new cluster. Every function blocks on the disk.

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use paxos_core::ids::ClusterId;
use paxos_core::port::Recovered;
use paxos_env::fs::{self, File};
use paxos_storage::private;

use crate::low_level::node::NodeIdentity;
use crate::operations::backup::checksums::CHECKSUMS;
use crate::operations::backup::error::{BackupError, failed};
use crate::operations::backup::in_place::sync_dir;
use crate::operations::backup::stopped::StoppedLog;

pub(crate) const ROOT: &str = "state";
/// An empty file beside [`ROOT`], which tells a lost state directory from one that never existed.
const MANAGED: &str = "has-state";
/// Names the replica that a state directory belongs to.
pub(crate) const OWNER: &str = "paxos-owner";
/// Holds the damage that a running replica found. The files are not opened while it exists.
pub(crate) const DAMAGED: &str = "paxos-damaged";
/// Holds the reason why the last start could not use the files.
pub(crate) const UNUSABLE: &str = "paxos-unusable";
/// The database of a `TableApp`.
pub(crate) const TABLES: &str = "tables.db";
/// What the last start of a `TableApp` could drop, and what it declared. None holds any state.
pub(crate) const DROPPED_FIELDS: &str = "dropped-fields";
pub(crate) const TABLE_NAMES: &str = "table-names";
pub(crate) const MIGRATION_NAMES: &str = "migration-names";

/// Returns the parent of a cluster's state directories. `home` is the parent of the log's directory.
pub(crate) fn cluster_dir(home: &Path, cluster: ClusterId) -> PathBuf {
    home.join(ROOT).join(cluster.to_string())
}

pub(crate) fn replica_dir(home: &Path, owner: NodeIdentity) -> PathBuf {
    let name = format!("{}-{}", owner.group.number(), owner.replica.number());
    cluster_dir(home, owner.cluster).join(name)
}

/// Records that the node of this [`replica_dir`] has state directories.
#[cfg(feature = "service")]
pub(crate) fn mark_as_managed(replica_dir: &Path) -> io::Result<()> {
    let home = replica_dir.ancestors().nth(3).expect("it is three levels below the home");
    match private::create_env_file(&home.join(MANAGED)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| fs::sync_dir(home)),
    }
}

/// Returns the contents of [`OWNER`].
pub(crate) fn owner_line(owner: NodeIdentity) -> String {
    let NodeIdentity { cluster, group, replica } = owner;
    format!("version 1 cluster {cluster} group {} replica {}\n", group.number(), replica.number())
}

/// Deletes a directory that is no longer needed, if it exists.
pub(crate) fn delete(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {}", dir.display());
    }
}

/// Where a stopped replica has the state of its trimmed slots.
#[derive(Debug)]
pub(crate) enum StoredState {
    /// In a full snapshot, if any slot is trimmed.
    WithLog,
    /// In files that only the application knows.
    Unmanaged,
    Managed(PathBuf),
    /// In this directory, which is missing, damaged or another replica's.
    Unusable(PathBuf),
}

impl StoredState {
    pub(crate) fn find(home: &Path, inspection: &dyn StoppedLog, recovered: &Recovered) -> Self {
        if recovered.snapshot.as_ref().and_then(|meta| inspection.shallow_snapshot(meta)).is_none()
        {
            return Self::WithLog;
        }

        let owner = NodeIdentity::of(&recovered.format);
        if !fs::is_present(home.join(MANAGED)) && !fs::is_present(cluster_dir(home, owner.cluster))
        {
            return Self::Unmanaged;
        }

        let dir = replica_dir(home, owner);
        let is_foreign =
            fs::read_to_string(dir.join(OWNER)).is_ok_and(|line| line != owner_line(owner));
        let is_marked = [DAMAGED, UNUSABLE].iter().any(|mark| fs::is_present(dir.join(mark)));
        let records = [OWNER, DROPPED_FIELDS, TABLE_NAMES, MIGRATION_NAMES, CHECKSUMS];
        let has_files = fs::read_dir(&dir)
            .into_iter()
            .flatten()
            .flatten()
            .any(|file| records.iter().all(|record| file.file_name() != *record));
        if has_files && !is_foreign && !is_marked {
            Self::Managed(dir)
        } else {
            Self::Unusable(dir)
        }
    }

    pub(crate) fn check(&self) -> Result<(), BackupError> {
        let Self::Unusable(dir) = self else { return Ok(()) };
        Err(BackupError::StateUnusable { dir: dir.clone() })
    }

    /// Gives the replica `owner` in `home` a durable copy of a managed directory, without the
    /// `skipped` files.
    pub(crate) fn copy_to(
        &self,
        home: &Path,
        owner: NodeIdentity,
        skipped: &[&Path],
    ) -> Result<(), BackupError> {
        let Self::Managed(source) = self else { return self.check() };
        let root = home.join(ROOT);
        let parent = cluster_dir(home, owner.cluster);
        for dir in [&root, &parent].into_iter().filter(|dir| !fs::is_present(dir)) {
            private::create_dir(dir).map_err(failed("cannot create", dir))?;
        }

        let target = replica_dir(home, owner);
        copy_tree(source, &target, skipped)?;
        let path = target.join(OWNER);
        let write_owner = || {
            let mut file = private::create_env_file(&path)?;
            file.write_all(owner_line(owner).as_bytes())?;
            file.sync_all()
        };
        write_owner().map_err(failed("cannot write", &path))?;
        [&target, &parent, &root, home].into_iter().try_for_each(sync_dir)
    }
}

/// Copies a directory durably, without its [`OWNER`].
fn copy_tree(source: &Path, target: &Path, skipped: &[&Path]) -> Result<(), BackupError> {
    private::create_dir(target).map_err(failed("cannot create", target))?;
    for entry in fs::read_dir(source).map_err(failed("cannot list", source))? {
        let entry = entry.map_err(failed("cannot list", source))?;
        let from = entry.path();
        let to = target.join(entry.file_name());

        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            copy_tree(&from, &to, skipped)?;
        } else if entry.file_name() != OWNER && !skipped.contains(&&*from) {
            copy_file(&from, &to).map_err(failed("cannot copy", &from))?;
        }
    }
    sync_dir(target)
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(from)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }

    let mut copy = private::create_env_file(to)?;
    File::open(from)?.copy_to(&mut copy)?;
    copy.sync_all()
}
