//! Reads possibly damaged segment headers and describes records, for reports.

use std::path::{Path, PathBuf};

use paxos_core::port::StorageError;

use crate::error::failed;
use crate::flip;
use crate::fs::{FileSystem, LogFile, OpenExt as _, read_up_to};
use crate::layout::{
    End, HeadError, Kind, RecordHead, SEGMENT_HEAD_LEN, SEGMENT_HEADER_LEN, SegmentHead,
    segment_name,
};
use crate::repair::SegmentBytes;
use crate::replay::sequences;

/// A segment and its header.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) sequence: u64,
    /// The header with single-bit errors corrected, or the reason it is unreadable.
    pub(super) head: Result<SegmentHead, String>,
    /// The start of each damaged header copy, with the offset and mask of any corrected bit.
    pub(super) damaged: Vec<(usize, Option<(usize, u8)>)>,
    /// The end of this segment's records, according to the next segment's header.
    pub(super) end: Option<End>,
}

impl Segment {
    /// Reads the whole file.
    pub(super) fn read<F: FileSystem>(&self, fs: &F) -> Result<Vec<u8>, StorageError> {
        let file = fs.open_file(&self.path).map_err(failed("cannot open", &self.path))?;
        let size = file.size().map_err(failed("cannot get the size of", &self.path))?;
        read_up_to(&file, 0, size as usize).map_err(failed("cannot read", &self.path))
    }
}

/// Returns the newest run of consecutive segments in `dir`, oldest first.
pub(super) fn segments<F: FileSystem>(fs: &F, dir: &Path) -> Result<Vec<Segment>, StorageError> {
    let mut found: Vec<Segment> = Vec::new();
    for sequence in sequences(fs, dir)?.into_iter().rev() {
        let next = found.last();
        if next.is_some_and(|next| next.sequence != sequence + 1) {
            // Segments below a gap are leftovers from freeing.
            break;
        }

        let end = next.and_then(|next| next.head.as_ref().ok()).map(|head| head.previous);
        let path = dir.join(segment_name(sequence));
        let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
        let mut bytes = read_up_to(&file, 0, SEGMENT_HEADER_LEN as usize)
            .map_err(failed("cannot read", &path))?;
        if SegmentHead::decode(&bytes).is_err() {
            bytes = SegmentBytes::read(fs, &path, sequence, bytes)?.bytes;
            bytes.truncate(SEGMENT_HEADER_LEN as usize);
        }

        let damaged = flip::mend_copies(&mut bytes, SEGMENT_HEAD_LEN);
        let head = match SegmentHead::decode(&bytes) {
            Err(HeadError::Damaged(why)) => Err(why),
            Err(error @ HeadError::Version(_)) => return Err(error.of(&path)),
            Ok(head) => Ok(head),
        };
        found.push(Segment { path, sequence, head, damaged, end });
    }

    found.reverse();
    Ok(found)
}

/// Returns the name of a record kind.
pub(super) const fn word(kind: Kind) -> &'static str {
    match kind {
        Kind::Promised => "promised",
        Kind::Accepted => "accepted",
        Kind::Chosen => "chosen",
        Kind::Committed => "committed",
        Kind::Trimmed => "trimmed",
        Kind::Peer => "peer",
        Kind::Checkpoint => "checkpoint",
        Kind::Freed => "freed",
        Kind::Seal => "seal",
        Kind::Watermark => "watermark",
        Kind::Refused => "refused",
        Kind::Governs => "governs",
    }
}

/// Describes the contents of a record.
pub(super) fn memory(head: &RecordHead) -> String {
    let slot = head.slot;
    let ballot = head.ballot().map_or_default(|ballot| ballot.to_string());
    match head.kind {
        Kind::Promised => format!("the promise of ballot {ballot}"),
        Kind::Accepted => format!("the vote for slot {slot} at ballot {ballot}"),
        Kind::Chosen => format!("the chosen value of slot {slot}"),
        Kind::Committed => format!("the commit mark at slot {slot}"),
        Kind::Trimmed => format!("the trim mark at slot {slot}"),
        Kind::Peer => "a peer's latest incarnation".to_owned(),
        Kind::Checkpoint => {
            "the segment's checkpoint of the promise, committed prefix and members".to_owned()
        }
        Kind::Freed => format!("the release of the segments below {slot:016x}"),
        Kind::Seal => "the end of a full segment".to_owned(),
        Kind::Watermark => "a watermark (clean shutdown or change of group)".to_owned(),
        Kind::Refused => "a peer's refusal of this directory".to_owned(),
        Kind::Governs => format!("the membership from slot {slot} on"),
    }
}
