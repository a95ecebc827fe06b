//! Pages that redb has written in no order, and that wait to be written with their neighbours.

use std::collections::BTreeMap;

use super::file::PAGE_BYTES;

#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Where each page starts in `bytes`.
    starts: BTreeMap<u64, usize>,
    bytes: Vec<u8>,
}

impl Pending {
    /// Adds or replaces a page, and returns whether there is room for another.
    pub(super) fn push(&mut self, page: u64, content: &[u8], bytes_max: usize) -> bool {
        self.bytes.reserve_exact(bytes_max.saturating_sub(self.bytes.len()));
        self.starts.insert(page, self.bytes.len());
        self.bytes.extend_from_slice(content);
        self.bytes.len() + PAGE_BYTES <= bytes_max
    }

    pub(super) fn has_any(&self, first: u64, count: usize) -> bool {
        self.starts.range(first..first + count as u64).next().is_some()
    }

    pub(super) fn in_order(&self) -> Vec<(u64, &[u8])> {
        self.starts
            .iter()
            .map(|(page, start)| (*page, &self.bytes[*start..][..PAGE_BYTES]))
            .collect()
    }

    pub(super) fn clear(&mut self) {
        self.starts.clear();
        self.bytes.clear();
    }
}
