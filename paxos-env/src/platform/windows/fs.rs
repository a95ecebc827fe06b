//! Files and directories.
//!
//! A mode has two states here. Without bits for the group and others, the entry is private. With
//! any, it keeps the access that it has or inherits. All user and group ids are 0.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::windows::fs::OpenOptionsExt as _;
use std::path::Path;

use super::access;
use super::errors::{ACCESS_DENIED, SHARING_VIOLATION, retry};
use super::file::{
    BACKUP_SEMANTICS, GENERIC_READ, OPEN_REPARSE_POINT, READ_CONTROL, WRITE_DAC, check_identity,
    identity, open_with,
};
use crate::fs::{FileType, Metadata, OpenOptions, Permissions, Space};

pub(crate) use super::file::File;
pub use super::file::FileExt;

/// A file that can always be opened.
pub const NULL_DEVICE: &str = r"\\.\NUL";
/// Tells an operator how to keep other users from a file.
pub const HOW_TO_RESTRICT: &str =
    "make this user its owner, and run `icacls FILE /inheritance:r /grant:r USER:F`";

/// The mode bits of the group and of others.
const SHARED: u32 = 0o077;
/// The rights to replace an access control list.
const RESTRICT: u32 = GENERIC_READ | WRITE_DAC;

pub(crate) fn from_std(file: std::fs::File) -> File {
    File::new(file, None)
}

pub(crate) fn into_std(file: File) -> io::Result<std::fs::File> {
    file.at_position(|_| Ok(()))?;
    Ok(file.real)
}

pub(crate) fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    let mut real = options.to_std();
    let mut created = None;
    if !options.write && !options.append {
        real.custom_flags(BACKUP_SEMANTICS);
    } else if (options.create || options.create_new)
        && options.mode.is_some_and(|mode| mode & SHARED == 0)
    {
        match create_private(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && !options.create_new => {}
            result => created = Some(result?),
        }
        real.create(false).create_new(false);
    }

    let mut file = retry(&[SHARING_VIOLATION], || real.open(path))?;
    if let Some(created) = created {
        file = check_identity(file, created)?;
    }
    Ok(File::new(file, Some(path)))
}

/// Creates an empty, private file, and returns its identity.
fn create_private(path: &Path) -> io::Result<(u64, u64)> {
    // Not shared, because a handle that was opened under the inherited list would keep its rights.
    let mut options = std::fs::File::options();
    options.write(true).create_new(true).access_mode(RESTRICT).share_mode(0);
    let mut file = options.open(path)?;

    let created = access::make_private(&mut file).and_then(|()| identity(&file));
    drop(file);
    created.inspect_err(|_| {
        let _removed = remove_file(path);
    })
}

pub(crate) fn open_no_follow(path: &Path) -> io::Result<File> {
    let file = open_with(path, GENERIC_READ, OPEN_REPARSE_POINT)?;
    if file.metadata()?.is_symlink() {
        return Err(io::Error::other("it is a symbolic link"));
    }
    Ok(File::new(file, Some(path)))
}

/// Creates a directory and, if `recursive`, its parents.
pub fn create_dir(path: &Path, mode: u32, recursive: bool) -> io::Result<()> {
    if mode & SHARED != 0 {
        return std::fs::DirBuilder::new().recursive(recursive).create(path);
    }
    if recursive {
        if path.as_os_str().is_empty() || path.is_dir() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| create_dir(parent, mode, true))?;
    }

    match std::fs::create_dir(path) {
        Err(_) if recursive && path.is_dir() => return Ok(()),
        created => created?,
    }
    let dir = open_with(path, RESTRICT, OPEN_REPARSE_POINT);
    dir.and_then(|mut dir| access::make_private(&mut dir)).inspect_err(|_| {
        let _removed = std::fs::remove_dir(path);
    })
}

/// Like [`std::fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    retry(&[ACCESS_DENIED, SHARING_VIOLATION], || std::fs::rename(&from, &to))
}

pub(crate) fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    retry(&[SHARING_VIOLATION], || std::fs::remove_file(&path))
}

/// Without a handle the identity is unknown, and the entry counts as open to everyone.
pub(crate) fn convert_metadata(real: &std::fs::Metadata) -> Metadata {
    let permissions = if real.is_dir() { 0o777 } else { 0o666 };
    let mode = FileType::from(real.file_type()).mode() | permissions;
    Metadata { len: real.len(), mode, modified: real.modified().ok(), ..Metadata::default() }
}

fn describe(file: &std::fs::File) -> io::Result<Metadata> {
    let information = winapi_util::file::information(file)?;
    let mut metadata = Metadata {
        dev: information.volume_serial_number(),
        ino: information.file_index(),
        nlink: information.number_of_links(),
        ..file.metadata()?.into()
    };

    if access::is_private(file).unwrap_or(false) {
        metadata.mode &= !SHARED;
    }
    Ok(metadata)
}

fn describe_path(path: &Path, flags: u32) -> io::Result<Metadata> {
    match open_with(path, READ_CONTROL, flags) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            describe(&open_with(path, 0, flags)?)
        }
        Err(error) if error.kind() == ErrorKind::NotFound && is_below_a_file(path) => {
            Err(ErrorKind::NotADirectory.into())
        }
        opened => describe(&opened?),
    }
}

/// Windows reports such a path as missing.
fn is_below_a_file(path: &Path) -> bool {
    let nearest = path.ancestors().skip(1).find_map(|ancestor| ancestor.metadata().ok());
    nearest.is_some_and(|found| found.is_file())
}

pub(crate) fn metadata(path: &Path) -> io::Result<Metadata> {
    describe_path(path, 0)
}

/// Like [`std::fs::symlink_metadata`].
pub fn symlink_metadata(path: &Path) -> io::Result<Metadata> {
    describe_path(path, OPEN_REPARSE_POINT)
}

pub(crate) fn file_metadata(file: &File) -> io::Result<Metadata> {
    describe(&file.real)
}

/// A listing has no identities, and outdated sizes of open files.
pub(crate) fn entry_metadata(entry: &std::fs::DirEntry) -> io::Result<Metadata> {
    symlink_metadata(&entry.path())
}

pub(crate) fn set_permissions(path: &Path, permissions: Permissions) -> io::Result<()> {
    set_file_permissions(&File::new(open_with(path, 0, 0)?, Some(path)), permissions)
}

pub(crate) fn set_file_permissions(file: &File, permissions: Permissions) -> io::Result<()> {
    if permissions.mode() & SHARED != 0 {
        return Ok(());
    }
    access::make_private(&mut file.reopen(RESTRICT)?)
}

pub(crate) fn chown(_: impl AsRef<Path>, _: Option<u32>, _: Option<u32>) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn fchown(_: &File, _: Option<u32>, _: Option<u32>) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Fails, because owners are not changed on Windows.
pub fn inherit_owner(_dir: &std::fs::File, _name: &OsStr, _model: &str) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn space(path: &Path) -> io::Result<Space> {
    // Windows would also find a volume for a missing path.
    std::fs::metadata(path)?;
    let stats = fs4::statvfs(std::path::absolute(path)?)?;
    if stats.total_space() == 0 {
        return Err(ErrorKind::Unsupported.into());
    }
    Ok(Space { free_bytes: stats.available_space(), total_bytes: stats.total_space() })
}

/// NTFS adds file records for as long as it has space.
pub(crate) fn is_out_of_inodes(_: &Path) -> bool {
    false
}
