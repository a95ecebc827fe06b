//! The gaps in a connection's sequences: batches that failed, and that the producer will retry.
//!
//! A partition that has forgotten a producer accepts any sequence number. The batches that were
//! sent behind a failed one must therefore be refused earlier, or they would overtake it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::producers::is_after;
use crate::records::Header;

/// A gap is ignored after this long, since the producer may have filled it through another broker.
const GAP_LIFETIME: Duration = Duration::from_secs(1);
/// The most gaps that a connection remembers.
const GAPS_MAX: usize = 4096;

/// A hash of a topic's name, a partition's index, and a producer's id and epoch.
type Stream = (u32, i32, i64, i16);

/// One connection's gaps: the first missing sequence number of each stream, and when it failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pipeline(Arc<Mutex<BTreeMap<Stream, (i32, Instant)>>>);

impl Pipeline {
    /// Returns a batch's position, if its producer is idempotent.
    pub(crate) fn position(&self, topic: &str, index: i32, batch: &[u8]) -> Option<Position> {
        let header = Header::parse(batch).ok().filter(|header| header.producer_id >= 0)?;
        let topic = crc32c::crc32c(topic.as_bytes());
        let stream = (topic, index, header.producer_id, header.producer_epoch);
        Some(Position { pipeline: self.clone(), stream, sequence: header.base_sequence })
    }
}

/// A batch's place among those of its connection.
#[derive(Debug)]
pub(crate) struct Position {
    pipeline: Pipeline,
    stream: Stream,
    sequence: i32,
}

impl Position {
    /// Returns false if the batch is behind a gap. The retry of the missing batch closes the gap.
    pub(super) fn admit(&self) -> bool {
        let mut gaps = self.pipeline.0.lock();
        if self.is_behind(gaps.get(&self.stream)) {
            return false;
        }
        gaps.remove(&self.stream);
        true
    }

    pub(crate) fn record_gap(&self) {
        let mut gaps = self.pipeline.0.lock();
        if gaps.len() >= GAPS_MAX {
            gaps.pop_first();
        }
        if !self.is_behind(gaps.get(&self.stream)) {
            gaps.insert(self.stream, (self.sequence, Instant::now()));
        }
    }

    fn is_behind(&self, gap: Option<&(i32, Instant)>) -> bool {
        gap.is_some_and(|(missing, since)| {
            is_after(self.sequence, *missing) && since.elapsed() < GAP_LIFETIME
        })
    }
}
