//! A segment: consecutive record batches in one file, with a sparse index.
//!
//! # Invariants
//!
//! - Every batch starts less than [`INDEX_INTERVAL`] bytes after an index entry.
//! - The file and the index only grow, so a clone keeps reading what it saw when it was made.
//! - Every byte that a read returns has been verified.

use std::io::{self, IoSlice};
use std::iter;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::expiry::LastWrite;
use super::files::{SegmentFile, damage};
use super::{BATCH_BYTES_MAX, checksum};
use crate::records::{self, HEADER_BYTES, Header};

const INDEX_INTERVAL: u64 = 32 << 10;
const ENTRY_BYTES: usize = 28;
/// The part of a batch that the broker fills in, and that Kafka's checksum leaves out.
const PREFIX_BYTES: usize = 16;

/// What the manifest records of a segment.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct Summary {
    pub(super) base_offset: i64,
    pub(super) end_offset: i64,
    /// The size of the batches, without the index.
    pub(super) bytes: u64,
    index_entries: usize,
    /// The first batch at or after this position gets an index entry.
    next_entry_at: u64,
    pub(super) max_timestamp: i64,
    /// The log time of the first append.
    pub(super) created_at: u64,
    pub(super) last_write: LastWrite,
}

impl Summary {
    pub(super) fn empty(base_offset: i64, clock: u64) -> Self {
        Self {
            base_offset,
            end_offset: base_offset,
            max_timestamp: -1,
            created_at: clock,
            ..Self::default()
        }
    }

    pub(super) fn end(&self) -> Cursor {
        Cursor { offset: self.end_offset, position: self.bytes }
    }

    /// Counts the next batch, and returns its encoded index entry if it gets one.
    pub(super) fn add(&mut self, header: &Header) -> Option<Vec<u8>> {
        let entry = IndexEntry { cursor: self.end(), max_timestamp_before: self.max_timestamp };
        let is_indexed = self.bytes >= self.next_entry_at;
        if is_indexed {
            self.index_entries += 1;
            self.next_entry_at = self.bytes + INDEX_INTERVAL;
        }

        self.end_offset += i64::from(header.record_count);
        self.bytes += header.size as u64;
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        is_indexed.then(|| entry.encode())
    }
}

/// The start of a batch, or the end of the last one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) offset: i64,
    pub(super) position: u64,
}

impl Cursor {
    fn advance(&mut self, header: &Header) {
        self.offset = header.next_offset();
        self.position += header.size as u64;
    }
}

struct IndexEntry {
    cursor: Cursor,
    /// The greatest timestamp of the segment's earlier batches.
    max_timestamp_before: i64,
}

impl IndexEntry {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES);
        bytes.put_i64_le(self.cursor.offset);
        bytes.put_u64_le(self.cursor.position);
        bytes.put_i64_le(self.max_timestamp_before);
        checksum::append(bytes)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = checksum::strip(bytes)?;
        let cursor = Cursor { offset: fields.get_i64_le(), position: fields.get_u64_le() };
        Some(Self { cursor, max_timestamp_before: fields.get_i64_le() })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) summary: Summary,
    pub(super) file: Arc<SegmentFile>,
    /// The encoded index of the active segment. That of a sealed one follows its batches.
    index: Option<Arc<Mutex<Vec<u8>>>>,
}

impl Segment {
    pub(super) fn empty(file: Arc<SegmentFile>, base_offset: i64, clock: u64) -> Self {
        Self::new(file, Summary::empty(base_offset, clock), Some(Vec::new()))
    }

    /// Describes the first bytes of the file during a copy. They count as holding no offsets.
    pub(super) fn partial(&self, bytes: u64) -> Self {
        let summary = Summary { bytes, ..Summary::empty(self.summary.base_offset, 0) };
        Self::new(Arc::clone(&self.file), summary, None)
    }

    pub(super) fn new(file: Arc<SegmentFile>, summary: Summary, index: Option<Vec<u8>>) -> Self {
        Self { summary, file, index: index.map(|index| Arc::new(Mutex::new(index))) }
    }

    fn index_bytes(&self) -> usize {
        self.summary.index_entries * ENTRY_BYTES
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.summary.bytes + if self.index.is_none() { self.index_bytes() as u64 } else { 0 }
    }

    /// Returns a copy of the index, unless the segment is sealed.
    pub(super) fn active_index(&self) -> Option<Vec<u8>> {
        self.index.as_ref().map(|index| index.lock()[..self.index_bytes()].to_vec())
    }

    /// Gives the batches their offsets, and writes them with one vectored write.
    pub(super) fn append(&mut self, batches: &[(Header, Bytes)], clock: u64) -> io::Result<()> {
        let index = self.index.as_ref().expect("only the active segment grows");
        let summary = &mut self.summary;
        let position = summary.bytes;

        let mut prefixes = Vec::with_capacity(batches.len());
        for (header, batch) in batches {
            prefixes.push(prefix(batch, summary.end_offset));
            if let Some(entry) = summary.add(header) {
                index.lock().extend(entry);
            }
            summary.last_write = LastWrite { clock, timestamp: header.max_timestamp };
        }

        let parts = prefixes.iter().zip(batches);
        let parts = parts.flat_map(|(prefix, (_, batch))| [prefix, &batch[PREFIX_BYTES..]]);
        self.file.append(position, &mut parts.map(IoSlice::new).collect::<Vec<_>>())
    }

    /// Moves the index from memory to the end of the file.
    pub(super) fn seal(self) -> io::Result<Self> {
        let index = self.active_index().expect("a segment is sealed once");
        self.file.append(self.summary.bytes, &mut [IoSlice::new(&index)])?;
        Ok(Self { index: None, ..self })
    }

    /// Like [`Segment::read`], but after the batches it reads the rest of the file.
    pub(super) fn read_file(&self, cursor: &mut Cursor, bytes_max: usize) -> io::Result<Vec<u8>> {
        if cursor.position < self.summary.bytes {
            return self.read(cursor, bytes_max);
        }
        self.read_footer().inspect(|_| cursor.position = self.file_bytes())
    }

    /// Returns what follows the batches in the file.
    fn read_footer(&self) -> io::Result<Vec<u8>> {
        let length = self.file_bytes() - self.summary.bytes;
        let footer = self.file.read(self.summary.bytes, length as usize)?;
        footer.chunks(ENTRY_BYTES).try_for_each(|entry| self.decode_entry(entry).map(drop))?;
        Ok(footer)
    }

    fn decode_entry(&self, bytes: &[u8]) -> io::Result<IndexEntry> {
        IndexEntry::decode(bytes)
            .ok_or_else(|| damage(&self.file.path, "its index does not match its checksum"))
    }

    fn entry(&self, number: usize) -> io::Result<IndexEntry> {
        let start = number * ENTRY_BYTES;
        if let Some(index) = &self.index {
            return self.decode_entry(&index.lock()[start..][..ENTRY_BYTES]);
        }
        self.decode_entry(&self.file.read(self.summary.bytes + start as u64, ENTRY_BYTES)?)
    }

    pub(super) fn start(&self) -> Cursor {
        Cursor { offset: self.summary.base_offset, position: 0 }
    }

    /// Finds the last index entry that satisfies `is_before`, by binary search.
    fn search(&self, is_before: impl Fn(&IndexEntry) -> bool) -> io::Result<Cursor> {
        let mut found = self.start();
        let mut range = 1..self.summary.index_entries;
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            let entry = self.entry(middle)?;
            if is_before(&entry) {
                found = entry.cursor;
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        Ok(found)
    }

    /// Finds a batch that starts at this position in the file, or shortly before it.
    pub(super) fn locate_position(&self, position: u64) -> io::Result<Cursor> {
        self.search(|entry| entry.cursor.position <= position)
    }

    /// Finds the batch that holds `offset`, and its size.
    pub(super) fn locate(&self, offset: i64) -> io::Result<(Cursor, usize)> {
        let start = self.search(|entry| entry.cursor.offset <= offset)?;
        let skipped_max = if start.offset == offset { 0 } else { INDEX_INTERVAL as usize };
        let bytes = self.read_unverified(start, skipped_max + HEADER_BYTES)?;

        let mut cursor = start;
        loop {
            let rest = bytes.get((cursor.position - start.position) as usize..);
            let header = self.header(rest.unwrap_or_default(), cursor)?;
            if offset < header.next_offset() {
                return Ok((cursor, header.size));
            }
            cursor.advance(&header);
        }
    }

    fn read_unverified(&self, cursor: Cursor, bytes_max: usize) -> io::Result<Vec<u8>> {
        let available = self.summary.bytes.saturating_sub(cursor.position);
        self.file.read_up_to(cursor.position, bytes_max.min(available as usize))
    }

    /// Parses the header of the batch at `cursor`, and checks the fields that have no checksum.
    fn header(&self, bytes: &[u8], cursor: Cursor) -> io::Result<Header> {
        let is_valid = |header: &Header| {
            bytes.starts_with(&prefix(bytes, cursor.offset))
                && header.size <= BATCH_BYTES_MAX
                && cursor.position + header.size as u64 <= self.summary.bytes
        };
        Header::parse(bytes).ok().filter(is_valid).ok_or_else(|| self.damage_at(cursor))
    }

    fn damage_at(&self, cursor: Cursor) -> io::Error {
        damage(&self.file.path, format_args!("the batch at byte {} is invalid", cursor.position))
    }

    /// Returns the headers of the intact batches at the start of `bytes`, which belong at `cursor`.
    pub(super) fn valid_batches(
        &self,
        mut bytes: &[u8],
        mut cursor: Cursor,
    ) -> impl Iterator<Item = Header> {
        iter::from_fn(move || {
            let header = self.header(bytes.get(..HEADER_BYTES)?, cursor).ok()?;
            records::verify(bytes.split_off(..header.size)?).ok()?;
            cursor.advance(&header);
            Some(header)
        })
    }

    /// Reads the whole batches that fit in `bytes_max`, and at least one, but none after a damaged
    /// one. Advances `cursor`.
    pub(super) fn read(&self, cursor: &mut Cursor, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = self.read_unverified(*cursor, bytes_max.max(HEADER_BYTES))?;
        let first = self.header(&bytes, *cursor)?;
        if first.size > bytes.len() {
            bytes = self.read_unverified(*cursor, first.size)?;
        }

        let mut verified = 0;
        for header in self.valid_batches(&bytes, *cursor) {
            verified += header.size;
            cursor.advance(&header);
        }
        if verified == 0 {
            return Err(self.damage_at(*cursor));
        }

        bytes.truncate(verified);
        Ok(bytes)
    }

    /// Returns the offset and timestamp of the first record at or after both arguments.
    pub(super) fn find_timestamp(
        &self,
        timestamp: i64,
        from_offset: i64,
    ) -> io::Result<Option<(i64, i64)>> {
        let mut cursor = self.search(|entry| {
            entry.max_timestamp_before < timestamp || entry.cursor.offset <= from_offset
        })?;

        while cursor.position < self.summary.bytes {
            let start = cursor;
            let batch = self.read(&mut cursor, 0)?;
            if self.header(&batch, start)?.max_timestamp >= timestamp
                && let Some(found) = records::find_timestamp(&batch, timestamp, from_offset)
                    .map_err(io::Error::other)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// Returns the first bytes of a batch as they are stored at `offset`.
fn prefix(batch: &[u8], offset: i64) -> [u8; PREFIX_BYTES] {
    let mut prefix = *batch.first_chunk().expect("the batch has a header");
    records::set_base_offset(&mut prefix, offset);
    prefix
}
