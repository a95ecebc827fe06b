//! The simulated disk that is mounted on the current thread, if any.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fmt::Debug;
use std::io::{self, ErrorKind, SeekFrom};
use std::marker::PhantomData;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use super::{Metadata, OpenOptions, Space, TryLockError};

/// One process's access to a simulated disk. Errors have the kinds that Linux gives them.
pub trait Disk: Debug + Send + Sync {
    /// Opens a file or a directory, and creates or empties a file as `options` say.
    fn open(&self, path: &Path, options: &OpenOptions) -> io::Result<Box<dyn Handle>>;

    /// Describes a file or a directory.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// Returns the absolute path of an existing entry, without `.` and `..`.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    /// Returns the names in a directory.
    fn list(&self, path: &Path) -> io::Result<Vec<OsString>>;

    /// Creates a directory in an existing one.
    fn create_dir(&self, path: &Path, mode: u32) -> io::Result<()>;

    /// Atomically moves a file or a directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file another name.
    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()>;

    /// Unlinks a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and its contents, one entry at a time.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Measures the disk.
    fn space(&self, path: &Path) -> io::Result<Space>;
}

/// An open file or directory of a [`Disk`].
pub trait Handle: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Describes the file.
    fn metadata(&self) -> io::Result<Metadata>;

    /// Reads at `offset`, and returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes at `offset`, and returns the number of bytes written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Truncates or extends the file.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Changes an attribute.
    fn set(&self, attribute: Attribute) -> io::Result<()>;

    /// Fsyncs a file's contents, or a directory's entries.
    fn sync(&self) -> io::Result<()>;

    /// Takes an exclusive lock, until the handle is dropped or its process dies.
    fn try_lock(&self) -> Result<(), TryLockError>;
}

/// A new value for a part of a file's [`Metadata`].
#[derive(Clone, Copy, Debug)]
pub enum Attribute {
    /// The permission bits.
    Mode(u32),
    /// The user id and the group id. `None` leaves one unchanged.
    Owner(Option<u32>, Option<u32>),
    /// The modification time.
    Modified(SystemTime),
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Disk>>> = const { RefCell::new(None) };
}

pub(super) fn current() -> Option<Arc<dyn Disk>> {
    // A destructor of another thread-local value may call this.
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Sends this thread's file calls to `disk` until the guard is dropped.
pub fn mount(disk: Arc<dyn Disk>) -> MountGuard {
    MountGuard { previous: CURRENT.replace(Some(disk)), same_thread: PhantomData }
}

/// Restores the thread's previous disk when dropped.
#[derive(Debug)]
#[must_use]
pub struct MountGuard {
    previous: Option<Arc<dyn Disk>>,
    same_thread: PhantomData<*const ()>,
}

impl Drop for MountGuard {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.previous.take()));
    }
}

/// Adds a position and an access mode to a [`Handle`].
#[derive(Debug)]
pub(super) struct MountedFile {
    pub(super) handle: Box<dyn Handle>,
    options: OpenOptions,
    position: AtomicU64,
}

impl MountedFile {
    pub(super) fn open(disk: &dyn Disk, path: &Path, options: &OpenOptions) -> io::Result<Self> {
        let options = OpenOptions { write: options.write || options.append, ..options.clone() };
        let changes_file = options.create || options.create_new || options.truncate;
        if !options.write && (changes_file || !options.read) {
            return Err(ErrorKind::InvalidInput.into());
        }

        Ok(Self { handle: disk.open(path, &options)?, options, position: AtomicU64::new(0) })
    }

    fn readable(&self) -> io::Result<&dyn Handle> {
        let handle = self.options.read.then_some(&*self.handle);
        handle.ok_or_else(|| io::Error::other("the file is not open for reading"))
    }

    pub(super) fn writable(&self) -> io::Result<&dyn Handle> {
        let handle = self.options.write.then_some(&*self.handle);
        handle.ok_or_else(|| io::Error::other("the file is not open for writing"))
    }

    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.readable()?.read_at(buffer, self.position.load(Ordering::Relaxed))?;
        self.position.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.options.append {
            self.seek(SeekFrom::End(0))?;
        }

        let count = self.writable()?.write_at(bytes, self.position.load(Ordering::Relaxed))?;
        self.position.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    pub(super) fn seek(&self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(by) => self.handle.metadata()?.len().checked_add_signed(by),
            SeekFrom::Current(by) => self.position.load(Ordering::Relaxed).checked_add_signed(by),
        };

        let position = position.ok_or(ErrorKind::InvalidInput)?;
        self.position.store(position, Ordering::Relaxed);
        Ok(position)
    }
}

impl crate::platform::fs::FileExt for MountedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.readable()?.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.writable()?.write_at(bytes, offset)
    }
}
