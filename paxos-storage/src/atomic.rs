//! Replaces a file so that readers see either its old or its new contents.

use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use paxos_env::fs::{self, File, Permissions, fchown};

use crate::private;

/// A larger part is synced in steps, so that the log's fsyncs do not wait behind all of it.
const STEP_BYTES: usize = 4 << 20;

/// The owner and the mode of the new file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Access {
    /// As [`private::create_file`] sets them.
    Private,
    /// The process's user, and this mode less the umask.
    Mode(u32),
    /// The old file's mode and owner, as far as the process may set them. Without an old file,
    /// as [`File::create`] sets them.
    Unchanged,
}

/// What is fsynced, and therefore what the file holds after a power loss.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Fsync {
    /// It holds the new contents.
    FileAndDirectory,
    /// It holds the old or the new contents.
    File,
    /// It may hold anything.
    Nothing,
}

/// Writes the concatenation of `parts` to `temporary`, and renames that file to `path`.
///
/// Both must be in one directory, and no other writer may use `temporary` meanwhile. A file that a
/// crash left there is replaced. An error leaves `path` as it was, unless it comes from the fsync
/// of the directory.
pub fn write_atomically(
    path: &Path,
    temporary: &Path,
    parts: &[&[u8]],
    access: Access,
    fsync: Fsync,
) -> io::Result<()> {
    // If a leftover cannot be removed, creating the file fails too.
    let _ = fs::remove_file(temporary);

    let write = || -> io::Result<()> {
        let mut file = create(path, temporary, access)?;
        for step in parts.iter().flat_map(|part| part.chunks(STEP_BYTES)) {
            file.write_all(step)?;
            if step.len() == STEP_BYTES && fsync != Fsync::Nothing {
                file.sync_data()?;
            }
        }
        if fsync != Fsync::Nothing {
            file.sync_all()?;
        }
        fs::rename(temporary, path)
    };
    write().inspect_err(|_| {
        // A partial file would keep a full disk full.
        let _ = fs::remove_file(temporary);
    })?;

    if fsync == Fsync::FileAndDirectory {
        fs::sync_dir(private::parent_of(path))?;
    }
    Ok(())
}

fn create(path: &Path, temporary: &Path, access: Access) -> io::Result<File> {
    let with_mode = |mode| File::options().write(true).create_new(true).mode(mode).open(temporary);
    match access {
        Access::Private => private::create_env_file(temporary),
        Access::Mode(mode) => with_mode(mode),
        Access::Unchanged => {
            let old = match fs::metadata(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return with_mode(0o666),
                old => old?,
            };

            let file = private::create_env_file(temporary)?;
            private::ignore_refusal(fchown(&file, Some(old.uid()), Some(old.gid())))?;
            let permissions = Permissions::from_mode(old.mode() & 0o777);
            private::ignore_refusal(file.set_permissions(permissions))?;
            Ok(file)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replace(path: &Path, access: Access) -> io::Result<()> {
        let parts = ["ne", "w"].map(str::as_bytes);
        write_atomically(path, &path.with_extension("tmp"), &parts, access, Fsync::FileAndDirectory)
    }

    #[test]
    fn replaces_the_file_and_a_leftover_but_not_what_a_reader_has_open() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("file");
        fs::write(&path, "old")?;
        fs::write(path.with_extension("tmp"), "a longer leftover")?;
        let reader = File::open(&path)?;

        replace(&path, Access::Private)?;
        assert_eq!(fs::read_to_string(&path)?, "new");
        assert_eq!(io::read_to_string(reader)?, "old");
        assert!(!fs::is_present(path.with_extension("tmp")));
        Ok(())
    }

    #[test]
    fn part_of_several_steps_is_written_whole() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("file");
        let large = "abc".repeat(STEP_BYTES / 2);
        let parts = ["head", large.as_str(), "tail"].map(str::as_bytes);

        write_atomically(&path, &path.with_extension("tmp"), &parts, Access::Private, Fsync::File)?;
        assert_eq!(fs::read(&path)?, parts.concat());
        Ok(())
    }

    #[test]
    #[cfg(unix)]
    fn access_decides_the_mode() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("file");
        replace(&path, Access::Unchanged)?;
        fs::set_permissions(&path, Permissions::from_mode(0o664))?;

        for (access, mode) in
            [(Access::Unchanged, 0o664), (Access::Private, 0o600), (Access::Mode(0o400), 0o400)]
        {
            replace(&path, access)?;
            assert_eq!(fs::metadata(&path)?.mode() & 0o777, mode, "{access:?}");
        }
        Ok(())
    }

    #[test]
    fn failure_leaves_no_temporary_file() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("directory");
        fs::create_dir(&path)?;

        assert!(replace(&path, Access::Private).is_err());
        assert!(!fs::is_present(path.with_extension("tmp")));
        Ok(())
    }
}
