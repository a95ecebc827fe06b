//! The footer of an image: parity for its blocks and a copy of its manifest
//! (docs/formats/snapshot-store.md).
//!
//! The footer is optional, and is read only after damage. What it yields is checked like the
//! original.

use core::ops::Range;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};

use super::manifest::{At, Manifest, Name};
use crate::fs::{FileSystem, LogFile, OpenExt as _, read_up_to};
use crate::parity::{Check, ROW_LEN, Stripe, Trailer};

/// A stripe ends with the first block that makes it this long.
const STRIPE_LEN: u64 = 4 << 20;
const MAGIC: [u8; 8] = *b"PAXOSFTR";
/// The length of the two offsets and the magic number at the end of the file.
const LOCATOR_LEN: usize = 24;

/// The parity of the blocks written so far.
#[derive(Debug, Default)]
pub(super) struct Footer {
    stripes: Vec<Stripe>,
}

impl Footer {
    /// Adds the next block. It is followed by zeros up to `len`, its length without compression.
    pub(super) fn add_block(&mut self, stored: &[u8], len: usize) {
        let open = self.stripes.pop_if(|stripe| stripe.end() - stripe.start() < STRIPE_LEN);
        let mut stripe = open.unwrap_or_else(|| Stripe::new(self.offset()));

        let (words, rest) = stored.split_at(stored.len() / 8 * 8);
        let mut rest = rest.to_vec();
        rest.resize(len.next_multiple_of(8) - words.len(), 0);
        stripe.extend(words);
        stripe.extend(&rest);
        self.stripes.push(stripe);
    }

    /// Returns the footer's offset in the file.
    pub(super) fn offset(&self) -> u64 {
        self.stripes.last().map_or(0, Stripe::end)
    }

    pub(super) fn encode(&self, salt: u32, manifest: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        for stripe in &self.stripes {
            stripe.put_trailer(salt, self.offset() + out.len() as u64, &mut out);
        }

        let manifest_at = self.offset() + out.len() as u64;
        out.extend_from_slice(manifest);
        out.put_u64_le(self.offset());
        out.put_u64_le(manifest_at);
        out.extend_from_slice(&MAGIC);
        out
    }
}

/// Returns the file offsets of the trailers and of the manifest.
fn locate(file: &impl LogFile) -> Option<(Range<u64>, Range<u64>)> {
    let end = file.size().ok()?.checked_sub(LOCATOR_LEN as u64)?;
    let locator = read_up_to(file, end, LOCATOR_LEN).ok()?;
    let mut fields = locator.strip_suffix(&MAGIC)?;
    let trailers_at = fields.try_get_u64_le().ok()?;
    let manifest_at = fields.try_get_u64_le().ok()?;
    (trailers_at <= manifest_at && manifest_at <= end)
        .then_some((trailers_at..manifest_at, manifest_at..end))
}

/// Reads a range of a file, with zeros for the 4 KiB blocks that cannot be read.
fn read_range(file: &impl LogFile, range: &Range<u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut offset = range.start;
    while offset < range.end {
        let end = range.end.min((offset + 1).next_multiple_of(ROW_LEN as u64));
        bytes.extend(read_up_to(file, offset, (end - offset) as usize).unwrap_or_default());
        bytes.resize((end - range.start) as usize, 0);
        offset = end;
    }
    bytes
}

/// Returns the copy of a snapshot's manifest in its image.
pub(super) fn manifest(fs: &impl FileSystem, dir: &Path, at: At) -> Option<Manifest> {
    let file = fs.open_file(&dir.join(Name::Image(at.number).to_string())).ok()?;
    let (_, range) = locate(&file)?;
    Manifest::decode(&read_range(&file, &range)).ok().filter(|manifest| manifest.at() == at)
}

/// Returns the `len` bytes that were written at `offset`, if the parity restores them.
pub(super) fn restore(file: &impl LogFile, salt: u32, offset: u64, len: usize) -> Option<Bytes> {
    let (trailers, _) = locate(file)?;
    let trailer = Trailer::find(&read_range(file, &trailers), trailers.start, Some(salt))
        .find(|trailer| trailer.stripe.contains(&offset))?;

    let mut stripe = read_range(file, &trailer.stripe);
    if trailer.repair(&mut stripe) == Check::Damaged {
        return None;
    }

    let start = (offset - trailer.stripe.start) as usize;
    stripe.get(start..start + len).map(Bytes::copy_from_slice)
}
