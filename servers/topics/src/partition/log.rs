//! A partition's records, as a sequence of segments.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::command::Rolling;
use super::expiry::Expiry;
use super::files::{Directory, SegmentFile};
use super::holdings::Holdings;
use super::segment::{Segment, Summary};
use crate::records::{self, Header};

/// With this many segments a partition makes no more small ones, which keeps its manifest small.
const SMALL_SEGMENTS_MAX: usize = 4096;
const LARGE_SEGMENT_BYTES: u64 = 64 << 20;

/// The extent of a partition.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Bounds {
    /// The first offset that has not been deleted.
    pub start_offset: i64,
    /// The offset that the next record will get.
    pub end_offset: i64,
    /// The size of all batches that were ever appended.
    pub appended_bytes: u64,
}

/// A [`Log`] without its files.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Layout {
    bounds: Bounds,
    sealed: Vec<Summary>,
    active: Option<(Summary, Vec<u8>)>,
}

/// A partition's records at one moment. A clone is cheap, and keeps its files from being deleted.
///
/// Reads block, and have any damage repaired. Its error is [`io::ErrorKind::InvalidData`].
#[derive(Clone, Debug)]
pub struct Log {
    /// Its extent.
    pub bounds: Bounds,
    pub(super) directory: Arc<Directory>,
    /// Part of the file names. Each restore takes a new one, to leave the old files intact.
    pub(super) generation: u64,
    sealed: Arc<Vec<Segment>>,
    active: Option<Segment>,
}

impl Log {
    pub(super) fn new(directory: Arc<Directory>, generation: u64, layout: Layout) -> Self {
        let segment = |summary: Summary, index| {
            let file = SegmentFile::new(&directory, generation, summary.base_offset);
            Segment::new(file, summary, index)
        };

        let sealed = layout.sealed.into_iter().map(|summary| segment(summary, None)).collect();
        let active = layout.active.map(|(summary, index)| segment(summary, Some(index)));
        Self { bounds: layout.bounds, directory, generation, sealed: Arc::new(sealed), active }
    }

    pub(super) fn layout(&self) -> Layout {
        let active = self.active.as_ref();
        Layout {
            bounds: self.bounds,
            sealed: self.sealed.iter().map(|segment| segment.summary).collect(),
            active: active.and_then(|segment| Some((segment.summary, segment.active_index()?))),
        }
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.sealed.iter().chain(&self.active)
    }

    /// Returns the segments, or none while a copy is incomplete.
    pub(super) fn readable(&self) -> impl Iterator<Item = &Segment> {
        self.segments().filter(|Segment { summary, .. }| summary.end_offset > summary.base_offset)
    }

    pub(super) fn segment_at(&self, base_offset: i64) -> Option<&Segment> {
        self.readable().find(|segment| segment.summary.base_offset == base_offset)
    }

    /// Begins a copy of `layout`, and keeps only the bytes in `holdings`. Returns the log that the
    /// copy will give, and the segments that it does not need.
    pub(super) fn begin_copy(
        &mut self,
        layout: Layout,
        holdings: Holdings,
    ) -> (Self, Vec<Segment>) {
        // Without holdings, a new file could get the name of one that a reader keeps.
        self.generation += u64::from(holdings == Holdings::default());
        let mut target = Self::new(Arc::clone(&self.directory), self.generation, layout);
        let by_offset = |segment: &Segment| (segment.summary.base_offset, segment.clone());
        let mut unused: BTreeMap<_, _> = self.segments().map(by_offset).collect();

        let mut kept = Vec::new();
        for segment in Arc::make_mut(&mut target.sealed).iter_mut().chain(&mut target.active) {
            let bytes = holdings.bytes_of(segment);
            if bytes == 0 {
                break;
            }
            if let Some(old) = unused.remove(&segment.summary.base_offset) {
                segment.file = old.file;
            }
            kept.push(segment.partial(bytes));
        }

        self.sealed = Arc::new(kept);
        self.active = None;
        self.bounds.start_offset = self.bounds.end_offset;
        (target, unused.into_values().collect())
    }

    /// Records that a copy has written these bytes of a segment's file.
    pub(super) fn extend_copy(&mut self, segment: &Segment, written: Range<u64>) {
        let sealed = Arc::make_mut(&mut self.sealed);
        sealed.pop_if(|last| last.file.key == segment.file.key);
        sealed.push(segment.partial(written.end));
        self.bounds.appended_bytes += written.end - written.start;
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments().map(|segment| segment.summary.bytes).sum()
    }

    pub(super) fn append(
        &mut self,
        mut batches: &[(Header, Bytes)],
        mut rolling: Rolling,
        clock: u64,
    ) -> io::Result<()> {
        if self.sealed.len() >= SMALL_SEGMENTS_MAX {
            rolling = Rolling { bytes: rolling.bytes.max(LARGE_SEGMENT_BYTES), ms: u64::MAX };
        }

        while let Some((first, _)) = batches.first() {
            let is_complete = |Segment { summary, .. }: &mut Segment| {
                summary.bytes + first.size as u64 > rolling.bytes
                    || clock.saturating_sub(summary.created_at) > rolling.ms
            };
            if let Some(complete) = self.active.take_if(is_complete) {
                Arc::make_mut(&mut self.sealed).push(complete.seal()?);
            }

            let active = self.active.get_or_insert_with(|| {
                let base_offset = self.bounds.end_offset;
                let file = SegmentFile::new(&self.directory, self.generation, base_offset);
                Segment::empty(file, base_offset, clock)
            });

            let bytes_before = active.summary.bytes;
            let mut bytes = bytes_before;
            let fitting = batches.iter().take_while(|(header, _)| {
                bytes += header.size as u64;
                bytes <= rolling.bytes
            });
            let (fitting, rest) = batches.split_at(fitting.count().max(1));

            active.append(fitting, clock)?;
            self.bounds.end_offset = active.summary.end_offset;
            self.bounds.appended_bytes += active.summary.bytes - bytes_before;
            batches = rest;
        }
        Ok(())
    }

    /// Leaves a gap, so that the next record gets the offset `floor`. A marker ends the gap: a consumer
    /// reaches the partition's end only by reading a batch, and release 0.1.8 needs a segment there.
    pub(super) fn skip_to(&mut self, floor: i64, clock: u64) -> io::Result<()> {
        if floor <= self.bounds.end_offset {
            return Ok(());
        }
        if let Some(active) = self.active.take() {
            Arc::make_mut(&mut self.sealed).push(active.seal()?);
        }

        let marker = records::marker();
        let header = Header::parse(&marker).expect("a marker is a batch");
        self.bounds.end_offset = floor - 1;
        self.append(&[(header, marker)], Rolling { bytes: u64::MAX, ms: u64::MAX }, clock)
    }

    /// Starts the retention period again, or an old backup would be deleted as it is restored.
    pub(super) fn reset_age(&mut self, clock: u64) {
        for segment in Arc::make_mut(&mut self.sealed).iter_mut().chain(&mut self.active) {
            segment.summary.last_write.clock = clock;
        }
    }

    /// Returns the start offset that retention calls for at this log time.
    pub(super) fn retained_from(&self, expiry: &Expiry, clock: u64) -> i64 {
        let mut later_bytes = self.bytes();
        let expired = self.segments().take_while(|Segment { summary, .. }| {
            later_bytes -= summary.bytes;
            expiry.retention_bytes.is_some_and(|limit| later_bytes >= limit)
                || summary.last_write.has_age(expiry.retention_ms, clock, expiry.wall_clock)
        });
        expired.last().map_or(self.bounds.start_offset, |segment| segment.summary.end_offset)
    }

    /// Raises the start offset, and returns the segments that lie wholly below it.
    pub(super) fn delete_below(&mut self, offset: i64) -> Vec<Segment> {
        self.bounds.start_offset = self.bounds.start_offset.max(offset);

        let count = self.sealed.partition_point(|segment| segment.summary.end_offset <= offset);
        let active = self.active.take_if(|segment| segment.summary.end_offset <= offset);
        Arc::make_mut(&mut self.sealed).drain(..count).chain(active).collect()
    }

    /// Reads whole batches of one segment, from the one that holds `offset`, and returns them with
    /// the offset that follows. They fit in `bytes_max`, or are one that fits in `first_bytes_max`.
    pub fn read(
        &self,
        offset: i64,
        bytes_max: usize,
        first_bytes_max: usize,
    ) -> io::Result<(Vec<u8>, i64)> {
        let first_bytes_max = first_bytes_max.max(bytes_max);
        let offsets = self.bounds.start_offset..self.bounds.end_offset;
        if first_bytes_max == 0 || !offsets.contains(&offset) {
            return Ok((Vec::new(), offset));
        }

        let number = self.sealed.partition_point(|segment| segment.summary.end_offset <= offset);
        let segment = self.segments().nth(number).expect("the segments cover the bounds");
        let report = |error: &io::Error| segment.file.report_read(error);
        let (mut cursor, first_bytes) = segment.locate(offset).inspect_err(report)?;
        if first_bytes > first_bytes_max {
            return Ok((Vec::new(), offset));
        }

        let batches = segment.read(&mut cursor, bytes_max.max(first_bytes)).inspect_err(report)?;
        Ok((batches, cursor.offset))
    }

    /// Returns the offset and timestamp of the first record at or after `timestamp`.
    pub fn find_timestamp(&self, timestamp: i64) -> io::Result<Option<(i64, i64)>> {
        let find = |segment: &Segment| {
            let found = segment.find_timestamp(timestamp, self.bounds.start_offset);
            found.inspect_err(|error| segment.file.report_read(error)).transpose()
        };
        self.readable()
            .filter(|segment| segment.summary.max_timestamp >= timestamp)
            .find_map(find)
            .transpose()
    }
}
