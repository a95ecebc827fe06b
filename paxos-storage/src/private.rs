//! Creates files and directories that only the service's user can access.
//!
//! Files get mode 0600 and directories 0700. An entry that root creates is given to the owner of
//! the directory that contains it, so that a tool run by an administrator leaves a service's
//! directory usable. If that directory holds a log, the entry is given to the owner of the log,
//! because a volume may belong to root and be shared through its group.
//!
//! Owners and modes are changed through open descriptors, never through a symbolic link.
//!
//! On Windows, an access control list takes the place of the mode, and owners are not changed.

use std::io::{self, ErrorKind};
use std::path::Path;

use paxos_env::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use paxos_env::platform;

use crate::layout::META;

const ROOT: u32 = 0;

/// Creates a file of mode 0600, open for reading and writing. Fails if the name is taken.
#[doc(hidden)]
pub fn create_file(path: &Path) -> io::Result<std::fs::File> {
    create_env_file(path)?.into_std()
}

/// Like [`create_file`], but also works on a simulated disk.
#[doc(hidden)]
pub fn create_env_file(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    if let Err(error) = inherit_owner(path) {
        // Lets the caller retry. The first error is the one to report.
        let _ = fs::remove_file(path);
        return Err(error);
    }
    Ok(file)
}

/// Creates a directory of mode 0700. Fails if the name is taken or the parent is missing.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)?;
    inherit_owner(path).inspect_err(|_| {
        let _ = fs::remove_dir(path);
    })
}

/// Gives a file or directory that root just created to the owner of the directory containing it.
///
/// Does nothing to entries of other users, to symbolic links and to files with several hard links,
/// or if the process may not change owners.
#[doc(hidden)]
pub fn inherit_owner(path: &Path) -> io::Result<()> {
    let parent = parent_of(path);
    let entry = fs::symlink_metadata(path)?;
    let is_foreign = |path: &Path| fs::metadata(path).is_ok_and(|found| found.uid() != ROOT);
    let is_ours = entry.uid() == ROOT && !entry.is_symlink();
    let Some(name) = path.file_name().filter(|_| is_ours) else { return Ok(()) };
    if !is_foreign(parent) && !is_foreign(&parent.join(META)) {
        return Ok(());
    }

    // The paths above may have been swapped since, so decide again from descriptors.
    let dir = File::open(parent).and_then(File::into_std);
    ignore_refusal(dir.and_then(|dir| platform::fs::inherit_owner(&dir, name, META)))
}

/// Removes the group's and others' access to a file or directory, if the process may.
pub(crate) fn restrict(path: &Path) -> io::Result<()> {
    let entry = fs::symlink_metadata(path)?;
    let mode = entry.mode() & 0o7777;
    let private = mode & !0o077;
    if mode == private || !(entry.is_file() || entry.is_dir()) {
        return Ok(());
    }

    let file = File::open_no_follow(path);
    ignore_refusal(file.and_then(|file| file.set_permissions(Permissions::from_mode(private))))
}

/// Containers without the capability, user namespaces without the id and file systems without
/// owners refuse these changes. The log works there all the same.
pub(crate) fn ignore_refusal(result: io::Result<()>) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match result {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

pub(crate) fn parent_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}
