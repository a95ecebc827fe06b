//! Pages that redb has written, and that wait to be written with their neighbours.
//!
//! From version 4.2 on, redb with a full cache writes most pages twice: before a commit and after it.
//! Only the oldest pages leave, so that the second write replaces the first.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use super::file::PAGE_BYTES;

#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// By their numbers.
    pages: HashMap<u64, Page, BuildHasherDefault<DefaultHasher>>,
    writes: u64,
    spare_buffers: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Page {
    last_write: u64,
    content: Vec<u8>,
}

impl Pending {
    pub(crate) fn len(&self) -> usize {
        self.pages.len()
    }

    /// Adds or replaces a page.
    pub(crate) fn push(&mut self, number: u64, content: &[u8]) {
        let new = || Page { last_write: 0, content: self.spare_buffers.pop().unwrap_or_default() };
        let page = self.pages.entry(number).or_insert_with(new);
        self.writes += 1;
        page.last_write = self.writes;
        content.clone_into(&mut page.content);
    }

    /// Fills `out` with the pages from `first` on, and returns whether all are here.
    pub(crate) fn read(&self, first: u64, out: &mut [u8]) -> bool {
        for (out, number) in out.chunks_mut(PAGE_BYTES).zip(first..) {
            let Some(page) = self.pages.get(&number) else { return false };
            out.copy_from_slice(&page.content);
        }
        true
    }

    pub(crate) fn has_any(&self, first: u64, count: usize) -> bool {
        (first..).take(count).any(|number| self.pages.contains_key(&number))
    }

    /// Returns the sorted numbers of all but the newest `kept` pages.
    pub(crate) fn older_than(&self, kept: usize) -> Vec<u64> {
        let mut pages: Vec<_> =
            self.pages.iter().map(|(number, page)| (page.last_write, *number)).collect();
        let count = pages.len().saturating_sub(kept);
        if count < pages.len() {
            pages.select_nth_unstable(count);
        }

        let mut numbers: Vec<_> = pages.into_iter().take(count).map(|(_, number)| number).collect();
        numbers.sort_unstable();
        numbers
    }

    pub(crate) fn content(&self, number: u64) -> &[u8] {
        &self.pages[&number].content
    }

    pub(crate) fn remove(&mut self, numbers: &[u64]) {
        let removed = numbers.iter().filter_map(|number| self.pages.remove(number));
        self.spare_buffers.extend(removed.map(|page| page.content));
    }
}
