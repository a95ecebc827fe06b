//! Copies small byte strings into a block of the current thread, so that many share one allocation.
//!
//! A copy keeps its whole block in memory. It should therefore end with its request, and not stay
//! in the log.

use core::cell::RefCell;

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 4096;
/// Copying more bytes than this would save too little.
pub(crate) const LEN_MAX: usize = 512;

thread_local! {
    /// The unused end of the newest block.
    static BLOCK: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// Returns a copy whose clones allocate nothing, unless `bytes` is too long or the thread is ending.
pub(crate) fn copy(bytes: &[u8]) -> Option<Bytes> {
    if bytes.len() > LEN_MAX {
        return None;
    }
    if bytes.is_empty() {
        return Some(Bytes::new());
    }

    let append = |block: &RefCell<BytesMut>| {
        let mut block = block.borrow_mut();
        if block.capacity() < bytes.len() {
            *block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        block.extend_from_slice(bytes);
        block.split().freeze()
    };
    BLOCK.try_with(append).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_copies_share_blocks_and_keep_their_content() {
        let originals: Vec<_> = (0..=LEN_MAX).map(|len| vec![len as u8; len]).collect();
        let copies: Vec<_> = originals.iter().filter_map(|bytes| copy(bytes)).collect();

        assert_eq!(copies, originals);
        assert!(!copies[LEN_MAX / 2].is_unique());
        assert_eq!(copy(&[0; LEN_MAX + 1]), None);
    }
}
