//! Pages that redb has written in no order, and that wait to be written with their neighbours.

use super::file::PAGE_BYTES;

#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The number of each page in `bytes`. There are at most a few hundred.
    pages: Vec<u64>,
    bytes: Vec<u8>,
}

impl Pending {
    /// Adds or replaces a page, and returns whether there is room for another.
    pub(super) fn push(&mut self, page: u64, content: &[u8], bytes_max: usize) -> bool {
        self.bytes.reserve_exact(bytes_max.saturating_sub(self.bytes.len()));
        self.pages.push(page);
        self.bytes.extend_from_slice(content);
        self.bytes.len() + PAGE_BYTES <= bytes_max
    }

    pub(super) fn has_any(&self, first: u64, count: usize) -> bool {
        self.pages.iter().any(|page| (first..first + count as u64).contains(page))
    }

    /// Returns the newest content of each page.
    pub(super) fn in_order(&self) -> Vec<(u64, &[u8])> {
        let newest_first = self.pages.iter().copied().zip(self.bytes.chunks(PAGE_BYTES)).rev();
        let mut pages: Vec<_> = newest_first.collect();
        pages.sort_by_key(|(page, _)| *page);
        pages.dedup_by_key(|(page, _)| *page);
        pages
    }

    pub(super) fn clear(&mut self) {
        self.pages.clear();
        self.bytes.clear();
    }
}
