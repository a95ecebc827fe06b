//! Settings of the write-ahead log, and their validation.

use paxos_core::port::StorageError;

use crate::snapshots::{SNAPSHOT_BLOCK_BYTES_MAX, SNAPSHOT_BLOCK_BYTES_MIN, block_bytes_fit};

/// The smallest segment.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The largest segment that is made for more than one call.
const SEGMENT_BYTES_MAX: u64 = 4 << 30;

/// Above this a log would be written again for what its own heads take.
const REWRITE_BELOW_PERCENT_MAX: u8 = 90;

/// The most spare segments.
pub const SPARES_MAX: usize = 16;

/// How a log uses its disk. May differ from one start to the next.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct WalOptions {
    /// The size of a segment, a multiple of 4 KiB from 64 KiB ([`SEGMENT_BYTES_MIN`]) to 4 GiB.
    /// One call that brings more than fits gets a segment of its own size, and a log of so many groups that their heads
    /// would fill it has longer ones. Default 64 MiB.
    pub segment_bytes: u64,
    /// How many empty segments are made ahead, 1 to 16 ([`SPARES_MAX`]). While one is missing for
    /// want of disk space, the log takes no new commands. Default 2.
    pub spares: usize,
    /// Of the segments that trims give back, so many bytes are kept for another use, and twice `spares` segments at
    /// least. With as much as the log grows by between two snapshots, no file is filled with zeros any more, which
    /// halves what the disk has to write. Default 0.
    pub recycled_bytes_max: u64,
    /// Whether segments are filled with zeros before use. Makes each sync cheaper, and makes a
    /// full disk known before a record meets it; without it a full disk is final when a record
    /// does. Reserves nothing on a copy-on-write file system (Btrfs, ZFS). Default yes.
    pub prewrite: bool,
    /// The length of the blocks that images of snapshots are cut into, each with a checksum: a
    /// multiple of 512 from 512 ([`SNAPSHOT_BLOCK_BYTES_MIN`]) to 4 MiB
    /// ([`SNAPSHOT_BLOCK_BYTES_MAX`]). An image is synced every 16 blocks. Default 256 KiB.
    pub snapshot_block_bytes: u32,
    /// Whether those blocks are compressed with LZ4, which takes the feature `lz4`. An image keeps its length
    /// as a file and has holes, so that `du` and not `ls` shows what is saved: in steps of the file system's
    /// own blocks, and nothing where it knows no holes. Images of either kind are read. Default no.
    pub compress_snapshots: bool,
    /// How much of the log must be needed, in percent up to 90. Where less is, because a group that lags behind
    /// needs a little of old segments, that little is written again into each new segment, which frees the old
    /// ones; it takes a quarter of a usual one at most, or one slot that is longer. Up to three full segments are left alone. 0 writes
    /// nothing again, and the log of all groups grows until the last one trims. Default 40.
    pub rewrite_below_percent: u8,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            spares: 2,
            recycled_bytes_max: 0,
            prewrite: true,
            snapshot_block_bytes: 256 << 10,
            compress_snapshots: false,
            rewrite_below_percent: 40,
        }
    }
}

impl WalOptions {
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let size = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes)
            && self.segment_bytes.is_multiple_of(4096);
        if !size {
            return Err(StorageError::Mismatch {
                what: format!(
                    "segment_bytes must be a multiple of 4096 from {SEGMENT_BYTES_MIN} to \
                     {SEGMENT_BYTES_MAX}, not {}",
                    self.segment_bytes
                ),
            });
        }
        if !(1..=SPARES_MAX).contains(&self.spares) {
            return Err(StorageError::Mismatch {
                what: format!("spares must be 1 to {SPARES_MAX}, not {}", self.spares),
            });
        }
        if self.rewrite_below_percent > REWRITE_BELOW_PERCENT_MAX {
            return Err(StorageError::Mismatch {
                what: format!(
                    "rewrite_below_percent must be 0 to {REWRITE_BELOW_PERCENT_MAX}, not {}",
                    self.rewrite_below_percent
                ),
            });
        }
        if self.compress_snapshots && !cfg!(feature = "lz4") {
            return Err(StorageError::Mismatch {
                what: "compress_snapshots requires the feature `lz4`, which is off".into(),
            });
        }
        if !block_bytes_fit(self.snapshot_block_bytes) {
            return Err(StorageError::Mismatch {
                what: format!(
                    "snapshot_block_bytes must be a multiple of {SNAPSHOT_BLOCK_BYTES_MIN} up to \
                     {SNAPSHOT_BLOCK_BYTES_MAX}, not {}",
                    self.snapshot_block_bytes
                ),
            });
        }
        Ok(())
    }
}
