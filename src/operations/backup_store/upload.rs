//! Streams one file to a destination, and computes its digest.

use core::time::Duration;
use core::{fmt, mem};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use ring::digest::{Context, SHA256};

use super::backend::{Part, PartialUpload};
use super::error::failed;
use super::manifest::{hash, hex};
use super::store::Store;
use super::{ArchiveError, FileEntry};

/// How long a file that has a stored part waits out an outage. A host keeps an unread snapshot open
/// for longer.
const RETRY_FOR: Duration = Duration::from_secs(180);

/// A file that is being written. Dropping it discards the file.
#[doc(hidden)]
pub struct Upload {
    store: Store,
    key: String,
    bytes: u64,
    counter: Arc<AtomicU64>,
    digest: Context,
    part_bytes: usize,
    /// The next part. All parts reuse its allocation.
    pending: BytesMut,
    /// Set from the first part until the file is complete. A small file takes a single request.
    partial: Option<PartialUpload>,
    tags: Vec<String>,
    /// Whether a part has been taken and not stored, as after an error or a cancellation.
    lacks_part: bool,
}

impl Upload {
    pub(super) fn new(store: Store, key: String, bytes_hint: u64) -> Self {
        let part_bytes = store.backend.part_bytes(bytes_hint);
        Self {
            store,
            key,
            bytes: 0,
            counter: Arc::default(),
            digest: Context::new(&SHA256),
            part_bytes,
            pending: BytesMut::with_capacity(part_bytes),
            partial: None,
            tags: Vec::new(),
            lacks_part: false,
        }
    }

    /// Adds the size of each further chunk to `counter`, for a report of progress.
    pub(crate) fn count_in(&mut self, counter: Arc<AtomicU64>) {
        self.counter = counter;
    }

    /// Appends bytes. If this fails or is cancelled, so does [`Upload::finish`].
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        while !bytes.is_empty() {
            if self.pending.len() == self.part_bytes {
                self.send_part().await?;
                self.pending.reserve(self.part_bytes);
            }

            let room = self.part_bytes - self.pending.len();
            let (piece, rest) = bytes.split_at(bytes.len().min(room));
            self.pending.extend_from_slice(piece);
            self.bytes += piece.len() as u64;
            self.counter.fetch_add(piece.len() as u64, Ordering::Relaxed);
            bytes = rest;
        }
        Ok(())
    }

    /// Makes the file durable, and returns its entry for the manifest.
    pub async fn finish(mut self) -> Result<FileEntry, ArchiveError> {
        if let Some(partial) = self.partial.clone() {
            self.send_part().await?;
            self.store.finish_upload(&partial, mem::take(&mut self.tags), self.bytes).await?;
            self.partial = None;
        } else {
            let bytes = self.take_pending().await?;
            self.store.put(&self.key, bytes).await?;
        }

        let name = self.key.rsplit('/').next().unwrap_or_default().to_owned();
        Ok(FileEntry { name, bytes: self.bytes, sha256: hex(self.digest.clone().finish()) })
    }

    async fn take_pending(&mut self) -> Result<Bytes, ArchiveError> {
        let url = self.store.url_at(&self.key);
        if mem::replace(&mut self.lacks_part, true) {
            return Err(failed("write", &url)(io::Error::other("an earlier write did not finish")));
        }

        let bytes = self.pending.split().freeze();
        hash(&mut self.digest, bytes.clone()).await.map_err(failed("write", &url))?;
        Ok(bytes)
    }

    async fn send_part(&mut self) -> Result<(), ArchiveError> {
        let bytes = self.take_pending().await?;
        let partial = match self.partial.take() {
            Some(partial) => partial,
            None => self.store.start_upload(&self.key).await?,
        };
        let partial = self.partial.insert(partial);

        let part = Part { index: self.tags.len(), full_bytes: self.part_bytes, bytes };
        self.tags.push(self.store.put_part(partial, part).await?);
        self.lacks_part = false;
        self.store.retry_for = self.store.retry_for.max(RETRY_FOR);
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.take() {
            self.store.drop_upload(partial);
        }
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upload").field("key", &self.key).finish_non_exhaustive()
    }
}
