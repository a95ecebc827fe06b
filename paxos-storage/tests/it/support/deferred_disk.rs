//! A simulated disk whose background jobs can be deferred.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos_storage::fs::FileSystem;
use paxos_storage::sim::SimFs;

type Job = Box<dyn FnOnce() + Send>;

/// A [`SimFs`] whose [`FileSystem::background`] jobs are queued between [`DeferredDisk::hold`] and
/// [`DeferredDisk::go_on`].
#[derive(Clone)]
pub(crate) struct DeferredDisk {
    pub(crate) fs: SimFs,
    held: Arc<Mutex<Option<Vec<Job>>>>,
}

impl DeferredDisk {
    pub(crate) fn new() -> Self {
        Self { fs: SimFs::new(), held: Arc::default() }
    }

    pub(crate) fn hold(&self) {
        *self.held.lock().unwrap() = Some(Vec::new());
    }

    /// Runs the queued jobs and returns their number.
    pub(crate) fn go_on(&self) -> usize {
        let held = self.held.lock().unwrap().take().unwrap_or_default();
        let jobs = held.len();
        for job in held {
            job();
        }
        jobs
    }
}

impl fmt::Debug for DeferredDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fs.fmt(f)
    }
}

impl FileSystem for DeferredDisk {
    type File = <SimFs as FileSystem>::File;
    type Lock = <SimFs as FileSystem>::Lock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.fs.list(path)
    }

    fn open(&self, path: &Path) -> io::Result<Self::File> {
        self.fs.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Self::File> {
        self.fs.create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.fs.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.fs.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Self::Lock>> {
        self.fs.try_lock(path)
    }

    fn wait(&self, duration: Duration) {
        self.fs.wait(duration);
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.fs.free_bytes(dir)
    }

    fn background(&self, job: Job) {
        let mut held = self.held.lock().unwrap();
        if let Some(jobs) = &mut *held {
            jobs.push(job);
        } else {
            drop(held);
            job();
        }
    }
}
