//! `Fetch`: reads record batches, and waits for them if there are too few.
//!
//! A waiting request holds no records and no files, and wakes only when one of its partitions grows
//! or loses its leader.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use super::epochs;
use super::leaders::{self, Leader};
use crate::broker::Broker;
use crate::kafka::{ByTopic, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchResult};
use crate::partition::{BATCH_BYTES_MAX, Bounds, Replica};
use crate::records;

/// The most bytes of records in one response.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// A response takes at most one part in this many of the free memory, so that consumers that stop
/// reading leave some for the others.
const MEMORY_SHARE: usize = 8;
/// The records that each connection may hold even if no memory is free.
const UNCOUNTED_BYTES: usize = 16 << 10;
/// The delay of a response that is empty for lack of memory.
const MEMORY_PAUSE: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// One partition of a request, and what was read from it.
struct Source {
    entry: FetchPartition,
    replica: Result<Arc<Replica>, ErrorCode>,
    bounds: Bounds,
    records: Bytes,
    /// The offset after `records`.
    next_offset: i64,
}

/// Records that count against the broker's memory for responses until they are sent.
struct Counted {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) async fn handle(broker: &Broker, request: FetchRequest) -> FetchResponse {
    if request.session_epoch > 0 {
        let error_code = ErrorCode::FETCH_SESSION_ID_NOT_FOUND;
        return FetchResponse { error_code, ..Default::default() };
    }

    let wait = Duration::from_millis(size(request.max_wait_ms) as u64).min(WAIT_MAX);
    let deadline = Instant::now() + wait;
    let bytes_max = size(request.max_bytes).min(RESPONSE_BYTES_MAX);
    let bytes_min = size(request.min_bytes).min(bytes_max.max(1));

    let mut topics = read(broker, request.topics, bytes_max).await;
    let missing = bytes_min.saturating_sub(sources(&topics).map(Source::bytes).sum());
    if missing > 0 && !wait.is_zero() && sources(&topics).all(Source::is_at_end) {
        for source in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            source.records = Bytes::new();
        }
        // At the deadline, the consumer gets what there is.
        let _ = timeout_at(deadline, wait_for_bytes(&topics, missing as u64)).await;

        let entries = topics.into_iter().map(|topic| topic.map(|_, source| source.entry));
        topics = read(broker, entries.collect(), bytes_max).await;
    }

    let topics = topics.into_iter().map(|topic| topic.map(|_, source| source.into_result()));
    FetchResponse { topics: topics.collect(), ..Default::default() }
}

fn size(field: i32) -> usize {
    field.try_into().unwrap_or(0)
}

fn sources(topics: &[ByTopic<Source>]) -> impl Iterator<Item = &Source> {
    topics.iter().flat_map(|topic| &topic.partitions)
}

/// Reads what the partitions have now.
async fn read(
    broker: &Broker,
    entries: Vec<ByTopic<FetchPartition>>,
    bytes_max: usize,
) -> Vec<ByTopic<Source>> {
    let mut topics = leaders::for_each(broker, entries, |entry| entry.index, Source::open).await;
    if !sources(&topics).any(Source::has_more) {
        return topics;
    }

    let memory = Arc::clone(&broker.partitions().response_memory);
    let job = move || (read_files(&mut topics, bytes_max, &memory), topics);
    let (is_starved, topics) = broker.partitions().disk.reads.run(job).await;
    if is_starved {
        sleep(MEMORY_PAUSE).await;
    }
    topics
}

/// Returns whether it read nothing for lack of memory.
fn read_files(topics: &mut [ByTopic<Source>], bytes_max: usize, memory: &Arc<Semaphore>) -> bool {
    let bytes_max = bytes_max.min(UNCOUNTED_BYTES + memory.available_permits() / MEMORY_SHARE);

    // Not every client rotates its partitions, so each gets an equal chance to come first.
    let sources = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    let mut sources: Vec<_> = sources.filter(|source| source.has_more()).collect();
    let first = RandomState::new().hash_one(()) as usize % sources.len();
    sources.rotate_left(first);

    let mut total = 0;
    for source in sources {
        let Ok(log) = source.replica.as_deref().map(Replica::log) else { continue };
        let room = bytes_max.saturating_sub(total);
        let limit = size(source.entry.max_bytes).min(room);
        // The first batch may exceed the limits, or the consumer could never get past it.
        let first_limit = if total == 0 { BATCH_BYTES_MAX } else { 0 };

        let Ok((mut bytes, next_offset)) = log.read(source.next_offset, limit, first_limit) else {
            source.replica = Err(leaders::READ_FAILED);
            continue;
        };

        if source.entry.current_leader_epoch > 0 {
            records::set_leader_epoch(&mut bytes, source.entry.current_leader_epoch);
        }

        bytes.shrink_to_fit();
        let counted = bytes.len().saturating_sub(UNCOUNTED_BYTES.saturating_sub(total));
        let Ok(share) = Arc::clone(memory).try_acquire_many_owned(counted as u32) else {
            return total == 0;
        };
        source.records = Bytes::from_owner(Counted { bytes, _memory: share });
        source.bounds = log.bounds;
        source.next_offset = next_offset;

        total += source.bytes();
        if limit == room && source.bytes() == 0 && total > 0 {
            break;
        }
    }
    false
}

/// Waits until the partitions have grown by `missing` bytes together, or one has lost its leader.
async fn wait_for_bytes(topics: &[ByTopic<Source>], mut missing: u64) {
    async fn growth(replica: &Replica, before: u64) -> Option<(&Replica, u64)> {
        replica.grown_beyond(before).await.then_some((replica, before))
    }

    let mut growing = FuturesUnordered::new();
    for source in sources(topics) {
        let Ok(replica) = &source.replica else { return };
        growing.push(growth(replica, source.bounds.appended_bytes));
    }

    while missing > 0 {
        let Some(Some((replica, before))) = growing.next().await else { return };
        let appended_bytes = replica.bounds().appended_bytes;
        missing = missing.saturating_sub(appended_bytes.saturating_sub(before));
        growing.push(growth(replica, appended_bytes));
    }
}

impl Source {
    async fn open(entry: FetchPartition, leader: Leader) -> Self {
        let leader = epochs::check(leader, entry.current_leader_epoch);
        let replica = check_offset(leader, entry.fetch_offset).await;
        let bounds = replica.as_deref().map_or_default(Replica::bounds);
        Self { next_offset: entry.fetch_offset, entry, replica, bounds, records: Bytes::new() }
    }

    fn bytes(&self) -> usize {
        self.records.len()
    }

    fn has_more(&self) -> bool {
        self.replica.is_ok() && self.next_offset < self.bounds.end_offset
    }

    fn is_at_end(&self) -> bool {
        self.replica.is_ok() && !self.has_more()
    }

    fn into_result(self) -> FetchResult {
        let result = FetchResult { index: self.entry.index, ..Default::default() };
        match self.replica {
            Ok(_) => FetchResult {
                high_watermark: self.bounds.end_offset,
                last_stable_offset: self.bounds.end_offset,
                log_start_offset: self.bounds.start_offset,
                records: self.records,
                ..result
            },
            Err(error_code) => FetchResult { error_code, ..result },
        }
    }
}

async fn check_offset(leader: Leader, offset: i64) -> Result<Arc<Replica>, ErrorCode> {
    let (replica, ..) = leader?;
    replica.catch_up().await?;

    // The error resets the consumer, so it must not come from a leader that has been replaced.
    let is_within = |bounds: Bounds| (bounds.start_offset..=bounds.end_offset).contains(&offset);
    if !is_within(replica.bounds()) {
        replica.barrier().await?;
        if !is_within(replica.bounds()) {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
    }
    Ok(replica)
}
