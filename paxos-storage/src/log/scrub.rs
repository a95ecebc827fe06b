//! Verifies the segments of the running log, and repairs them from their parity.
//!
//! A pass goes from the newest segment to the oldest, because each header says where the segment
//! before it ends. New writes therefore never prolong a pass.

use std::path::Path;

use paxos_core::ids::GroupId;
use paxos_core::port::{DiskSpace, StorageError};

use super::Log;
use crate::fs::{FileSystem, OpenExt as _, read_up_to};
use crate::layout::{SEGMENT_HEADER_LEN, SegmentHead, claimed_len, segment_name, take_record};
use crate::repair::SegmentBytes;
use crate::scrub::{Outcome, STEP_BYTES, Step};

/// The place at which a pass over the log continues.
#[derive(Clone, Copy, Debug)]
pub struct LogCursor {
    sequence: u64,
    /// The start of the next record, and the end of the segment's last one.
    offset: u64,
    end: u64,
}

impl LogCursor {
    fn new(sequence: u64, end: u64) -> Self {
        Self { sequence, offset: SEGMENT_HEADER_LEN, end }
    }
}

impl<F: FileSystem> Log<F> {
    pub(crate) fn scrub_start(&self) -> LogCursor {
        LogCursor::new(self.current.sequence, self.writer.end.offset)
    }

    pub(crate) fn scrub(&mut self, cursor: LogCursor) -> Result<Step<LogCursor>, StorageError> {
        if cursor.sequence < self.segments.oldest() {
            return Ok(Step { bytes: 0, damage: None, next: None });
        }

        let path = self.dir.join(segment_name(cursor.sequence));
        if let Some(step) = self.verify(&path, cursor) {
            return Ok(step);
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
        let header = read_up_to(&file, 0, SEGMENT_HEADER_LEN as usize).ok()?;
        let (first, second) = header.split_at(header.len() / 2);
        let head = SegmentHead::decode(&header).ok();
        let head = head.filter(|head| head.sequence == cursor.sequence && first == second)?;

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
        let mut verified = take_record(&bytes, salt)?.len();
        while let Some(record) = take_record(&bytes[verified..], salt) {
            verified += record.len();
        }

        let next = Some(LogCursor { offset: cursor.offset + verified as u64, ..cursor });
        Some(Step { bytes: bytes.len() as u64, damage: None, next })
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
