//! Replaces the log inside a directory that cannot be renamed, such as a mount point.
//!
//! The new log is built in `DIR/.recovering`. Then:
//!
//! 1. The old log moves to `DIR/of-cluster-ID.partial`, META first.
//! 2. That directory is renamed to `DIR/of-cluster-ID`.
//! 3. The new log moves up into `DIR`, META last.
//!
//! # Invariants
//!
//! - `DIR` has no META while it holds an incomplete log, so no replica can start on it. It is not
//!   empty either, so it cannot be formatted.
//! - Every move is durable before the next, and [`finish`] can resume after any of them.

use std::io;
use std::path::{Path, PathBuf};

use paxos_core::ids::ClusterId;
use paxos_env::fs;
use paxos_storage::private;

use crate::operations::backup::error::{BackupError, failed};

const META: &str = "META";
/// The entries of a log besides META and the lock file, which stays.
const CONTENTS: [&str; 3] = ["META.tmp", "wal", "snapshots"];
pub(super) const KEPT_PREFIX: &str = "of-cluster-";
const PARTIAL: &str = "partial";

/// Returns the directory in which the new log is built.
pub(super) fn staging(dir: &Path) -> PathBuf {
    dir.join(".recovering")
}

/// Returns the directory in which the old log is kept.
pub(super) fn kept(dir: &Path, old: ClusterId) -> PathBuf {
    dir.join(format!("{KEPT_PREFIX}{old}"))
}

/// Returns whether a replacement was interrupted.
pub(super) fn is_unfinished(dir: &Path) -> bool {
    !fs::is_present(dir.join(META)) && fs::is_present(staging(dir).join(META))
}

/// Returns whether [`staging`] holds any part of a log. A crash just after a replacement leaves it
/// without one.
#[cfg(feature = "service")]
pub(super) fn has_staged_log(dir: &Path) -> bool {
    CONTENTS.iter().chain(&[META]).any(|name| fs::is_present(staging(dir).join(name)))
}

/// Fails if part of the log is itself a mount point, which would stop the replacement halfway.
pub(super) fn check_movable(dir: &Path) -> Result<(), BackupError> {
    let device = fs::metadata(dir).map_err(failed("cannot inspect", dir))?.dev();
    for path in CONTENTS.map(|name| dir.join(name)) {
        if fs::symlink_metadata(&path).is_ok_and(|entry| entry.dev() != device) {
            let why = "a file system is mounted on it: copy the directory to one file system first";
            return Err(failed("cannot move", &path)(io::Error::other(why)));
        }
    }
    Ok(())
}

/// Replaces the log of the locked `dir` by the complete one in [`staging`].
pub(super) fn replace(dir: &Path, kept: &Path) -> Result<(), BackupError> {
    let partial = kept.with_extension(PARTIAL);
    if !fs::symlink_metadata(&partial).is_ok_and(|entry| entry.is_dir()) {
        private::create_dir(&partial).map_err(failed("cannot create", &partial))?;
    }
    sync_dir(dir)?;
    move_entry(META, dir, &partial)?;
    finish(dir)
}

/// Completes a replacement in the locked `dir` after the old META has moved.
pub(super) fn finish(dir: &Path) -> Result<(), BackupError> {
    if let Some(partial) = find_partial(dir).map_err(failed("cannot list", dir))? {
        CONTENTS.iter().try_for_each(|name| move_entry(name, dir, &partial))?;
        fs::rename(&partial, partial.with_extension(""))
            .map_err(failed("cannot rename", &partial))?;
    }

    sync_dir(dir)?;
    let staging = staging(dir);
    CONTENTS.iter().chain(&[META]).try_for_each(|name| move_entry(name, &staging, dir))?;
    fs::remove_dir_all(&staging).map_err(failed("cannot remove", &staging))
}

fn find_partial(dir: &Path) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(KEPT_PREFIX)
            && path.extension().is_some_and(|extension| extension == PARTIAL)
            && entry.file_type()?.is_dir()
            && fs::is_present(path.join(META))
        {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Moves an entry durably, unless it has moved already or never existed.
fn move_entry(name: &str, from: &Path, to: &Path) -> Result<(), BackupError> {
    let source = from.join(name);
    match fs::rename(&source, to.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        moved => moved.map_err(failed("cannot move", &source))?,
    }
    sync_dir(to)?;
    sync_dir(from)
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), BackupError> {
    fs::sync_dir(dir).map_err(failed("cannot fsync", dir))
}
