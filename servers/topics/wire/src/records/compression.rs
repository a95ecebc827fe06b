//! Decompression of a batch's records, within a fixed limit.
//!
//! The input must be exactly one complete stream, since consumers differ in what else they can read.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Read;

use ruzstd::decoding::BlockDecodingStrategy;

use super::{BatchError, DECOMPRESSED_BYTES_MAX};

/// The start of snappy-java's framing. Two 32-bit version numbers follow it.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The only versions that exist. Some consumers take a stream with others for a raw block.
const XERIAL_VERSIONS: &[u8] = b"\0\0\0\x01\0\0\0\x01";
const LZ4_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
/// The largest window that libzstd, and so a consumer, accepts by default.
const ZSTD_WINDOW_BYTES_MAX: u64 = 128 << 20;
/// The offset of a Zstandard frame's descriptor. The frame declares its content's size if one of the
/// first bits is set there.
const ZSTD_DESCRIPTOR_OFFSET: usize = 4;
const ZSTD_SIZE_BITS: u8 = 0b1110_0000;
const ZSTD_RESERVED_BIT: u8 = 0b1000;

/// How a batch's records are compressed. The value is that of the batch's lowest attribute bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Not compressed.
    None = 0,
    /// A gzip member.
    Gzip = 1,
    /// A raw Snappy block, or blocks in snappy-java's ("xerial") framing.
    Snappy = 2,
    /// An LZ4 frame.
    Lz4 = 3,
    /// A Zstandard frame.
    Zstd = 4,
}

impl Compression {
    /// All codecs, in the order of their values.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    pub(super) fn decompress(self, mut input: &[u8]) -> Result<Cow<'_, [u8]>, BatchError> {
        let output = match self {
            Self::None => return Ok(Cow::Borrowed(input)),
            Self::Gzip => read_within_limit(flate2::bufread::GzDecoder::new(&mut input))?,
            Self::Snappy => decompress_snappy(&mut input)?,
            Self::Lz4 => decompress_lz4(&mut input)?,
            Self::Zstd => decompress_zstd(&mut input)?,
        };
        if !input.is_empty() {
            return Err(damaged("bytes follow the compressed stream"));
        }
        Ok(Cow::Owned(output))
    }
}

fn damaged(error: impl Display) -> BatchError {
    BatchError::Decompression(error.to_string())
}

fn check_size(size: usize) -> Result<(), BatchError> {
    if size > DECOMPRESSED_BYTES_MAX { Err(BatchError::TooLarge) } else { Ok(()) }
}

fn read_within_limit(mut decoder: impl Read) -> Result<Vec<u8>, BatchError> {
    let mut output = Vec::new();
    let mut chunk = [0; 16 << 10];
    loop {
        let length = decoder.read(&mut chunk).map_err(damaged)?;
        if length == 0 {
            return Ok(output);
        }
        check_size(output.len() + length)?;
        output.extend_from_slice(&chunk[..length]);
    }
}

fn decompress_snappy(input: &mut &[u8]) -> Result<Vec<u8>, BatchError> {
    let mut output = Vec::new();
    let Some(framed) = input.strip_prefix(XERIAL_MAGIC) else {
        append_snappy_block(std::mem::take(input), &mut output)?;
        return Ok(output);
    };
    let blocks = framed.strip_prefix(XERIAL_VERSIONS);
    *input = blocks.ok_or_else(|| damaged("the Snappy stream's version is not 1"))?;

    let truncated = || damaged("the Snappy stream is truncated");
    while let Ok(length) = bytes::Buf::try_get_u32(input) {
        let block = input.split_off(..length as usize).ok_or_else(truncated)?;
        append_snappy_block(block, &mut output)?;
    }
    Ok(output)
}

fn append_snappy_block(block: &[u8], output: &mut Vec<u8>) -> Result<(), BatchError> {
    let start = output.len();
    let end = start + snap::raw::decompress_len(block).map_err(damaged)?;
    check_size(end)?;

    output.resize(end, 0);
    snap::raw::Decoder::new().decompress(block, &mut output[start..]).map_err(damaged)?;
    Ok(())
}

/// The frame format limits a block to 4 MiB, and the decoder buffers at most three.
fn decompress_lz4(input: &mut &[u8]) -> Result<Vec<u8>, BatchError> {
    // The decoder also accepts the legacy format, but consumers do not.
    if !input.starts_with(LZ4_MAGIC) {
        return Err(damaged("the data is not an LZ4 frame"));
    }
    let mut decoder = lz4_flex::frame::FrameDecoder::new(input);
    let output = read_within_limit(&mut decoder)?;

    // The decoder returns no bytes at the end mark, but also for an empty block. Only after that does
    // it need more input.
    if decoder.get_ref().is_empty() && decoder.read(&mut [0]).is_err() {
        return Err(damaged("the LZ4 frame is truncated"));
    }
    Ok(output)
}

/// A new decoder's buffer grows with the output, whatever window the frame declares. The decoder
/// limits the size of each block, and stops after the block that crosses our limit.
fn decompress_zstd(input: &mut &[u8]) -> Result<Vec<u8>, BatchError> {
    let descriptor = input.get(ZSTD_DESCRIPTOR_OFFSET).copied().unwrap_or(0);
    let mut decoder = ruzstd::decoding::FrameDecoder::new();
    decoder.set_max_window_size(ZSTD_WINDOW_BYTES_MAX);
    decoder.init(&mut *input).map_err(damaged)?;

    let strategy = BlockDecodingStrategy::UptoBytes(DECOMPRESSED_BYTES_MAX + 1);
    let is_finished = decoder.decode_blocks(input, strategy).map_err(damaged)?;
    if !is_finished {
        return Err(BatchError::TooLarge);
    }
    check_size(decoder.can_collect())?;
    let output = decoder.collect().unwrap_or_default();

    // The decoder leaves these fields for its caller to check.
    if descriptor & ZSTD_RESERVED_BIT != 0 {
        return Err(damaged("the Zstandard frame sets a reserved bit"));
    }
    let checksum = decoder.get_checksum_from_data();
    if checksum.is_some() && checksum != decoder.get_calculated_checksum() {
        return Err(damaged("the Zstandard frame's checksum is wrong"));
    }
    if descriptor & ZSTD_SIZE_BITS != 0 && decoder.content_size() != output.len() as u64 {
        return Err(damaged("the Zstandard frame's content size is wrong"));
    }
    Ok(output)
}
