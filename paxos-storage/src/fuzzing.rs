//! Access to the private record format for fuzz targets. Not part of the public API.

use crate::layout::{self, SegmentHead};

/// The size of a segment's header, which holds two copies of its contents.
pub const SEGMENT_HEADER_LEN: usize = layout::SEGMENT_HEADER_LEN as usize;

/// Returns the salt of the record checksums in a segment, or `None` if its header is invalid.
pub fn segment_salt(header: &[u8]) -> Option<u32> {
    SegmentHead::decode(header).ok().map(|head| head.salt())
}

/// Returns the length that the record at the start of `bytes` claims to have.
pub fn claimed_len(bytes: &[u8]) -> Option<usize> {
    layout::claimed_len(bytes)
}
