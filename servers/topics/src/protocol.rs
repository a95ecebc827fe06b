//! The Kafka wire protocol in the versions of release 0.1.3. The broker serves those of [`kafka`].
//!
//! Programs name every field and variant of these types, so none may be added. A message is declared
//! here only if its namesake has changed since.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::kafka::calls::calls;
use crate::kafka::wire::messages;
use crate::kafka::{self, read_header, write_request};
pub use crate::kafka::{
    ARRAY_LENGTH_MAX, AbortedTransaction, AlterConfigsResource, AlterConfigsResult,
    AlterableConfig, ApiVersion, ApiVersionsRequest, ByTopic, ConfigSynonym, CreatableConfig,
    CreatableTopic, CreateTopicsRequest, DecodeError, DeleteGroupsRequest, DeleteGroupsResponse,
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsResult,
    DeletionResult, DescribeConfigsResource, DescribeGroupsRequest, DescribeGroupsResponse,
    DescribedGroup, DescribedMember, ELEMENTS_MAX, ErrorCode, FetchResponse, FetchResult,
    FindCoordinatorRequest, FindCoordinatorResponse, Frame, HeartbeatRequest, HeartbeatResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, InitProducerIdResponse,
    JoinGroupMember, JoinGroupProtocol, JoinGroupRequest, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsResult, MetadataBroker, MetadataPartition,
    OffsetCommitResponse, OffsetCommitResult, OffsetFetchResponse, OffsetFetchResult,
    ProducePartition, ProduceRequest, ProduceResponse, ProduceResult, REQUEST_BYTES_MAX, Reader,
    RecordError, ReplicaAssignment, RequestHeader, SyncGroupAssignment, Wire, Writer,
    decode_response, encode_response, request_length, subscribed_topics,
};

calls! {
    0 Produce [0..=8] ProduceRequest => ProduceResponse,
    1 Fetch [4..=11] FetchRequest => FetchResponse,
    2 ListOffsets [1..=5] ListOffsetsRequest => ListOffsetsResponse,
    3 Metadata [0..=8] MetadataRequest => MetadataResponse,
    8 OffsetCommit [2..=7] OffsetCommitRequest => OffsetCommitResponse,
    9 OffsetFetch [1..=5] OffsetFetchRequest => OffsetFetchResponse,
    10 FindCoordinator [0..=2] FindCoordinatorRequest => FindCoordinatorResponse,
    11 JoinGroup [0..=5] JoinGroupRequest => JoinGroupResponse,
    12 Heartbeat [0..=3] HeartbeatRequest => HeartbeatResponse,
    13 LeaveGroup [0..=2] LeaveGroupRequest => LeaveGroupResponse,
    14 SyncGroup [0..=3] SyncGroupRequest => SyncGroupResponse,
    15 DescribeGroups [0..=4] DescribeGroupsRequest => DescribeGroupsResponse,
    16 ListGroups [0..=2] ListGroupsRequest => ListGroupsResponse,
    18 ApiVersions [0..=4] ApiVersionsRequest => ApiVersionsResponse,
    19 CreateTopics [2..=4] CreateTopicsRequest => CreateTopicsResponse,
    20 DeleteTopics [1..=3] DeleteTopicsRequest => DeleteTopicsResponse,
    21 DeleteRecords [0..=1] DeleteRecordsRequest => DeleteRecordsResponse,
    22 InitProducerId [0..=1] InitProducerIdRequest => InitProducerIdResponse,
    32 DescribeConfigs [1..=2] DescribeConfigsRequest => DescribeConfigsResponse,
    37 CreatePartitions [0..=1] CreatePartitionsRequest => CreatePartitionsResponse,
    42 DeleteGroups [0..=1] DeleteGroupsRequest => DeleteGroupsResponse,
    44 IncrementalAlterConfigs [0..=0]
        IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse,
}

messages! {
    /// Asks for the brokers, and for the partitions of topics.
    struct MetadataRequest {
        /// `None` asks for all topics.
        topics: Option<Vec<String>>,
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..],
        include_topic_authorized_operations: bool [8..],
    }

    struct MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataBroker>,
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<MetadataTopic>,
        cluster_authorized_operations: i32 [8..] = i32::MIN,
    }

    struct MetadataTopic {
        error_code: ErrorCode,
        name: String,
        is_internal: bool [1..],
        partitions: Vec<MetadataPartition>,
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }

    struct CreateTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResult>,
    }

    struct TopicResult {
        name: String,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Deletes topics.
    struct DeleteTopicsRequest {
        topic_names: Vec<String>,
        timeout_ms: i32 = 60_000,
    }

    struct DeleteTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeletionResult>,
    }

    /// Adds partitions to topics.
    struct CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }

    struct CreatePartitionsTopic {
        name: String,
        /// The new total.
        count: i32,
        assignments: Option<Vec<Vec<i32>>>,
    }

    struct CreatePartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResult>,
    }

    /// Asks for the settings of topics or brokers.
    struct DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool,
    }

    struct DescribeConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }

    struct DescribeConfigsResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribedConfig>,
    }

    struct DescribedConfig {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
        synonyms: Vec<ConfigSynonym>,
    }

    struct JoinGroupResponse {
        throttle_time_ms: i32 [2..],
        error_code: ErrorCode,
        generation_id: i32 = -1,
        protocol_name: String,
        leader: String,
        member_id: String,
        /// Empty unless the receiver is the leader.
        members: Vec<JoinGroupMember>,
    }

    /// Waits for a member's assignment. The leader's request carries all assignments.
    struct SyncGroupRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [3..],
        assignments: Vec<SyncGroupAssignment>,
    }

    struct SyncGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        assignment: Bytes,
    }

    /// Removes a member from its group.
    struct LeaveGroupRequest {
        group_id: String,
        member_id: String,
    }

    struct LeaveGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
    }

    /// Stores a group's positions.
    struct OffsetCommitRequest {
        group_id: String,
        /// Negative if the client is not a member.
        generation_id: i32 = -1,
        member_id: String,
        group_instance_id: Option<String> [7..],
        retention_time_ms: i64 [2..=4] = -1,
        topics: Vec<ByTopic<OffsetCommitPartition>>,
    }

    struct OffsetCommitPartition {
        index: i32,
        offset: i64,
        leader_epoch: i32 [6..] = -1,
        metadata: Option<String>,
    }

    /// Asks for a group's stored positions.
    struct OffsetFetchRequest {
        group_id: String,
        /// `None` asks for all of them.
        topics: Option<Vec<ByTopic<i32>>>,
    }

    /// Asks for the groups that a broker coordinates.
    struct ListGroupsRequest {}

    struct ListGroupsResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        groups: Vec<ListedGroup>,
    }

    struct ListedGroup {
        group_id: String,
        protocol_type: String,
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
        log_start_offset: i64 [5..] = -1,
        max_bytes: i32 = i32::MAX,
    }

    /// Asks for the id of a new idempotent producer.
    struct InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
    }
}

impl From<kafka::JoinGroupResponse> for JoinGroupResponse {
    fn from(response: kafka::JoinGroupResponse) -> Self {
        Self {
            throttle_time_ms: response.throttle_time_ms,
            error_code: response.error_code,
            generation_id: response.generation_id,
            protocol_name: response.protocol_name,
            leader: response.leader,
            member_id: response.member_id,
            members: response.members,
        }
    }
}

/// The calls that a broker supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiVersionsResponse {
    /// `UNSUPPORTED_VERSION` if the request itself was too new.
    pub error_code: ErrorCode,
    /// Fewer than 127 entries, so that their number is a one-byte varint.
    pub api_keys: Vec<ApiVersion>,
}

impl ApiVersionsResponse {
    /// Returns the answer to a request of `version`.
    pub fn new(version: i16) -> Self {
        let error_code = kafka::ApiVersionsResponse::new(version).error_code;
        Self { error_code, api_keys: CALLS.to_vec() }
    }
}

impl Wire for ApiVersionsResponse {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let response: kafka::ApiVersionsResponse = reader.read()?;
        Ok(Self { error_code: response.error_code, api_keys: response.api_keys })
    }

    fn write(&self, writer: &mut Writer) {
        let Self { error_code, api_keys } = self.clone();
        kafka::ApiVersionsResponse { error_code, api_keys }.write(writer);
    }
}
