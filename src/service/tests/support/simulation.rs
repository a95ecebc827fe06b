//! Runs a test on simulated time, with a simulated disk and network.
//!
//! `SEED` chooses other delays, `LOG=info` prints the nodes' logs, and `REAL_TIME=1` runs the same
//! test with real threads, files and QUIC.

use std::env;
use std::path::{Path, PathBuf};

use futures::future::LocalBoxFuture;
use paxos_env::{fs, random};
use tempfile::TempDir;

use super::library::sim::run_script;
use super::library::storage::private;

/// Runs `test` as one simulated process. It must use `paxos_env` for files and clocks, and may
/// neither block nor start a program.
pub(crate) fn simulate(test: impl Future<Output = ()>) {
    run(Box::pin(test));
}

fn run(test: LocalBoxFuture<'_, ()>) {
    if env::var_os("REAL_TIME").is_some() {
        return tokio::runtime::Runtime::new().unwrap().block_on(test);
    }

    let seed = env::var("SEED").map_or(0, |seed| seed.parse().expect("SEED is a number"));
    let log = env::var("LOG").ok().map(|level| level.parse().expect("LOG is a level"));
    run_script(seed, log, test);
}

/// A temporary directory on the test's disk.
pub(crate) enum Scratch {
    Real(TempDir),
    Simulated(PathBuf),
}

impl Scratch {
    pub(crate) fn new() -> Self {
        if !paxos_env::is_simulated() {
            return Self::Real(tempfile::tempdir().unwrap());
        }

        let path = PathBuf::from(format!("/scratch-{:x}", random::next_u64()));
        private::create_dir(&path).unwrap();
        Self::Simulated(path)
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Real(dir) => dir.path(),
            Self::Simulated(path) => path,
        }
    }
}

/// Returns the first of `count` consecutive ports that the test has not used.
pub(crate) fn free_ports(count: u16) -> u16 {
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
pub(crate) fn copy_files(from: &Path, to: &Path) {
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
