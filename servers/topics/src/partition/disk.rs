//! The threads and file descriptors that all partitions of a broker share.

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Runs a limited number of blocking jobs at once, in their order of arrival.
#[derive(Debug)]
pub(crate) struct Pool(Arc<Semaphore>);

impl Pool {
    pub(super) fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    /// Runs `job` on a blocking thread. Once started, it finishes even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            job()
        });

        match task.await {
            Ok(output) => output,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop the caller.
            Err(_) => std::future::pending().await,
        }
    }
}

/// A broker's access to its disk. Appends, fsyncs and reads never wait for each other's threads.
#[derive(Debug)]
pub struct Disk {
    pub(super) writes: Pool,
    pub(super) syncs: Pool,
    pub(crate) reads: Pool,
    /// Lookups by time, which may decompress a batch.
    pub(crate) lookups: Pool,
    descriptors: Mutex<LruCache<u64, Arc<File>>>,
    next_key: AtomicU64,
}

impl Disk {
    /// Creates a disk that caches this many descriptors. Each running job may hold one more.
    pub fn new(open_files_max: usize) -> Arc<Self> {
        let capacity = NonZeroUsize::new(open_files_max).unwrap_or(NonZeroUsize::MIN);
        Arc::new(Self {
            writes: Pool::new(8),
            syncs: Pool::new(8),
            reads: Pool::new(4),
            lookups: Pool::new(2),
            descriptors: Mutex::new(LruCache::new(capacity)),
            next_key: AtomicU64::new(0),
        })
    }

    /// Returns an unused key of the descriptor cache.
    pub(super) fn new_key(&self) -> u64 {
        self.next_key.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a cached descriptor, or opens one. Files are opened and closed outside the lock.
    pub(super) fn descriptor(
        &self,
        key: u64,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        if let Some(file) = self.descriptors.lock().get(&key) {
            return Ok(Arc::clone(file));
        }

        let file = Arc::new(open()?);
        let _evicted = self.descriptors.lock().push(key, Arc::clone(&file));
        Ok(file)
    }

    pub(super) fn close(&self, key: u64) {
        let _closed = self.descriptors.lock().pop(&key);
    }
}
