//! Files and directories, with the interface of [`std::fs`].
//!
//! The methods of the Unix extension traits are inherent here, and the methods of [`Path`] that
//! access the disk are functions. With the feature `sim`, a call goes to the simulated disk that is
//! mounted on the current thread, if there is one. An open file stays on the disk that opened it.

/// Returns `$call` from the enclosing function if a simulated disk is mounted.
macro_rules! return_if_mounted {
    ($disk:pat => $call:expr) => {
        #[cfg(feature = "sim")]
        if let Some($disk) = $crate::fs::mounted::current() {
            return $call;
        }
    };
}

mod directory;
mod file;
mod metadata;
#[cfg(feature = "sim")]
mod mounted;

use std::io;
#[cfg(feature = "sim")]
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use crate::platform::fs as system;

pub use std::fs::TryLockError;

pub use directory::{DirBuilder, DirEntry, ReadDir, read_dir};
pub use file::{File, OpenOptions, fchown};
pub use metadata::{FileType, Metadata, Permissions, Space};
#[cfg(feature = "sim")]
pub use mounted::{Attribute, Disk, Handle, MountGuard, mount};

/// Returns whether this thread's calls go to a simulated disk.
#[inline]
pub fn is_mounted() -> bool {
    return_if_mounted!(_ => true);
    false
}

/// Like [`std::fs::metadata`].
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    return_if_mounted!(disk => disk.metadata(path.as_ref()));
    system::metadata(path.as_ref())
}

/// Like [`std::fs::symlink_metadata`].
pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    return_if_mounted!(disk => disk.metadata(path.as_ref()));
    system::symlink_metadata(path.as_ref())
}

/// Like [`Path::try_exists`].
pub fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    match metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    }
}

/// Like [`Path::exists`]: an error counts as absence.
pub fn is_present(path: impl AsRef<Path>) -> bool {
    metadata(path).is_ok()
}

/// Like [`Path::is_dir`].
pub fn is_dir(path: impl AsRef<Path>) -> bool {
    metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Like [`Path::is_file`].
pub fn is_file(path: impl AsRef<Path>) -> bool {
    metadata(path).is_ok_and(|metadata| metadata.is_file())
}

/// Like [`std::fs::canonicalize`].
pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    return_if_mounted!(disk => disk.canonicalize(path.as_ref()));
    std::fs::canonicalize(path)
}

/// Like [`std::fs::read_link`]. A simulated disk has no symbolic links.
pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    return_if_mounted!(_ => metadata(path).and(Err(io::ErrorKind::InvalidInput.into())));
    std::fs::read_link(path)
}

/// Like [`std::fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    return_if_mounted!(_ => {
        let mut bytes = Vec::new();
        File::open(path)?.read_to_end(&mut bytes).map(|_| bytes)
    });
    std::fs::read(path)
}

/// Like [`std::fs::read_to_string`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    return_if_mounted!(_ => io::read_to_string(File::open(path)?));
    std::fs::read_to_string(path)
}

/// Like [`std::fs::write`].
pub fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> io::Result<()> {
    return_if_mounted!(_ => File::create(path)?.write_all(contents.as_ref()));
    std::fs::write(path, contents)
}

/// Like [`std::fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    return_if_mounted!(disk => disk.rename(from.as_ref(), to.as_ref()));
    system::rename(from, to)
}

/// Like [`std::fs::hard_link`].
pub fn hard_link(original: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
    return_if_mounted!(disk => disk.hard_link(original.as_ref(), link.as_ref()));
    std::fs::hard_link(original, link)
}

/// Like [`std::fs::remove_file`].
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    return_if_mounted!(disk => disk.remove_file(path.as_ref()));
    system::remove_file(path)
}

/// Like [`std::fs::create_dir`].
pub fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
    DirBuilder::new().create(path)
}

/// Like [`std::fs::create_dir_all`].
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    DirBuilder::new().recursive(true).create(path)
}

/// Like [`std::fs::remove_dir`].
pub fn remove_dir(path: impl AsRef<Path>) -> io::Result<()> {
    return_if_mounted!(disk => disk.remove_dir(path.as_ref()));
    std::fs::remove_dir(path)
}

/// Like [`std::fs::remove_dir_all`].
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    return_if_mounted!(disk => disk.remove_dir_all(path.as_ref()));
    std::fs::remove_dir_all(path)
}

/// Fsyncs a directory, which makes its entries durable.
pub fn sync_dir(path: impl AsRef<Path>) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Like [`std::fs::set_permissions`].
pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    return_if_mounted!(_ => File::open(path)?.set_permissions(permissions));
    system::set_permissions(path.as_ref(), permissions)
}

/// Like `std::os::unix::fs::chown`. Fails on Windows.
pub fn chown(path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    return_if_mounted!(_ => fchown(&File::open(path)?, uid, gid));
    system::chown(path, uid, gid)
}

/// Measures the file system that holds `path`. Fails if it does not report its size.
pub fn space(path: impl AsRef<Path>) -> io::Result<Space> {
    return_if_mounted!(disk => disk.space(path.as_ref()));
    system::space(path.as_ref())
}

/// Returns whether the file system that holds `path`, or would hold it, has free space but no free
/// inode. The system reports that with the same error as a full disk.
pub fn is_out_of_inodes(path: &Path) -> bool {
    !is_mounted() && system::is_out_of_inodes(path)
}
