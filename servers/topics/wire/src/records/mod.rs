//! Record batches in Kafka's format 2, as producers send them and segment files store them.
//!
//! A batch that passed [`validate`] has as many well-formed records as its header says, with
//! consecutive offsets, and its header has their greatest timestamp.

mod compression;
mod record;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use self::compression::Compression;
pub use self::record::Record;
use crate::kafka::ErrorCode;

/// The size of a batch's header.
pub const HEADER_BYTES: usize = 61;
/// The most bytes that the records of one batch may decompress to.
pub const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

// Positions in the header. The length field counts from the leader epoch, and the checksum covers
// everything from the attributes on.
const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const MAX_TIMESTAMP_AT: usize = 35;

const MAGIC: u8 = 2;

// Bits of the attributes.
const COMPRESSION: u16 = 0b111;
const LOG_APPEND_TIME: u16 = 1 << 3;
const TRANSACTIONAL: u16 = 1 << 4;
const CONTROL: u16 = 1 << 5;

/// What is wrong with a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The data is shorter than a header, or than the header says.
    #[error("the record batch is truncated")]
    Truncated,
    /// The checksum does not match.
    #[error("the record batch does not match its checksum")]
    Checksum,
    /// The batch has another format than 2.
    #[error("record format {0} is not supported; use a client for Kafka 0.11 or later")]
    Format(u8),
    /// The attributes name an unknown codec.
    #[error("compression type {0} is unknown; use gzip, snappy, lz4 or zstd")]
    UnknownCompression(u16),
    /// The compressed stream is damaged.
    #[error("cannot decompress the record batch: {0}")]
    Decompression(String),
    /// The records exceed [`DECOMPRESSED_BYTES_MAX`].
    #[error("the batch decompresses to over {DECOMPRESSED_BYTES_MAX} bytes; send smaller batches")]
    TooLarge,
    /// The batch is part of a transaction, or a control batch.
    #[error("transactions are not supported; remove transactional.id from the producer")]
    Transactional,
    /// A timestamp is out of range, or claims to come from the broker.
    #[error("a record's timestamp must be a creation time in or after 1970, or -1 for none")]
    Timestamp,
    /// The batch contradicts itself.
    #[error("the record batch is invalid: {0}")]
    Invalid(&'static str),
}

impl BatchError {
    /// Returns the code for the producer. It retries only what may have been damaged in transit.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Truncated | Self::Checksum => ErrorCode::CORRUPT_MESSAGE,
            Self::Format(_) => ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
            Self::UnknownCompression(_) => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            Self::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
            Self::Timestamp => ErrorCode::INVALID_TIMESTAMP,
            Self::Decompression(_) | Self::Transactional | Self::Invalid(_) => {
                ErrorCode::INVALID_RECORD
            }
        }
    }
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The offset of the first record. The checksum does not cover it.
    pub base_offset: i64,
    /// The size of the whole batch, at least [`HEADER_BYTES`].
    pub size: usize,
    /// The CRC-32C of the attributes and all that follows them.
    pub checksum: u32,
    /// The codec of the records.
    pub compression: Compression,
    attributes: u16,
    last_offset_delta: i32,
    base_timestamp: i64,
    /// The greatest timestamp of a record, or -1 if none has one.
    pub max_timestamp: i64,
    /// Negative unless the producer is idempotent.
    pub producer_id: i64,
    /// The epoch of an idempotent producer.
    pub producer_epoch: i16,
    /// The sequence number of an idempotent producer's first record.
    pub base_sequence: i32,
    /// The number of records.
    pub record_count: i32,
}

impl Header {
    /// Parses the first [`HEADER_BYTES`] of a batch, without checking its checksum.
    pub fn parse(batch: &[u8]) -> Result<Self, BatchError> {
        // Older formats have their number in the same place, but may be shorter than this header.
        let magic = *batch.get(MAGIC_AT).ok_or(BatchError::Truncated)?;
        if magic != MAGIC {
            return Err(BatchError::Format(magic));
        }

        let mut fields = batch.get(..HEADER_BYTES).ok_or(BatchError::Truncated)?;
        let base_offset = fields.get_i64();
        let size = LEADER_EPOCH_AT + usize::try_from(fields.get_i32()).unwrap_or(0);
        if size < HEADER_BYTES {
            return Err(BatchError::Truncated);
        }

        fields.advance(CHECKSUM_AT - LEADER_EPOCH_AT);
        let checksum = fields.get_u32();
        let attributes = fields.get_u16();
        let codec = attributes & COMPRESSION;
        let compression = Compression::ALL.get(usize::from(codec));
        Ok(Self {
            base_offset,
            size,
            checksum,
            compression: *compression.ok_or(BatchError::UnknownCompression(codec))?,
            attributes,
            last_offset_delta: fields.get_i32(),
            base_timestamp: fields.get_i64(),
            max_timestamp: fields.get_i64(),
            producer_id: fields.get_i64(),
            producer_epoch: fields.get_i16(),
            base_sequence: fields.get_i32(),
            record_count: fields.get_i32(),
        })
    }

    /// Returns the offset after the last record.
    pub fn next_offset(&self) -> i64 {
        self.base_offset.saturating_add(self.record_count.into())
    }

    /// Returns the sequence number of the last record. After `i32::MAX` comes 0.
    pub fn last_sequence(&self) -> i32 {
        self.base_sequence.wrapping_add(self.last_offset_delta) & i32::MAX
    }

    /// Returns whether reading the records needs decompression.
    pub fn is_compressed(&self) -> bool {
        self.compression != Compression::None
    }

    fn check_produced(&self) -> Result<(), BatchError> {
        if self.attributes & (TRANSACTIONAL | CONTROL) != 0 {
            return Err(BatchError::Transactional);
        }
        if self.attributes & LOG_APPEND_TIME != 0 {
            return Err(BatchError::Timestamp);
        }
        if self.record_count < 1 || self.last_offset_delta != self.record_count - 1 {
            return Err(BatchError::Invalid("its record count does not match its offset range"));
        }
        if self.producer_id >= 0 && (self.producer_epoch < 0 || self.base_sequence < 0) {
            return Err(BatchError::Invalid("its producer's epoch or sequence is negative"));
        }
        Ok(())
    }
}

/// Checks the checksum of the batch that `bytes` starts with, and returns its header.
pub fn verify(bytes: &[u8]) -> Result<Header, BatchError> {
    let header = Header::parse(bytes)?;
    let covered = bytes.get(ATTRIBUTES_AT..header.size).ok_or(BatchError::Truncated)?;
    if crc32c::crc32c(covered) != header.checksum {
        return Err(BatchError::Checksum);
    }
    Ok(header)
}

/// Checks that a producer sent exactly one acceptable batch, and returns the batch to store.
///
/// Some clients do not fill in the greatest timestamp. Like Kafka, this corrects it, in a copy.
pub fn validate(batch: Bytes) -> Result<Bytes, BatchError> {
    let header = verify(&batch)?;
    if header.size != batch.len() {
        return Err(BatchError::Invalid("a request may carry only one batch per partition"));
    }
    header.check_produced()?;

    let mut max_timestamp = -1;
    for_each_record(&batch, |record| max_timestamp = max_timestamp.max(record.timestamp))?;
    if max_timestamp == header.max_timestamp {
        return Ok(batch);
    }

    let mut corrected = BytesMut::from(batch);
    (&mut corrected[MAX_TIMESTAMP_AT..]).put_i64(max_timestamp);
    set_checksum(&mut corrected);
    Ok(corrected.freeze())
}

/// Returns a control batch, which takes one offset and which consumers do not show to applications.
/// It is the commit marker of a transaction without a producer or records.
pub fn marker() -> Bytes {
    // Length, attributes, two deltas, a key with version 0 and type 1, a value of zeros, no headers.
    const RECORD: [u8; 17] = [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0];

    let mut batch = BytesMut::new();
    batch.put_i64(0);
    batch.put_u32((HEADER_BYTES + RECORD.len() - LEADER_EPOCH_AT) as u32);
    batch.put_i32(-1);
    batch.put_u8(MAGIC);
    batch.put_u32(0);
    batch.put_u16(TRANSACTIONAL | CONTROL);
    batch.put_i32(0);
    // Both timestamps, and the producer's id, epoch and sequence number, are -1.
    batch.put_bytes(0xff, 8 + 8 + 8 + 2 + 4);
    batch.put_i32(1);
    batch.put_slice(&RECORD);

    set_checksum(&mut batch);
    batch.freeze()
}

/// Recomputes the checksum of a whole batch after a change.
pub fn set_checksum(batch: &mut [u8]) {
    let checksum = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    (&mut batch[CHECKSUM_AT..]).put_u32(checksum);
}

/// Writes a batch's offset, and the leader epoch -1, into its header. The checksum stays valid.
pub fn set_base_offset(mut header: &mut [u8], base_offset: i64) {
    (&mut header[LEADER_EPOCH_AT..]).put_i32(-1);
    header.put_i64(base_offset);
}

/// Visits the records of the batch that `bytes` starts with. It does not check the checksum.
pub fn for_each_record(bytes: &[u8], mut visit: impl FnMut(Record<'_>)) -> Result<(), BatchError> {
    let header = Header::parse(bytes)?;
    let payload = bytes.get(HEADER_BYTES..header.size).ok_or(BatchError::Truncated)?;
    let records = header.compression.decompress(payload)?;

    let mut input = &*records;
    for index in 0..header.record_count {
        visit(Record::read(&mut input, &header, index)?);
    }
    if !input.is_empty() {
        return Err(BatchError::Invalid("bytes follow its last record"));
    }
    Ok(())
}

/// Returns the offset and timestamp of a batch's first record that is at or after both `timestamp`
/// and `from_offset`.
pub fn find_timestamp(
    batch: &[u8],
    timestamp: i64,
    from_offset: i64,
) -> Result<Option<(i64, i64)>, BatchError> {
    let mut found = None;
    for_each_record(batch, |record| {
        if record.timestamp >= timestamp && record.offset >= from_offset {
            found.get_or_insert((record.offset, record.timestamp));
        }
    })?;
    Ok(found)
}

/// Sets the leader epoch of consecutive, verified batches. Their checksums do not cover it.
pub fn set_leader_epoch(mut batches: &mut [u8], epoch: i32) {
    while let Ok(header) = Header::parse(batches) {
        (&mut batches[LEADER_EPOCH_AT..]).put_i32(epoch);
        batches = &mut batches[header.size..];
    }
}
