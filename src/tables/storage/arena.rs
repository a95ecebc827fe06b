//! Memory that the keys and values of consecutive writes share.
//!
//! One row keeps its whole chunk alive, so a layer also counts the rows that it has dropped.

use bytes::{Bytes, BytesMut};

const CHUNK_BYTES: usize = 8 << 10;
/// Anything longer keeps its own allocation.
pub(crate) const SHARED_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Arena(BytesMut);

impl Arena {
    /// Returns the content of `buffer`, and leaves that empty.
    pub(crate) fn take(&mut self, buffer: &mut Vec<u8>) -> Bytes {
        if buffer.len() > SHARED_BYTES_MAX {
            return core::mem::take(buffer).into_boxed_slice().into();
        }

        if self.0.capacity() < buffer.len() {
            self.0 = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.0.extend_from_slice(buffer);
        buffer.clear();
        self.0.split().freeze()
    }
}
