//! Writes one image block by block, and computes its digest.
//!
//! # Invariants
//!
//! - Every byte that `held` counts is in the file or in the buffer.
//! - Nothing is written after an error.
//! - The image is fsynced as it grows, so no single fsync has to flush all of it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use paxos_core::port::{SnapshotWriter, StorageError};
use paxos_core::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};

use super::block::{BLOCK_HEADER_LEN, Blocks, Found};
use super::footer::Footer;
use super::manifest::Manifest;
use super::{StoreState, WriterId, lock};
use crate::error::failed;
use crate::fs::{FileOf, FileSystem, sync, write_all};

/// The number of blocks between fsyncs: 4 MiB at the default block size.
const BLOCKS_UNSYNCED_MAX: u64 = 16;

/// An image that is being made or received.
#[derive(Debug)]
pub(super) struct Writer<F: FileSystem> {
    kept: Arc<Mutex<StoreState<F>>>,
    file: FileOf<F>,
    path: PathBuf,
    blocks: Blocks,
    footer: Option<Footer>,
    turn: WriterId,
    /// The metadata that the peer offered, if the image is being received.
    offered: Option<SnapshotMeta>,
    hasher: ImageHasher,
    /// The current block, starting with space for its header.
    block: Vec<u8>,
    /// The index of the current block.
    index: u64,
    unsynced: u64,
    failed: bool,
}

impl<F: FileSystem> Writer<F> {
    pub(super) fn new(
        kept: Arc<Mutex<StoreState<F>>>,
        (file, path): (FileOf<F>, PathBuf),
        blocks: Blocks,
        footer: Option<Footer>,
        turn: WriterId,
        offered: Option<&Manifest>,
    ) -> Self {
        let mut block = Vec::with_capacity(BLOCK_HEADER_LEN + blocks.capacity());
        block.resize(BLOCK_HEADER_LEN, 0);
        Self {
            kept,
            file,
            path,
            blocks,
            footer,
            turn,
            offered: offered.map(|manifest| manifest.meta.clone()),
            hasher: ImageHasher::new(),
            block,
            index: 0,
            unsynced: 0,
            failed: false,
        }
    }

    /// Resumes after the valid blocks at the start of the file. They are rewritten, because a
    /// failed fsync may have left them only in the page cache, marked clean.
    pub(super) fn resume(&mut self) -> Result<(), StorageError> {
        let resumed = self.try_resume();
        self.fail_on_error(resumed)
    }

    fn try_resume(&mut self) -> Result<(), StorageError> {
        let image_bytes = self.offered.as_ref().map_or(0, |meta| meta.bytes);
        while self.index < self.blocks.count(image_bytes) {
            let found = self.blocks.take(&self.file, self.index, image_bytes);
            let Found::Whole(bytes) = found.map_err(failed("cannot read", &self.path))? else {
                break;
            };
            self.take(&bytes);
            self.put_block()?;
        }
        Ok(())
    }

    /// Appends bytes that fit in the current block.
    fn take(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.block.extend_from_slice(bytes);
    }

    fn room(&self) -> usize {
        BLOCK_HEADER_LEN + self.blocks.capacity() - self.block.len()
    }

    fn try_write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        let after = self.hasher.len().saturating_add(bytes.len() as u64);
        if let Some(meta) = self.offered.as_ref().filter(|meta| after > meta.bytes) {
            return Err(StorageError::Corrupt {
                what: format!(
                    "the snapshot of {} is longer than the {} bytes offered: it was discarded; \
                     request it again",
                    meta.slot, meta.bytes
                ),
            });
        }

        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(self.room().min(bytes.len()));
            self.take(now);
            bytes = later;
            if self.room() == 0 {
                self.put_block()?;
            }
        }
        Ok(())
    }

    /// Writes the current block and starts the next.
    fn put_block(&mut self) -> Result<(), StorageError> {
        {
            // Held during the write, so that a superseded writer cannot touch its successor's file.
            let mut kept = lock(&self.kept);
            if !kept.is_current(self.turn) {
                return Err(self.superseded());
            }
            let put =
                self.blocks.put(&mut self.file, self.index, &mut self.block, self.footer.as_mut());
            put.map_err(failed("cannot write", &self.path))?;
            kept.note_written(self.turn.group, self.hasher.len());
        }

        self.index += 1;
        self.block.truncate(BLOCK_HEADER_LEN);
        self.unsynced += 1;
        if self.unsynced >= BLOCKS_UNSYNCED_MAX { self.sync() } else { Ok(()) }
    }

    fn put_footer(&mut self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let Some(footer) = &self.footer else { return Ok(()) };
        let kept = lock(&self.kept);
        if !kept.is_current(self.turn) {
            return Err(self.superseded());
        }

        // The commit reports a manifest that cannot be encoded.
        let manifest = self.blocks.manifest(kept.owner, meta).encode().unwrap_or_default();
        let bytes = footer.encode(self.blocks.salt(), &manifest);
        write_all(&mut self.file, &bytes, footer.offset())
            .map_err(failed("cannot write", &self.path))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        sync(&mut self.file).map_err(failed("cannot sync", &self.path))?;
        self.unsynced = 0;
        Ok(())
    }

    fn superseded(&self) -> StorageError {
        StorageError::Mismatch {
            what: format!(
                "{} was abandoned because a newer snapshot was started or finished",
                self.path.display()
            ),
        }
    }

    fn try_finish(&mut self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let (bytes, digest) = self.image();
        let expected = self.offered.as_ref().unwrap_or(meta);
        if meta != expected {
            return Err(StorageError::Mismatch {
                what: format!(
                    "received the snapshot of {}, but was asked to finish the snapshot of {}",
                    expected.slot, meta.slot
                ),
            });
        }

        if (bytes, digest) != (meta.bytes, meta.digest) {
            return Err(StorageError::Corrupt {
                what: format!(
                    "the image of the snapshot of {} has {bytes} bytes with digest {digest}, \
                     expected {} with {}: it was discarded; create or request it again",
                    meta.slot, meta.bytes, meta.digest
                ),
            });
        }

        if self.block.len() > BLOCK_HEADER_LEN {
            self.put_block()?;
        }

        self.put_footer(meta)?;
        self.sync()?;
        let mut kept = lock(&self.kept);
        if !kept.is_current(self.turn) {
            return Err(self.superseded());
        }
        kept.commit(self.turn, meta)
    }

    fn fail_on_error<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if result.is_err() {
            self.failed = true;
            lock(&self.kept).forget(self.turn);
        }
        result
    }
}

impl<F: FileSystem> SnapshotWriter for Writer<F> {
    fn held(&self) -> u64 {
        self.hasher.len()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Poisoned);
        }
        let written = self.try_write(bytes);
        self.fail_on_error(written)
    }

    fn finish(mut self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Poisoned);
        }
        let finished = self.try_finish(meta);
        self.fail_on_error(finished)
    }

    fn image(&self) -> (u64, ImageDigest) {
        (self.hasher.len(), self.hasher.finish())
    }
}

impl<F: FileSystem> Drop for Writer<F> {
    /// Abandons a locally created image, which a later cleanup removes.
    fn drop(&mut self) {
        if let Ok(mut kept) = self.kept.lock() {
            kept.give_up_making(self.turn);
        }
    }
}
