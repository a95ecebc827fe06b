//! `ListOffsets`: finds a partition's start, its end, or its first record at or after a time.

use std::sync::Arc;

use futures::TryFutureExt as _;

use super::leaders::{self, Leader};
use crate::broker::Broker;
use crate::kafka::{
    ByTopic, ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsResult,
};
use crate::partition::{Log, follower_log};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub(crate) async fn handle(broker: &Broker, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let answer = |(topic, entry): (Arc<str>, ListOffsetsPartition), leader: Leader| async move {
        let result = ListOffsetsResult { index: entry.index, ..Default::default() };
        let epoch = leader.as_ref().ok().and_then(|(.., epoch)| *epoch);
        let leader_epoch = epoch.map_or(-1, |epoch| epoch.number);

        let log = current_log(broker, leader, &topic, entry.index);
        match log.and_then(|log| look_up(broker, log, entry.timestamp)).await {
            Ok(Some((offset, timestamp))) => {
                ListOffsetsResult { timestamp, offset, leader_epoch, ..result }
            }
            Ok(None) => result,
            Err(error_code) => ListOffsetsResult { error_code, ..result },
        }
    };

    let with_name = |topic: ByTopic<_>| {
        let name = Arc::from(topic.name.as_str());
        topic.map(|_, entry| (Arc::clone(&name), entry))
    };
    let topics = request.topics.into_iter().map(with_name).collect();
    let topics = leaders::for_each(broker, topics, |(_, entry)| entry.index, answer).await;
    ListOffsetsResponse { topics, ..Default::default() }
}

/// Returns a log with all acknowledged records. A follower has one too, because aiokafka repeats
/// this call at a former leader for minutes.
async fn current_log(
    broker: &Broker,
    leader: Leader,
    topic: &str,
    index: i32,
) -> Result<Log, ErrorCode> {
    match leader {
        Ok((replica, ..)) => replica.barrier().await.map(|()| replica.log()),
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => {
            let (group, _) = broker.partition(topic, index).await?;
            let log = Box::pin(follower_log(broker.host(), group)).await;
            log.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        }
        Err(code) => Err(code),
    }
}

/// Returns an offset and its timestamp, or `None` if all records are older.
async fn look_up(
    broker: &Broker,
    log: Log,
    timestamp: i64,
) -> Result<Option<(i64, i64)>, ErrorCode> {
    match timestamp {
        LATEST => Ok(Some((log.bounds.end_offset, -1))),
        EARLIEST => Ok(Some((log.bounds.start_offset, -1))),
        // Later versions of the call give these a meaning.
        ..EARLIEST => Err(ErrorCode::UNSUPPORTED_VERSION),
        _ => {
            let found = broker.partitions().disk.lookups.run(move || log.find_timestamp(timestamp));
            found.await.map_err(|_| leaders::READ_FAILED)
        }
    }
}
