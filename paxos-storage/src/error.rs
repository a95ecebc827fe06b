//! Builds the storage errors that operators see, each with advice on what to do.

use std::fmt::Display;
use std::io;
use std::path::Path;

use paxos_core::port::StorageError;
use paxos_env::fs::is_out_of_inodes;

use crate::fs::{is_full, is_out_of_descriptors};
use crate::layout::{HeadError, VERSION};

/// Returns the error for damage that may have lost acknowledged data.
pub(crate) fn corrupt(location: impl Display, why: impl Display) -> StorageError {
    StorageError::Corrupt {
        what: format!(
            "{location}: {why}; keep the directory as it is, do not repair or restore anything \
             in it, and do not start this replica from it again; the others continue while a \
             majority is up, and a node with an empty directory can replace it; without such a \
             majority, run `paxosctl recover` on an intact node, or restore a backup"
        ),
    }
}

/// Returns the error for a value damaged since recovery, which the next start repairs.
pub(crate) fn damaged_since_start(location: impl Display, why: impl Display) -> StorageError {
    StorageError::Corrupt {
        what: format!(
            "{location}: {why}; restart this replica: it fetches the lost records from the others"
        ),
    }
}

/// Returns the error for data in another format version.
pub(crate) fn other_version(what: impl Display, version: u16) -> StorageError {
    unknown_version(what, version, VERSION)
}

/// Returns the error for data in a format version other than the `known` ones.
pub(crate) fn unknown_version(
    what: impl Display,
    version: u16,
    known: impl Display,
) -> StorageError {
    StorageError::Mismatch {
        what: format!(
            "{what} has format version {version}, and this release reads {known}: run the release that wrote it"
        ),
    }
}

impl HeadError {
    /// Converts this into the error for the segment at `path`.
    pub(crate) fn of(self, path: &Path) -> StorageError {
        match self {
            Self::Version(version) => other_version(path.display(), version),
            Self::Damaged(why) => corrupt(format!("{}, offset 0", path.display()), why),
        }
    }
}

/// Returns advice for the operator about an I/O error.
fn advice(error: &io::Error, lacks_inodes: impl FnOnce() -> bool) -> &'static str {
    use io::ErrorKind as Is;
    if error.kind() == Is::StorageFull && lacks_inodes() {
        " (the file system has no free inodes: delete other files, or enlarge it)"
    } else if is_full(error) {
        " (free some space, or raise the quota)"
    } else if is_out_of_descriptors(error) {
        " (raise the limit on open files, `ulimit -n`)"
    } else if error.kind() == Is::ReadOnlyFilesystem {
        " (the file system is read-only: check the system log for disk errors, and mount it read-write)"
    } else if error.kind() == Is::PermissionDenied {
        " (give the replica's user read and write access)"
    } else if matches!(error.kind(), Is::NotFound | Is::NotADirectory) {
        " (check the path, and that its disk is mounted)"
    } else {
        " (check the device and the system log)"
    }
}

/// Returns a function that adds the failed operation, the path and advice to an I/O error.
pub(crate) fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| {
        let advice = advice(&source, || is_out_of_inodes(path));
        let what = format!("{what} {}{advice}", path.display());
        StorageError::Io { what, source }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::{advice, corrupt};

    #[test]
    fn advice_tells_inodes_from_space_and_mounts_from_permissions() {
        for (kind, lacks_inodes, expected) in [
            (ErrorKind::StorageFull, true, "no free inodes"),
            (ErrorKind::StorageFull, false, "free some space"),
            (ErrorKind::ReadOnlyFilesystem, true, "read-only"),
            (ErrorKind::PermissionDenied, false, "user"),
        ] {
            assert!(advice(&kind.into(), || lacks_inodes).contains(expected), "{expected}");
        }
    }

    #[test]
    fn damage_names_a_remedy_for_a_node_without_a_majority() {
        let error = corrupt("manifest", "wrong checksum").to_string();
        assert!(error.contains("`paxosctl recover`") && error.contains("a backup"), "{error}");
    }
}
