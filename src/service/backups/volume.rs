//! Refuses a destination directory that no longer holds its backups. Blocks on the disk.

use std::path::{Path, PathBuf};

use paxos_core::ids::ClusterId;
use paxos_env::fs;
use serde::{Deserialize, Serialize};

use crate::service::directory::write_json;

/// The file, beside a replica's log, that identifies the directory in which it last saw backups.
const RECORD: &str = "backup-directory.json";

#[derive(Deserialize, Eq, PartialEq, Serialize)]
struct Identity {
    path: PathBuf,
    device: u64,
    inode: u64,
    /// The cluster's folder in it.
    folder: String,
}

/// Fails if `dir` has held backups, and is now missing, or another directory without them.
///
/// So a directory may be emptied, or moved with its contents, and devices may be renumbered.
pub(super) fn check_unchanged(dir: &Path, cluster: ClusterId, home: &Path) -> Result<(), String> {
    let text = fs::read(home.join(RECORD)).unwrap_or_default();
    let recorded = serde_json::from_slice::<Identity>(&text).ok().filter(|known| known.path == dir);
    let current = fs::metadata(dir).ok().map(|found| Identity {
        path: dir.to_owned(),
        device: found.dev(),
        inode: found.ino(),
        folder: cluster.to_string(),
    });
    if current == recorded {
        return Ok(());
    }

    let folder = dir.join(cluster.to_string());
    if let Some(current) = current.filter(|_| fs::is_dir(&folder)) {
        // A full disk must not stop backups. The next check tries again.
        if let Err(error) = write_json(home, RECORD, &current) {
            tracing::debug!(%error, "cannot record the directory of the backups");
        }
        return Ok(());
    }

    // After a recovery, the recorded folder is the earlier cluster's.
    if recorded.is_none_or(|recorded| fs::is_dir(dir.join(recorded.folder))) {
        return Ok(());
    }
    Err(format!(
        "{} is no longer the directory that held the backups: mount its volume. To start anew \
         there, create {} as the node's user",
        dir.display(),
        folder.display()
    ))
}
