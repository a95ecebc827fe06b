//! The blocking interface of a directory or a bucket, and the threads that call it.

use core::ops::Range;
use std::io;
use std::sync::OnceLock;
use std::time::SystemTime;

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

/// The most objects in one listing.
const OBJECTS_MAX: usize = 2_000_000;
const THREADS_MAX: usize = 32;

/// A store of objects. Keys are relative to its root, and have `/` between their segments.
pub(super) trait Backend: Send + Sync {
    /// Starts an object of about `bytes_hint` bytes, or of an unknown size if that is 0.
    fn create(&self, key: &str, bytes_hint: u64) -> io::Result<Box<dyn Writer>>;

    fn size(&self, key: &str) -> io::Result<u64>;

    /// Reads a range that is not empty and lies within the object.
    fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes>;

    /// Lists at least the backups' objects under a prefix, which is empty or ends in `/`.
    fn list(&self, prefix: &str) -> io::Result<Vec<Object>>;

    /// Durably deletes an object, if it exists.
    fn delete(&self, key: &str) -> io::Result<()>;
}

/// An object that is being written. Dropping it discards the object, and does not block.
pub(super) trait Writer: Send + Sync {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Makes the whole object durable and visible.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

pub(super) struct Object {
    pub(super) key: String,
    pub(super) bytes: u64,
    /// By the store's clock.
    pub(super) modified: SystemTime,
}

pub(super) fn add_object(objects: &mut Vec<Object>, object: Object) -> io::Result<()> {
    if objects.len() == OBJECTS_MAX {
        return Err(io::Error::other(format!("it has over {OBJECTS_MAX} files; use a longer URL")));
    }

    objects.push(object);
    Ok(())
}

/// Returns the runtime for all destinations. It is never dropped, so a hung file system or bucket
/// holds up neither a node's tasks nor the end of its runtime.
pub(super) fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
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
    Ok(RUNTIME.get().expect("it has just been set"))
}

/// Runs blocking work, which continues if the future is dropped.
pub(super) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    runtime()?.spawn_blocking(work).await.map_err(io::Error::other)?
}
