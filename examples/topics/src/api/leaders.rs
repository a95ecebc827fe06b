//! Finds the local leaders of the partitions that a request names.

use std::sync::Arc;

use futures::future::join_all;

use crate::broker::Broker;
use crate::partition::{LogConfig, Replica};
use crate::protocol::{ByTopic, ErrorCode};

/// The answer after a failed read. Unlike `KAFKA_STORAGE_ERROR`, it makes every consumer retry.
pub(super) const READ_FAILED: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

/// A partition that this broker leads, or the error that sends the client elsewhere.
pub(super) type Leader = Result<(Arc<Replica>, LogConfig), ErrorCode>;

/// Runs `handle` for all of a request's entries concurrently, and keeps the results in their order.
pub(super) async fn for_each<P, F: Future>(
    broker: &Broker,
    topics: Vec<ByTopic<P>>,
    index_of: fn(&P) -> i32,
    handle: impl Fn(P, Leader) -> F,
) -> Vec<ByTopic<F::Output>> {
    let handle = &handle;
    join_all(topics.into_iter().map(|ByTopic { name, partitions }| async move {
        let results = partitions.into_iter().map(|entry| async {
            let leader = find(broker, &name, index_of(&entry)).await;
            handle(entry, leader).await
        });
        ByTopic { partitions: join_all(results).await, name }
    }))
    .await
}

async fn find(broker: &Broker, topic: &str, index: i32) -> Leader {
    let (group, config) = broker.partition(topic, index).await?;
    let replica = broker.partitions().leader(broker.host(), group).await;
    Ok((replica.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?, config))
}
