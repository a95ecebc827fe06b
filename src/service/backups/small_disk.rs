//! Restores a backup onto a disk that has no room for an image beside the state.

use std::io;
use std::path::{Path, PathBuf};

use paxos_env::fs;

use super::layout::{RESTORE_DIR, group_file};
use super::text;
use crate::base::blocking::spawn_blocking;
use crate::low_level::node::NodeIdentity;
use crate::operations::backup::BackupError;
use crate::operations::backup::bootstrap::Bootstrapper;
use crate::operations::backup::parts::{self, PARTS};
use crate::operations::backup::state_files::{mark_as_managed, replica_dir};
use crate::operations::backup_store::{Manifest, StoredBackup};
use crate::service::directory::create_durably;

/// A disk with this many times the backup's size holds its images and the states made from them.
const AMPLE_COPIES: u64 = 3;

/// Returns whether the states on disk must be restored without an image. `downloaded` holds the files
/// of an earlier attempt. Fails if the backup does not fit at all. Blocks on the disk.
pub(super) fn is_small(home: &Path, downloaded: &Path, manifest: &Manifest) -> io::Result<bool> {
    let Ok(space) = fs::space(home) else { return Ok(false) };
    let free = space.free_bytes.saturating_add(parts::bytes_in(downloaded));
    let total = manifest.bytes();

    if free < total {
        let cause =
            format!("the backup has {total} bytes, but only {free} are free; enlarge the volume");
        return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
    }
    Ok(!manifest.on_disk.is_empty() && free / AMPLE_COPIES < total)
}

fn parts_dir(home: &Path, file: &str) -> PathBuf {
    home.join(RESTORE_DIR).join("parts").join(file)
}

async fn off_runtime(
    dir: &Path,
    work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
) -> Result<(), String> {
    let owned = dir.to_owned();
    let done = spawn_blocking(move || work(&owned)).await.map_err(text)?;
    done.map_err(|error| format!("cannot write in {}: {error}", dir.display()))
}

/// Fetches and verifies each file, and stores it durably in parts.
pub(super) async fn download(backup: &StoredBackup, home: &Path) -> Result<(), String> {
    for file in &backup.manifest().files {
        let dir = parts_dir(home, &file.name);
        off_runtime(&dir, create_durably).await?;

        let mut download = backup.read(&file.name).await.map_err(text)?;
        let mut number = 0;
        while let Some(bytes) = download.next().await.map_err(text)? {
            off_runtime(&dir, move |dir| parts::write_part(dir, number, &bytes)).await?;
            number += 1;
        }
        off_runtime(&dir, |dir| fs::sync_dir(dir)).await?;
    }
    Ok(())
}

/// Bootstraps a replica from its downloaded parts. Those of a state on disk move to its directory,
/// where its first start finds them. Blocks on the disk.
pub(super) fn move_group(
    home: &Path,
    manifest: &Manifest,
    owner: NodeIdentity,
    sink: &mut Bootstrapper<'_>,
) -> Result<(), BackupError> {
    let source = parts_dir(home, &group_file(owner.group));
    if !manifest.on_disk.contains(&owner.group) {
        return parts::move_all(&source, sink);
    }
    if !parts::copy_without_state(&source, sink)? {
        return Ok(());
    }

    let dir = replica_dir(home, owner);
    let moved = create_durably(&dir)
        .and_then(|()| mark_as_managed(&dir))
        .and_then(|()| fs::rename(&source, dir.join(PARTS)))
        .and_then(|()| fs::sync_dir(&dir))
        .and_then(|()| fs::sync_dir(source.parent().unwrap_or(home)));
    let what = format!("cannot move the backup to {}", dir.display());
    moved.map_err(|source| BackupError::Io { what, source })
}
