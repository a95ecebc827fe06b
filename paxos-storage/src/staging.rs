//! Fills a new directory under a temporary name, so that an interrupted attempt is never used.
//!
//! A missing directory `D` is staged in `.D.unfinished` beside it and renamed. An existing, empty
//! one may be a mount point, so it is staged in `D/.unfinished`. That is renamed to `D/.finished`
//! when it is complete, and its entries are then moved up.
//!
//! # Invariants
//!
//! - Entries that were there before are never replaced.
//! - The staging directory is locked while in use. An unlocked one is a leftover and is removed.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use paxos_env::fs::{self, File, TryLockError, sync_dir};

use crate::private::{self, parent_of};
use crate::wal::LOST_AND_FOUND;

const UNFINISHED: &str = ".unfinished";
const FINISHED: &str = ".finished";

/// A directory under construction, such as a replica's key, configuration and restored log.
///
/// Write below [`StagedDir::path`], fsync the files, then call [`StagedDir::commit`]. Dropping it
/// instead removes what was written. Modes and owners are those of [`crate::private`].
#[derive(Debug)]
pub struct StagedDir {
    target: PathBuf,
    staging: PathBuf,
    /// Whether the staging directory is inside the target.
    inside: bool,
    lock: File,
}

impl StagedDir {
    /// Returns whether `dir` is missing, empty but for `lost+found`, or left over from an
    /// interrupted attempt.
    pub fn is_vacant(dir: &Path) -> io::Result<bool> {
        if fs::symlink_metadata(dir).is_err() || fs::is_dir(dir.join(FINISHED)) {
            return Ok(true);
        }
        if !fs::is_dir(dir) {
            return Ok(false);
        }
        Ok(names(dir)?.iter().all(|name| name == LOST_AND_FOUND || name == UNFINISHED))
    }

    /// Starts to fill `dir`, whose parent must exist.
    ///
    /// Fails with [`ErrorKind::AlreadyExists`] if `dir` is not vacant, and with
    /// [`ErrorKind::ResourceBusy`] while another process fills it. An attempt that was interrupted
    /// during its commit is completed first, after which `dir` is not vacant.
    pub fn begin(dir: &Path) -> io::Result<Self> {
        let finished = dir.join(FINISHED);
        if fs::is_dir(&finished) {
            let _lock = lock(&finished)?;
            move_up(&finished, dir)?;
        }

        check_vacant(dir)?;
        let inside = fs::is_dir(dir);
        let staging = if inside { dir.join(UNFINISHED) } else { sibling(dir)? };
        if fs::symlink_metadata(&staging).is_ok() {
            let _lock = lock(&staging)?;
            fs::remove_dir_all(&staging)?;
        }

        private::create_dir(&staging)?;
        let staged = Self { target: dir.to_owned(), lock: lock(&staging)?, staging, inside };
        // Another process may have committed since the first check.
        if fs::is_present(&finished) {
            return Err(busy());
        }

        check_vacant(dir)?;
        Ok(staged)
    }

    /// Returns the directory to write into.
    pub fn path(&self) -> &Path {
        &self.staging
    }

    /// Moves the contents into place, durably.
    pub fn commit(self) -> io::Result<()> {
        self.lock.sync_all()?;
        if !self.inside {
            fs::rename(&self.staging, &self.target)?;
            return sync_dir(parent_of(&self.target));
        }

        let finished = self.target.join(FINISHED);
        fs::rename(&self.staging, &finished)?;
        sync_dir(&self.target)?;
        move_up(&finished, &self.target)
    }
}

impl Drop for StagedDir {
    fn drop(&mut self) {
        if is_same(&self.lock, &self.staging) {
            // The next attempt removes whatever remains.
            let _ = fs::remove_dir_all(&self.staging);
        }
    }
}

fn check_vacant(dir: &Path) -> io::Result<()> {
    if StagedDir::is_vacant(dir)? {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::AlreadyExists, "it exists already and is not an empty directory"))
}

fn sibling(dir: &Path) -> io::Result<PathBuf> {
    let mut name = OsString::from(".");
    name.push(dir.file_name().ok_or(ErrorKind::NotFound)?);
    name.push(UNFINISHED);
    Ok(dir.with_file_name(name))
}

fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn move_up(finished: &Path, dir: &Path) -> io::Result<()> {
    for name in names(finished)? {
        let to = dir.join(&name);
        if fs::symlink_metadata(&to).is_ok() {
            return Err(io::Error::other(format!("{} is in the way: move it", to.display())));
        }
        fs::rename(finished.join(name), to)?;
    }

    sync_dir(dir)?;
    fs::remove_dir(finished)?;
    sync_dir(dir)
}

fn lock(staging: &Path) -> io::Result<File> {
    let file = File::open_no_follow(staging).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open {}: {error}", staging.display()))
    })?;
    // A file system without locks cannot tell, and is given the benefit of the doubt.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !is_same(&file, staging) {
        return Err(busy());
    }
    Ok(file)
}

fn busy() -> io::Error {
    io::Error::new(ErrorKind::ResourceBusy, "another process is creating it")
}

fn is_same(file: &File, path: &Path) -> bool {
    let id = |found: fs::Metadata| (found.dev(), found.ino());
    file.metadata().is_ok_and(|open| fs::symlink_metadata(path).map(id).ok() == Some(id(open)))
}
