//! Directories and ports for tests, which are simulated if the test is.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::path::{Path, PathBuf};

use paxos_env::{fs, random};
use paxos_storage::private;
use tempfile::TempDir;

/// A temporary directory on the test's disk.
#[derive(Debug)]
pub enum Scratch {
    /// It is deleted on drop.
    Real(TempDir),
    /// It ends with the simulation.
    Simulated(PathBuf),
}

impl Scratch {
    /// Creates an empty directory.
    #[expect(clippy::new_without_default, reason = "it writes to the disk")]
    pub fn new() -> Self {
        if !paxos_env::is_simulated() {
            return Self::Real(tempfile::tempdir().unwrap());
        }

        let path = PathBuf::from(format!("/scratch-{:x}", random::next_u64()));
        private::create_dir(&path).unwrap();
        Self::Simulated(path)
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        match self {
            Self::Real(dir) => dir.path(),
            Self::Simulated(path) => path,
        }
    }
}

/// Returns the first of `count` consecutive ports that the test has not used.
pub fn free_ports(count: u16) -> u16 {
    thread_local! {
        static NEXT: std::cell::Cell<u16> = const { std::cell::Cell::new(7000) };
    }

    if paxos_env::is_simulated() {
        NEXT.replace(NEXT.get() + count)
    } else {
        testkit::free_ports(count)
    }
}

/// Copies a directory's files with their permissions.
pub fn copy_files(from: &Path, to: &Path) {
    private::create_dir(to).unwrap();

    for entry in fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        // In a running node's directory, it may be a socket, or a temporary file that has gone.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            copy_files(&entry.path(), &target);
        } else if let Ok(bytes) = fs::read(entry.path()) {
            fs::write(&target, bytes).unwrap();
            fs::set_permissions(&target, metadata.permissions()).unwrap();
        }
    }
}
