//! The file system interface that the log uses, with explicit durability.
//!
//! [`RealFs`] implements [`FileSystem`] on the operating system's files, and [`ReadOnlyFs`] does so
//! for inspection tools. The contract follows what POSIX, ext4 and XFS guarantee for `fdatasync`
//! and for directories.
//!
//! # Invariants
//!
//! - A file's contents and size are durable only after [`LogFile::sync_data`] succeeds.
//! - A directory entry is durable only after [`FileSystem::sync_dir`] succeeds.

mod open;

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use paxos_env::fs::{self, OpenOptions, Permissions, TryLockError};
use paxos_env::platform::fs::FileExt;

use crate::layout::META;
use crate::private;

pub(crate) use open::{FileOf, OpenExt};
pub(crate) use paxos_env::platform::errors::is_out_of_descriptors;

/// A directory tree with explicit durability. Cheap to clone.
pub trait FileSystem: Clone + fmt::Debug + Send + 'static {
    /// An open file.
    type File: LogFile;
    /// An exclusive lock on a path, released on drop.
    type Lock: fmt::Debug + Send + Sync;

    /// Creates a directory and its parents, unless it exists. Its entry is durable after
    /// [`FileSystem::sync_dir`] of its parent.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns whether the path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Returns the names in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Self::File>;

    /// Creates an empty file. Fails if the path exists.
    fn create(&self, path: &Path) -> io::Result<Self::File>;

    /// Takes the place of `open` if this file system follows a mounted simulated disk.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    fn open_mounted(&self, _path: &Path) -> Option<io::Result<fs::File>> {
        None
    }

    /// Takes the place of `create` if this file system follows a mounted simulated disk.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    fn create_mounted(&self, _path: &Path) -> Option<io::Result<fs::File>> {
        None
    }

    /// Atomically renames a file within its directory, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Fsyncs a directory, which makes its entries durable. `EMFILE` or `ENFILE` must mean that no
    /// fsync was attempted, because the log retries after those.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Locks a file, creating it if it is missing. Returns `None` if it is already locked.
    fn try_lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;

    /// Returns the id of the process that holds the lock on a path, if the system reports it.
    fn lock_holder(&self, _path: &Path) -> Option<u32> {
        None
    }

    /// Sleeps between retries.
    fn wait(&self, duration: Duration);

    /// Returns the free space on a directory's file system, if known. Quotas and other writers may
    /// leave less.
    fn free_bytes(&self, dir: &Path) -> Option<u64>;

    /// Returns the size of a directory's file system, if known. Only then does the log adapt its
    /// size to the free space.
    fn total_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Returns whether files get the parity and copies from which a bad block is repaired. A file
    /// system that repairs blocks itself can do without.
    fn needs_parity(&self) -> bool {
        true
    }

    /// Runs a job on a background thread, or inline if the platform has no threads.
    fn background(&self, job: Box<dyn FnOnce() + Send>);

    /// Returns whether open files use descriptors of this process. If so, the log keeps some in
    /// reserve.
    fn uses_descriptors(&self) -> bool {
        false
    }

    /// Removes other users' access to a directory and the files in it. Not an error if the
    /// directory is missing. The default does nothing.
    fn make_private(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// An open file with positioned reads and writes.
pub trait LogFile: fmt::Debug + Send + 'static {
    /// Returns the file's length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads at `offset` and returns the number of bytes read, which is zero at the end of the
    /// file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes at `offset`, growing the file as needed, and returns the number of bytes written.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Fsyncs the contents and size. After an error both are undefined, and a later successful call
    /// does not make the earlier writes durable.
    fn sync_data(&mut self) -> io::Result<()>;

    /// Truncates or extends the file.
    fn set_size(&mut self, size: u64) -> io::Result<()>;
}

/// Writes all of `bytes`, retrying after interruptions and short writes.
pub(crate) fn write_all(
    file: &mut impl LogFile,
    mut bytes: &[u8],
    mut offset: u64,
) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write_at(bytes, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                bytes = &bytes[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads `len` bytes, or fewer at the end of the file. Allocates at most the remaining file size
/// plus one byte, which detects the end.
pub(crate) fn read_up_to(file: &impl LogFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let there = file.size()?.saturating_sub(offset);
    let len = len.min(usize::try_from(there).unwrap_or(len).saturating_add(1));
    let mut buffer = vec![0; len];
    let filled = fill(file, offset, &mut buffer)?;
    buffer.truncate(filled);
    Ok(buffer)
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
fn fill(file: &impl LogFile, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// The unreadable blocks of an otherwise readable file.
#[derive(Debug)]
pub(crate) struct Unreadable {
    /// The end offset of the last unreadable block.
    pub(crate) end: u64,
    pub(crate) error: io::Error,
}

/// The granularity at which unreadable parts of a file are skipped.
const BLOCK_LEN: usize = 4096;

/// Replaces `buffer` with the first `len` bytes of a file, with zeros for unreadable blocks. If the
/// read fails but every block can then be read separately, the error is still returned.
pub(crate) fn read_around(
    file: &impl LogFile,
    len: usize,
    buffer: &mut Vec<u8>,
) -> io::Result<Option<Unreadable>> {
    // `resize` is slow in an unoptimized build.
    if buffer.len() < len {
        *buffer = vec![0; len];
    }
    buffer.truncate(len);

    let error = match fill(file, 0, buffer) {
        Ok(filled) => {
            buffer.truncate(filled);
            return Ok(None);
        }
        Err(error) => error,
    };

    let mut end = None;
    for (number, block) in buffer.chunks_mut(BLOCK_LEN).enumerate() {
        let offset = number * BLOCK_LEN;
        let filled = fill(file, offset as u64, block).unwrap_or_else(|_| {
            end = Some((offset + block.len()) as u64);
            0
        });
        block[filled..].fill(0);
    }

    match end {
        Some(end) => Ok(Some(Unreadable { end, error })),
        None => Err(error),
    }
}

/// Fsyncs a file, retrying after an interruption, which is not a device failure.
pub(crate) fn sync(file: &mut impl LogFile) -> io::Result<()> {
    loop {
        match file.sync_data() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Returns whether the disk is full or the quota is exhausted.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Keeps a failed write or fsync from being retried, whichever error number a file system gave it.
pub(crate) fn final_error(error: io::Error) -> io::Error {
    if is_out_of_descriptors(&error) { io::Error::other(error) } else { error }
}

/// The operating system's file system. Network file systems are not supported, because their locks
/// and fsync give weaker guarantees. Modes and owners are those of [`crate::private`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

/// A lock of [`RealFs`], held by the open file.
#[derive(Debug)]
pub struct RealLock {
    /// Closing the file releases the lock.
    _file: fs::File,
}

impl RealLock {
    fn take(file: fs::File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Opens a lock file, and creates it if it is missing.
fn open_lock_file(path: &Path) -> io::Result<fs::File> {
    let open = || match OpenOptions::new().read(true).write(true).open(path) {
        // Another user's tool created it. Read access is enough to lock it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => fs::File::open(path),
        opened => opened,
    };
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => return opened,
    }

    let file = match private::create_env_file(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return open(),
        created => created?,
    };
    let owner = file.metadata()?.uid();
    if fs::metadata(path.with_file_name(META)).is_ok_and(|meta| meta.uid() != owner) {
        // It could not be given to the log's owner, who must still be able to open it. It is empty.
        file.set_permissions(Permissions::from_mode(0o644))?;
    }
    Ok(file)
}

fn open_private(path: &Path) -> io::Result<fs::File> {
    // It may be a temporary file or a spare segment that was created with a wider mode.
    private::restrict(path)?;
    OpenOptions::new().read(true).write(true).open(path)
}

impl FileSystem for RealFs {
    type File = File;
    type Lock = RealLock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let missing = |dir: &&Path| !dir.as_os_str().is_empty() && !fs::is_dir(dir);
        let missing: Vec<_> = path.ancestors().take_while(missing).collect();
        missing.into_iter().rev().try_for_each(|dir| match private::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && fs::is_dir(dir) => Ok(()),
            created => created,
        })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        open_private(path)?.into_std()
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        private::create_file(path)
    }

    #[cfg(feature = "sim")]
    fn open_mounted(&self, path: &Path) -> Option<io::Result<fs::File>> {
        fs::is_mounted().then(|| open_private(path))
    }

    #[cfg(feature = "sim")]
    fn create_mounted(&self, path: &Path) -> Option<io::Result<fs::File>> {
        fs::is_mounted().then(|| private::create_env_file(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // Only the fsync is final. An open that lacked a descriptor is retried.
        fs::File::open(path)?.sync_all().map_err(final_error)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<RealLock>> {
        let file = open_lock_file(path)?;
        let log = fs::metadata(path.with_file_name(META));
        if log.is_ok_and(|log| file.metadata().is_ok_and(|lock| lock.uid() == log.uid())) {
            private::restrict(path)?;
        }
        RealLock::take(file)
    }

    fn lock_holder(&self, path: &Path) -> Option<u32> {
        // A line looks like `1: FLOCK ADVISORY WRITE 4711 08:01:1234 0 EOF`. Overlay file systems
        // show a different device here than in the file's metadata, so match on the inode and give
        // up if that is ambiguous.
        let inode = format!(":{}", fs::metadata(path).ok()?.ino());
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let mut holders =
            locks.lines().filter_map(
                |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                    [_, "FLOCK", _, _, id, file, ..] if file.ends_with(&inode) => id.parse().ok(),
                    _ => None,
                },
            );
        let holder = holders.next()?;
        (holder != 0 && holders.all(|other| other == holder)).then_some(holder)
    }

    fn wait(&self, duration: Duration) {
        paxos_env::thread::sleep(duration);
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        fs::space(dir).ok().map(|space| space.free_bytes)
    }

    fn total_bytes(&self, dir: &Path) -> Option<u64> {
        fs::space(dir).ok().map(|space| space.total_bytes)
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        // Another thread would not see the simulated disk.
        if fs::is_mounted() {
            return job();
        }

        // If no thread can be spawned the job is dropped, which its caller sees as a closed
        // channel.
        let _ = paxos_env::thread::spawn("paxos-wal-spare", job);
    }

    fn uses_descriptors(&self) -> bool {
        !fs::is_mounted()
    }

    fn make_private(&self, dir: &Path) -> io::Result<()> {
        if !fs::exists(dir)? {
            return Ok(());
        }
        private::restrict(dir)?;
        let files = self.list(dir)?.into_iter().map(|name| dir.join(name));
        files.filter(|path| fs::is_file(path)).try_for_each(|path| private::restrict(&path))
    }
}

/// A read-only view of the operating system's file system, for inspection tools.
///
/// Files need not be writable. The only change it makes is to create a missing lock file.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct ReadOnlyFs;

/// The result of every mutating call on [`ReadOnlyFs`].
fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl FileSystem for ReadOnlyFs {
    type File = File;
    type Lock = RealLock;

    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealFs.exists(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealFs.list(path)
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        fs::File::open(path)?.into_std()
    }

    #[cfg(feature = "sim")]
    fn open_mounted(&self, path: &Path) -> Option<io::Result<fs::File>> {
        fs::is_mounted().then(|| fs::File::open(path))
    }

    fn create(&self, _path: &Path) -> io::Result<File> {
        read_only()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }

    /// A reader does not depend on durability.
    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<RealLock>> {
        match fs::File::open(path) {
            Ok(file) => RealLock::take(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => RealFs.try_lock(path),
            Err(error) => Err(error),
        }
    }

    fn lock_holder(&self, path: &Path) -> Option<u32> {
        RealFs.lock_holder(path)
    }

    fn wait(&self, duration: Duration) {
        RealFs.wait(duration);
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        RealFs.free_bytes(dir)
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        RealFs.background(job);
    }
}

impl LogFile for File {
    fn size(&self) -> io::Result<u64> {
        self.metadata().map(|metadata| metadata.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        FileExt::write_at(self, bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        Self::sync_data(self)
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }
}
