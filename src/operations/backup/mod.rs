//! Backups, and bootstrapping a new cluster from a backup or from a surviving replica.
//!
//! [`crate::Node::export`] backs up a running node, and `export_stopped` a stopped replica's
//! directory. [`Backup`] restores either kind. `survey` starts the recovery from a lost majority.
//! protocol.md §17 explains why bootstrapping is safe, and docs/formats/backup.md describes the
//! file.
//!
//! # Invariants
//!
//! - A backup is accepted only if the whole file is intact.
//! - A new cluster always has a new id.
//! - Existing files are never overwritten.

pub(crate) mod bootstrap;
#[cfg(feature = "wal")]
pub(crate) mod checksums;
pub(crate) mod error;
pub(crate) mod file;
#[cfg(feature = "wal")]
mod in_place;
mod info;
pub(crate) mod live;
#[cfg(feature = "service")]
pub(crate) mod online;
#[cfg(feature = "service")]
pub(crate) mod parts;
mod progress;
#[cfg(feature = "wal")]
pub(crate) mod recover;
pub(crate) mod sink;
#[cfg(feature = "wal")]
pub(crate) mod state_damage;
#[cfg(feature = "wal")]
pub(crate) mod state_files;
#[cfg(feature = "wal")]
pub(crate) mod stopped;
#[cfg(test)]
mod tests;

use std::io::BufReader;
use std::path::{Path, PathBuf};

use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::Storage;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_env::fs::File;

use crate::operations::backup::error::failed;
use crate::operations::backup::info::PIECE_BYTES;
use crate::operations::backup::sink::Sink;

pub use bootstrap::Founded;
pub use error::BackupError;
pub use file::{MAGIC, receive};
pub use info::{BackupInfo, BackupOrigin, BackupSource};
pub use progress::Progress;
#[cfg(feature = "wal")]
pub use recover::{Recovery, RecoveryError, Survey, SurveyFacts, survey};
#[cfg(feature = "wal")]
pub use stopped::{StoppedLog, export_stopped, export_stopped_group};

/// A verified backup file, from which a new cluster can be bootstrapped.
///
/// ```no_run
/// # #[cfg(feature = "wal")] fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use paxos::low_level::node::Format;
/// use paxos::operations::backup::Backup;
/// use paxos::storage::{Wal, WalOptions};
/// use paxos::types::cluster::{ClusterId, GroupId, Membership, ReplicaId};
///
/// let backup = Backup::open("monday.backup")?;
/// // Use a new random id, the same for every member.
/// let cluster = ClusterId::new(0x7a31_08f2_55c9_4d10_9be6_04aa_c3d7_e182);
/// let membership = Membership::voters_only([1, 2, 3].map(ReplicaId::new))?;
/// for number in 1..=3 {
///     let (group, replica) = (GroupId::default(), ReplicaId::new(number));
///     let format = Format { cluster, group, replica, membership: membership.clone() };
///     let dir = format!("new/{number}");
///     let mut wal = Wal::format(&dir, &format, WalOptions::default())?;
///     // If this fails, discard the directory.
///     let founded = backup.found(&mut wal)?;
///     println!("{dir} begins after {}", founded.last);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    info: BackupInfo,
    application: Option<String>,
    /// The addresses of the voters in its snapshot.
    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "for a service's restore"))]
    pub(crate) addresses: Vec<String>,
}

impl Backup {
    /// Reads and verifies the whole file. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable, damaged, or of another format version.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, BackupError> {
        #[derive(Default)]
        struct Names {
            application: Option<String>,
            addresses: Vec<String>,
        }
        impl Sink for Names {
            fn application(&mut self, name: &str) {
                self.application = Some(name.to_owned());
            }
            fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
                let voters =
                    meta.governs.last().into_iter().flat_map(|last| last.membership.voters());
                self.addresses = voters.flat_map(|voter| voter.addresses.clone()).collect();
                Ok(())
            }
            fn image(&mut self, _: &[u8]) -> Result<(), BackupError> {
                Ok(())
            }
            fn image_end(&mut self) -> Result<(), BackupError> {
                Ok(())
            }
            fn value(&mut self, _: Slot, _: Value) -> Result<(), BackupError> {
                Ok(())
            }
        }

        let path = path.as_ref();
        let mut names = Names::default();
        let info = Self::read_into(path, &mut names)?;
        let Names { application, addresses } = names;
        Ok(Self { path: path.to_owned(), info, application, addresses })
    }

    /// Returns the setting `application` of the node that was backed up, if it had one.
    pub fn application(&self) -> Option<&str> {
        self.application.as_deref()
    }

    /// Checks that the backup may be one of the main group of the application `expected`.
    ///
    /// # Errors
    ///
    /// Fails if it names another application, or holds another group.
    pub fn check_application(&self, expected: &str) -> Result<(), BackupError> {
        let group = self.info.origin.group;
        let found = match self.application() {
            Some(name) if name != expected => format!("the application {name:?}"),
            _ if group != GroupId::default() => format!("{group} of a cluster of many groups"),
            _ => return Ok(()),
        };
        Err(BackupError::OtherApplication { found, expected: expected.to_owned() })
    }

    /// Returns a summary of the backup's contents.
    pub fn info(&self) -> &BackupInfo {
        &self.info
    }

    /// Restores the backup into freshly formatted storage. Blocks on disk I/O.
    ///
    /// Every member of the new cluster must be restored from the same backup (rule B2). This call
    /// uses up one incarnation of the storage, so drop it and reopen the directory to start the
    /// node.
    ///
    /// # Errors
    ///
    /// Fails if the storage has been used or has the old cluster's id, if the file has changed, or
    /// on an I/O error. Discard the directory after an error or a crash. To make that automatic,
    /// format it in a `storage::StagedDir` and commit it at the end, as `kv init` does.
    pub fn found(&self, storage: &mut impl Storage) -> Result<Founded, BackupError> {
        bootstrap::found(storage, self.info.origin.cluster, |sink| self.copy_to(sink))
    }

    pub(crate) fn copy_to(&self, sink: &mut impl Sink) -> Result<(), BackupError> {
        if Self::read_into(&self.path, sink)? == self.info {
            return Ok(());
        }
        let what = format!("{} has changed since it was opened", self.path.display());
        Err(BackupError::Damaged { what })
    }

    fn read_into(path: &Path, sink: &mut impl Sink) -> Result<BackupInfo, BackupError> {
        let opened = File::open(path).map_err(failed("cannot open", path))?;
        file::read(path, BufReader::with_capacity(PIECE_BYTES, opened), sink)
    }
}
