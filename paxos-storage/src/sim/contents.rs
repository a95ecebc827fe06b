//! The bytes of a simulated file. Zeros take no memory, and copies share pages until written.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const PAGE_LEN: usize = 4096;
static ZEROS: [u8; 8 * PAGE_LEN] = [0; 8 * PAGE_LEN];

/// A sparse byte string. Missing pages, and the bytes of a page beyond `len`, are zero.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    len: usize,
    pages: Arc<BTreeMap<usize, Arc<[u8; PAGE_LEN]>>>,
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

fn pages_of(range: &Range<usize>) -> Range<usize> {
    range.start / PAGE_LEN..range.end.div_ceil(PAGE_LEN)
}

/// Returns the part of `range` in page `number`, as offsets in the page and as offsets in `range`.
fn overlap(number: usize, range: &Range<usize>) -> (Range<usize>, Range<usize>) {
    let base = number * PAGE_LEN;
    let start = range.start.max(base);
    let end = range.end.min(base + PAGE_LEN);
    (start - base..end - base, start - range.start..end - range.start)
}

impl Contents {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(&mut bytes, 0);
        bytes
    }

    /// Fills `buffer`, with zeros beyond the end.
    pub(super) fn read(&self, buffer: &mut [u8], start: usize) {
        // Unlike `fill`, this is fast in an unoptimized build.
        for chunk in buffer.chunks_mut(ZEROS.len()) {
            chunk.copy_from_slice(&ZEROS[..chunk.len()]);
        }

        let range = start..start + buffer.len();
        for (number, page) in self.pages.range(pages_of(&range)) {
            let (in_page, in_buffer) = overlap(*number, &range);
            buffer[in_buffer].copy_from_slice(&page[in_page]);
        }
    }

    /// Writes `bytes`, and grows as needed.
    pub(super) fn write(&mut self, bytes: &[u8], start: usize) {
        let range = start..start + bytes.len();
        let is_appended = start >= self.len;
        self.len = self.len.max(range.end);
        if is_appended && is_zero(bytes) {
            return;
        }

        for number in pages_of(&range) {
            let (in_page, in_bytes) = overlap(number, &range);
            self.write_page(number, in_page, &bytes[in_bytes]);
        }
    }

    fn write_page(&mut self, number: usize, in_page: Range<usize>, bytes: &[u8]) {
        if self.pages.contains_key(&number) || !is_zero(bytes) {
            let pages = Arc::make_mut(&mut self.pages);
            let page = pages.entry(number).or_insert_with(|| Arc::new([0; PAGE_LEN]));
            Arc::make_mut(page)[in_page].copy_from_slice(bytes);
        }
    }

    /// Copies a range of `source` to the same offsets, and grows as needed.
    pub(super) fn copy_from(&mut self, source: &Self, range: Range<usize>) {
        self.len = self.len.max(range.end);

        let numbers = self.pages.range(pages_of(&range)).map(|(number, _)| *number);
        let zeroed: Vec<_> = numbers.filter(|number| !source.pages.contains_key(number)).collect();
        for number in zeroed {
            let (in_page, _) = overlap(number, &range);
            self.write_page(number, in_page.clone(), &ZEROS[in_page]);
        }

        for (number, page) in source.pages.range(pages_of(&range)) {
            let (in_page, _) = overlap(*number, &range);
            if in_page.len() == PAGE_LEN {
                Arc::make_mut(&mut self.pages).insert(*number, Arc::clone(page));
            } else {
                self.write_page(*number, in_page.clone(), &page[in_page]);
            }
        }
    }

    pub(super) fn resize(&mut self, len: usize) {
        if len < self.len {
            Arc::make_mut(&mut self.pages).split_off(&len.div_ceil(PAGE_LEN));
            let tail = len % PAGE_LEN..PAGE_LEN;
            self.write_page(len / PAGE_LEN, tail.clone(), &ZEROS[tail]);
        }
        self.len = len;
    }

    /// Flips a bit, if the byte exists.
    pub(super) fn flip(&mut self, offset: usize, bit: u8) {
        if offset < self.len {
            let mut byte = [0];
            self.read(&mut byte, offset);
            self.write(&[byte[0] ^ (1 << (bit % 8))], offset);
        }
    }
}
