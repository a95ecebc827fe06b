//! Verifies the segments of the running log, and repairs them from their parity.
//!
//! A pass goes from the newest segment to the oldest, because each header says where the segment
//! before it ends. New writes therefore never prolong a pass.

use std::path::Path;

use paxos_core::ids::GroupId;
use paxos_core::port::{DiskSpace, StorageError};

use super::Log;
use crate::fs::{FileSystem, LogFile, OpenExt as _, read_up_to};
use crate::layout::{
    Kind, Record, SEGMENT_HEADER_LEN, SegmentHead, claimed_len, segment_name, take_record,
};
use crate::parity::{ROW_LEN, Stripe, Trailer, marker, trailer_len};
use crate::repair::{Patch, SegmentBytes};
use crate::scrub::{Outcome, STEP_BYTES, Step};

/// The place at which a pass over the log continues.
#[derive(Clone, Copy, Debug)]
pub struct LogCursor {
    sequence: u64,
    /// The start of the next record, and the end of the segment's last one.
    offset: u64,
    end: u64,
    /// Whether `end` is final. The open segment may grow during a pass.
    is_closed: bool,
    /// The start of the stripe with the last verified record, and whether that record is a Seal.
    stripe_start: u64,
    is_sealed: bool,
}

impl LogCursor {
    fn new(sequence: u64, end: u64) -> Self {
        let offset = SEGMENT_HEADER_LEN;
        Self { sequence, offset, end, is_closed: true, stripe_start: 0, is_sealed: false }
    }

    fn pass(&mut self, record: &Record<'_>) {
        if record.head.kind == Kind::Watermark && !record.payload.is_empty() {
            self.stripe_start = self.offset;
        }
        self.is_sealed = record.head.kind == Kind::Seal;
        self.offset += record.len() as u64;
    }

    /// Returns whether `stored` was written as a trailer. Earlier releases wrote none, and an
    /// interrupted start leaves the records that it has copied.
    fn had_trailer(&self, stored: &[u8], salt: u32, file_len: u64) -> bool {
        !self.is_closed
            || (self.is_sealed && self.stripe_start > 0)
            || file_len == self.end + stored.len() as u64
            || stored.starts_with(&marker(salt, self.end))
            || Trailer::find(stored, self.end, Some(salt)).any(|found| found.offset == self.end)
    }

    /// Computes the trailer of the last stripe, from bytes that have all passed their checksums.
    fn compute_trailer(&self, file: &impl LogFile, salt: u32) -> Option<Vec<u8>> {
        let len = (self.end - self.stripe_start) as usize;
        let bytes = read_up_to(file, self.stripe_start, len).ok()?;
        let mut records = bytes.get(..len)?;
        if self.stripe_start == 0 {
            let (header, rest) = records.split_at_checked(SEGMENT_HEADER_LEN as usize)?;
            intact_head(header, self.sequence)?;
            records = rest;
        }
        while !records.is_empty() {
            records = &records[take_record(records, salt)?.len()..];
        }

        let mut stripe = Stripe::new(self.stripe_start);
        stripe.extend(&bytes);
        let mut trailer = Vec::new();
        stripe.put_trailer(salt, self.end, &mut trailer);
        Some(trailer)
    }
}

fn intact_head(header: &[u8], sequence: u64) -> Option<SegmentHead> {
    let (first, second) = header.split_at(header.len() / 2);
    SegmentHead::decode(header).ok().filter(|head| head.sequence == sequence && first == second)
}

fn read_head(file: &impl LogFile, sequence: u64) -> Option<SegmentHead> {
    intact_head(&read_up_to(file, 0, SEGMENT_HEADER_LEN as usize).ok()?, sequence)
}

impl<F: FileSystem> Log<F> {
    pub(crate) fn scrub_start(&self) -> LogCursor {
        let cursor = LogCursor::new(self.current.sequence, self.writer.end.offset);
        LogCursor { is_closed: false, ..cursor }
    }

    pub(crate) fn scrub(&mut self, cursor: LogCursor) -> Result<Step<LogCursor>, StorageError> {
        if cursor.sequence < self.segments.oldest() {
            return Ok(Step { bytes: 0, damage: None, next: None });
        }

        let path = self.dir.join(segment_name(cursor.sequence));
        if let Some(step) = self.verify(&path, cursor) {
            let Some(trailer) = self.trailer_patch(&path, cursor) else { return Ok(step) };
            trailer.write(&self.fs).inspect_err(|_| self.healthy = false)?;
            return Ok(Step { damage: Some((path, Outcome::Repaired)), ..step });
        }

        let segment = SegmentBytes::read(&self.fs, &path, cursor.sequence, Vec::new());
        for patch in segment.unwrap_or_default().patches {
            patch.write(&self.fs).inspect_err(|_| self.healthy = false)?;
        }
        if let Some(step) = self.verify(&path, cursor) {
            return Ok(Step { damage: Some((path, Outcome::Repaired)), ..step });
        }

        let rest = self.verify(&path, LogCursor { offset: cursor.end, ..cursor });
        let damage = Some((path, Outcome::LostSegment(cursor.sequence)));
        Ok(Step { bytes: 0, damage, next: rest.and_then(|step| step.next) })
    }

    /// Verifies the header and some records. Returns `None` if that or the first of them is damaged.
    fn verify(&self, path: &Path, cursor: LogCursor) -> Option<Step<LogCursor>> {
        let file = self.fs.open_file(path).ok()?;
        let head = read_head(&file, cursor.sequence)?;

        let left = cursor.end.saturating_sub(cursor.offset) as usize;
        if left == 0 {
            let next = Some(LogCursor::new(cursor.sequence - 1, head.previous.offset));
            return Some(Step { bytes: SEGMENT_HEADER_LEN, damage: None, next });
        }

        let mut bytes = read_up_to(&file, cursor.offset, left.min(STEP_BYTES)).ok()?;
        let first_len = claimed_len(&bytes).filter(|len| *len <= left)?;
        if first_len > bytes.len() {
            bytes = read_up_to(&file, cursor.offset, first_len).ok()?;
        }

        let salt = head.salt();
        let mut next = cursor;
        next.pass(&take_record(&bytes, salt)?);
        while let Some(record) = take_record(&bytes[(next.offset - cursor.offset) as usize..], salt)
        {
            next.pass(&record);
        }
        Some(Step { bytes: bytes.len() as u64, damage: None, next: Some(next) })
    }

    /// Returns the segment's last trailer, if the cursor has reached it and it is damaged.
    fn trailer_patch(&self, path: &Path, cursor: LogCursor) -> Option<Patch> {
        let LogCursor { sequence, offset, end, .. } = cursor;
        let is_end_of_log = (sequence, end) == (self.current.sequence, self.writer.end.offset);
        if offset != end || !(cursor.is_closed || is_end_of_log) || !self.fs.needs_parity() {
            return None;
        }

        let file = self.fs.open_file(path).ok()?;
        let salt = read_head(&file, sequence)?.salt();
        let len = trailer_len(end - cursor.stripe_start);
        let file_len = file.size().ok().filter(|file_len| end + len <= *file_len)?;
        let stored = read_up_to(&file, end, len as usize).ok();
        if stored.as_ref().is_some_and(|stored| !cursor.had_trailer(stored, salt, file_len)) {
            return None;
        }

        let mut bytes = cursor.compute_trailer(&file, salt)?;
        if stored.is_none() {
            // Writing part of an unreadable block fails.
            let block_end = (end + len).next_multiple_of(ROW_LEN as u64).min(file_len);
            bytes.resize((block_end - end) as usize, 0);
        }
        (stored.as_ref() != Some(&bytes)).then(|| Patch {
            path: path.to_owned(),
            offset: end,
            bytes,
        })
    }

    /// Rolls to a new segment if this one is open, unless the disk is full. The new checkpoint
    /// repeats everything but the values.
    pub(crate) fn close_segment(&mut self, sequence: u64) -> Result<(), StorageError> {
        if sequence != self.current.sequence || self.room() == DiskSpace::Full {
            return Ok(());
        }

        // Rewriting a damaged record would fail.
        let percent = core::mem::take(&mut self.rewrite_below_percent);
        let rolled = self.roll(0);
        self.rewrite_below_percent = percent;
        self.healthy = rolled.is_ok();
        rolled
    }

    /// Returns the groups that keep a segment from being freed, or `None` if it has been.
    pub(crate) fn groups_that_keep(&self, sequence: u64) -> Option<Vec<GroupId>> {
        let groups = self.groups.iter().filter(|(_, group)| group.pins(sequence));
        (sequence >= self.segments.oldest()).then(|| groups.map(|(id, _)| *id).collect())
    }
}
