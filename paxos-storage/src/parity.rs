//! Parity that restores up to 4 KiB of consecutive bytes in a range of a file (docs/formats/log.md,
//! "Parity").
//!
//! The range, a *stripe*, is divided into rows of 4 KiB. Its *trailer* has the XOR of all rows, and a
//! sum of each row that locates the damage.
//!
//! # Invariants
//!
//! - Any 4 KiB of a file hold at most one byte of each column, counting the parity's own bytes.
//! - No 4 KiB touch both a stripe and its descriptor.
//! - A stripe is changed only if every row then matches its sum.

use core::ops::Range;

use bytes::{Buf, BufMut};

/// The length of a row, and so of the longest damage that can be repaired.
pub(crate) const ROW_LEN: usize = 4096;
const WORD_LEN: usize = 8;
const ROW_WORDS: usize = ROW_LEN / WORD_LEN;
const MAGIC: [u8; 8] = *b"PAXOSPAR";
/// The offset of the descriptor in a trailer, after the marker and the parity.
const DESCRIPTOR_AT: usize = WORD_LEN + ROW_LEN;
/// The length of a descriptor without the sums.
const DESCRIPTOR_LEN: usize = 32;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns the length of the trailer of a stripe of `len` bytes.
pub(crate) const fn trailer_len(len: u64) -> u64 {
    (DESCRIPTOR_AT + DESCRIPTOR_LEN) as u64 + len.div_ceil(ROW_LEN as u64) * WORD_LEN as u64
}

/// Returns the first bytes of the trailer of a stripe that ends at `end`.
pub(crate) fn marker(salt: u32, end: u64) -> [u8; WORD_LEN] {
    mix(end, u64::from(salt)).to_le_bytes()
}

/// The result of [`spread`] for each column. Computing it would take as long as the rest of a row's sum.
static COLUMN_KEYS: [u64; ROW_WORDS] = {
    let mut keys = [0; ROW_WORDS];
    let mut column = 0;
    while column < ROW_WORDS {
        keys[column] = spread(column as u64);
        column += 1;
    }
    keys
};

/// Hashes a word. This is not a CRC, so the CRCs of the contents check a repair independently.
fn mix(word: u64, key: u64) -> u64 {
    fold(word ^ spread(key))
}

const fn spread(key: u64) -> u64 {
    (key + 1).wrapping_mul(MULTIPLIER)
}

fn fold(keyed: u64) -> u64 {
    let product = u128::from(keyed) * u128::from(MULTIPLIER);
    product as u64 ^ (product >> 64) as u64
}

fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word))
}

/// Returns the share of a row's sum of the words from `column` on.
fn row_sum(bytes: &[u8], column: usize) -> u64 {
    let mixed = words(bytes).zip(&COLUMN_KEYS[column..]).map(|(word, key)| fold(word ^ key));
    mixed.fold(0, u64::wrapping_add)
}

/// The parity of a growing range of a file. Offsets and lengths are multiples of 8.
#[derive(Debug)]
pub(crate) struct Stripe {
    range: Range<u64>,
    columns: Vec<[u8; WORD_LEN]>,
    sums: Vec<u64>,
}

impl Stripe {
    pub(crate) fn new(start: u64) -> Self {
        // Starting from zeros, the parity of a single row would be a copy of its records.
        let mask = mix(start, 0).to_le_bytes();
        Self { range: start..start, columns: vec![mask; ROW_WORDS], sums: Vec::new() }
    }

    pub(crate) fn start(&self) -> u64 {
        self.range.start
    }

    pub(crate) fn end(&self) -> u64 {
        self.range.end
    }

    /// Returns the position in its row of the byte at a file offset.
    fn position(&self, offset: u64) -> usize {
        ((offset - self.range.start) % ROW_LEN as u64) as usize
    }

    /// Adds the next bytes of the file.
    pub(crate) fn extend(&mut self, mut bytes: &[u8]) {
        assert!(bytes.len().is_multiple_of(WORD_LEN), "a stripe consists of whole words");
        while !bytes.is_empty() {
            let position = self.position(self.range.end);
            let (row, rest) = bytes.split_at(bytes.len().min(ROW_LEN - position));
            xor(&mut self.columns.as_flattened_mut()[position..], row);

            let added = row_sum(row, position / WORD_LEN);
            match self.sums.last_mut() {
                Some(sum) if position > 0 => *sum = sum.wrapping_add(added),
                Some(_) | None => self.sums.push(added),
            }

            self.range.end += row.len() as u64;
            bytes = rest;
        }
    }

    /// Appends the trailer, which will be stored at `offset` of the file.
    pub(crate) fn put_trailer(&self, salt: u32, offset: u64, out: &mut Vec<u8>) {
        let position = self.position(offset + WORD_LEN as u64);
        let (second, first) = self.columns.as_flattened().split_at(position);
        out.extend_from_slice(&marker(salt, self.range.end));
        out.extend_from_slice(first);
        out.extend_from_slice(second);

        let descriptor_at = out.len();
        out.extend_from_slice(&MAGIC);
        out.put_u64_le(self.range.start);
        out.put_u64_le(self.range.end);
        out.put_u32_le(salt);
        out.extend(self.sums.iter().flat_map(|sum| sum.to_le_bytes()));

        let crc = crc32c::crc32c(&out[descriptor_at..]);
        out.put_u32_le(crc);
    }
}

fn xor(target: &mut [u8], bytes: &[u8]) {
    target.iter_mut().zip(bytes).for_each(|(target, byte)| *target ^= byte);
}

/// The result of checking a stripe against its trailer.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Check {
    Intact,
    /// The damage was within these file offsets.
    Repaired(Range<u64>),
    /// The damage is too large, and nothing was changed.
    Damaged,
}

/// A trailer whose descriptor is intact.
#[derive(Debug)]
pub(crate) struct Trailer {
    /// The trailer's own file offset.
    pub(crate) offset: u64,
    pub(crate) stripe: Range<u64>,
    pub(crate) salt: u32,
    parity: Vec<u8>,
    sums: Vec<u64>,
}

impl Trailer {
    /// Finds the trailers in `bytes`, which start at file offset `base`. With a `salt`, it skips
    /// those of an earlier use of the file.
    pub(crate) fn find(bytes: &[u8], base: u64, salt: Option<u32>) -> impl Iterator<Item = Self> {
        let shifted = bytes.get(DESCRIPTOR_AT..).unwrap_or_default();
        let found = shifted.as_chunks().0.iter().enumerate().filter(|(_, word)| **word == MAGIC);
        found.filter_map(move |(index, _)| {
            let at = index * WORD_LEN;
            Self::decode(&bytes[at..], base + at as u64, salt)
        })
    }

    fn decode(bytes: &[u8], offset: u64, expected_salt: Option<u32>) -> Option<Self> {
        let mut fields = bytes.get(DESCRIPTOR_AT + MAGIC.len()..)?;
        let start = fields.try_get_u64_le().ok()?;
        let end = fields.try_get_u64_le().ok()?;
        let salt = fields.try_get_u32_le().ok()?;
        let is_placed = start < end && end <= offset && (start | end).is_multiple_of(8);
        if !is_placed || expected_salt.is_some_and(|expected| expected != salt) {
            return None;
        }

        let descriptor = bytes.get(DESCRIPTOR_AT..trailer_len(end - start) as usize)?;
        let (body, crc) = descriptor.split_last_chunk()?;
        (crc32c::crc32c(body) == u32::from_le_bytes(*crc)).then(|| Self {
            offset,
            stripe: start..end,
            salt,
            parity: bytes[WORD_LEN..DESCRIPTOR_AT].to_vec(),
            sums: words(&body[DESCRIPTOR_LEN - 4..]).collect(),
        })
    }

    /// Checks the bytes of the stripe, and repairs them if it can.
    pub(crate) fn repair(&self, bytes: &mut [u8]) -> Check {
        let Some(first) = first_mismatch(bytes, &self.sums) else { return Check::Intact };
        let start = first * ROW_LEN;
        let end = bytes.len().min(start + 2 * ROW_LEN);
        if first_mismatch(&bytes[end..], &self.sums[end.div_ceil(ROW_LEN)..]).is_some() {
            return Check::Damaged;
        }

        // The damage starts somewhere in the first bad row. Try each position, by moving one
        // column's correction after another to the second row.
        let errors = self.column_errors(bytes);
        let mut rows = bytes[start..end].to_vec();
        xor(&mut rows, &errors);
        for (position, error) in errors.iter().enumerate().filter(|(_, error)| **error != 0) {
            if first_mismatch(&rows, &self.sums[first..]).is_none() {
                bytes[start..end].copy_from_slice(&rows);
                let from = self.stripe.start + (start + position) as u64;
                return Check::Repaired(from..self.stripe.end.min(from + ROW_LEN as u64));
            }
            rows.iter_mut().skip(position).step_by(ROW_LEN).for_each(|byte| *byte ^= error);
        }
        Check::Damaged
    }

    /// Returns the bits that have changed in each column.
    fn column_errors(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stripe = Stripe::new(self.stripe.start);
        stripe.extend(bytes);

        let mut errors = self.parity.clone();
        errors.rotate_right(stripe.position(self.offset + WORD_LEN as u64));
        xor(&mut errors, stripe.columns.as_flattened());
        errors
    }
}

/// Returns the index of the first row that does not match its sum.
fn first_mismatch(bytes: &[u8], sums: &[u64]) -> Option<usize> {
    bytes.chunks(ROW_LEN).zip(sums).position(|(row, sum)| row_sum(row, 0) != *sum)
}
