//! Reads and writes the checksummed blocks of an image (docs/formats/snapshot-store.md).
//!
//! # Invariants
//!
//! - Block `n` starts at `n` times the block size, compressed or not, so no index is needed.
//! - Every block but the last is full.
//! - A block is valid only in the image and at the position it was written for.

use std::io;
use std::path::Path;

use bytes::{Buf, Bytes};
use paxos_core::ids::GroupId;
use paxos_core::snapshot::SnapshotMeta;

use super::footer::{self, Footer};
use super::manifest::{Manifest, VERSION};
use crate::fs::{LogFile, read_up_to, sync, write_all};
use crate::layout::Owner;

pub(super) const BLOCK_HEADER_LEN: usize = 16;
/// The encoding of an uncompressed block.
const PLAIN: u16 = 0;
/// The encoding of an LZ4-compressed block.
const LZ4: u16 = 1;
const LACKS_LZ4: &str =
    "it is compressed with LZ4, and this program was built without the feature `lz4`";

/// The block size and checksum salt of one image.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blocks {
    number: u64,
    block_bytes: usize,
    salt: u32,
    /// Whether new blocks are compressed when that makes them shorter.
    compress: bool,
}

/// The result of reading a block.
#[derive(Debug)]
pub(super) enum Found {
    /// The block's contents.
    Whole(Bytes),
    /// The reason the block is invalid.
    Damaged(String),
}

impl Blocks {
    pub(super) fn new(owner: Owner, group: GroupId, number: u64, block_bytes: u32) -> Self {
        let mut salt = [0; 34];
        salt[..16].copy_from_slice(&owner.cluster.bits().to_le_bytes());
        salt[16..18].copy_from_slice(&owner.replica.number().to_le_bytes());
        salt[18..26].copy_from_slice(&group.number().to_le_bytes());
        salt[26..].copy_from_slice(&number.to_le_bytes());
        Self {
            number,
            block_bytes: block_bytes as usize,
            salt: crc32c::crc32c(&salt),
            compress: false,
        }
    }

    pub(super) const fn compressed(self, compress: bool) -> Self {
        Self { compress, ..self }
    }

    /// Returns the manifest of this image.
    pub(super) fn manifest(self, owner: Owner, meta: &SnapshotMeta) -> Manifest {
        Manifest {
            owner,
            number: self.number,
            block_bytes: self.block_bytes as u32,
            meta: meta.clone(),
            head: None,
        }
    }

    /// Returns the number of image bytes in a full block.
    pub(super) const fn capacity(self) -> usize {
        self.block_bytes - BLOCK_HEADER_LEN
    }

    /// Maps an image offset to a block index and an offset within the block.
    pub(super) const fn locate(self, offset: u64) -> (u64, usize) {
        let capacity = self.capacity() as u64;
        (offset / capacity, (offset % capacity) as usize)
    }

    /// Returns the number of blocks in an image of `bytes` bytes.
    pub(super) const fn count(self, bytes: u64) -> u64 {
        bytes.div_ceil(self.capacity() as u64)
    }

    /// Returns a block's file offset and its maximum length, including the header.
    fn extent(self, index: u64, image_bytes: u64) -> (u64, usize) {
        let before = index.saturating_mul(self.capacity() as u64);
        let len = image_bytes.saturating_sub(before).min(self.capacity() as u64) as usize;
        (index.saturating_mul(self.block_bytes as u64), BLOCK_HEADER_LEN + len)
    }

    /// Reads a block without validating it, and returns its file offset and raw bytes.
    pub(super) fn look(
        self,
        file: &impl LogFile,
        index: u64,
        image_bytes: u64,
    ) -> io::Result<(u64, Bytes)> {
        let (offset, len) = self.extent(index, image_bytes);
        Ok((offset, stored_part(read_up_to(file, offset, len)?.into())))
    }

    /// Returns the seed of the block checksums.
    pub(super) const fn salt(self) -> u32 {
        self.salt
    }

    /// Writes a block. `block` starts with space for the header.
    pub(super) fn put(
        self,
        file: &mut impl LogFile,
        index: u64,
        block: &mut [u8],
        footer: Option<&mut Footer>,
    ) -> io::Result<()> {
        assert!(block.len() <= self.block_bytes, "a block has a bounded length");
        let plain_len = block.len();
        let mut packed = if self.compress { pack(&block[BLOCK_HEADER_LEN..]) } else { None };
        let form = if packed.is_some() { LZ4 } else { PLAIN };
        let block = packed.as_deref_mut().unwrap_or(block);
        let len = block.len() - BLOCK_HEADER_LEN;
        let Ok(position) = u32::try_from(index) else {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "an image of 2^32 blocks"));
        };

        let len = u32::try_from(len).expect("a block is far below 4 GiB");
        block[4..8].copy_from_slice(&len.to_le_bytes());
        block[8..12].copy_from_slice(&position.to_le_bytes());
        block[12..14].copy_from_slice(&VERSION.to_le_bytes());
        block[14..16].copy_from_slice(&form.to_le_bytes());

        let crc = crc32c::crc32c_append(self.salt, &block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        if let Some(footer) = footer {
            footer.add_block(block, plain_len);
        }
        write_all(file, block, index * self.block_bytes as u64)
    }

    /// Reads, verifies and decompresses a block.
    pub(super) fn take(
        self,
        file: &impl LogFile,
        index: u64,
        image_bytes: u64,
    ) -> io::Result<Found> {
        let (_, bytes) = self.look(file, index, image_bytes)?;
        self.decode(&bytes, index, image_bytes)
    }

    /// Like [`Blocks::take`], but restores a damaged or unreadable block from the image's parity.
    pub(super) fn take_or_restore(
        self,
        file: &impl LogFile,
        path: &Path,
        index: u64,
        image_bytes: u64,
    ) -> io::Result<Found> {
        let found = self.take(file, index, image_bytes);
        if matches!(found, Ok(Found::Whole(_))) {
            return found;
        }

        let (offset, len) = self.extent(index, image_bytes);
        let Some(bytes) = footer::restore(file, self.salt, offset, len) else { return found };
        let restored = self.decode(&stored_part(bytes), index, image_bytes)?;
        tracing::warn!(
            file = %path.display(),
            offset,
            "read a damaged block of a snapshot from its parity; check the device"
        );
        Ok(restored)
    }

    /// Durably replaces a damaged block with the one that the image's parity restores.
    pub(super) fn repair(
        self,
        file: &mut impl LogFile,
        index: u64,
        image_bytes: u64,
    ) -> io::Result<()> {
        let is_whole = |bytes: &Bytes| {
            let found = self.decode(&stored_part(bytes.clone()), index, image_bytes);
            matches!(found, Ok(Found::Whole(_)))
        };

        let (offset, len) = self.extent(index, image_bytes);
        let restored = footer::restore(file, self.salt, offset, len).filter(is_whole);
        write_all(file, &restored.ok_or(io::ErrorKind::InvalidData)?, offset)?;
        sync(file)
    }

    fn decode(self, bytes: &Bytes, index: u64, image_bytes: u64) -> io::Result<Found> {
        let due = self.extent(index, image_bytes).1 - BLOCK_HEADER_LEN;
        let Some(mut head) = bytes.first_chunk::<BLOCK_HEADER_LEN>().map(|head| &head[..]) else {
            return Ok(Found::Damaged(format!("the file ends after {} bytes of it", bytes.len())));
        };

        let stored = head.get_u32_le();
        let claimed = head.get_u32_le() as usize;
        let position = u64::from(head.get_u32_le());
        let _version = head.get_u16_le();
        let form = head.get_u16_le();
        let there = bytes.len() - BLOCK_HEADER_LEN;
        if claimed != there || (form == PLAIN && claimed != due) {
            return Ok(Found::Damaged(format!(
                "it claims {claimed} bytes, {there} are present, and {due} are expected"
            )));
        }

        let computed = crc32c::crc32c_append(self.salt, &bytes[4..]);
        if stored != computed {
            return Ok(Found::Damaged(format!(
                "its checksum is {stored:08x}, computed {computed:08x}"
            )));
        }

        if position != index {
            return Ok(Found::Damaged(format!("it is block {position}")));
        }

        let bytes = bytes.slice(BLOCK_HEADER_LEN..);
        match form {
            PLAIN => Ok(Found::Whole(bytes)),
            LZ4 if cfg!(feature = "lz4") => Ok(unpack(&bytes, due)),
            // An I/O error, so that the intact snapshot is not set aside as damaged.
            LZ4 => Err(io::Error::new(io::ErrorKind::Unsupported, LACKS_LZ4)),
            _ => Ok(Found::Damaged(format!("it has the unknown encoding {form}"))),
        }
    }
}

/// Removes the unused bytes after a compressed block.
fn stored_part(mut bytes: Bytes) -> Bytes {
    if let Some(head) = bytes.first_chunk::<BLOCK_HEADER_LEN>()
        && u16::from_le_bytes([head[14], head[15]]) == LZ4
    {
        let claimed = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
        bytes.truncate(claimed.saturating_add(BLOCK_HEADER_LEN));
    }
    bytes
}

/// Compresses `bytes` after space for a header. Returns `None` if that saves nothing.
#[cfg(feature = "lz4")]
fn pack(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut packed =
        vec![0; BLOCK_HEADER_LEN + lz4_flex::block::get_maximum_output_size(bytes.len())];
    let len = lz4_flex::block::compress_into(bytes, &mut packed[BLOCK_HEADER_LEN..]).ok()?;
    packed.truncate(BLOCK_HEADER_LEN + len);
    (len < bytes.len()).then_some(packed)
}

#[cfg(feature = "lz4")]
fn unpack(bytes: &[u8], due: usize) -> Found {
    let mut whole = vec![0; due];
    match lz4_flex::block::decompress_into(bytes, &mut whole) {
        Ok(len) if len == due => Found::Whole(whole.into()),
        Ok(len) => Found::Damaged(format!("it holds {len} bytes, expected {due}")),
        Err(error) => Found::Damaged(format!("it cannot be decompressed: {error}")),
    }
}

#[cfg(not(feature = "lz4"))]
fn pack(_bytes: &[u8]) -> Option<Vec<u8>> {
    None
}

#[cfg(not(feature = "lz4"))]
fn unpack(_bytes: &[u8], _due: usize) -> Found {
    Found::Damaged(LACKS_LZ4.into())
}
