//! Streams a snapshot and log values into a backup file or new storage.

use paxos_core::ids::Slot;
use paxos_core::port::{SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;

use crate::operations::backup::error::BackupError;
use crate::operations::backup::info::PIECE_BYTES;

/// A consumer of a backup's contents: snapshot metadata, the image, then the values, in that order.
pub(crate) trait Sink {
    /// Receives the name of the application, if the backup has one.
    fn application(&mut self, _name: &str) {}
    /// Starts a snapshot. Its image follows.
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError>;
    /// Receives the next chunk of the image.
    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError>;
    /// Ends the image.
    fn image_end(&mut self) -> Result<(), BackupError>;
    /// Receives a shallow snapshot, in place of the three calls above.
    #[cfg(feature = "wal")]
    fn shallow(&mut self, meta: &SnapshotMeta, _head: bytes::Bytes) -> Result<(), BackupError> {
        Err(BackupError::StateOnDisk(meta.group))
    }
    /// Receives the value of the next slot.
    fn value(&mut self, slot: Slot, value: Value) -> Result<(), BackupError>;
}

/// Copies a snapshot's metadata and image to `sink`.
pub(crate) fn copy_snapshot(
    reader: &mut dyn SnapshotReader,
    meta: &SnapshotMeta,
    sink: &mut impl Sink,
) -> Result<(), BackupError> {
    sink.snapshot_meta(meta)?;
    let mut offset = 0;
    while offset < meta.bytes {
        let piece = reader.read_at(offset, PIECE_BYTES)?;
        if piece.is_empty() {
            let what = format!("the image of the snapshot of {} is truncated", meta.slot);
            return Err(StorageError::Corrupt { what }.into());
        }
        offset += piece.len() as u64;
        sink.image(&piece)?;
    }
    sink.image_end()
}
