//! Open files.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::SystemTime;

#[cfg(feature = "sim")]
use super::mounted::{Attribute, MountedFile};
use super::{Metadata, Permissions, TryLockError};
use crate::platform::fs::{self as system, FileExt as _};

/// Like [`std::fs::OpenOptions`]. The fields are public so that a simulated disk can read them.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "it mirrors the standard type")]
pub struct OpenOptions {
    /// Whether the file can be read.
    pub read: bool,
    /// Whether the file can be written.
    pub write: bool,
    /// Whether every write goes to the end.
    pub append: bool,
    /// Whether an existing file is emptied.
    pub truncate: bool,
    /// Whether a missing file is created.
    pub create: bool,
    /// Whether the file is created, and must not exist.
    pub create_new: bool,
    /// The mode of a new file before the umask applies, if not 0666.
    pub mode: Option<u32>,
}

impl OpenOptions {
    /// Creates options that are all off.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether the file can be read.
    pub fn read(&mut self, read: bool) -> &mut Self {
        self.read = read;
        self
    }

    /// Sets whether the file can be written.
    pub fn write(&mut self, write: bool) -> &mut Self {
        self.write = write;
        self
    }

    /// Sets whether every write goes to the end.
    pub fn append(&mut self, append: bool) -> &mut Self {
        self.append = append;
        self
    }

    /// Sets whether an existing file is emptied.
    pub fn truncate(&mut self, truncate: bool) -> &mut Self {
        self.truncate = truncate;
        self
    }

    /// Sets whether a missing file is created.
    pub fn create(&mut self, create: bool) -> &mut Self {
        self.create = create;
        self
    }

    /// Sets whether the file is created, and must not exist.
    pub fn create_new(&mut self, create_new: bool) -> &mut Self {
        self.create_new = create_new;
        self
    }

    /// Sets the mode of a new file. On Windows, it only decides whether the file is private.
    pub fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = Some(mode);
        self
    }

    /// Opens a file or, for reading only, a directory.
    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        return_if_mounted!(disk => {
            MountedFile::open(&*disk, path.as_ref(), self).map(|file| File(Inner::Mounted(file)))
        });
        system::open(path.as_ref(), self).map(|file| File(Inner::Real(file)))
    }

    /// Converts all but the mode.
    pub(crate) fn to_std(&self) -> std::fs::OpenOptions {
        let mut options = std::fs::OpenOptions::new();
        options.read(self.read).write(self.write).append(self.append);
        options.truncate(self.truncate).create(self.create).create_new(self.create_new);
        options
    }
}

/// Like [`std::fs::File`].
#[derive(Debug)]
pub struct File(Inner);

#[derive(Debug)]
enum Inner {
    Real(system::File),
    #[cfg(feature = "sim")]
    Mounted(MountedFile),
}

impl File {
    /// Opens a file or a directory for reading.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).open(path)
    }

    /// Like [`File::open`], but does not follow a symbolic link or block on a FIFO.
    pub fn open_no_follow(path: impl AsRef<Path>) -> io::Result<Self> {
        return_if_mounted!(_ => Self::open(path));
        system::open_no_follow(path.as_ref()).map(|file| Self(Inner::Real(file)))
    }

    /// Creates or empties a file, and opens it for writing.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().write(true).create(true).truncate(true).open(path)
    }

    /// Creates a file that must not exist, and opens it for reading and writing.
    pub fn create_new(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().read(true).write(true).create_new(true).open(path)
    }

    /// Returns options that are all off.
    pub fn options() -> OpenOptions {
        OpenOptions::new()
    }

    /// Returns the operating system's file. Fails for a file on a simulated disk.
    pub fn into_std(self) -> io::Result<std::fs::File> {
        match self.0 {
            Inner::Real(file) => system::into_std(file),
            #[cfg(feature = "sim")]
            Inner::Mounted(_) => Err(io::Error::other("a simulated file has no descriptor")),
        }
    }

    /// Like [`io::copy`], which lets the kernel copy between real files.
    pub fn copy_to(&mut self, target: &mut Self) -> io::Result<u64> {
        match (&mut self.0, &mut target.0) {
            (Inner::Real(source), Inner::Real(target)) => io::copy(&mut &*source, &mut &*target),
            #[cfg(feature = "sim")]
            _ => io::copy(self, target),
        }
    }

    /// Like [`std::fs::File::metadata`].
    #[inline]
    pub fn metadata(&self) -> io::Result<Metadata> {
        match &self.0 {
            Inner::Real(file) => system::file_metadata(file),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.metadata(),
        }
    }

    /// Like [`std::fs::File::sync_all`].
    #[inline]
    pub fn sync_all(&self) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.sync_all(),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.sync(),
        }
    }

    /// Like [`std::fs::File::sync_data`].
    #[inline]
    pub fn sync_data(&self) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.sync_data(),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.sync(),
        }
    }

    /// Like [`std::fs::File::set_len`].
    #[inline]
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.set_len(len),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.writable()?.set_len(len),
        }
    }

    /// Like [`std::fs::File::set_modified`].
    #[inline]
    pub fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.set_modified(time),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.set(Attribute::Modified(time)),
        }
    }

    /// Like [`std::fs::File::set_permissions`].
    #[inline]
    pub fn set_permissions(&self, permissions: Permissions) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => system::set_file_permissions(file, permissions),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.set(Attribute::Mode(permissions.mode())),
        }
    }

    /// Like [`std::fs::File::try_lock`].
    #[inline]
    pub fn try_lock(&self) -> Result<(), TryLockError> {
        match &self.0 {
            Inner::Real(file) => file.try_lock(),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.handle.try_lock(),
        }
    }

    /// Like `std::os::unix::fs::FileExt::read_at`.
    #[inline]
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            Inner::Real(file) => file.read_at(buffer, offset),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.read_at(buffer, offset),
        }
    }

    /// Like `std::os::unix::fs::FileExt::write_at`.
    #[inline]
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            Inner::Real(file) => file.write_at(bytes, offset),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.write_at(bytes, offset),
        }
    }

    /// Like `std::os::unix::fs::FileExt::read_exact_at`.
    #[inline]
    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.read_exact_at(buffer, offset),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.read_exact_at(buffer, offset),
        }
    }

    /// Like `std::os::unix::fs::FileExt::write_all_at`.
    #[inline]
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => file.write_all_at(bytes, offset),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.write_all_at(bytes, offset),
        }
    }
}

/// Like `std::os::unix::fs::fchown`.
pub fn fchown(file: &File, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    match &file.0 {
        Inner::Real(file) => system::fchown(file, uid, gid),
        #[cfg(feature = "sim")]
        Inner::Mounted(file) => file.handle.set(Attribute::Owner(uid, gid)),
    }
}

impl From<std::fs::File> for File {
    fn from(file: std::fs::File) -> Self {
        Self(Inner::Real(system::from_std(file)))
    }
}

impl Read for &File {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Inner::Real(file) => (&*file).read(buffer),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.read(buffer),
        }
    }
}

impl Read for File {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for &File {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Inner::Real(file) => (&*file).write(bytes),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for File {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    #[inline]
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match &self.0 {
            Inner::Real(file) => (&*file).seek(to),
            #[cfg(feature = "sim")]
            Inner::Mounted(file) => file.seek(to),
        }
    }
}

impl Seek for File {
    #[inline]
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&*self).seek(to)
    }
}
