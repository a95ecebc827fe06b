//! Scrubs a partition's files, and repairs them one by one.
//!
//! A repair reads a segment from its start, and fetches the batches that are invalid or missing from
//! a peer. The index is computed from the batches, and the manifest comes from memory.
//!
//! # Invariants
//!
//! - A peer's batch is written only after it has passed the checks of a read at its position.
//! - A repair never shortens or deletes a file, and never writes where an append may.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use paxos::types::machine::{DamagedPart, RepairStep, Scrubbed, StateFiles};
use tokio::sync::watch;

use super::files::Damage;
use super::log::Log;
use super::machine::View;
use super::manifest;
use super::segment::{Cursor, Segment, Summary};

const VERSION: u8 = 1;
const STEP_BYTES: usize = 512 << 10;
/// The manifest's number as a part. That of a segment is its file's key.
const MANIFEST: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Files {
    view: watch::Receiver<View>,
    is_manifest_damaged: AtomicBool,
    /// The repairs in progress, by their part.
    scans: Mutex<BTreeMap<u64, Scan>>,
}

/// The batches at the start of a damaged segment that are known to be intact.
#[derive(Debug)]
struct Scan {
    summary: Summary,
    index: Vec<u8>,
    /// [`Damage::deletions`] when the scan began.
    deletions: u64,
}

impl Scan {
    fn new(segment: &Segment, damage: &Damage) -> Self {
        let summary = Summary::empty(segment.summary.base_offset, 0);
        Self { summary, index: Vec::new(), deletions: damage.deletions }
    }

    fn advance(&mut self, segment: &Segment, reply: &[u8]) -> io::Result<RepairStep> {
        let start = self.summary.end();
        let fetched = segment.valid_batches(reply, start).map(|header| header.size).sum();
        if fetched > 0 {
            segment.file.overwrite(start.position, &reply[..fetched])?;
        }

        if start.position < segment.summary.bytes {
            let batches = match segment.read(&mut self.summary.end(), STEP_BYTES) {
                Err(error) if error.kind() == ErrorKind::InvalidData && fetched == 0 => {
                    return Ok(RepairStep::Fetch(encode_place(segment, start).into()));
                }
                batches => batches?,
            };
            for header in segment.valid_batches(&batches, start) {
                self.index.extend(self.summary.add(&header).unwrap_or_default());
            }
        }
        if self.summary.bytes < segment.summary.bytes {
            return Ok(RepairStep::Continue);
        }

        if segment.file_bytes() > segment.summary.bytes {
            segment.file.overwrite(segment.summary.bytes, &self.index)?;
        }
        segment.file.finish_repair(segment.file_bytes(), self.deletions)?;
        Ok(RepairStep::Done)
    }
}

impl Files {
    pub(super) fn new(view: watch::Receiver<View>) -> Self {
        Self { view, is_manifest_damaged: AtomicBool::new(false), scans: Mutex::default() }
    }

    fn log(&self) -> Log {
        self.view.borrow().log.clone()
    }

    fn report_manifest(&self, log: &Log) {
        self.is_manifest_damaged.store(true, Ordering::Relaxed);
        log.directory.path.request_repair();
    }
}

impl StateFiles for Files {
    fn scrub(&self, cursor: &[u8]) -> io::Result<Scrubbed> {
        let log = self.log();
        let start_above = |base_offset| {
            let next = log.readable().find(|segment| segment.summary.base_offset > base_offset)?;
            Some(encode_place(next, next.start()))
        };

        let Some((base_offset, mut cursor)) = decode_place(cursor) else {
            if !manifest::is_intact(&log.directory)? {
                self.report_manifest(&log);
            }
            return Ok(Scrubbed { bytes: 0, next: start_above(-1) });
        };
        let Some(segment) = log.segment_at(base_offset) else {
            return Ok(Scrubbed { bytes: 0, next: start_above(base_offset) });
        };

        if cursor.position == 0 {
            // An open descriptor would hide that another file has taken its name.
            segment.file.close();
        }
        let read = match segment.read_file(&mut cursor, STEP_BYTES) {
            Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error),
            read => read.inspect_err(|error| segment.file.report_read(error)),
        };

        // The repair verifies the rest of a damaged segment.
        let has_more = read.is_ok() && cursor.position < segment.file_bytes();
        let next = has_more.then(|| encode_place(segment, cursor));
        let bytes = read.map_or(0, |bytes| bytes.len() as u64);
        Ok(Scrubbed { bytes, next: next.or_else(|| start_above(base_offset)) })
    }

    fn damaged(&self) -> Vec<DamagedPart> {
        let log = self.log();
        let part = |Segment { file, .. }: &Segment| {
            Some(DamagedPart { id: file.key, cause: file.damage()?.cause })
        };
        let mut parts: Vec<_> = log.readable().filter_map(part).collect();
        self.scans.lock().retain(|id, _| parts.iter().any(|part| part.id == *id));

        if self.is_manifest_damaged.load(Ordering::Relaxed) {
            let path = manifest::path(&log.directory);
            let cause = format!("{} is damaged or missing", path.display());
            parts.push(DamagedPart { id: MANIFEST, cause });
        }
        parts
    }

    fn repair(&self, part: u64, reply: &[u8]) -> io::Result<RepairStep> {
        let log = self.log();
        if part == MANIFEST {
            manifest::repair(&log.directory)?;
            self.is_manifest_damaged.store(false, Ordering::Relaxed);
            return Ok(RepairStep::Done);
        }

        let segment = log.readable().find(|segment| segment.file.key == part);
        let damage = segment.and_then(|segment| segment.file.damage());
        let Some((segment, damage)) = segment.zip(damage) else { return Ok(RepairStep::Done) };

        let is_current = |scan: &Scan| {
            scan.deletions == damage.deletions && scan.summary.bytes <= segment.summary.bytes
        };
        let scan = self.scans.lock().remove(&part).filter(is_current);
        let mut scan = scan.unwrap_or_else(|| Scan::new(segment, &damage));

        let step = log.directory.change(|| scan.advance(segment, reply))?;
        if step != RepairStep::Done {
            self.scans.lock().insert(part, scan);
        }
        Ok(step)
    }

    fn serve(&self, request: &[u8]) -> Bytes {
        let log = self.log();
        let read = |(base_offset, mut cursor): (i64, Cursor)| {
            let segment = log.segment_at(base_offset)?;
            let has_batch = cursor.position < segment.summary.bytes;
            let batches = has_batch.then(|| segment.read(&mut cursor, STEP_BYTES))?;
            batches.inspect_err(|error| segment.file.report_read(error)).ok()
        };
        decode_place(request).and_then(read).unwrap_or_default().into()
    }

    fn deleted(&self, file: &Path) -> bool {
        let log = self.log();
        if file == manifest::path(&log.directory) {
            self.report_manifest(&log);
        } else if let Some(segment) = log.segments().find(|segment| segment.file.path == file) {
            segment.file.report_deleted();
        }
        // Any other segment has expired, or is so new that the next check finds it.
        true
    }
}

/// Encodes a place in a segment, for a peer or for the next step of the scrub.
fn encode_place(segment: &Segment, cursor: Cursor) -> Vec<u8> {
    let fields = (VERSION, segment.summary.base_offset, cursor.offset, cursor.position);
    postcard::to_vec(&fields).expect("a vector has room")
}

/// Returns the segment's base offset, and the place in it.
fn decode_place(bytes: &[u8]) -> Option<(i64, Cursor)> {
    let (VERSION, base_offset, offset, position) = postcard::from_bytes(bytes).ok()? else {
        return None;
    };
    Some((base_offset, Cursor { offset, position }))
}
