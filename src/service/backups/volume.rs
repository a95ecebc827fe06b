//! Refuses a destination directory that is not where the operator thinks. Blocks on the disk.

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

/// Fails if Linux shows that files in `dir` would not be where others look for them.
pub(super) fn check_mounts(dir: &Path) -> Result<(), String> {
    let Ok(mounts) = fs::read_to_string("/proc/self/mountinfo") else { return Ok(()) };
    let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
    let resolved = dir.ancestors().find_map(|existing| {
        Some(fs::canonicalize(existing).ok()?.join(dir.strip_prefix(existing).ok()?))
    });
    check_tables(resolved.as_deref().unwrap_or(dir), &mounts, &fstab)
}

fn check_tables(dir: &Path, mounts: &str, fstab: &str) -> Result<(), String> {
    let Some((mounted, line)) = innermost(dir, mounts, 4) else { return Ok(()) };
    if line.contains("/systemd-private-") {
        return Err(format!(
            "{} is private to the service, and is deleted when that stops: choose another directory",
            mounted.display()
        ));
    }

    match innermost(dir, fstab, 1) {
        Some((listed, _)) if !mounted.starts_with(&listed) => {
            Err(format!("{} is in /etc/fstab, but is not mounted: mount it", listed.display()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the longest mount point above `dir` in a column of a table, and its line.
fn innermost<'a>(dir: &Path, table: &'a str, column: usize) -> Option<(PathBuf, &'a str)> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = lines.filter_map(|line| {
        let point = PathBuf::from(line.split_whitespace().nth(column)?.replace("\\040", " "));
        dir.starts_with(&point).then_some((point, line))
    });
    points.max_by_key(|(point, _)| point.components().count())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn unmounted_volumes_and_private_directories_are_refused() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/a rw\n\
                      2 1 8:2 / /mnt/up rw - ext4 /dev/b rw\n\
                      3 1 8:1 /tmp/systemd-private-1-kv.service-x/tmp /tmp rw - ext4 /dev/a rw";
        let fstab = "/dev/a / ext4\n/dev/b /mnt/up/ ext4\nnas:/b /mnt/my\\040nas nfs\n#c /old xfs";
        let check = |dir| check_tables(Path::new(dir), mounts, fstab);

        for dir in ["/srv/bank", "/mnt/up/bank", "/old/bank", "/tmpfiles"] {
            assert_eq!(check(dir), Ok(()));
        }
        assert!(check("/mnt/my nas/bank").unwrap_err().contains("not mounted"));
        assert!(check("/tmp/bank").unwrap_err().contains("private"));
    }
}
