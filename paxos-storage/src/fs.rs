//! The file system as the log sees it: few calls, each with a stated effect on durability.
//!
//! Owns: [`FileSystem`] and [`LogFile`], their real implementation, [`RealFs`], and the same for readers,
//! [`ReadOnlyFs`]. Knows nothing of records and segments.
//! Invariants: nothing is durable before [`LogFile::sync_data`] (contents and size) or
//! [`FileSystem::sync_dir`] (names) has returned without an error, and nothing else makes it so.
//! Source: what POSIX, ext4 and XFS promise of `fdatasync` and of directories.

use std::fmt;
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;

use crate::layout::META;
use crate::private;

/// A directory tree with explicit durability. Cheap to clone.
pub trait FileSystem: Clone + fmt::Debug + Send + 'static {
    /// An open file.
    type File: LogFile;
    /// Excludes every other holder of the same path until it is dropped.
    type Lock: fmt::Debug + Send + Sync;

    /// Makes a directory and its parents. No error where it exists. Its name is durable after
    /// [`FileSystem::sync_dir`] of its parent.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Whether something has this name.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The names in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Opens a file that exists, to be read and written.
    fn open(&self, path: &Path) -> io::Result<Self::File>;

    /// Makes a new, empty file; an error if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Self::File>;

    /// Gives a file another name of the same directory, atomically, replacing what had it.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable. `EMFILE` or `ENFILE` must mean that no fsync was
    /// attempted, because the log retries after those.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Takes the lock on a path, creating the file if it is missing; `None` if somebody has it.
    fn try_lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;

    /// The id of the process that has the lock on a path, if the system tells.
    fn lock_holder(&self, _path: &Path) -> Option<u32> {
        None
    }

    /// Waits before a lock is tried again.
    fn wait(&self, duration: Duration);

    /// How many bytes there is room for on the file system of a directory, if it tells. Quotas and other writers may
    /// leave less.
    fn free_bytes(&self, dir: &Path) -> Option<u64>;

    /// Runs a job beside the caller where the platform has threads to spare, else at once.
    fn background(&self, job: Box<dyn FnOnce() + Send>);

    /// Whether open files take descriptors of this process. If so, the log keeps some in reserve.
    fn uses_descriptors(&self) -> bool {
        false
    }

    /// Removes other users' access to a directory and the files in it. Not an error if the
    /// directory is missing. The default does nothing.
    fn make_private(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// An open file: read and written at offsets.
pub trait LogFile: fmt::Debug + Send + 'static {
    /// Its length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads into the buffer from an offset; returns how many bytes, zero at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes from the bytes at an offset, growing the file as needed; returns how many.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Makes contents and size durable. After an error nothing is known of either, and a second
    /// call that succeeds proves nothing.
    fn sync_data(&mut self) -> io::Result<()>;

    /// Cuts or extends the file.
    fn set_size(&mut self, size: u64) -> io::Result<()>;
}

/// Writes all bytes, going on after interruptions and short writes.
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

/// Reads `len` bytes from an offset, or fewer where the file ends before. Takes memory for what is
/// there, not for what might be, and a byte more, which is how the end is seen.
pub(crate) fn read_up_to(file: &impl LogFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let there = file.size()?.saturating_sub(offset);
    let len = len.min(usize::try_from(there).unwrap_or(len).saturating_add(1));
    let mut buffer = vec![0; len];
    let filled = fill(file, offset, &mut buffer)?;
    buffer.truncate(filled);
    Ok(buffer)
}

/// Reads until the buffer is full or the file ends; returns how much came.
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

/// What of a file cannot be read, though the rest can.
#[derive(Debug)]
pub(crate) struct Unreadable {
    /// Where the last such block ends.
    pub(crate) end: u64,
    pub(crate) error: io::Error,
}

/// So much of a file is given up where a part of it cannot be read.
const BLOCK_LEN: usize = 4096;

/// Reads the first `len` bytes of a file that has as many, in place of what the buffer held; blocks that cannot
/// be read are zeros. A failure that has passed when the blocks are read one by one is one all the same.
pub(crate) fn read_around(
    file: &impl LogFile,
    len: usize,
    buffer: &mut Vec<u8>,
) -> io::Result<Option<Unreadable>> {
    buffer.resize(len, 0);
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

/// Syncs a file; an interruption before the device was asked is no failure of it.
pub(crate) fn sync(file: &mut impl LogFile) -> io::Result<()> {
    loop {
        match file.sync_data() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Whether a failure says that the device, or the quota on it, is exhausted.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the process (`EMFILE`) or the system (`ENFILE`) has no file descriptor left.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Keeps a failed write or fsync from being retried, whichever error number a file system gave it.
pub(crate) fn final_error(error: io::Error) -> io::Error {
    if is_out_of_descriptors(&error) { io::Error::other(error) } else { error }
}

/// The file system of the operating system. Network file systems are not supported: their locks
/// and their sync calls promise less. Modes and owners are those of [`crate::private`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

/// A lock of [`RealFs`], held by the open file.
#[derive(Debug)]
pub struct RealLock {
    /// Closing it gives the lock back.
    _file: File,
}

impl RealLock {
    fn take(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Opens a lock file, and creates it if it is missing.
fn open_lock_file(path: &Path) -> io::Result<File> {
    let open = || match OpenOptions::new().read(true).write(true).open(path) {
        // Another user's tool created it. Read access is enough to lock it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    };
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => return opened,
    }
    let file = match private::create_file(path) {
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

impl FileSystem for RealFs {
    type File = File;
    type Lock = RealLock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
        let missing: Vec<_> = path.ancestors().take_while(missing).collect();
        missing.into_iter().rev().try_for_each(|dir| match private::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
            created => created,
        })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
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
        // It may be a temporary file or a spare segment that was created with a wider mode.
        private::restrict(path)?;
        OpenOptions::new().read(true).write(true).open(path)
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        private::create_file(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all().map_err(final_error)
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
        // As in `1: FLOCK ADVISORY WRITE 4711 08:01:1234 0 EOF`. Layered file systems show another device there than
        // in a file's metadata, so the inode has to do, where no other lock has the same.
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
        std::thread::sleep(duration);
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let stats = rustix::fs::statvfs(dir).ok()?;
        // Some file systems count nothing, and say that all of nothing is free.
        (stats.f_blocks > 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        // A job that no thread can be had for is lost with the failed call; it reports through a
        // channel, whose other end notices.
        let _ = std::thread::Builder::new().name("paxos-wal-spare".to_owned()).spawn(job);
    }

    fn uses_descriptors(&self) -> bool {
        true
    }

    fn make_private(&self, dir: &Path) -> io::Result<()> {
        if !dir.try_exists()? {
            return Ok(());
        }
        private::restrict(dir)?;
        let files = self.list(dir)?.into_iter().map(|name| dir.join(name));
        files.filter(|path| path.is_file()).try_for_each(|path| private::restrict(&path))
    }
}

/// The file system of the operating system for those who only look: nothing is changed, and a file that may be
/// read need not be writable. Only a lock's file is made where it is missing and can be.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnlyFs;

/// What [`ReadOnlyFs`] answers to whoever would change something.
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
        File::open(path)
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

    /// Whoever only looks counts on no name.
    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<RealLock>> {
        match File::open(path) {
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
