//! Reads a segment and repairs it from its parity (docs/formats/log.md, "Parity").
//!
//! # Invariants
//!
//! - A repair restores the bytes that were written, so recovery sees an undamaged segment.
//! - No record is overwritten with bytes that a trailer has not confirmed.

use core::ops::Range;
use std::path::{Path, PathBuf};

use paxos_core::port::StorageError;

use crate::error::failed;
use crate::fs::{FileSystem, LogFile, OpenExt as _, Unreadable, read_around, sync, write_all};
use crate::layout::{SEGMENT_HEADER_LEN, SegmentHead, take_record};
use crate::parity::{Check, ROW_LEN, Stripe, Trailer, marker};

/// The number of trailers tried for a lost header. All but the first are stale or in a payload.
const HEADER_ATTEMPTS: usize = 16;

/// Repaired bytes that are not yet in their file.
#[derive(Debug)]
pub(crate) struct Patch {
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Patch {
    /// Writes the bytes durably. A device replaces an unreadable sector when it is written.
    pub(crate) fn write(&self, fs: &impl FileSystem) -> Result<(), StorageError> {
        let path = &self.path;
        let mut file = fs.open_file(path).map_err(failed("cannot open", path))?;
        write_all(&mut file, &self.bytes, self.offset).map_err(failed("cannot repair", path))?;
        sync(&mut file).map_err(failed("cannot sync", path))?;

        tracing::warn!(
            file = %path.display(),
            offset = self.offset,
            "repaired a damaged or torn block of the log; check the device"
        );
        Ok(())
    }
}

/// The contents of a segment, repaired in memory.
#[derive(Debug, Default)]
pub(crate) struct SegmentBytes {
    pub(crate) bytes: Vec<u8>,
    pub(crate) patches: Vec<Patch>,
    pub(crate) unreadable: Option<Unreadable>,
    trailers: Vec<Trailer>,
    salt: u32,
}

impl SegmentBytes {
    /// Reads the segment with this sequence number, reusing the memory of `bytes`.
    pub(crate) fn read(
        fs: &impl FileSystem,
        path: &Path,
        sequence: u64,
        mut bytes: Vec<u8>,
    ) -> Result<Self, StorageError> {
        let file = fs.open_file(path).map_err(failed("cannot open", path))?;
        let size = file.size().map_err(failed("cannot get the size of", path))?;
        let unreadable =
            read_around(&file, size as usize, &mut bytes).map_err(failed("cannot read", path))?;

        let mut segment = Self { bytes, unreadable, ..Self::default() };
        if let Some(salt) = find_salt(&segment.bytes, sequence) {
            segment.salt = salt;
            segment.repair(path);
        }
        Ok(segment)
    }

    /// Repairs the stripes and adds the changed ranges to `repaired`. Returns the offset up to which
    /// trailers confirm every byte.
    fn check_stripes(&mut self, repaired: &mut Vec<Range<u64>>) -> u64 {
        self.trailers = Trailer::find(&self.bytes, 0, Some(self.salt)).collect();

        let mut confirmed = 0;
        for trailer in &self.trailers {
            match trailer.repair(&mut self.bytes[indexes(&trailer.stripe)]) {
                Check::Intact => {}
                Check::Repaired(range) => repaired.push(range),
                Check::Damaged => continue,
            }
            if trailer.stripe.start <= confirmed {
                confirmed = confirmed.max(trailer.stripe.end);
            }
        }
        confirmed
    }

    fn repair(&mut self, path: &Path) {
        let mut repaired = Vec::new();
        let mut confirmed = self.check_stripes(&mut repaired);
        if !repaired.is_empty() {
            // A repair may have restored the trailer of the stripe before.
            confirmed = self.check_stripes(&mut repaired);
        }

        // Writing part of an unreadable block fails, so write whole blocks where that is safe.
        let block = ROW_LEN as u64;
        let size = self.bytes.len() as u64;
        let writable = if self.ends_at(confirmed) { size } else { confirmed };
        let whole_blocks = |range: &Range<u64>| {
            let end = range.end.next_multiple_of(block).min(size);
            (end <= writable).then_some(range.start / block * block..end)
        };
        let mut ranges: Vec<_> =
            repaired.into_iter().map(|range| whole_blocks(&range).unwrap_or(range)).collect();

        // An unreadable block that held zeros needed no correction, but must be written too.
        if let Some(Unreadable { end, .. }) = self.unreadable
            && !ranges.iter().any(|range| range.contains(&(end - 1)))
        {
            ranges.extend(whole_blocks(&(end - 1..end)).filter(|range| range.start < confirmed));
        }

        for range in ranges {
            let bytes = self.bytes[indexes(&range)].to_vec();
            self.patches.push(Patch { path: path.to_owned(), offset: range.start, bytes });
        }
    }

    /// Returns whether a trailer shows that no write was completed after `offset`. Such a write
    /// would have replaced both its marker and its descriptor.
    pub(crate) fn ends_at(&self, offset: u64) -> bool {
        let rest = self.bytes.get(offset as usize..).unwrap_or_default();
        let last = self.trailers.last();
        last.is_none_or(|last| last.stripe.end <= offset)
            && (rest.starts_with(&marker(self.salt, offset))
                || last.is_some_and(|last| last.offset == offset && last.stripe.end == offset))
    }

    /// Returns the trailer for this segment if it is cut after the record that ends at `end`.
    pub(crate) fn trailer_at(&self, salt: u32, end: u64) -> Vec<u8> {
        let is_kept = |trailer: &&Trailer| (trailer.stripe.end + 1..end).contains(&trailer.offset);
        let start = self.trailers.iter().rfind(is_kept).map_or(0, |trailer| trailer.stripe.end);
        let mut stripe = Stripe::new(start);
        stripe.extend(&self.bytes[indexes(&(start..end))]);

        let mut trailer = Vec::new();
        stripe.put_trailer(salt, end, &mut trailer);
        trailer
    }
}

fn indexes(range: &Range<u64>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// Returns a segment's salt, from its header or from the trailer that restores the header.
fn find_salt(bytes: &[u8], sequence: u64) -> Option<u32> {
    let from_header = |bytes: &[u8]| {
        let head = SegmentHead::decode(bytes).ok()?;
        (head.sequence == sequence).then(|| head.salt())
    };
    let from_trailer = |trailer: Trailer| {
        let mut stripe = bytes[indexes(&trailer.stripe)].to_vec();
        trailer.repair(&mut stripe);
        let salt = from_header(&stripe).filter(|salt| *salt == trailer.salt)?;
        take_record(&stripe[SEGMENT_HEADER_LEN as usize..], salt).map(|_| salt)
    };

    from_header(bytes).or_else(|| {
        let first = Trailer::find(bytes, 0, None).filter(|trailer| trailer.stripe.start == 0);
        first.take(HEADER_ATTEMPTS).find_map(from_trailer)
    })
}
