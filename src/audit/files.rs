//! The files that a replica keeps under `audit/GROUP/` in its data directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use paxos_core::ids::GroupId;

/// What a file holds after a power loss that follows its replacement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Durability {
    New,
    OldOrNew,
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct AuditDir(PathBuf);

impl AuditDir {
    pub(crate) fn of(data_dir: &Path, group: GroupId) -> Self {
        Self(data_dir.join("audit").join(group.number().to_string()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Replaces a file atomically with the concatenation of `parts`.
    pub(crate) fn write(
        &self,
        name: &str,
        parts: &[&[u8]],
        durability: Durability,
    ) -> io::Result<()> {
        let path = self.0.join(name);
        let temporary = path.with_extension("tmp");
        let mut options = File::options();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

        let write = || {
            self.create()?;
            let mut file = options.open(&temporary)?;
            parts.iter().try_for_each(|part| file.write_all(part))?;
            if durability != Durability::Unknown {
                file.sync_all()?;
            }

            fs::rename(&temporary, &path)?;
            if durability == Durability::New {
                self.0.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())?;
            }
            Ok(())
        };
        write().map_err(|error: io::Error| {
            // A partial file would keep a full disk full.
            let _ = fs::remove_file(&temporary);
            io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
        })
    }

    /// Creates the directory, but not a data directory that has been deleted.
    fn create(&self) -> io::Result<()> {
        for dir in self.0.parent().into_iter().chain([self.path()]) {
            if let Err(error) = fs::create_dir(dir)
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                return Err(error);
            }
        }
        Ok(())
    }
}
