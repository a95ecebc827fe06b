//! Settings of the write-ahead log, and their validation.

use paxos_core::port::StorageError;

use crate::snapshots::{SNAPSHOT_BLOCK_BYTES_MAX, SNAPSHOT_BLOCK_BYTES_MIN, block_bytes_fit};

/// The smallest allowed segment size.
#[doc(hidden)]
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The largest configurable segment size. A single larger write gets a larger segment.
const SEGMENT_BYTES_MAX: u64 = 4 << 30;

/// Above this, headers and checkpoints would be enough to trigger rewriting.
const REWRITE_BELOW_PERCENT_MAX: u8 = 90;

/// The largest allowed number of spare segments.
#[doc(hidden)]
pub const SPARES_MAX: usize = 16;

/// The disk settings of a [`crate::Wal`]. They may change between restarts.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct WalOptions {
    /// The size of a segment: a multiple of 4 KiB from 64 KiB ([`SEGMENT_BYTES_MIN`]) to 4 GiB. A
    /// segment is made larger for a single write that does not fit, or for the checkpoints of very
    /// many groups. On a disk that holds fewer than 32 segments they are made smaller, down to
    /// 1 MiB. Default 64 MiB.
    pub segment_bytes: u64,
    /// The number of segments preallocated, from 1 to 16 ([`SPARES_MAX`]). While one is missing for
    /// lack of disk space, the log accepts no new commands. Default 2.
    pub spares: usize,
    /// The total size of freed segments kept for reuse; at least twice `spares` segments are kept.
    /// Set it to the log's growth between two snapshots to avoid zeroing new files, which halves
    /// the bytes written. Default 0.
    pub recycled_bytes_max: u64,
    /// Whether segments are filled with zeros before use. This makes fsync cheaper and detects a
    /// full disk early; without it, a record that hits a full disk fails the log. It reserves no
    /// space on a copy-on-write file system (Btrfs, ZFS). Default yes.
    pub prewrite: bool,
    /// The size of a snapshot image's checksummed blocks: a multiple of 512 from 512
    /// ([`SNAPSHOT_BLOCK_BYTES_MIN`]) to 4 MiB ([`SNAPSHOT_BLOCK_BYTES_MAX`]). An image is fsynced
    /// every 16 blocks. Default 256 KiB.
    pub snapshot_block_bytes: u32,
    /// Whether snapshot blocks are compressed with LZ4, which requires the `lz4` feature. The image
    /// becomes a sparse file, so the saving shows in `du` but not in `ls`. It comes in whole file
    /// system blocks, and needs support for sparse files. Both kinds of image can be read with
    /// either setting. Default no.
    pub compress_snapshots: bool,
    /// The percentage of live data, up to 90, below which a shared log is compacted. When a lagging
    /// group pins old segments, their live records are copied into each new segment so that they
    /// can be freed. The copies take at most a quarter of a regular segment, or one larger slot. A
    /// log of up to three full segments is never compacted. With 0, the log grows until the slowest
    /// group trims. Default 40.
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
    /// Checks that every setting is in range. Opening a log does this too.
    pub fn check(&self) -> Result<(), StorageError> {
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
