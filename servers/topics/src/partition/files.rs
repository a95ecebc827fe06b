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
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use paxos::StateDir;

use super::disk::Disk;

const EXTENSION: &str = "segment";
const EIO: i32 = 5;

/// Returns the error for stored bytes that are not those that were written.
pub(super) fn damage(path: &Path, cause: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{} is damaged: {cause}", path.display()))
}

/// Returns whether an error means that a file is missing or short, or that its device has failed.
pub(super) fn is_loss(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(EIO)
}

#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: StateDir,
    pub(super) disk: Arc<Disk>,
    /// The contents of the manifest's file. Locked while that is replaced.
    pub(super) manifest: Mutex<Vec<u8>>,
    is_closed: AtomicBool,
    /// Held for reading by each running change.
    changes: RwLock<()>,
}

impl Directory {
    pub(super) fn new(path: StateDir, disk: Arc<Disk>) -> Arc<Self> {
        Arc::new(Self {
            path,
            disk,
            manifest: Mutex::default(),
            is_closed: AtomicBool::new(false),
            changes: RwLock::new(()),
        })
    }

    /// Runs a job that changes files, unless the directory is closed. Calls must not nest.
    pub(super) fn change<T>(&self, job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _running = self.changes.read();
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

    /// Reports a failed write. After damage, the library replaces all files from a peer.
    pub(super) fn report(&self, error: &io::Error) {
        if !self.is_closed() {
            self.path.report(error);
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

/// What is known of a segment that awaits its repair.
#[derive(Clone, Debug, Default)]
pub(super) struct Damage {
    pub(super) cause: String,
    /// How often the file was found deleted. Each time, the repair starts again.
    pub(super) deletions: u64,
    /// The length that the repair must cover, which includes an append that was running.
    length: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Open {
    Existing,
    ExistingOrNew,
    Empty,
}

/// An append-only file, which is open only while the descriptor cache has room for it.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    directory: Arc<Directory>,
    /// Identifies it within the process.
    pub(super) key: u64,
    damage: Mutex<Option<Damage>>,
    /// The end of the last append that has begun.
    length: AtomicU64,
    synced_bytes: AtomicU64,
    is_obsolete: AtomicBool,
}

impl SegmentFile {
    /// Names a file, without touching the disk.
    pub(super) fn new(directory: &Arc<Directory>, generation: u64, base_offset: i64) -> Arc<Self> {
        Arc::new(Self {
            path: directory.path.join(format!("{generation}-{base_offset:020}.{EXTENSION}")),
            directory: Arc::clone(directory),
            key: directory.disk.new_key(),
            damage: Mutex::default(),
            length: AtomicU64::new(0),
            synced_bytes: AtomicU64::new(0),
            is_obsolete: AtomicBool::new(false),
        })
    }

    fn descriptor(&self, mode: Open) -> io::Result<Arc<File>> {
        let mut options = File::options();
        options.read(true).write(true).create(mode != Open::Existing).truncate(mode == Open::Empty);
        self.directory.disk.descriptor(self.key, || options.open(&self.path))
    }

    /// Opens the file, or an empty one in place of a deleted one, so that appends continue during
    /// the repair.
    fn open_for_writing(&self) -> io::Result<Arc<File>> {
        let file = match self.descriptor(Open::Existing) {
            Err(error) if error.kind() == ErrorKind::NotFound && !self.directory.is_closed() => {
                self.report_deleted();
                self.descriptor(Open::ExistingOrNew)
            }
            file => file,
        };
        file.map_err(|error| self.describe(&error))
    }

    /// Makes the next access open the file by its name.
    pub(super) fn close(&self) {
        self.directory.disk.close(self.key);
    }

    /// Adds the path to an error. A missing or short file and a failed device count as damage.
    fn describe(&self, error: &io::Error) -> io::Error {
        if is_loss(error) {
            return damage(&self.path, error);
        }
        io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
    }

    pub(super) fn damage(&self) -> Option<Damage> {
        self.damage.lock().clone()
    }

    /// Has damage repaired. A read that failed for another reason, such as a lack of descriptors, can
    /// be tried again.
    pub(super) fn report_read(&self, error: &io::Error) {
        if error.kind() == ErrorKind::InvalidData {
            self.mark_damaged(error, 0);
        } else {
            tracing::warn!(%error, "cannot read records");
        }
    }

    pub(super) fn report_deleted(&self) {
        self.close();
        self.mark_damaged(&damage(&self.path, "it was deleted"), 1);
    }

    fn mark_damaged(&self, cause: &io::Error, deletions: u64) {
        let mut known = self.damage.lock();
        if known.is_none() {
            self.directory.path.request_repair();
        } else if deletions == 0 {
            return;
        }

        let known = known.get_or_insert_default();
        known.cause = cause.to_string();
        known.deletions += deletions;
        known.length = self.length.load(Ordering::SeqCst);
    }

    /// Waits until the library has tried to repair the file.
    pub(super) async fn await_repair(&self) {
        self.directory.path.repair().await;
    }

    /// Writes bytes again where they once were.
    pub(super) fn overwrite(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let file = if position == 0 {
            self.descriptor(Open::ExistingOrNew)
        } else {
            self.open_for_writing()
        };
        let written = file.and_then(|file| file.write_all_at(bytes, position));
        written.map_err(|error| self.describe(&error))
    }

    /// Makes a repair of the first `length` bytes durable, and forgets the damage if that was all.
    pub(super) fn finish_repair(&self, length: u64, deletions: u64) -> io::Result<()> {
        // A failed fsync may have lost appends too, and the next one would not say so.
        let synced = self.open_for_writing()?.sync_data();
        synced.inspect_err(|error| self.directory.report(&self.describe(error)))?;
        self.directory.sync()?;

        let is_covered =
            |known: &mut Damage| known.length <= length && known.deletions == deletions;
        let repaired = self.damage.lock().take_if(is_covered);
        repaired.map(drop).ok_or_else(|| io::Error::other("the file changed during its repair"))
    }

    /// Cuts the file to the length that the durable manifest gives it. A shorter one needs repair.
    pub(super) fn recover(&self, length: u64) -> io::Result<()> {
        let found = match fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            metadata => metadata.map_err(|error| self.describe(&error))?.len(),
        };

        self.length.store(length, Ordering::SeqCst);
        if let Some(known) = self.damage.lock().as_mut() {
            known.length = length;
        }
        if found < length {
            self.report_read(&damage(&self.path, format_args!("it has {found} of {length} bytes")));
        }
        if found > length {
            self.open_for_writing()?.set_len(length)?;
        }

        self.directory.path.require(&self.path);
        self.synced_bytes.store(length, Ordering::Relaxed);
        Ok(())
    }

    /// Writes at the end of the file, which is at `position`. Position 0 creates the file.
    pub(super) fn append(&self, position: u64, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        self.length.store(position + bytes as u64, Ordering::SeqCst);
        if position == 0 {
            self.descriptor(Open::Empty).map_err(|error| self.describe(&error))?;
            self.directory.path.require(&self.path);
        }

        // There is one writer, and neither readers nor repairs use the cursor.
        let mut file = self.open_for_writing()?;
        file.seek(SeekFrom::Start(position))?;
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
        let bytes = self.read_up_to(position, length)?;
        if bytes.len() < length {
            return Err(damage(&self.path, "it is truncated"));
        }
        Ok(bytes)
    }

    /// Reads fewer than `length` bytes only if the file ends.
    pub(super) fn read_up_to(&self, position: u64, length: usize) -> io::Result<Vec<u8>> {
        let file = self.descriptor(Open::Existing).map_err(|error| self.describe(&error))?;
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < bytes.len() {
            match file.read_at(&mut bytes[filled..], position + filled as u64) {
                Ok(0) => bytes.truncate(filled),
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.describe(&error)),
            }
        }
        Ok(bytes)
    }

    pub(super) fn synced_bytes(&self) -> u64 {
        self.synced_bytes.load(Ordering::Relaxed)
    }

    /// Makes the first `length` bytes durable.
    pub(super) fn sync(&self, length: u64) -> io::Result<()> {
        if self.synced_bytes() < length {
            self.open_for_writing()?.sync_data().map_err(|error| self.describe(&error))?;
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
        self.close();

        // The next start deletes whatever is left behind.
        if *self.is_obsolete.get_mut()
            && !self.directory.is_closed()
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete a segment");
        }
    }
}
