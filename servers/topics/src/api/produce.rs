//! `Produce`: validates record batches and queues them at their partitions.
//!
//! Whatever `acks` asks for, a batch is acknowledged only once a quorum has fsynced it.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, ready};
use tokio::sync::{Semaphore, oneshot};

use super::leaders::{self, Deadline, Leader};
use crate::broker::Broker;
use crate::kafka::{
    ByTopic, ErrorCode, ProducePartition, ProduceRequest, ProduceResponse, ProduceResult,
};
pub(crate) use crate::partition::Pipeline;
use crate::partition::{BATCH_BYTES_MAX, LogConfig, PRODUCERS_MAX, Replica};
use crate::records::{self, BatchError, Header};

#[derive(Clone)]
struct Refusal {
    code: ErrorCode,
    message: Option<String>,
}

impl Refusal {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        let message = (code == ErrorCode::POLICY_VIOLATION).then(|| {
            format!("the partition has {PRODUCERS_MAX} active producers; reuse producers")
        });
        Self { code, message }
    }
}

impl From<BatchError> for Refusal {
    fn from(error: BatchError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// A batch that may be queued.
struct Valid {
    replica: Arc<Replica>,
    config: LogConfig,
    batch: Bytes,
}

/// Queues a request's batches, and returns the future of its response. A connection keeps its
/// requests in order by awaiting this first step before it reads the next.
pub(crate) async fn enqueue(
    broker: &Broker,
    pipeline: &Pipeline,
    request: ProduceRequest,
) -> impl Future<Output = ProduceResponse> + Send + use<> {
    let deadline =
        if request.acks == 0 { Deadline::default() } else { Deadline::after(request.timeout_ms) };
    let admission = &admit(&request);
    let check = |entry: ProducePartition, leader| async move {
        let valid = match admission {
            Ok(()) => validate(broker, leader, entry.records.clone()).await,
            Err(refusal) => Err(refusal.clone()),
        };
        (entry, valid)
    };
    let topics =
        leaders::for_each_until(broker, deadline, request.topics, |entry| entry.index, check).await;

    let topics = join_all(topics.into_iter().map(|topic| {
        let topic = topic
            .map(|name, (entry, valid)| append(broker, deadline, pipeline, name, &entry, valid));
        async { ByTopic { name: topic.name, partitions: join_all(topic.partitions).await } }
    }));
    topics.map(|topics| ProduceResponse { topics, ..Default::default() })
}

fn admit(request: &ProduceRequest) -> Result<(), Refusal> {
    if !(-1..=1).contains(&request.acks) {
        return Err(Refusal::new(ErrorCode::INVALID_REQUIRED_ACKS, "acks must be -1, 0 or 1"));
    }
    if request.transactional_id.as_ref().is_some_and(|id| !id.is_empty()) {
        return Err(BatchError::Transactional.into());
    }
    Ok(())
}

async fn validate(broker: &Broker, leader: Leader, batch: Bytes) -> Result<Valid, Refusal> {
    let (replica, config, _) = leader?;
    if !broker.partitions().has_space(broker.host(), replica.group) {
        let message = "the partition's brokers are low on disk space or memory; see their health";
        return Err(Refusal::new(ErrorCode::KAFKA_STORAGE_ERROR, message));
    }

    let limit = config.batch_bytes_max.min(BATCH_BYTES_MAX);
    if batch.len() > limit {
        let message = format!("the batch has {} bytes; max.message.bytes is {limit}", batch.len());
        return Err(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, message));
    }

    let batch = if Header::parse(&batch)?.is_compressed() {
        broker.partitions().decompression.run(|| records::validate(batch)).await?
    } else {
        records::validate(batch)?
    };
    Ok(Valid { replica, config, batch })
}

/// Queues one batch at once, and returns the future of its result.
fn append(
    broker: &Broker,
    deadline: Deadline,
    pipeline: &Pipeline,
    topic: &str,
    entry: &ProducePartition,
    valid: Result<Valid, Refusal>,
) -> impl Future<Output = ProduceResult> + use<> {
    let index = entry.index;
    let position = pipeline.position(topic, index, &entry.records);
    let refuse = move |Refusal { code, message }| ProduceResult {
        index,
        error_code: code,
        error_message: message,
        ..Default::default()
    };

    let Valid { replica, config, batch } = match valid {
        Ok(valid) => valid,
        Err(refusal) => {
            if let Some(position) = position {
                position.record_gap();
            }
            return ready(refuse(refusal)).left_future();
        }
    };

    let bytes = batch.len() as u32;
    let memory = broker.overdue_memory();
    let outcome = replica.append(batch, config, position);
    let result = async move {
        match await_outcome(outcome, deadline, memory, bytes).await {
            Ok(base_offset) => {
                let log_start_offset = replica.bounds().start_offset;
                ProduceResult { index, base_offset, log_start_offset, ..Default::default() }
            }
            Err(code) => refuse(code.into()),
        }
    };
    result.right_future()
}

/// Waits for a batch's offset until the deadline. An overdue batch stays queued, so that later ones
/// cannot overtake it. Its response releases the request's memory, so it needs a share of `memory`.
async fn await_outcome(
    mut outcome: oneshot::Receiver<Result<i64, ErrorCode>>,
    deadline: Deadline,
    memory: Arc<Semaphore>,
    bytes: u32,
) -> Result<i64, ErrorCode> {
    const UNKNOWN: Result<i64, ErrorCode> = Err(ErrorCode::REQUEST_TIMED_OUT);
    if let Ok(outcome) = deadline.limit(&mut outcome).await {
        return outcome.unwrap_or(UNKNOWN);
    }

    tokio::select! {
        outcome = &mut outcome => outcome.unwrap_or(UNKNOWN),
        share = memory.acquire_many_owned(bytes) => {
            tokio::spawn(outcome.map(|_| drop(share)));
            UNKNOWN
        }
    }
}
