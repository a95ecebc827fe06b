//! Makes every request to a destination, with a time limit and retries.

use core::ops::Range;
use core::time::Duration;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::pacing::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::ArchiveError;
use super::backend::{Backend, Object, Part, PartialUpload, if_found};
use super::error::failed;
use super::id::backup_prefix;
use crate::operations::backup::Progress;

/// How long a request is retried by default. Callers that repeat their work report errors early.
const RETRY_FOR: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The most objects of backups, and the most pages, in one listing.
const OBJECTS_MAX: usize = 2_000_000;
const PAGES_MAX: usize = 100_000;
const DROPPED_UPLOADS_MAX: usize = 1024;
/// Joining the parts gets as much time as sending this many bytes.
const FINISH_BYTES: u64 = 8 << 20;

type Attempt<T> =
    Box<dyn Fn(Arc<dyn Backend>, String) -> BoxFuture<'static, io::Result<T>> + Send + Sync>;

/// A backend, and the policy for its requests. Dropping a request's future ends its retries.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) url: String,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) retry_for: Duration,
    /// Shows the error of a request that is being retried.
    pub(super) progress: Progress,
    /// The uploads that this process has given up, until they are aborted.
    dropped_uploads: Arc<Mutex<BTreeSet<PartialUpload>>>,
}

impl Store {
    pub(super) fn new(url: String, backend: Arc<dyn Backend>) -> Self {
        Self {
            url,
            backend,
            retry_for: RETRY_FOR,
            progress: Progress::default(),
            dropped_uploads: Arc::default(),
        }
    }

    /// Returns a copy with the default retries.
    pub(super) fn impatient(&self) -> Self {
        Self { retry_for: RETRY_FOR, ..self.clone() }
    }

    pub(super) fn url_at(&self, key: &str) -> String {
        format!("{}/{key}", self.url).trim_end_matches('/').to_owned()
    }

    /// Lists the objects of backups, in the order of their keys.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<Object>, ArchiveError> {
        let mut objects = Vec::new();
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let listing = self.request("list", prefix, 0, move |backend, prefix| {
                let token = token.clone();
                async move { backend.list(&prefix, token).await }
            });
            let mut page = listing.await?;
            page.objects.retain(|object| backup_prefix(&object.key).is_some());
            objects.append(&mut page.objects);

            if objects.len() > OBJECTS_MAX {
                break;
            }
            if page.next.is_none() {
                objects.sort_by(|left, right| left.key.cmp(&right.key));
                return Ok(objects);
            }
            token = page.next;
        }

        let error = io::Error::other("there are too many files; use a longer URL");
        Err(failed("list", &self.url_at(prefix))(error))
    }

    pub(super) async fn size(&self, key: &str) -> Result<u64, ArchiveError> {
        self.request("read", key, 0, |backend, key| async move { backend.size(&key).await }).await
    }

    /// Reads at least the first byte of a range.
    pub(super) async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, ArchiveError> {
        let Range { start, end } = range;
        self.request("read", key, end - start, move |backend, key| async move {
            backend.read(&key, start..end).await
        })
        .await
    }

    pub(super) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), ArchiveError> {
        self.request("write", key, bytes.len() as u64, move |backend, key| {
            let bytes = bytes.clone();
            async move { backend.put(&key, bytes).await }
        })
        .await
    }

    /// Deletes an object, if it exists.
    pub(super) async fn delete(&self, key: &str) -> Result<(), ArchiveError> {
        self.request("delete", key, 0, |backend, key| async move {
            if_found(backend.delete(&key).await).map(drop)
        })
        .await
    }

    pub(super) async fn start_upload(&self, key: &str) -> Result<PartialUpload, ArchiveError> {
        let starting = self.request("write", key, 0, |backend, key| async move {
            backend.start_upload(&key).await
        });
        Ok(PartialUpload { key: key.to_owned(), id: starting.await? })
    }

    pub(super) async fn put_part(
        &self,
        upload: &PartialUpload,
        part: Part,
    ) -> Result<String, ArchiveError> {
        let id = upload.id.clone();
        self.request("write", &upload.key, part.bytes.len() as u64, move |backend, key| {
            let id = id.clone();
            let part = part.clone();
            async move { backend.put_part(&key, &id, part).await }
        })
        .await
    }

    pub(super) async fn finish_upload(
        &self,
        upload: &PartialUpload,
        tags: Vec<String>,
        bytes: u64,
    ) -> Result<(), ArchiveError> {
        let id = upload.id.clone();
        self.request("write", &upload.key, FINISH_BYTES, move |backend, key| {
            let id = id.clone();
            let tags = tags.clone();
            async move {
                // The upload is also gone if an earlier attempt succeeded and its reply was lost.
                let is_finished = if_found(backend.finish_upload(&key, &id, tags).await)?.is_some()
                    || if_found(backend.size(&key).await)? == Some(bytes);
                is_finished.then_some(()).ok_or_else(|| io::Error::other("the upload was aborted"))
            }
        })
        .await
    }

    pub(super) async fn abort_upload(&self, upload: &PartialUpload) -> Result<(), ArchiveError> {
        let id = upload.id.clone();
        let aborting = self.request("abort the upload of", &upload.key, 0, move |backend, key| {
            let id = id.clone();
            async move { if_found(backend.abort_upload(&key, &id).await).map(drop) }
        });
        aborting.await?;

        self.dropped_uploads().remove(upload);
        Ok(())
    }

    /// Aborts an upload in the background, and remembers it until that has succeeded.
    pub(super) fn drop_upload(&self, upload: PartialUpload) {
        if self.dropped_uploads().len() < DROPPED_UPLOADS_MAX {
            self.dropped_uploads().insert(upload.clone());
        }

        if let Ok(runtime) = self.backend.runtime() {
            let store = self.impatient();
            runtime.spawn(async move { store.abort_upload(&upload).await });
        }
    }

    pub(super) fn dropped_uploads(&self) -> MutexGuard<'_, BTreeSet<PartialUpload>> {
        self.dropped_uploads.lock()
    }

    /// Returns none if the service lacks the request, or the key lacks the permission.
    pub(super) async fn list_uploads(&self) -> Result<Vec<PartialUpload>, ArchiveError> {
        self.request("list the uploads in", "", 0, |backend, _| async move {
            match backend.list_uploads().await {
                Err(error) if !is_transient(&error) => {
                    tracing::debug!(%error, "cannot list the unfinished uploads");
                    Ok(Vec::new())
                }
                listed => listed,
            }
        })
        .await
    }

    fn request<T: Send + 'static, F: Future<Output = io::Result<T>> + Send + 'static>(
        &self,
        action: &'static str,
        key: &str,
        bytes: u64,
        attempt: impl Fn(Arc<dyn Backend>, String) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'static, Result<T, ArchiveError>> {
        let attempt: Attempt<T> = Box::new(move |backend, key| attempt(backend, key).boxed());
        self.clone().run(action, key.to_owned(), bytes, attempt).boxed()
    }

    /// Uses the backend's runtime, so the caller's needs neither timers nor I/O.
    async fn run<T: Send + 'static>(
        self,
        action: &'static str,
        key: String,
        bytes: u64,
        attempt: Attempt<T>,
    ) -> Result<T, ArchiveError> {
        let url = self.url_at(&key);
        let runtime = self.backend.runtime().map_err(failed(action, &url))?;

        // Dropping the set aborts its task.
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn_on(self.retry(key, bytes, attempt), &runtime);
        let joined = tasks.join_next().await.expect("the set has a task");
        joined.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(failed(action, &url))
    }

    async fn retry<T>(self, key: String, bytes: u64, attempt: Attempt<T>) -> io::Result<T> {
        let limit = self.backend.timeout(bytes);
        let timed_out = |_| {
            let limit = humantime::format_duration(limit);
            Err(io::Error::new(ErrorKind::TimedOut, format!("no answer within {limit}")))
        };

        let started = Instant::now();
        let mut backoff = BACKOFF;
        loop {
            let result = timeout(limit, attempt(Arc::clone(&self.backend), key.clone())).await;
            let pause = backoff.next_pause();
            let left = self.retry_for.saturating_sub(started.elapsed());
            match result.unwrap_or_else(timed_out) {
                Err(error) if is_transient(&error) && pause < left => {
                    let left = left.as_secs() + 1;
                    self.progress.set_error(Some(format!("{error}; retrying for up to {left} s")));
                }
                result => {
                    self.progress.set_error(None);
                    return result;
                }
            }
            sleep(pause).await;
        }
    }
}

/// Returns whether an error may end by itself.
fn is_transient(error: &io::Error) -> bool {
    // A network file system reports a device failure while its server is away.
    paxos_env::platform::errors::is_device_failure(error)
        || matches!(
            error.kind(),
            ErrorKind::ConnectionAborted
                | ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::NotConnected
                | ErrorKind::ResourceBusy
                | ErrorKind::StaleNetworkFileHandle
                | ErrorKind::TimedOut
        )
}
