//! Streams one file from a destination, and checks its digest.

use core::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use paxos_env::fs::{self, File};
use ring::digest::{Context, SHA256};

use super::backend::{if_found, offload};
use super::directory::{create_file, rename, reopen};
use super::error::failed;
use super::manifest::{hash, hex};
use super::store::Store;
use super::{ArchiveError, FileEntry};

const READ_BYTES: u64 = 8 << 20;
const REREAD_BYTES: usize = 256 << 10;

/// A file that is being read. Its bytes are verified only once all have been read.
#[doc(hidden)]
pub struct Download {
    store: Store,
    key: String,
    entry: FileEntry,
    offset: u64,
    counter: Arc<AtomicU64>,
    digest: Context,
}

impl Download {
    pub(super) fn new(store: Store, key: String, entry: FileEntry) -> Self {
        let counter = Arc::clone(&store.progress.bytes);
        Self { store, key, entry, offset: 0, counter, digest: Context::new(&SHA256) }
    }

    /// Adds the size of each further chunk to `counter`, for a report of progress.
    pub(crate) fn count_in(&mut self, counter: Arc<AtomicU64>) {
        self.counter = counter;
    }

    /// Returns the next bytes, or `None` at the end of an intact file. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        let url = self.store.url_at(&self.key);
        if self.offset >= self.entry.bytes {
            if hex(self.digest.clone().finish()) != self.entry.sha256 {
                return Err(ArchiveError::damaged(url, "its digest differs from the manifest's"));
            }
            return Ok(None);
        }

        let range = self.offset..self.entry.bytes.min(self.offset + READ_BYTES);
        let bytes = self.store.read(&self.key, range).await?;
        hash(&mut self.digest, bytes.clone()).await.map_err(failed("read", &url))?;

        self.offset += bytes.len() as u64;
        self.counter.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(Some(bytes))
    }

    /// Writes the file to `path`, and reuses what an interrupted call has left there.
    pub(super) async fn save(mut self, path: &Path) -> Result<(), ArchiveError> {
        let shown = path.display().to_string();
        let path = std::path::absolute(path).map_err(failed("write", &shown))?;

        // The earlier bytes may be another backup's, or torn by a power loss. A second pass has none.
        loop {
            let path = path.clone();
            let entry = self.entry.clone();
            let opened = offload(move || PartialFile::open(path, &entry)).await;
            let Some(partial) = opened.map_err(failed("write", &shown))? else {
                self.counter.fetch_add(self.entry.bytes, Ordering::Relaxed);
                return Ok(());
            };

            let partial = Arc::new(partial);
            let is_resumed = partial.earlier_bytes > 0;
            match self.complete(Arc::clone(&partial), &shown).await {
                Err(error @ ArchiveError::Damaged { .. }) => {
                    let removed = offload(move || fs::remove_file(&partial.path)).await;
                    removed.map_err(failed("write", &shown))?;
                    if !is_resumed {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    async fn complete(
        &mut self,
        partial: Arc<PartialFile>,
        shown: &str,
    ) -> Result<(), ArchiveError> {
        self.offset = partial.earlier_bytes;
        self.digest.clone_from(&partial.earlier_digest);
        self.counter.fetch_add(self.offset, Ordering::Relaxed);

        while let Some(bytes) = self.next().await? {
            let offset = self.offset - bytes.len() as u64;
            let partial = Arc::clone(&partial);
            let writing = offload(move || {
                partial.file.write_all_at(&bytes, offset)?;
                partial.file.sync_data()
            });
            writing.await.map_err(failed("write", shown))?;
        }

        let finishing = offload(move || {
            partial.file.sync_all()?;
            rename(&partial.path, &partial.final_path)
        });
        finishing.await.map_err(failed("write", shown))
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The local file of an unfinished download.
struct PartialFile {
    file: File,
    path: PathBuf,
    final_path: PathBuf,
    earlier_bytes: u64,
    earlier_digest: Context,
}

impl PartialFile {
    /// Returns `None` if the whole file is there already. Blocks on the disk.
    fn open(final_path: PathBuf, entry: &FileEntry) -> io::Result<Option<Self>> {
        let finished = reopen(&final_path).and_then(|mut file| digest_of(&mut file));
        if finished.is_ok_and(|digest| hex(digest.finish()) == entry.sha256) {
            return Ok(None);
        }

        let mut path = final_path.clone().into_os_string();
        path.push(".partial~");
        let path = PathBuf::from(path);
        let mut file = reopen(&path).or_else(|_| {
            if_found(fs::remove_file(&path))?;
            create_file(&path)
        })?;

        let earlier_digest = digest_of(&mut file)?;
        let earlier_bytes = file.metadata()?.len();
        Ok(Some(Self { file, path, final_path, earlier_bytes, earlier_digest }))
    }
}

fn digest_of(file: &mut File) -> io::Result<Context> {
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; REREAD_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(digest),
            count => digest.update(&buffer[..count]),
        }
    }
}
