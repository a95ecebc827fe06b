//! The library as a program of release 0.1.3 uses it. If this fails to compile, fix the library.

use bytes::Bytes;
use topics::coordinator::{Caller, Membership};
use topics::metadata::config::{Setting, settings};
use topics::partition::LogConfig;
use topics::protocol::*;

use crate::codec::{body, from_hex, rows};

/// Compiles only if each struct has exactly these fields.
macro_rules! shapes {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        const _: fn() -> $name = || $name { $($field: <$type>::default(),)* };
    )*};
}

shapes! {
    LogConfig {
        retention_ms: Option<u64>, retention_bytes: Option<u64>, segment_bytes: u64,
        segment_ms: u64, batch_bytes_max: usize, inherited_producers_below: i64
    }
    MetadataRequest {
        topics: Option<Vec<String>>, allow_auto_topic_creation: bool,
        include_cluster_authorized_operations: bool, include_topic_authorized_operations: bool
    }
    MetadataResponse {
        throttle_time_ms: i32, brokers: Vec<MetadataBroker>, cluster_id: Option<String>,
        controller_id: i32, topics: Vec<MetadataTopic>, cluster_authorized_operations: i32
    }
    MetadataBroker { node_id: i32, host: String, port: i32, rack: Option<String> }
    MetadataTopic {
        error_code: ErrorCode, name: String, is_internal: bool, partitions: Vec<MetadataPartition>,
        topic_authorized_operations: i32
    }
    MetadataPartition {
        error_code: ErrorCode, index: i32, leader_id: i32, leader_epoch: i32,
        replica_nodes: Vec<i32>, isr_nodes: Vec<i32>, offline_replicas: Vec<i32>
    }
    CreateTopicsRequest { topics: Vec<CreatableTopic>, timeout_ms: i32, validate_only: bool }
    CreatableTopic {
        name: String, num_partitions: i32, replication_factor: i16,
        assignments: Vec<ReplicaAssignment>, configs: Vec<CreatableConfig>
    }
    ReplicaAssignment { index: i32, broker_ids: Vec<i32> }
    CreatableConfig { name: String, value: Option<String> }
    CreateTopicsResponse { throttle_time_ms: i32, topics: Vec<TopicResult> }
    TopicResult { name: String, error_code: ErrorCode, error_message: Option<String> }
    DeleteTopicsRequest { topic_names: Vec<String>, timeout_ms: i32 }
    DeleteTopicsResponse { throttle_time_ms: i32, topics: Vec<DeletionResult> }
    DeletionResult { name: String, error_code: ErrorCode }
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic>, timeout_ms: i32, validate_only: bool
    }
    CreatePartitionsTopic { name: String, count: i32, assignments: Option<Vec<Vec<i32>>> }
    CreatePartitionsResponse { throttle_time_ms: i32, topics: Vec<TopicResult> }
    DescribeConfigsRequest { resources: Vec<DescribeConfigsResource>, include_synonyms: bool }
    DescribeConfigsResource {
        resource_type: i8, resource_name: String, configuration_keys: Option<Vec<String>>
    }
    DescribeConfigsResponse { throttle_time_ms: i32, results: Vec<DescribeConfigsResult> }
    DescribeConfigsResult {
        error_code: ErrorCode, error_message: Option<String>, resource_type: i8,
        resource_name: String, configs: Vec<DescribedConfig>
    }
    DescribedConfig {
        name: String, value: Option<String>, read_only: bool, config_source: i8, is_sensitive: bool,
        synonyms: Vec<ConfigSynonym>
    }
    ConfigSynonym { name: String, value: Option<String>, source: i8 }
    IncrementalAlterConfigsRequest { resources: Vec<AlterConfigsResource>, validate_only: bool }
    AlterConfigsResource { resource_type: i8, resource_name: String, configs: Vec<AlterableConfig> }
    AlterableConfig { name: String, operation: i8, value: Option<String> }
    IncrementalAlterConfigsResponse { throttle_time_ms: i32, results: Vec<AlterConfigsResult> }
    AlterConfigsResult {
        error_code: ErrorCode, error_message: Option<String>, resource_type: i8,
        resource_name: String
    }
    FindCoordinatorRequest { key: String, key_type: i8 }
    FindCoordinatorResponse {
        throttle_time_ms: i32, error_code: ErrorCode, error_message: Option<String>, node_id: i32,
        host: String, port: i32
    }
    JoinGroupRequest {
        group_id: String, session_timeout_ms: i32, rebalance_timeout_ms: i32, member_id: String,
        group_instance_id: Option<String>, protocol_type: String, protocols: Vec<JoinGroupProtocol>
    }
    JoinGroupProtocol { name: String, metadata: Bytes }
    JoinGroupResponse {
        throttle_time_ms: i32, error_code: ErrorCode, generation_id: i32, protocol_name: String,
        leader: String, member_id: String, members: Vec<JoinGroupMember>
    }
    JoinGroupMember { member_id: String, group_instance_id: Option<String>, metadata: Bytes }
    SyncGroupRequest {
        group_id: String, generation_id: i32, member_id: String, group_instance_id: Option<String>,
        assignments: Vec<SyncGroupAssignment>
    }
    SyncGroupAssignment { member_id: String, assignment: Bytes }
    SyncGroupResponse { throttle_time_ms: i32, error_code: ErrorCode, assignment: Bytes }
    HeartbeatRequest {
        group_id: String, generation_id: i32, member_id: String, group_instance_id: Option<String>
    }
    HeartbeatResponse { throttle_time_ms: i32, error_code: ErrorCode }
    LeaveGroupRequest { group_id: String, member_id: String }
    LeaveGroupResponse { throttle_time_ms: i32, error_code: ErrorCode }
    OffsetCommitRequest {
        group_id: String, generation_id: i32, member_id: String, group_instance_id: Option<String>,
        retention_time_ms: i64, topics: Vec<ByTopic<OffsetCommitPartition>>
    }
    OffsetCommitPartition { index: i32, offset: i64, leader_epoch: i32, metadata: Option<String> }
    OffsetCommitResponse { throttle_time_ms: i32, topics: Vec<ByTopic<OffsetCommitResult>> }
    OffsetCommitResult { index: i32, error_code: ErrorCode }
    OffsetFetchRequest { group_id: String, topics: Option<Vec<ByTopic<i32>>> }
    OffsetFetchResponse {
        throttle_time_ms: i32, topics: Vec<ByTopic<OffsetFetchResult>>, error_code: ErrorCode
    }
    OffsetFetchResult {
        index: i32, offset: i64, leader_epoch: i32, metadata: String, error_code: ErrorCode
    }
    DescribeGroupsRequest { groups: Vec<String>, include_authorized_operations: bool }
    DescribeGroupsResponse { throttle_time_ms: i32, groups: Vec<DescribedGroup> }
    DescribedGroup {
        error_code: ErrorCode, group_id: String, state: String, protocol_type: String,
        protocol_name: String, members: Vec<DescribedMember>, authorized_operations: i32
    }
    DescribedMember {
        member_id: String, group_instance_id: Option<String>, client_id: String,
        client_host: String, metadata: Bytes, assignment: Bytes
    }
    ListGroupsRequest {}
    ListGroupsResponse { throttle_time_ms: i32, error_code: ErrorCode, groups: Vec<ListedGroup> }
    ListedGroup { group_id: String, protocol_type: String }
    DeleteGroupsRequest { groups: Vec<String> }
    DeleteGroupsResponse { throttle_time_ms: i32, results: Vec<DeletionResult> }
    ProduceRequest {
        transactional_id: Option<String>, acks: i16, timeout_ms: i32,
        topics: Vec<ByTopic<ProducePartition>>
    }
    ProducePartition { index: i32, records: Bytes }
    ProduceResponse { topics: Vec<ByTopic<ProduceResult>>, throttle_time_ms: i32 }
    ProduceResult {
        index: i32, error_code: ErrorCode, base_offset: i64, log_append_time_ms: i64,
        log_start_offset: i64, record_errors: Vec<RecordError>, error_message: Option<String>
    }
    RecordError { batch_index: i32, message: Option<String> }
    FetchRequest {
        replica_id: i32, max_wait_ms: i32, min_bytes: i32, max_bytes: i32, isolation_level: i8,
        session_id: i32, session_epoch: i32, topics: Vec<ByTopic<FetchPartition>>,
        forgotten_topics: Vec<ByTopic<i32>>, rack_id: Option<String>
    }
    FetchPartition {
        index: i32, current_leader_epoch: i32, fetch_offset: i64, log_start_offset: i64,
        max_bytes: i32
    }
    FetchResponse {
        throttle_time_ms: i32, error_code: ErrorCode, session_id: i32,
        topics: Vec<ByTopic<FetchResult>>
    }
    FetchResult {
        index: i32, error_code: ErrorCode, high_watermark: i64, last_stable_offset: i64,
        log_start_offset: i64, aborted_transactions: Vec<AbortedTransaction>,
        preferred_read_replica: i32, records: Bytes
    }
    AbortedTransaction { producer_id: i64, first_offset: i64 }
    ListOffsetsRequest {
        replica_id: i32, isolation_level: i8, topics: Vec<ByTopic<ListOffsetsPartition>>
    }
    ListOffsetsPartition { index: i32, current_leader_epoch: i32, timestamp: i64 }
    ListOffsetsResponse { throttle_time_ms: i32, topics: Vec<ByTopic<ListOffsetsResult>> }
    ListOffsetsResult {
        index: i32, error_code: ErrorCode, timestamp: i64, offset: i64, leader_epoch: i32
    }
    DeleteRecordsRequest { topics: Vec<ByTopic<DeleteRecordsPartition>>, timeout_ms: i32 }
    DeleteRecordsPartition { index: i32, offset: i64 }
    DeleteRecordsResponse { throttle_time_ms: i32, topics: Vec<ByTopic<DeleteRecordsResult>> }
    DeleteRecordsResult { index: i32, low_watermark: i64, error_code: ErrorCode }
    InitProducerIdRequest { transactional_id: Option<String>, transaction_timeout_ms: i32 }
    InitProducerIdResponse {
        throttle_time_ms: i32, error_code: ErrorCode, producer_id: i64, producer_epoch: i16
    }
}

/// Decodes and encodes the response to a request.
fn reencode_response(header: &RequestHeader, request: &Request, response: Bytes) -> Bytes {
    fn reencode<C: Call>(header: &RequestHeader, _: &C, response: Bytes) -> Bytes {
        assert!(C::VERSIONS.contains(&header.version));
        body(encode_response(header, &decode_response::<C::Response>(header, response).unwrap()))
    }

    macro_rules! dispatch {
        ($($call:ident)*) => {
            match request { $(Request::$call(request) => reencode(header, request, response),)* }
        };
    }
    dispatch!(
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup
        Heartbeat LeaveGroup SyncGroup DescribeGroups ListGroups ApiVersions CreateTopics
        DeleteTopics DeleteRecords InitProducerId DescribeConfigs CreatePartitions DeleteGroups
        IncrementalAlterConfigs
    )
}

#[test]
fn released_versions_keep_their_layout_and_later_ones_are_refused() {
    let mut decoded = 0;
    for row in rows(include_str!("../golden/messages.txt")) {
        let outcome = decode_request(from_hex(row[2]));
        if matches!(outcome, Err(DecodeError::Unsupported { .. })) {
            continue;
        }

        let (header, request) = outcome.unwrap();
        assert_eq!(body(request.encode(&header)), from_hex(row[2]), "{row:?}");

        let response = from_hex(row[3]);
        assert_eq!(reencode_response(&header, &request, response.clone()), response, "{row:?}");
        decoded += 1;
    }
    assert_eq!(decoded, 87);
}

#[test]
fn only_released_versions_are_advertised() {
    let header = RequestHeader { api_key: ApiVersionsRequest::API_KEY, ..Default::default() };
    let encoded = body(encode_response(&header, &ApiVersionsResponse::new(0)));
    let expected = ApiVersionsResponse { error_code: ErrorCode::NONE, api_keys: CALLS.to_vec() };
    assert_eq!(decode_response(&header, encoded), Ok(expected));
    assert_eq!(DeleteTopicsRequest::VERSIONS, 1..=3);
}

#[test]
fn functions_return_their_released_types() {
    let released: [Setting; 10] = settings(3);
    assert_eq!(released[4].name, "min.insync.replicas");

    let caller = Caller { member_id: "a".to_owned(), instance_id: None, generation: 1 };
    let joined: Result<Option<JoinGroupResponse>, _> = Membership::default().joined(&caller);
    assert_eq!(joined, Err(ErrorCode::UNKNOWN_MEMBER_ID));
}
