//! Files and directories. On macOS, both syncs of the standard library use `F_FULLFSYNC`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags, fstat, statat};

use crate::fs::{Metadata, OpenOptions, Permissions, Space};

pub(crate) use std::fs::{File, remove_file};
pub(crate) use std::os::unix::fs::{chown, fchown};

pub use std::fs::rename;
pub use std::os::unix::fs::FileExt;

/// A file that can always be opened.
pub const NULL_DEVICE: &str = "/dev/null";
/// Tells an operator how to keep other users from a file.
pub const HOW_TO_RESTRICT: &str =
    "set its mode to 0600, or to 0440 if its group must read it (in Kubernetes, `defaultMode`)";

const ROOT: u32 = 0;
/// Flags that open an entry for inspection without following a link or blocking on a FIFO.
const NO_FOLLOW: OFlags =
    OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

#[inline]
pub(crate) fn from_std(file: File) -> File {
    file
}

#[inline]
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Windows")]
pub(crate) fn into_std(file: File) -> io::Result<File> {
    Ok(file)
}

#[inline]
pub(crate) fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    let mut real = options.to_std();
    if let Some(mode) = options.mode {
        real.mode(mode);
    }
    real.open(path)
}

pub(crate) fn open_no_follow(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, NO_FOLLOW, Mode::empty())?.into())
}

/// Creates a directory and, if `recursive`, its parents.
pub fn create_dir(path: &Path, mode: u32, recursive: bool) -> io::Result<()> {
    std::fs::DirBuilder::new().mode(mode).recursive(recursive).create(path)
}

#[inline]
pub(crate) fn convert_metadata(real: &std::fs::Metadata) -> Metadata {
    Metadata {
        len: real.len(),
        mode: real.mode(),
        uid: real.uid(),
        gid: real.gid(),
        dev: real.dev(),
        ino: real.ino(),
        nlink: real.nlink(),
        modified: real.modified().ok(),
    }
}

#[inline]
pub(crate) fn metadata(path: &Path) -> io::Result<Metadata> {
    std::fs::metadata(path).map(Metadata::from)
}

/// Like [`std::fs::symlink_metadata`].
#[inline]
pub fn symlink_metadata(path: &Path) -> io::Result<Metadata> {
    std::fs::symlink_metadata(path).map(Metadata::from)
}

#[inline]
pub(crate) fn file_metadata(file: &File) -> io::Result<Metadata> {
    file.metadata().map(Metadata::from)
}

#[inline]
pub(crate) fn entry_metadata(entry: &std::fs::DirEntry) -> io::Result<Metadata> {
    entry.metadata().map(Metadata::from)
}

impl From<Permissions> for std::fs::Permissions {
    fn from(permissions: Permissions) -> Self {
        Self::from_mode(permissions.mode())
    }
}

pub(crate) fn set_permissions(path: &Path, permissions: Permissions) -> io::Result<()> {
    std::fs::set_permissions(path, permissions.into())
}

pub(crate) fn set_file_permissions(file: &File, permissions: Permissions) -> io::Result<()> {
    file.set_permissions(permissions.into())
}

/// Gives root's entry `name` to the owner of the entry `model` or, if that is missing or root's, to
/// the owner of `dir`. Changes nothing through a symbolic or a hard link.
pub fn inherit_owner(dir: &File, name: &OsStr, model: &str) -> io::Result<()> {
    let file = File::from(rustix::fs::openat(dir, name, NO_FOLLOW, Mode::empty())?);
    let model = statat(dir, model, AtFlags::SYMLINK_NOFOLLOW).ok();
    let owner = model.filter(|model| model.st_uid != ROOT).map_or_else(|| fstat(dir), Ok)?;

    let entry = file.metadata()?;
    if entry.uid() == ROOT && (entry.is_dir() || entry.nlink() == 1) {
        fchown(&file, Some(owner.st_uid), Some(owner.st_gid))?;
    }
    Ok(())
}

pub(crate) fn space(path: &Path) -> io::Result<Space> {
    let stats = rustix::fs::statvfs(path)?;
    // Some file systems report zero blocks, and so zero free blocks.
    if stats.f_blocks == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }

    Ok(Space {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}

pub(crate) fn is_out_of_inodes(path: &Path) -> bool {
    let path = Path::new(".").join(path);
    let stats = path.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok());
    // A file system without a limit reports zero inodes.
    stats.is_some_and(|stats| stats.f_files > 0 && stats.f_favail == 0 && stats.f_bavail > 0)
}
