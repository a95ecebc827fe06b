//! A replica's directory, and the lifetime of the segment files in it.
//!
//! # Invariants
//!
//! - A file is deleted only after a durable manifest has omitted it and its last reader is gone.
//! - Nothing is written after the state machine was dropped, so another can open the directory.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use paxos::StateDir;

use super::disk::Disk;

const EXTENSION: &str = "segment";
const EIO: i32 = 5;

/// Returns the error for stored bytes that are not those that were written.
pub(super) fn damage(path: &Path, cause: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{} is damaged: {cause}", path.display()))
}

#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: StateDir,
    pub(super) disk: Arc<Disk>,
    is_closed: AtomicBool,
    /// Held for reading by each running change.
    changes: RwLock<()>,
}

impl Directory {
    pub(super) fn new(path: StateDir, disk: Arc<Disk>) -> Arc<Self> {
        Arc::new(Self { path, disk, is_closed: AtomicBool::new(false), changes: RwLock::new(()) })
    }

    /// Runs a job that changes files, unless the directory is closed. Calls must not nest.
    pub(super) fn change<T>(&self, job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _running = self.changes.read().unwrap_or_else(PoisonError::into_inner);
        if self.is_closed() {
            return Err(io::Error::other("the replica has stopped"));
        }
        job()
    }

    /// Refuses further changes, and waits for the running ones.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.changes.write());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Stops the replica. After damage, the library rebuilds it from its peers.
    pub(super) fn report(&self, error: &io::Error) {
        if !self.is_closed() {
            self.path.report(error);
        }
    }

    /// Reports damage. A read that failed for another reason, such as a lack of descriptors, can be
    /// tried again.
    pub(super) fn report_read(&self, error: &io::Error) {
        if error.kind() == ErrorKind::InvalidData {
            self.report(error);
        } else {
            tracing::warn!(%error, "cannot read records");
        }
    }

    /// Makes the names of the files durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    pub(super) fn segment_paths(&self) -> io::Result<Vec<PathBuf>> {
        let paths = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.path()));
        let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        Ok(paths)
    }
}

/// An append-only file, which is open only while the descriptor cache has room for it.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    directory: Arc<Directory>,
    cache_key: u64,
    synced_bytes: AtomicU64,
    is_obsolete: AtomicBool,
}

impl SegmentFile {
    /// Names a file, without touching the disk.
    pub(super) fn new(directory: &Arc<Directory>, generation: u64, base_offset: i64) -> Arc<Self> {
        Arc::new(Self {
            path: directory.path.join(format!("{generation}-{base_offset:020}.{EXTENSION}")),
            directory: Arc::clone(directory),
            cache_key: directory.disk.new_key(),
            synced_bytes: AtomicU64::new(0),
            is_obsolete: AtomicBool::new(false),
        })
    }

    fn descriptor(&self, is_new: bool) -> io::Result<Arc<File>> {
        let mut options = File::options();
        options.read(true).write(true).create(is_new).truncate(is_new);
        let file = self.directory.disk.descriptor(self.cache_key, || options.open(&self.path));
        file.map_err(|error| self.describe(&error))
    }

    /// Adds the path to an error. A missing or short file and a failed device count as damage.
    fn describe(&self, error: &io::Error) -> io::Error {
        if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
            || error.raw_os_error() == Some(EIO)
        {
            return damage(&self.path, error);
        }
        io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
    }

    /// Cuts the file to the length that the durable manifest gives it.
    pub(super) fn recover(&self, length: u64) -> io::Result<()> {
        let found = fs::metadata(&self.path).map_err(|error| self.describe(&error))?.len();
        if found < length {
            return Err(damage(&self.path, format_args!("it has {found} of {length} bytes")));
        }
        if found > length {
            self.descriptor(false)?.set_len(length)?;
        }

        self.directory.path.require(&self.path);
        self.synced_bytes.store(length, Ordering::Relaxed);
        Ok(())
    }

    /// Writes at the end of the file, which is at `position`. Position 0 creates the file.
    pub(super) fn append(&self, position: u64, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        // There is one writer, and readers do not use the cursor.
        let mut file = self.descriptor(position == 0)?;
        file.seek(SeekFrom::Start(position))?;
        if position == 0 {
            self.directory.path.require(&self.path);
        }

        while !parts.is_empty() {
            match file.write_vectored(parts) {
                Ok(0) => return Err(self.describe(&ErrorKind::WriteZero.into())),
                Ok(written) => IoSlice::advance_slices(&mut parts, written),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.describe(&error)),
            }
        }
        Ok(())
    }

    pub(super) fn read(&self, position: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let outcome = self.descriptor(false)?.read_exact_at(&mut bytes, position);
        outcome.map(|()| bytes).map_err(|error| self.describe(&error))
    }

    pub(super) fn synced_bytes(&self) -> u64 {
        self.synced_bytes.load(Ordering::Relaxed)
    }

    /// Makes the first `length` bytes durable.
    pub(super) fn sync(&self, length: u64) -> io::Result<()> {
        if self.synced_bytes() < length {
            self.descriptor(false)?.sync_data().map_err(|error| self.describe(&error))?;
            self.synced_bytes.store(length, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Has the file deleted when its last handle is dropped.
    pub(super) fn mark_obsolete(&self) {
        self.directory.path.release(&self.path);
        self.is_obsolete.store(true, Ordering::Relaxed);
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        self.directory.disk.close(self.cache_key);

        // The next start deletes whatever is left behind.
        if *self.is_obsolete.get_mut()
            && !self.directory.is_closed()
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete a segment");
        }
    }
}
