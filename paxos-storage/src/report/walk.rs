//! Iterates over a segment's records for reports, continuing past damage.
//!
//! # Invariants
//!
//! - A tail that recovery treats as a torn write is not reported as damage.
//! - A record reported as intact matches its checksum and has the expected number.

use bytes::Buf;

use crate::flip;
use crate::layout::{
    End, Kind, RECORD_HEADER_LEN, Record, RecordHead, SEGMENT_HEADER_LEN, SegmentHead, claimed_len,
    record_len, take_record,
};

/// An item found at an offset of a segment.
#[derive(Debug)]
pub(crate) enum Piece<'a> {
    /// An intact record.
    Whole { offset: u64, record: Record<'a> },
    /// A record with one flipped bit, corrected.
    Flipped { offset: u64, head: RecordHead, payload: Vec<u8>, at: u64, mask: u8 },
    /// Unreadable bytes in place of records `first` to `last`.
    Gone { offset: u64, len: u64, first: u64, last: u64 },
}

/// Reads the records of one segment.
#[derive(Debug)]
pub(crate) struct Walk<'a> {
    bytes: &'a [u8],
    salt: u32,
    at: usize,
    /// The number of the next record.
    lsn: u64,
    /// The highest record known so far to have been durable.
    durable: u64,
    /// Whether the records beyond a gap have been scanned to update `durable`.
    asked: bool,
    done: bool,
}

impl<'a> Walk<'a> {
    /// `end` is where the records end according to the next segment's header.
    pub(crate) fn new(bytes: &'a [u8], head: &SegmentHead, end: Option<End>) -> Self {
        let len = end.map_or(bytes.len(), |end| bytes.len().min(end.offset as usize));
        Self {
            bytes: &bytes[..len],
            salt: head.salt(),
            at: SEGMENT_HEADER_LEN as usize,
            lsn: head.first_lsn(),
            durable: head.born_lsn.max(end.map_or(0, |end| end.lsn)),
            asked: false,
            done: false,
        }
    }

    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn pass(&mut self, head: &RecordHead, len: usize) -> u64 {
        let offset = self.at as u64;
        self.at += len;
        self.lsn += 1;
        self.done = head.kind == Kind::Seal;
        offset
    }

    /// Finds the next valid record at least `from` bytes ahead, and returns it with its distance.
    fn later(&self, from: usize) -> Option<(usize, Record<'a>)> {
        let rest = self.rest();
        let lsns = self.lsn..=self.lsn + (rest.len() / RECORD_HEADER_LEN) as u64;
        (from..rest.len()).step_by(8).find_map(|at| {
            let bytes = &rest[at..];
            claimed_len(bytes).filter(|_| lsns.contains(&lsn_at(bytes)))?;
            take_record(bytes, self.salt).map(|record| (at, record))
        })
    }

    /// Raises `durable` to the highest watermark among the records beyond a gap.
    fn ask(&mut self) {
        self.asked = true;
        let mut from = 0;
        while let Some((at, record)) = self.later(from) {
            self.durable = self.durable.max(record.head.synced_lsn);
            from = at + record.len();
        }
    }
}

impl<'a> Iterator for Walk<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        if self.done {
            return None;
        }

        let rest = self.rest();
        if let Some(record) = take_record(rest, self.salt).filter(|r| r.head.lsn == self.lsn) {
            let offset = self.pass(&record.head, record.len());
            return Some(Piece::Whole { offset, record });
        }

        if let Some((byte, mask, bytes)) = mend(rest, self.salt, self.lsn) {
            let record = take_record(&bytes, self.salt)?;
            let offset = self.pass(&record.head, record.len());
            let head = record.head;
            let payload = record.payload.to_vec();
            return Some(Piece::Flipped { offset, head, payload, at: offset + byte as u64, mask });
        }

        if !self.asked {
            self.ask();
        }

        let offset = self.at as u64;
        let first = self.lsn;
        if first > self.durable {
            self.done = true;
            return None;
        }

        let (len, last) = if let Some((distance, record)) = self.later(8) {
            self.at += distance;
            self.lsn = record.head.lsn;
            (distance as u64, self.lsn - 1)
        } else {
            self.done = true;
            (rest.len() as u64, self.durable)
        };
        Some(Piece::Gone { offset, len, first, last })
    }
}

fn lsn_at(bytes: &[u8]) -> u64 {
    (&bytes[16..]).get_u64_le()
}

/// Tries to recover record `lsn` by flipping one bit. Returns the byte offset, the mask and the
/// corrected record.
fn mend(bytes: &[u8], salt: u32, lsn: u64) -> Option<(usize, u8, Vec<u8>)> {
    let head = bytes.first_chunk::<RECORD_HEADER_LEN>()?;
    if (lsn_at(head) ^ lsn).count_ones() > 1 {
        return None;
    }

    let changed = |byte: usize, mask: u8| {
        let mut head = *head;
        if let Some(byte) = head.get_mut(byte) {
            *byte ^= mask;
        }
        let mut record = bytes.get(..claimed_len(&head)?)?.to_vec();
        *record.get_mut(byte)? ^= mask;
        let is_it = take_record(&record, salt).is_some_and(|record| record.head.lsn == lsn);
        is_it.then_some((byte, mask, record))
    };

    let mut fields = &head[..8];
    let checksum = fields.get_u32_le();
    let len = fields.get_u32_le() as usize;
    let covered = bytes.get(4..record_len(len));
    let found = covered.and_then(|covered| flip::find_in(covered, salt, checksum));
    let found = found.and_then(|(byte, mask)| changed(byte, mask));
    // If the flip is in the length, the checksum above covered the wrong bytes.
    found.or_else(|| (0..32).find_map(|bit| changed(4 + bit / 8, 1 << (bit % 8))))
}
