//! What a replica tells a peer about its files, so that an image can leave those bytes out.
//!
//! A segment's file only grows, and by the same bytes on every replica. Any prefix of it therefore
//! stays valid, however old it is.

use serde::{Deserialize, Serialize};

use super::log::Log;
use super::segment::Segment;

/// Consecutive segments, by their base offsets. Only the last may be incomplete. The default is none.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Holdings {
    first: i64,
    last: i64,
    last_bytes: u64,
}

impl Holdings {
    pub(super) fn of(log: &Log) -> Option<Self> {
        let first = log.segments().next()?.summary.base_offset;
        let last = log.segments().last()?;
        Some(Self { first, last: last.summary.base_offset, last_bytes: last.file_bytes() })
    }

    /// Returns whether they cover the start of this log, which is the only part that is left out.
    pub(super) fn overlap(self, log: &Log) -> bool {
        log.segments().next().is_some_and(|first| self.bytes_of(first) > 0)
    }

    /// Returns how many of the first bytes of a segment's file they include.
    pub(super) fn bytes_of(self, segment: &Segment) -> u64 {
        let base_offset = segment.summary.base_offset;
        if base_offset == self.last {
            self.last_bytes.min(segment.file_bytes())
        } else if (self.first..self.last).contains(&base_offset) {
            segment.file_bytes()
        } else {
            0
        }
    }
}
