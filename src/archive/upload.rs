//! Streams one file to or from a destination, and computes its digest.

use core::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, mem};

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::backend::{Writer, offload};
use super::error::failed;
use super::manifest::hex;
use super::{ArchiveError, Destination, FileEntry};

const WRITE_BYTES: usize = 256 << 10;
const READ_BYTES: u64 = 8 << 20;

/// A file that is being written. Dropping it discards the file.
pub struct Upload {
    url: String,
    name: String,
    bytes: u64,
    counter: Arc<AtomicU64>,
    buffer: Vec<u8>,
    /// `None` after a write that failed or was cancelled.
    output: Option<Box<Output>>,
}

struct Output {
    writer: Box<dyn Writer>,
    digest: Context,
}

impl Upload {
    pub(super) fn new(url: String, name: &str, writer: Box<dyn Writer>) -> Self {
        let output = Some(Box::new(Output { writer, digest: Context::new(&SHA256) }));
        Self {
            url,
            name: name.to_owned(),
            bytes: 0,
            counter: Arc::default(),
            buffer: Vec::new(),
            output,
        }
    }

    /// Adds the size of each further chunk to `counter`, for a report of progress.
    pub fn count_in(&mut self, counter: Arc<AtomicU64>) {
        self.counter = counter;
    }

    /// Appends bytes. If this fails or is cancelled, so does [`Upload::finish`].
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        for piece in bytes.chunks(WRITE_BYTES) {
            self.buffer.extend_from_slice(piece);
            self.bytes += piece.len() as u64;
            self.counter.fetch_add(piece.len() as u64, Ordering::Relaxed);
            if self.buffer.len() >= WRITE_BYTES {
                self.output = Some(self.flush().await.map_err(failed("write", &self.url))?);
            }
        }
        Ok(())
    }

    /// Makes the file durable, and returns its entry for the manifest.
    pub async fn finish(mut self) -> Result<FileEntry, ArchiveError> {
        let output = self.flush().await.map_err(failed("write", &self.url))?;
        let Output { writer, digest } = *output;
        offload(move || writer.finish()).await.map_err(failed("write", &self.url))?;
        Ok(FileEntry { name: self.name, bytes: self.bytes, sha256: hex(digest.finish()) })
    }

    async fn flush(&mut self) -> io::Result<Box<Output>> {
        let buffer = mem::take(&mut self.buffer);
        let output = self.output.take();
        let mut output =
            output.ok_or_else(|| io::Error::other("an earlier write did not finish"))?;

        offload(move || {
            output.digest.update(&buffer);
            output.writer.write(&buffer)?;
            Ok(output)
        })
        .await
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upload").field("url", &self.url).finish_non_exhaustive()
    }
}

/// A file that is being read. Its bytes are verified only once all have been read.
pub struct Download {
    destination: Destination,
    key: String,
    entry: FileEntry,
    offset: u64,
    counter: Arc<AtomicU64>,
    digest: Context,
}

impl Download {
    pub(super) fn new(destination: Destination, key: String, entry: FileEntry) -> Self {
        Self {
            destination,
            key,
            entry,
            offset: 0,
            counter: Arc::default(),
            digest: Context::new(&SHA256),
        }
    }

    /// Adds the size of each further chunk to `counter`, for a report of progress.
    pub fn count_in(&mut self, counter: Arc<AtomicU64>) {
        self.counter = counter;
    }

    /// Returns the next bytes, or `None` at the end of an intact file. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        let url = self.destination.url_at(&self.key);
        if self.offset == self.entry.bytes {
            if hex(self.digest.clone().finish()) != self.entry.sha256 {
                return Err(ArchiveError::damaged(url, "its digest differs from the manifest's"));
            }
            return Ok(None);
        }

        let range = self.offset..self.entry.bytes.min(self.offset + READ_BYTES);
        let end = range.end;
        let backend = Arc::clone(&self.destination.backend);
        let key = self.key.clone();
        let mut digest = self.digest.clone();
        let reading = offload(move || {
            let bytes = backend.read(&key, range)?;
            digest.update(&bytes);
            Ok((bytes, digest))
        });

        let (bytes, digest) = reading.await.map_err(failed("read", &url))?;
        self.digest = digest;
        self.offset = end;
        self.counter.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(Some(bytes))
    }

    pub(super) async fn copy_to(mut self, mut upload: Upload) -> Result<(), ArchiveError> {
        while let Some(bytes) = self.next().await? {
            upload.write(&bytes).await?;
        }
        upload.finish().await.map(drop)
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download").field("key", &self.key).finish_non_exhaustive()
    }
}
