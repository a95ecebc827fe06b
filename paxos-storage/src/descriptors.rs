//! Keeps the log working when the process runs out of file descriptors.
//!
//! [`RetryFs`] wraps the log's file system. When an open fails with `EMFILE` or `ENFILE`, it closes
//! a descriptor that the process holds in reserve and retries. When the reserve is empty, it waits.
//!
//! # Invariants
//!
//! - Only opening is retried. A failed write or fsync is returned unchanged.
//! - Snapshots leave half of the reserve to the log.
//! - A wait ends when the log is dropped or poisoned, or when all its nodes are shutting down.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use paxos_core::pacing::Throttle;
use paxos_env::fs::File;
use paxos_env::platform::fs::NULL_DEVICE;

use crate::fs::{FileSystem, LogFile, is_out_of_descriptors};

/// Descriptors held in reserve, shared by all logs of the process.
const RESERVED: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum time between two warnings of the same kind from one log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Every value locked here is valid after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Open files whose only purpose is to be closed when a descriptor is needed.
#[derive(Debug, Default)]
struct Reserve(Mutex<Vec<File>>);

impl Reserve {
    /// Returns the reserve of this process. It is released with the last log.
    fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Reserve>> = Mutex::new(Weak::new());
        let mut shared = lock(&SHARED);
        let reserve = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&reserve);
        reserve
    }

    /// Takes free descriptors until the reserve is full.
    fn refill(&self) {
        let mut files = lock(&self.0);
        while files.len() < RESERVED {
            // Opened, not duplicated: closing a duplicate does not relieve `ENFILE`.
            let Ok(file) = File::open(NULL_DEVICE).or_else(|_| File::open("/")) else { return };
            files.push(file);
        }
    }

    /// Closes descriptors one by one, down to `floor`, until `open` gets one. The lock keeps
    /// [`Reserve::refill`] from taking it first.
    fn spend<T>(&self, floor: usize, open: impl Fn() -> io::Result<T>) -> Option<io::Result<T>> {
        let mut files = lock(&self.0);
        while files.len() > floor {
            files.pop();
            match open() {
                Err(error) if is_out_of_descriptors(&error) => {}
                result => return Some(result),
            }
        }
        None
    }
}

/// Refills the reserve when dropped, before another part of the process takes a freed descriptor.
#[derive(Debug)]
struct RefillOnDrop(Option<Arc<Reserve>>);

impl Drop for RefillOnDrop {
    fn drop(&mut self) {
        if let Some(reserve) = &self.0 {
            reserve.refill();
        }
    }
}

/// State shared by the threads of one log.
#[derive(Debug, Default)]
struct State {
    /// False until recovery ends, so that a start fails instead of hanging.
    running: AtomicBool,
    /// One flag for each node that uses the log, set when that node shuts down.
    shutdowns: Mutex<Vec<Arc<AtomicBool>>>,
    reserve_warnings: Mutex<Throttle<Instant>>,
    wait_warnings: Mutex<Throttle<Instant>>,
}

impl State {
    fn may_wait(&self) -> bool {
        let shutdowns = lock(&self.shutdowns);
        let in_use = shutdowns.iter().any(|flag| !flag.load(Ordering::Relaxed));
        self.running.load(Ordering::Relaxed) && (in_use || shutdowns.is_empty())
    }
}

fn warn(throttle: &Mutex<Throttle<Instant>>, path: &Path, error: &io::Error, action: &str) {
    if lock(throttle).admit(paxos_env::time::now(), WARNING_INTERVAL) {
        tracing::warn!(
            ?path,
            %error,
            "out of file descriptors, {action}: raise the limit (ulimit -n) or accept fewer connections"
        );
    }
}

/// Allows a [`RetryFs`] to wait until this is dropped.
#[derive(Debug)]
pub(crate) struct WaitPermit(Arc<State>);

impl Drop for WaitPermit {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Relaxed);
    }
}

/// A file system that retries opens which fail for lack of a descriptor.
#[derive(Clone, Debug)]
pub(crate) struct RetryFs<F> {
    inner: F,
    state: Arc<State>,
    reserve: Option<Arc<Reserve>>,
    /// Reserved descriptors that this handle must leave to others.
    floor: usize,
}

impl<F: FileSystem> RetryFs<F> {
    pub(crate) fn new(inner: F) -> Self {
        let reserve = inner.uses_descriptors().then(Reserve::shared);
        Self { inner, state: Arc::default(), reserve, floor: 0 }
    }

    /// Returns a handle for snapshots, which can hold a descriptor for each peer for a long time.
    pub(crate) fn for_snapshots(&self) -> Self {
        Self { floor: RESERVED / 2, ..self.clone() }
    }

    pub(crate) fn permit_waiting(&self) -> WaitPermit {
        self.state.running.store(true, Ordering::Relaxed);
        WaitPermit(Arc::clone(&self.state))
    }

    pub(crate) fn watch_shutdown(&self, flag: Arc<AtomicBool>) {
        lock(&self.state.shutdowns).push(flag);
    }

    fn retry<T>(&self, path: &Path, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _refill = RefillOnDrop(self.reserve.clone());
        loop {
            let error = match open() {
                Err(error) if is_out_of_descriptors(&error) => error,
                result => return result,
            };

            let spent = self.reserve.as_ref().and_then(|reserve| reserve.spend(self.floor, &open));
            if let Some(result) = spent {
                warn(&self.state.reserve_warnings, path, &error, "using reserved ones");
                return result;
            }
            if !self.state.may_wait() {
                return Err(error);
            }

            warn(&self.state.wait_warnings, path, &error, "waiting for one");
            self.inner.wait(RETRY_INTERVAL);
        }
    }

    fn track(&self, file: F::File) -> TrackedFile<F::File> {
        TrackedFile { file, _refill: RefillOnDrop(self.reserve.clone()) }
    }
}

impl<F: FileSystem> FileSystem for RetryFs<F> {
    type File = TrackedFile<F::File>;
    type Lock = F::Lock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.retry(path, || self.inner.create_dir(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.retry(path, || self.inner.list(path))
    }

    fn open(&self, path: &Path) -> io::Result<Self::File> {
        self.retry(path, || self.inner.open(path)).map(|file| self.track(file))
    }

    fn create(&self, path: &Path) -> io::Result<Self::File> {
        self.retry(path, || self.inner.create(path)).map(|file| self.track(file))
    }

    #[cfg(feature = "sim")]
    fn open_mounted(&self, path: &Path) -> Option<io::Result<File>> {
        self.inner.open_mounted(path)
    }

    #[cfg(feature = "sim")]
    fn create_mounted(&self, path: &Path) -> Option<io::Result<File>> {
        self.inner.create_mounted(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.retry(path, || self.inner.sync_dir(path))
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Self::Lock>> {
        self.inner.try_lock(path)
    }

    fn wait(&self, duration: Duration) {
        self.inner.wait(duration);
    }

    fn total_bytes(&self, dir: &Path) -> Option<u64> {
        self.inner.total_bytes(dir)
    }

    fn needs_parity(&self) -> bool {
        self.inner.needs_parity()
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.inner.free_bytes(dir)
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        self.inner.background(job);
    }

    fn make_private(&self, dir: &Path) -> io::Result<()> {
        self.retry(dir, || self.inner.make_private(dir))
    }
}

/// An open file whose descriptor returns to the reserve when it is closed.
#[derive(Debug)]
pub(crate) struct TrackedFile<T> {
    file: T,
    /// Declared last, so that it runs after the file is closed.
    _refill: RefillOnDrop,
}

impl<T: LogFile> LogFile for TrackedFile<T> {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        self.file.set_size(size)
    }
}
