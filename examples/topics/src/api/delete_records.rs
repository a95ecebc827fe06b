//! `DeleteRecords`: raises the start offsets of partitions.

use super::leaders::{self, Leader};
use crate::broker::Broker;
use crate::partition::{Command, Reply};
use crate::protocol::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsResult,
    ErrorCode,
};

pub(crate) async fn handle(
    broker: &Broker,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let topics = leaders::for_each(broker, request.topics, |entry| entry.index, answer).await;
    DeleteRecordsResponse { topics, ..Default::default() }
}

async fn answer(entry: DeleteRecordsPartition, leader: Leader) -> DeleteRecordsResult {
    let mut result = DeleteRecordsResult { index: entry.index, ..Default::default() };
    let reply = async { leader?.0.execute(Command::DeleteBelow(entry.offset)).await };
    match reply.await {
        Ok(Reply::StartsAt(offset)) => result.low_watermark = offset,
        Ok(_) => result.error_code = ErrorCode::OFFSET_OUT_OF_RANGE,
        Err(code) => result.error_code = code,
    }
    result
}
