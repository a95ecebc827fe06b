//! Finds the local leaders of the partitions that a request names.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::broker::Broker;
use crate::kafka::{ByTopic, ErrorCode};
use crate::metadata::Epoch;
use crate::partition::{LogConfig, Replica};

/// The most entries of one request that are handled at once.
const CONCURRENT_MAX: usize = 512;

/// The answer after a failed read. Unlike `KAFKA_STORAGE_ERROR`, it makes every consumer retry.
pub(super) const READ_FAILED: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

/// A partition that this broker leads, or the error that sends the client elsewhere.
pub(super) type Leader = Result<(Arc<Replica>, LogConfig, Option<Epoch>), ErrorCode>;

/// The end of a request's timeout, if it has one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Deadline(Option<Instant>);

impl Deadline {
    /// Only a positive timeout counts, because no write can be acknowledged at once.
    pub(super) fn after(timeout_ms: i32) -> Self {
        let millis = u64::try_from(timeout_ms).ok().filter(|millis| *millis > 0);
        Self(millis.map(|millis| Instant::now() + Duration::from_millis(millis)))
    }

    pub(super) async fn limit<F: Future>(self, work: F) -> Result<F::Output, ErrorCode> {
        match self.0 {
            Some(end) => timeout_at(end, work).await.map_err(|_| ErrorCode::REQUEST_TIMED_OUT),
            None => Ok(work.await),
        }
    }
}

/// Runs `handle` for all of a request's entries concurrently, and keeps the results in their order.
/// An entry that repeats a partition is refused.
pub(super) async fn for_each<P, F: Future>(
    broker: &Broker,
    topics: Vec<ByTopic<P>>,
    index_of: fn(&P) -> i32,
    handle: impl Fn(P, Leader) -> F,
) -> Vec<ByTopic<F::Output>> {
    for_each_until(broker, Deadline::default(), topics, index_of, handle).await
}

/// Like [`for_each`], with a limit on the time to find each leader.
pub(super) async fn for_each_until<P, F: Future>(
    broker: &Broker,
    deadline: Deadline,
    topics: Vec<ByTopic<P>>,
    index_of: fn(&P) -> i32,
    handle: impl Fn(P, Leader) -> F,
) -> Vec<ByTopic<F::Output>> {
    let mut entries = Vec::new();
    let outline: Vec<_> =
        topics.into_iter().map(|topic| topic.map(|_, entry| entries.push(entry))).collect();

    let mut entries = entries.into_iter();
    let mut seen = BTreeSet::new();
    let mut running = Vec::new();
    let mut results = Vec::new();
    let handle = &handle;
    for ByTopic { name, partitions } in &outline {
        for entry in entries.by_ref().take(partitions.len()) {
            let index = index_of(&entry);
            let is_first = seen.insert((name, index));
            running.push(async move {
                let leader = if is_first {
                    deadline.limit(pin!(find(broker, name, index))).await.unwrap_or_else(Err)
                } else {
                    Err(ErrorCode::INVALID_REQUEST)
                };
                handle(entry, leader).await
            });

            if running.len() == CONCURRENT_MAX {
                results.extend(join_all(running.drain(..)).await);
            }
        }
    }
    results.extend(join_all(running).await);

    let mut results = results.into_iter();
    let mut next = || results.next().expect("each entry has a result");
    outline.into_iter().map(|topic| topic.map(|_, ()| next())).collect()
}

async fn find(broker: &Broker, topic: &str, index: i32) -> Leader {
    let (group, config, epoch) = broker.partition_with_epoch(topic, index).await?;
    let replica = broker.partitions().leader(broker.host(), group).await;
    // A restored partition waits for its new epoch, by which consumers learn of the restore.
    let replica =
        replica.filter(|replica| epoch.is_none_or(|epoch| epoch.timeline == replica.timeline));
    Ok((replica.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?, config, epoch))
}
