//! The messages that write, read and delete records.

use bytes::Bytes;

use super::wire::{Reader, Wire, Writer, messages};
use super::{DecodeError, ErrorCode};

/// A topic's name, with an entry for each of the partitions that a message concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByTopic<P> {
    /// The topic's name.
    pub name: String,
    /// The entries.
    pub partitions: Vec<P>,
}

impl<P> ByTopic<P> {
    /// Converts each entry. `convert` also receives the topic's name.
    pub fn map<Q>(self, mut convert: impl FnMut(&str, P) -> Q) -> ByTopic<Q> {
        let entries = self.partitions.into_iter();
        let partitions = entries.map(|entry| convert(&self.name, entry)).collect();
        ByTopic { name: self.name, partitions }
    }
}

impl<P: Wire> Wire for ByTopic<P> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let topic = Self { name: reader.read()?, partitions: reader.read()? };
        reader.end_struct()?;
        Ok(topic)
    }

    fn write(&self, writer: &mut Writer) {
        self.name.write(writer);
        self.partitions.write(writer);
        writer.end_struct();
    }
}

messages! {
    /// Appends a record batch to each of some partitions.
    struct ProduceRequest {
        transactional_id: Option<String> [3..],
        acks: i16 = -1,
        timeout_ms: i32 = 30_000,
        topics: Vec<ByTopic<ProducePartition>>,
    }
    struct ProducePartition {
        index: i32,
        records: Bytes,
    }
    struct ProduceResponse {
        topics: Vec<ByTopic<ProduceResult>>,
        throttle_time_ms: i32 [1..],
    }
    struct ProduceResult {
        index: i32,
        error_code: ErrorCode,
        base_offset: i64 = -1,
        log_append_time_ms: i64 [2..] = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<RecordError> [8..],
        error_message: Option<String> [8..],
    }
    struct RecordError {
        batch_index: i32,
        message: Option<String>,
    }

    /// Reads record batches, and may wait for them.
    struct FetchRequest {
        replica_id: i32 = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<ByTopic<FetchPartition>>,
        forgotten_topics: Vec<ByTopic<i32>> [7..],
        rack_id: Option<String> [11..] = Some(String::new()),
    }
    struct FetchPartition {
        index: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        max_bytes: i32 = i32::MAX,
    }
    struct FetchResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode [7..],
        session_id: i32 [7..],
        topics: Vec<ByTopic<FetchResult>>,
    }
    struct FetchResult {
        index: i32,
        error_code: ErrorCode,
        high_watermark: i64 = -1,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Vec<AbortedTransaction>,
        preferred_read_replica: i32 [11..] = -1,
        records: Bytes,
    }
    struct AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }

    /// Looks up offsets by time.
    struct ListOffsetsRequest {
        replica_id: i32 = -1,
        isolation_level: i8 [2..],
        topics: Vec<ByTopic<ListOffsetsPartition>>,
    }
    struct ListOffsetsPartition {
        index: i32,
        current_leader_epoch: i32 [4..] = -1,
        /// -1 asks for the partition's end, and -2 for its start.
        timestamp: i64,
    }
    struct ListOffsetsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<ByTopic<ListOffsetsResult>>,
    }
    struct ListOffsetsResult {
        index: i32,
        error_code: ErrorCode,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// Asks up to which offset the records that were read in an earlier epoch are still valid.
    struct OffsetForLeaderEpochRequest {
        replica_id: i32 [3..] = -1,
        topics: Vec<ByTopic<EpochPartition>>,
    }
    struct EpochPartition {
        index: i32,
        current_leader_epoch: i32 = -1,
        leader_epoch: i32,
    }
    struct OffsetForLeaderEpochResponse {
        throttle_time_ms: i32,
        topics: Vec<ByTopic<EpochResult>>,
    }
    struct EpochResult {
        error_code: ErrorCode,
        index: i32,
        leader_epoch: i32 = -1,
        end_offset: i64 = -1,
    }

    /// Asks for the sizes of a broker's replicas.
    struct DescribeLogDirsRequest {
        /// `None` asks for all of them.
        topics: Option<Vec<ByTopic<i32>>>,
    }
    struct DescribeLogDirsResponse {
        throttle_time_ms: i32,
        results: Vec<LogDir>,
    }
    struct LogDir {
        error_code: ErrorCode,
        path: String,
        topics: Vec<ByTopic<LogDirPartition>>,
    }
    struct LogDirPartition {
        index: i32,
        bytes: i64,
        offset_lag: i64,
        is_future: bool,
    }

    /// Deletes the records below an offset.
    struct DeleteRecordsRequest {
        topics: Vec<ByTopic<DeleteRecordsPartition>>,
        timeout_ms: i32 = 30_000,
    }
    struct DeleteRecordsPartition {
        index: i32,
        /// -1 stands for the partition's end.
        offset: i64,
    }
    struct DeleteRecordsResponse {
        throttle_time_ms: i32,
        topics: Vec<ByTopic<DeleteRecordsResult>>,
    }
    struct DeleteRecordsResult {
        index: i32,
        low_watermark: i64 = -1,
        error_code: ErrorCode,
    }

    /// Asks for the id of a new idempotent producer.
    struct InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }
    struct InitProducerIdResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 = -1,
        producer_epoch: i16 = -1,
    }
}
