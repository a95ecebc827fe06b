//! Pages that redb has written, and that wait to be written with their neighbours.
//!
//! From version 4.2 on, redb with a full cache writes most pages twice: before a commit and after it.
//! Only the oldest pages leave, so that the second write replaces the first.

use super::file::PAGE_BYTES;

#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The pages' numbers, in the order of their last writes. There are at most a few hundred.
    pages: Vec<u64>,
    /// Their contents, followed by buffers to reuse.
    contents: Vec<Box<[u8]>>,
}

impl Pending {
    pub(super) fn len(&self) -> usize {
        self.pages.len()
    }

    /// Adds or replaces a page.
    pub(super) fn push(&mut self, page: u64, content: &[u8]) {
        if let Some(position) = self.position(page) {
            self.pages.remove(position);
            self.contents[position..].rotate_left(1);
        }

        match self.contents.get_mut(self.pages.len()) {
            Some(buffer) => buffer.copy_from_slice(content),
            None => self.contents.push(content.into()),
        }
        self.pages.push(page);
    }

    fn position(&self, page: u64) -> Option<usize> {
        self.pages.iter().rposition(|other| *other == page)
    }

    /// Fills `out` with the pages from `first` on, and returns whether all are here.
    pub(super) fn read(&self, first: u64, out: &mut [u8]) -> bool {
        for (out, page) in out.chunks_mut(PAGE_BYTES).zip(first..) {
            let Some(position) = self.position(page) else { return false };
            out.copy_from_slice(&self.contents[position]);
        }
        true
    }

    pub(super) fn has_any(&self, first: u64, count: usize) -> bool {
        self.pages.iter().any(|page| (first..first + count as u64).contains(page))
    }

    /// Returns the `count` oldest pages, in the order of their numbers.
    pub(super) fn oldest(&self, count: usize) -> Vec<(u64, &[u8])> {
        let contents = self.contents.iter().map(|content| &content[..]);
        let mut pages: Vec<_> = self.pages[..count].iter().copied().zip(contents).collect();
        pages.sort_unstable_by_key(|(page, _)| *page);
        pages
    }

    pub(super) fn remove_oldest(&mut self, count: usize) {
        self.pages.drain(..count);
        self.contents.rotate_left(count);
    }
}
