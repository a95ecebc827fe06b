//! The requests that a directory or a bucket answers, and the runtime that makes them.

use core::ops::Range;
use core::time::Duration;
use std::io;
use std::sync::OnceLock;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::base::blocking::spawn_blocking_on;

const THREADS_MAX: usize = 32;
/// A request may take this long, plus the time for its data at the slowest rate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// A store of objects. Keys are relative to its root, and have `/` between their segments.
///
/// Each method makes one attempt, and may be called again after an error.
#[async_trait]
pub(super) trait Backend: Send + Sync {
    /// Returns the runtime on which to call the asynchronous methods.
    fn runtime(&self) -> io::Result<Handle> {
        runtime()
    }

    /// Returns the time limit of a request that carries this much data.
    fn timeout(&self, bytes: u64) -> Duration {
        REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
    }

    /// Returns the size of the parts of an object of about `bytes_hint` bytes, which is 0 if unknown.
    fn part_bytes(&self, bytes_hint: u64) -> usize;

    /// Lists at least the backups' objects under a prefix, which is empty or ends in `/`.
    async fn list(&self, prefix: &str, token: Option<String>) -> io::Result<ObjectPage>;

    async fn size(&self, key: &str) -> io::Result<u64>;

    /// Reads at least the first byte of a range that lies within the object.
    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes>;

    /// Writes a whole object, durably and atomically.
    async fn put(&self, key: &str, bytes: Bytes) -> io::Result<()>;

    /// Durably deletes an object.
    async fn delete(&self, key: &str) -> io::Result<()>;

    /// Starts an object of several parts, and returns the upload's id.
    async fn start_upload(&self, key: &str) -> io::Result<String>;

    /// Stores a part, and returns its tag.
    async fn put_part(&self, key: &str, id: &str, part: Part) -> io::Result<String>;

    /// Makes the whole object durable and visible.
    async fn finish_upload(&self, key: &str, id: &str, tags: Vec<String>) -> io::Result<()>;

    async fn abort_upload(&self, key: &str, id: &str) -> io::Result<()>;

    /// Lists the unfinished uploads that [`Backend::list`] does not show.
    async fn list_uploads(&self) -> io::Result<Vec<PartialUpload>>;
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Object {
    pub(super) key: String,
    pub(super) bytes: u64,
    /// By the store's clock.
    pub(super) modified: SystemTime,
}

pub(super) struct ObjectPage {
    pub(super) objects: Vec<Object>,
    /// The token for the next page, if there is one.
    pub(super) next: Option<String>,
}

#[derive(Clone)]
pub(super) struct Part {
    pub(super) index: usize,
    /// The size of each part but the last.
    pub(super) full_bytes: usize,
    pub(super) bytes: Bytes,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct PartialUpload {
    pub(super) key: String,
    pub(super) id: String,
}

pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the runtime for all destinations. It is never dropped, so a hung file system or bucket
/// holds up neither a node's tasks nor the end of its runtime. A simulated process uses its own.
fn runtime() -> io::Result<Handle> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if paxos_env::is_simulated() {
        return Handle::try_current().map_err(io::Error::other);
    }
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime.handle().clone());
    }

    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(THREADS_MAX)
        .thread_name("paxos-archive")
        .enable_all()
        .build()?;
    if let Err(unused) = RUNTIME.set(runtime) {
        unused.shutdown_background();
    }
    Ok(RUNTIME.get().expect("it has just been set").handle().clone())
}

/// Runs blocking work, which continues if the future is dropped.
pub(crate) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let running = spawn_blocking_on(&runtime()?, work);
    running.await.map_err(io::Error::other)?
}
