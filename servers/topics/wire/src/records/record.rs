//! The encoding of one record within a batch.

use super::{BatchError, Header};

const TRUNCATED: BatchError = BatchError::Invalid("a record is missing or truncated");

/// A record, without its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The position in the partition.
    pub offset: i64,
    /// Milliseconds since the Unix epoch, or -1 for none.
    pub timestamp: i64,
    /// The key, unless it is null.
    pub key: Option<&'a [u8]>,
    /// The value, unless it is null.
    pub value: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    /// Takes the record at `index` of its batch from the front of `input`, and checks every field.
    pub(super) fn read(
        input: &mut &'a [u8],
        header: &Header,
        index: i32,
    ) -> Result<Self, BatchError> {
        let body = &mut read_bytes(input)?.ok_or(TRUNCATED)?;
        let _attributes = body.split_off_first().ok_or(TRUNCATED)?;

        let timestamp = header.base_timestamp.checked_add(read_varint(body, i64::BITS)?);
        let timestamp = timestamp.filter(|time| *time >= -1).ok_or(BatchError::Timestamp)?;
        if read_varint(body, i32::BITS)? != i64::from(index) {
            return Err(BatchError::Invalid("the records' offsets are not consecutive"));
        }
        let key = read_bytes(body)?;
        let value = read_bytes(body)?;

        let header_count = read_varint(body, i32::BITS)?;
        for _ in 0..header_count {
            read_bytes(body)?.ok_or(BatchError::Invalid("a record header's key is null"))?;
            read_bytes(body)?;
        }
        if header_count < 0 || !body.is_empty() {
            return Err(BatchError::Invalid("a record's length does not match its fields"));
        }

        Ok(Self { offset: header.base_offset.wrapping_add(index.into()), timestamp, key, value })
    }
}

/// Reads a zigzag varint of at most `width` bits.
fn read_varint(input: &mut &[u8], width: u32) -> Result<i64, BatchError> {
    let mut zigzag = 0_u64;
    for shift in (0..width).step_by(7) {
        let byte = *input.split_off_first().ok_or(TRUNCATED)?;
        if byte.unbounded_shr(width - shift) != 0 {
            break;
        }

        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    Err(BatchError::Invalid("a varint is too long"))
}

/// Reads a length and that many bytes. A length of -1 stands for null.
fn read_bytes<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BatchError> {
    let length = read_varint(input, i32::BITS)?;
    if length == -1 {
        return Ok(None);
    }

    let length =
        usize::try_from(length).map_err(|_| BatchError::Invalid("a length is negative"))?;
    input.split_off(..length).map(Some).ok_or(TRUNCATED)
}
