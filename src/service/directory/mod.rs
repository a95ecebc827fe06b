//! The directory of a node that [`crate::open`] manages.
//!
//! This folder touches files, and never the network or a running replica's log.
//!
//! ```text
//! DIR/pending/   key.pem and lineage.json, until the node is a member
//! DIR/replica/   key.pem, node.json, lineage.json, the log in data/, and conflict if it lost one
//! DIR/replica/state/     the files of on-disk state machines
//! DIR/replica/restore/   what a restore or a recovery has yet to do
//! DIR/replaced-replica/  a replica with unusable state, until the node has been rebuilt
//! DIR/deleted-replica/   that replica, while it is being deleted
//! ```
//!
//! With a storage adapter, `storage.json`, `storage.marks` and `storage/` take the place of `data/`.
//!
//! # Invariants
//!
//! - The key is durable before any peer learns it.
//! - A replica never runs from `pending`. One rename makes it `replica`, so a key is in `pending`
//!   only if no replica has run with it, and deleting `replica` deletes the key too (rule J4).

pub(super) mod adapter_log;
pub(super) mod credentials;
pub(super) mod evidence;
mod held_groups;
pub(super) mod lineage_store;
mod marks;
pub(super) mod mounts;
pub(super) mod opened;
pub(super) mod state_dir;
pub(super) mod stopped;
pub(super) mod storage;
mod transport_change;

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos_core::ids::ClusterId;
use paxos_core::port::Format;
use paxos_env::fs::{self, File, Permissions, TryLockError, sync_dir};
use paxos_env::thread::sleep;
use paxos_env::time;
use paxos_storage::atomic::{self, Access, Fsync};
use paxos_storage::{Wal, WalOptions, private};
use paxos_transport_quic::Identity;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::operations::backup::state_files::delete;
use crate::service::directory::held_groups::HeldGroups;
pub(crate) use crate::service::directory::transport_change::TransportChange;
use crate::service::error::ServiceError;
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::{Names, Origin, Source, wall_millis};
use crate::service::protocol::transports::Transports;

pub(crate) const PENDING: &str = "pending";
pub(crate) const REPLICA: &str = "replica";
const REPLACED: &str = "replaced-replica";
/// The latest replacement that failed before it was ready. It must not displace the original.
const REPLACED_AGAIN: &str = "replaced-again";
const DELETED: &str = "deleted-replica";
const KEY: &str = "key.pem";
const RECORD: &str = "node.json";
const LINEAGE: &str = "lineage.json";
/// An empty file that keeps a directory from starting empty. It has no effect in `replica`.
const RESTORE_ORDER: &str = "restore-ordered";
/// An empty file, present once the cluster has had a group beside its main one.
const GROWN: &str = "has-groups";
/// Holds the reason why the replica must not start.
const CONFLICT: &str = "conflict";
pub(crate) const LOG: &str = "data";
const ADAPTER_RECORD: &str = "storage.json";
const ADAPTER_DIR: &str = "storage";
const VERSION: u32 = 1;
/// The record's version during a restore of many groups. Release 0.1.2 would create them empty.
const RESTORING_VERSION: u32 = 2;
/// Exists until that restore has ended.
const RESTORE_PLAN: &str = "restore/plan.json";
/// Where the low-level API and the examples keep a log. Its directory must not pass for empty.
const FOREIGN_LOGS: [&str; 5] = ["META", "data/META", "log/META", "1/data/META", "1/log/META"];
/// How long to wait for the previous holder of the lock to finish stopping.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The settings that a replica's directory remembers.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Record {
    /// `None` after a restore from a backup, until the first start.
    pub(crate) codec: Option<String>,
    pub(crate) listen: Option<String>,
    /// The names of the carriers, or none for the default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) transport: Vec<String>,
    /// `None` if release 0.1.5 or an earlier one wrote the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) transports: Option<Box<Transports>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) transport_change: Option<TransportChange>,
    pub(crate) credentials: Option<SavedCredentials>,
    /// Whether [`crate::Opener::host`] created the directory.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_host: bool,
    #[serde(default)]
    pub(crate) names: Names,
    /// The cluster that `origin` is about. A recovery gives the log another one.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) origin: Option<Origin>,
    /// Whether the replica was restored or recovered, and has never run.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_unstarted: bool,
    /// The [`Directory::location`] at the last start.
    pub(crate) location: Option<String>,
    /// The node's address when it was last ready, and the one before that.
    pub(crate) address: Option<String>,
    pub(crate) former_address: Option<String>,
}

impl Record {
    /// Returns this record for the first member of a restored or recovered cluster.
    pub(crate) fn unstarted(self, cluster: ClusterId, source: Source) -> Self {
        let origin = Origin { founded_at: wall_millis(time::system_now()), source };
        Self { cluster: Some(cluster), origin: Some(origin), is_unstarted: true, ..self }
    }
}

/// What the directory knows of the data in a storage adapter.
#[derive(Deserialize, Serialize)]
pub(crate) struct AdapterRecord {
    pub(crate) format: Format,
    /// The bits of the last incarnation that was allowed to run.
    pub(crate) incarnation: Option<u64>,
    /// Whether the adapter has once presented an old copy of the data.
    pub(crate) is_outdated: bool,
    /// The cluster of a recovery that has begun, and has not taken effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovering_to: Option<ClusterId>,
    /// Empty if release 0.1.5 or an earlier one wrote the record.
    #[serde(default)]
    pub(crate) groups: HeldGroups,
}

impl AdapterRecord {
    fn new(format: &Format) -> Self {
        Self {
            format: format.clone(),
            incarnation: None,
            is_outdated: false,
            recovering_to: None,
            groups: HeldGroups::default(),
        }
    }
}

/// Enough to authenticate again. Never the secret.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SavedCredentials {
    /// The certificates that were derived from the secret.
    Derived(String),
    Files {
        authority: PathBuf,
        certificate: PathBuf,
        key: PathBuf,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        member_names: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        client_names: Vec<String>,
    },
}

#[derive(Deserialize, Serialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    contents: T,
}

/// A locked directory. Every method blocks on the disk.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if it is missing, and locks it.
    pub(crate) fn lock(path: &Path) -> Result<Self, ServiceError> {
        let failed = |reason: &dyn core::fmt::Display| ServiceError::directory(path, reason);
        create_durably(path).map_err(|error| failed(&format!("cannot create it: {error}")))?;
        if !fs::is_dir(path) {
            return Err(failed(&"it is not a directory"));
        }

        let lock = File::open(path).map_err(|error| failed(&error))?;
        for _ in 0..LOCK_ATTEMPTS {
            // On a file system without such locks, the log's own lock still applies.
            if !matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
                return Ok(Self { path: path.to_owned(), _lock: lock });
            }
            sleep(LOCK_PAUSE);
        }
        Err(failed(&"another node is running in it; stop it, or give each node its own directory"))
    }

    pub(crate) fn holds_replica(path: &Path) -> bool {
        fs::is_present(path.join(REPLICA))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the replica's record, or `None` if the directory holds no replica.
    pub(crate) fn record(&self) -> Result<Option<Record>, ServiceError> {
        let replica = self.path.join(REPLICA);
        match fs::symlink_metadata(&replica) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found.map_err(|error| self.failed(&error))?,
        };

        let record = self.read_json(RECORD)?;

        // The previous process may have been killed between a rename and its fsync.
        sync_dir(&replica)
            .and_then(|()| sync_dir(&self.path))
            .map_err(|error| self.failed(&error))?;
        Ok(Some(record))
    }

    /// Returns `None` unless the replica was created for a storage adapter.
    fn adapter_record(&self) -> Result<Option<AdapterRecord>, ServiceError> {
        let exists = fs::exists(self.path.join(REPLICA).join(ADAPTER_RECORD));
        let exists = exists.map_err(|error| self.damaged(ADAPTER_RECORD, &error))?;
        exists.then(|| self.read_json(ADAPTER_RECORD)).transpose()
    }

    fn update_adapter_record(&self, record: &AdapterRecord) -> Result<(), ServiceError> {
        write_json(&self.path.join(REPLICA), ADAPTER_RECORD, record)
            .map_err(|error| self.failed(&error))
    }

    /// Returns the directory for a storage adapter's files, creating it if it is missing.
    fn adapter_dir(&self, cluster: ClusterId) -> Result<PathBuf, ServiceError> {
        let recovered = self.recovered_adapter_dir(cluster);
        if fs::exists(&recovered).map_err(|error| self.failed(&error))? {
            return Ok(recovered);
        }

        let dir = self.path.join(REPLICA).join(ADAPTER_DIR);
        create_durably(&dir).map_err(|error| self.failed(&error))?;
        Ok(dir)
    }

    pub(crate) fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, ServiceError> {
        self.read_json_in(REPLICA, name)
    }

    fn read_json_in<T: DeserializeOwned>(&self, home: &str, name: &str) -> Result<T, ServiceError> {
        let text = fs::read(self.path.join(home).join(name));
        let text = text.map_err(|error| self.damaged(name, &error))?;

        let damaged = |error| self.damaged(name, &error);
        match serde_json::from_slice::<Versioned<()>>(&text).map_err(damaged)?.version {
            VERSION | RESTORING_VERSION => serde_json::from_slice(&text).map_err(damaged),
            other => Err(self.failed(&format!(
                "{home}/{name} has version {other}, but this release reads up to \
                 {RESTORING_VERSION}; start the release that wrote it"
            ))),
        }
    }

    /// Returns the key and the format of the replica.
    pub(crate) fn replica(&self) -> Result<(Identity, Format), ServiceError> {
        let key = Identity::load(made_private(self.path.join(REPLICA).join(KEY)));
        let key = key.map_err(|error| self.damaged(KEY, &error))?;
        let format = match self.adapter_record()? {
            Some(record) => record.format,
            None => Wal::format_of(self.log()).map_err(|error| self.damaged(LOG, &error))?,
        };
        Ok((key, format))
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join(REPLICA).join(LOG)
    }

    /// Returns the key of a directory that holds no replica, generating it on the first call.
    pub(crate) fn pending_key(&self) -> Result<Identity, ServiceError> {
        if let Some(found) = FOREIGN_LOGS.iter().find(|log| fs::is_present(self.path.join(log))) {
            return Err(self.failed(&format!(
                "it holds a log ({found}) that `paxos::open` did not create; start it as before, or \
                 choose an empty directory"
            )));
        }

        let pending = self.path.join(PENDING);
        create_durably(&pending).map_err(|error| self.failed(&error))?;

        let has_key = fs::is_present(pending.join(KEY));
        let key = match Identity::load_or_generate(made_private(pending.join(KEY))) {
            Ok(key) => key,
            Err(error) if has_key => return Err(self.damaged(KEY, &error)),
            Err(error) => return Err(self.failed(&error)),
        };
        // The previous process may have been killed before its own fsync.
        let synced = sync_dir(&pending).and_then(|()| sync_dir(&self.path));
        synced
            .and_then(|()| private::inherit_owner(&pending.join(KEY)))
            .map_err(|error| self.failed(&error))?;
        Ok(key)
    }

    /// Creates the replica atomically, with the pending key. `fill` may write to the new log.
    pub(crate) fn create_replica(
        &self,
        format: &Format,
        record: &Record,
        options: WalOptions,
        fill: impl FnOnce(&mut Wal) -> Result<(), ServiceError>,
    ) -> Result<(), ServiceError> {
        self.create_with(record, |pending| {
            let wal = Wal::format(pending.join(LOG), format, options);
            fill(&mut wal.map_err(|error| self.failed(&error))?)
        })
    }

    /// Like [`Directory::create_replica`], with no log: the adapter creates it at the first start.
    fn create_replica_for_adapter(
        &self,
        format: &Format,
        record: &Record,
    ) -> Result<(), ServiceError> {
        let adapter = AdapterRecord::new(format);
        self.create_with(record, |pending| {
            write_json(pending, ADAPTER_RECORD, &adapter).map_err(|error| self.failed(&error))
        })
    }

    fn create_with(
        &self,
        record: &Record,
        create_storage: impl FnOnce(&Path) -> Result<(), ServiceError>,
    ) -> Result<(), ServiceError> {
        let pending = self.path.join(PENDING);
        // An interrupted attempt may have left either kind of storage.
        for removed in [
            fs::remove_dir_all(pending.join(LOG)),
            fs::remove_dir_all(pending.join(ADAPTER_DIR)),
            fs::remove_file(pending.join(ADAPTER_RECORD)),
        ] {
            match removed {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(self.failed(&error));
                }
                Ok(()) | Err(_) => {}
            }
        }

        create_storage(&pending)?;
        write_json(&pending, RECORD, record)
            .and_then(|()| fs::rename(&pending, self.path.join(REPLICA)))
            .and_then(|()| sync_dir(&self.path))
            .map_err(|error| self.failed(&error))
    }

    /// Replaces the replica's record atomically.
    pub(crate) fn update(&self, record: &Record) -> Result<(), ServiceError> {
        write_json(&self.path.join(REPLICA), RECORD, record).map_err(|error| self.failed(&error))
    }

    /// Identifies the directory and the machine's current boot. While it stays the same, the lock
    /// shows that the previous process has ended.
    fn location(&self) -> Option<String> {
        let boot = paxos_env::names::boot_id().ok()?;
        let metadata = fs::metadata(&self.path).ok()?;
        Some(format!("{} {} {}", boot.trim(), metadata.dev(), metadata.ino()))
    }

    /// Gives up a replica that has never run, and makes its key pending again.
    pub(crate) fn discard_unstarted(&self) -> Result<(), ServiceError> {
        self.withdraw_restore_order()?;
        fs::rename(self.path.join(REPLICA), self.path.join(PENDING))
            .and_then(|()| sync_dir(&self.path))
            .map_err(|error| self.failed(&error))
    }

    /// Makes this the directory of an empty node, and keeps the replica's files under another name.
    pub(crate) fn set_replica_aside(&self) -> Result<(), ServiceError> {
        let name = if fs::is_present(self.path.join(REPLACED)) { REPLACED_AGAIN } else { REPLACED };
        delete(&self.path.join(REPLACED_AGAIN));
        fs::rename(self.path.join(REPLICA), self.path.join(name))
            .and_then(|()| sync_dir(&self.path))
            .map_err(|error| self.failed(&format!("cannot rename {REPLICA} to {name}: {error}")))
    }

    /// Deletes the replicas of `cluster` that were set aside.
    pub(crate) fn delete_replaced(&self, cluster: ClusterId) {
        let deleted = self.path.join(DELETED);
        delete(&deleted);

        for dir in [REPLACED_AGAIN, REPLACED].map(|name| self.path.join(name)) {
            if Wal::format_of(dir.join(LOG)).is_ok_and(|format| format.cluster == cluster) {
                // Under its old name, a half-deleted replica would pass for one that must be kept.
                match fs::rename(&dir, &deleted).and_then(|()| sync_dir(&self.path)) {
                    Ok(()) => delete(&deleted),
                    Err(error) => tracing::warn!(%error, "cannot delete {}", dir.display()),
                }
            }
        }
    }

    /// Returns the name of the directory that holds the key.
    fn home(&self) -> &'static str {
        if Self::holds_replica(&self.path) { REPLICA } else { PENDING }
    }

    fn has_file(&self, name: &str) -> Result<bool, ServiceError> {
        fs::exists(self.path.join(self.home()).join(name)).map_err(|error| self.failed(&error))
    }

    fn remove_file(&self, name: &str) -> Result<(), ServiceError> {
        let home = self.path.join(self.home());
        match fs::remove_file(home.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_dir(&home)).map_err(|error| self.failed(&error)),
        }
    }

    pub(crate) fn lineage(&self) -> Result<Lineage, ServiceError> {
        if !self.has_file(LINEAGE)? {
            return Ok(Lineage::default());
        }
        self.read_json_in(self.home(), LINEAGE)
    }

    pub(crate) fn store_lineage(&self, lineage: &Lineage) -> Result<(), ServiceError> {
        write_json(&self.path.join(self.home()), LINEAGE, lineage)
            .map_err(|error| self.failed(&error))
    }

    /// Keeps a directory with a pending key from starting empty. Returns whether it could before.
    pub(crate) fn record_restore_order(&self) -> Result<bool, ServiceError> {
        let is_first = !self.has_file(RESTORE_ORDER)?;
        write_atomically(&self.path.join(PENDING), RESTORE_ORDER, &[])
            .map_err(|error| self.failed(&error))?;
        Ok(is_first)
    }

    pub(crate) fn withdraw_restore_order(&self) -> Result<(), ServiceError> {
        self.remove_file(RESTORE_ORDER)
    }

    /// Fails if a directory without a replica was ordered to be restored.
    fn check_no_restore(&self) -> Result<(), ServiceError> {
        if !self.has_file(RESTORE_ORDER)? {
            return Ok(());
        }
        Err(self.failed(&format!("a restore into it has not finished; {}", self.restore_remedy())))
    }

    /// Returns the ways out of an unfinished restore.
    pub(crate) fn restore_remedy(&self) -> String {
        format!(
            "repeat the restore command, such as `paxosctl restore`. To start without the backup's \
             data instead, delete {}",
            self.path.join(PENDING).join(RESTORE_ORDER).display()
        )
    }

    pub(crate) fn has_grown(&self) -> bool {
        fs::is_present(self.path.join(REPLICA).join(GROWN))
    }

    pub(crate) fn mark_grown(&self) -> Result<(), ServiceError> {
        let replica = self.path.join(REPLICA);
        if !self.has_grown() {
            private::create_env_file(&replica.join(GROWN)).map_err(|error| self.failed(&error))?;
        }
        sync_dir(&replica).map_err(|error| self.failed(&error))
    }

    /// Keeps the replica from starting again.
    pub(crate) fn record_conflict(&self, cause: &str) -> Result<(), ServiceError> {
        let replica = self.path.join(REPLICA);
        let write = || {
            let mut file = private::create_env_file(&replica.join(CONFLICT))?;
            writeln!(file, "{cause}")?;
            file.sync_all()?;
            sync_dir(&replica)
        };
        write().map_err(|error| self.failed(&error))
    }

    pub(crate) fn clear_conflict(&self) -> Result<(), ServiceError> {
        self.remove_file(CONFLICT)
    }

    /// Returns the cause, if the replica has lost a conflict.
    pub(crate) fn conflict(&self) -> Result<Option<String>, ServiceError> {
        match fs::read(self.path.join(REPLICA).join(CONFLICT)) {
            Ok(cause) => Ok(Some(String::from_utf8_lossy(&cause).trim().to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.damaged(CONFLICT, &error)),
        }
    }

    pub(crate) fn conflict_error(&self, cause: &str) -> ServiceError {
        let path = self.path.display();
        ServiceError::Conflict(format!(
            "{cause}. This node no longer serves, and its data is kept. To join the other side, and \
             give up any writes that only this side has, move {path} away and start this node \
             again. To keep this data instead, and give up the other side's writes, stop that \
             side's nodes, move their directories away, and only then delete \
             {path}/{REPLICA}/{CONFLICT}. A node that starts with one of those directories can \
             stop this side again"
        ))
    }

    pub(crate) fn failed(&self, reason: &dyn core::fmt::Display) -> ServiceError {
        ServiceError::directory(&self.path, reason)
    }

    fn damaged(&self, name: &str, reason: &dyn core::fmt::Display) -> ServiceError {
        self.failed(&format!(
            "cannot read {}/{name}: {reason}. If that cannot be repaired, and the other nodes are \
             ready without this one, move the directory away, and this node joins again. If they \
             are not, it may hold the only copy of some writes",
            self.home()
        ))
    }
}

/// Restores the mode of a key file, which Kubernetes makes group-writable when it mounts a volume.
fn made_private(key: PathBuf) -> PathBuf {
    if fs::symlink_metadata(&key).is_ok_and(|file| file.is_file() && file.mode() & 0o077 != 0) {
        // If this fails, loading the key reports its mode.
        let _ = fs::set_permissions(&key, Permissions::from_mode(0o600));
    }
    key
}

/// Rewrites the record in `dir`, if there is one, so that its version shows a restore.
pub(crate) fn mark_as_restoring(dir: &Path) -> io::Result<()> {
    match fs::read(dir.join(RECORD)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        text => write_json(dir, RECORD, &serde_json::from_slice::<Record>(&text?)?),
    }
}

pub(crate) fn write_json(dir: &Path, name: &str, record: &impl Serialize) -> io::Result<()> {
    let is_restoring = name == RECORD && fs::exists(dir.join(RESTORE_PLAN))?;
    let version = if is_restoring { RESTORING_VERSION } else { VERSION };
    write_atomically(
        dir,
        name,
        &serde_json::to_vec_pretty(&Versioned { version, contents: record })?,
    )
}

fn write_atomically(dir: &Path, name: &str, contents: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    let temporary = path.with_extension("tmp");
    atomic::write_atomically(
        &path,
        &temporary,
        &[contents],
        Access::Private,
        Fsync::FileAndDirectory,
    )
}

/// Creates a directory and its missing parents, each durably.
pub(crate) fn create_durably(dir: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    /// The parent of a volume may be inaccessible or read-only.
    const REFUSALS: [ErrorKind; 4] =
        [InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported];

    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let sync_parent = || sync_dir(parent.unwrap_or(Path::new(".")));
    if fs::is_present(dir) {
        // Its creator may have been killed before the fsync, or may not have got there yet.
        return match sync_parent() {
            Err(error) if REFUSALS.contains(&error.kind()) => Ok(()),
            synced => synced,
        };
    }

    parent.map_or(Ok(()), create_durably)?;
    match private::create_dir(dir) {
        // Another node created a common parent.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && fs::is_dir(dir) => {}
        created => created?,
    }
    sync_parent()
}
