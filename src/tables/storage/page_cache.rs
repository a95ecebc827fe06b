//! Verified pages, without their trailing zeros. See docs/adr/tables.md.
//!
//! redb's own cache treats all pages alike, so scattered leaves displace the branch pages that every
//! lookup needs. This one keeps branches first, and leaves long enough for a flush to find them.

use core::cell::Cell;
use std::collections::BTreeMap;

use super::file::PAGE_BYTES;

/// The first byte of redb's branch pages. Only speed depends on it.
const BRANCH: u8 = 2;
/// The memory that a page takes beyond its bytes.
const PAGE_OVERHEAD: usize = 64;
/// A full cache takes one in this many leaves.
const LEAF_INTERVAL: usize = 32;

thread_local! {
    static IS_REPLACING: Cell<bool> = const { Cell::new(false) };
}

/// While it exists, its thread reads pages only to replace them, so they leave the cache.
pub(crate) struct Replacing(());

impl Replacing {
    pub(crate) fn begin() -> Self {
        IS_REPLACING.set(true);
        Self(())
    }
}

impl Drop for Replacing {
    fn drop(&mut self) {
        IS_REPLACING.set(false);
    }
}

#[derive(Debug, Default)]
pub(crate) struct PageCache {
    branches: BTreeMap<u64, Box<[u8]>>,
    leaves: BTreeMap<u64, Box<[u8]>>,
    free_bytes: usize,
    /// Eviction goes through the pages by their numbers.
    last_evicted: u64,
    leaves_without_room: usize,
}

impl PageCache {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free_bytes: bytes, ..Self::default() }
    }

    /// Fills `out` with a page, and returns whether it is here.
    pub(crate) fn read(&mut self, page: u64, out: &mut [u8]) -> bool {
        let Some(content) = self.branches.get(&page).or_else(|| self.leaves.get(&page)) else {
            return false;
        };

        out[..content.len()].copy_from_slice(content);
        out[content.len()..].fill(0);
        if IS_REPLACING.get() {
            self.remove(page);
        }
        true
    }

    pub(crate) fn on_read(&mut self, page: u64, content: &[u8]) {
        if IS_REPLACING.get() {
            return;
        }

        if content[0] != BRANCH && self.free_bytes < PAGE_BYTES + PAGE_OVERHEAD {
            self.leaves_without_room += 1;
            if !self.leaves_without_room.is_multiple_of(LEAF_INTERVAL) {
                return;
            }
        }
        self.insert(page, content);
    }

    pub(crate) fn on_written(&mut self, page: u64, content: &[u8]) {
        if content[0] == BRANCH {
            self.insert(page, content);
        } else {
            self.remove(page);
        }
    }

    fn insert(&mut self, page: u64, content: &[u8]) {
        self.remove(page);

        let (blocks, _) = content.as_chunks::<32>();
        let used_blocks = blocks.iter().rposition(|block| *block != [0; 32]).map_or(0, |at| at + 1);
        let used = blocks[..used_blocks].as_flattened();
        while self.free_bytes < used.len() + PAGE_OVERHEAD {
            let pages = if self.leaves.is_empty() { &self.branches } else { &self.leaves };
            let Some((&evicted, _)) = pages.range(self.last_evicted..).chain(pages).next() else {
                return;
            };
            self.last_evicted = evicted;
            self.remove(evicted);
        }

        self.free_bytes -= used.len() + PAGE_OVERHEAD;
        let pages = if content[0] == BRANCH { &mut self.branches } else { &mut self.leaves };
        pages.insert(page, used.into());
    }

    fn remove(&mut self, page: u64) {
        if let Some(content) = self.branches.remove(&page).or_else(|| self.leaves.remove(&page)) {
            self.free_bytes += content.len() + PAGE_OVERHEAD;
        }
    }
}
