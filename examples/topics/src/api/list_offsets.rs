//! `ListOffsets`: finds a partition's start, its end, or its first record at or after a time.

use super::leaders::{self, Leader};
use crate::broker::Broker;
use crate::protocol::{
    ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsResult,
};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub(crate) async fn handle(broker: &Broker, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let answer = |entry: ListOffsetsPartition, leader| async move {
        let result = ListOffsetsResult { index: entry.index, ..Default::default() };
        match look_up(broker, leader, entry.timestamp).await {
            Ok(Some((offset, timestamp))) => ListOffsetsResult { timestamp, offset, ..result },
            Ok(None) => result,
            Err(error_code) => ListOffsetsResult { error_code, ..result },
        }
    };

    let topics = leaders::for_each(broker, request.topics, |entry| entry.index, answer).await;
    ListOffsetsResponse { topics, ..Default::default() }
}

/// Returns an offset and its timestamp, or `None` if all records are older.
async fn look_up(
    broker: &Broker,
    leader: Leader,
    timestamp: i64,
) -> Result<Option<(i64, i64)>, ErrorCode> {
    let (replica, _) = leader?;
    replica.barrier().await?;

    let log = replica.log();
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
