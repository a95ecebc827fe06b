//! `DeleteRecords`: raises the start offsets of partitions.

use super::leaders::{self, Deadline, Leader};
use crate::broker::Broker;
use crate::kafka::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsResult,
    ErrorCode,
};
use crate::partition::{Command, Reply};

pub(crate) async fn handle(
    broker: &Broker,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = Deadline::after(request.timeout_ms);
    let answer = |entry, leader| answer(entry, leader, deadline);
    let topics =
        leaders::for_each_until(broker, deadline, request.topics, |entry| entry.index, answer)
            .await;
    DeleteRecordsResponse { topics, ..Default::default() }
}

async fn answer(
    entry: DeleteRecordsPartition,
    leader: Leader,
    deadline: Deadline,
) -> DeleteRecordsResult {
    let mut result = DeleteRecordsResult { index: entry.index, ..Default::default() };
    match deadline.limit(delete(leader, entry.offset)).await.unwrap_or_else(Err) {
        Ok(start_offset) => result.low_watermark = start_offset,
        Err(code) => result.error_code = code,
    }
    result
}

async fn delete(leader: Leader, mut offset: i64) -> Result<i64, ErrorCode> {
    let (replica, ..) = leader?;

    // A command may be applied long after its timeout, and must then spare the newer records.
    replica.barrier().await?;
    let end_offset = replica.bounds().end_offset;
    if offset == -1 {
        offset = end_offset;
    }

    if offset <= end_offset
        && let Reply::StartsAt(start_offset) = replica.execute(Command::DeleteBelow(offset)).await?
    {
        return Ok(start_offset);
    }
    Err(ErrorCode::OFFSET_OUT_OF_RANGE)
}
