//! Access to the private record format for fuzz targets and benchmarks. Not part of the public API.

use crate::layout::{self, Kind, Progress, RecordHead, SegmentHead};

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

/// Appends the record of an accepted value and returns its checksum.
pub fn put_record(out: &mut Vec<u8>, salt: u32, payload: &[u8]) -> u32 {
    let head = RecordHead {
        kind: Kind::Accepted,
        value_kind: 2,
        epoch: 1,
        lsn: 9,
        synced_lsn: 8,
        facts: 1,
        group: 0,
        slot: 7,
        progress: Progress::default(),
        previous: None,
        boot: 1,
    };
    layout::put_record(out, salt, &head, payload)
}

/// Verifies the record at the start of `bytes` and returns its payload.
pub fn record_payload(bytes: &[u8], salt: u32) -> Option<&[u8]> {
    layout::take_record(bytes, salt).map(|record| record.payload)
}
