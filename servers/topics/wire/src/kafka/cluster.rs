//! The messages that describe the cluster and manage its topics.

use super::ErrorCode;
use super::wire::messages;

messages! {
    /// Asks for the brokers, and for the partitions of topics.
    struct MetadataRequest {
        /// `None` asks for all topics.
        topics: Option<Vec<WantedTopic>>,
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }
    struct WantedTopic {
        topic_id: u128 [10..],
        name: String,
    }
    struct MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataBroker>,
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<MetadataTopic>,
        cluster_authorized_operations: i32 [8..=10] = i32::MIN,
    }
    struct MetadataBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String> [1..],
    }
    struct MetadataTopic {
        error_code: ErrorCode,
        name: String,
        topic_id: u128 [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataPartition>,
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }
    struct MetadataPartition {
        error_code: ErrorCode,
        index: i32,
        leader_id: i32 = -1,
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5..],
    }

    /// Asks for the brokers.
    struct DescribeClusterRequest {
        include_cluster_authorized_operations: bool,
    }
    struct DescribeClusterResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        cluster_id: String,
        controller_id: i32 = -1,
        brokers: Vec<DescribedBroker>,
        cluster_authorized_operations: i32 = i32::MIN,
    }
    struct DescribedBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
    }

    /// Creates topics.
    struct CreateTopicsRequest {
        topics: Vec<CreatableTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }
    struct CreatableTopic {
        name: String,
        num_partitions: i32 = -1,
        replication_factor: i16 = -1,
        assignments: Vec<ReplicaAssignment>,
        configs: Vec<CreatableConfig>,
    }
    struct ReplicaAssignment {
        index: i32,
        broker_ids: Vec<i32>,
    }
    struct CreatableConfig {
        name: String,
        value: Option<String>,
    }
    struct CreateTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResult>,
    }
    /// The outcome of creating a topic, or of adding partitions, whose versions end below 5.
    struct TopicResult {
        name: String,
        topic_id: u128 [7..],
        error_code: ErrorCode,
        error_message: Option<String>,
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Vec<CreatedConfig> [5..],
    }
    struct CreatedConfig {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }

    /// Deletes topics.
    struct DeleteTopicsRequest {
        topics: Vec<DeletableTopic> [6..],
        topic_names: Vec<String> [..6],
        timeout_ms: i32 = 60_000,
    }
    /// Either a name or an id.
    struct DeletableTopic {
        name: Option<String>,
        topic_id: u128,
    }
    struct DeleteTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeletedTopic>,
    }
    struct DeletedTopic {
        name: Option<String>,
        topic_id: u128 [6..],
        error_code: ErrorCode,
        error_message: Option<String> [5..],
    }
    /// The outcome of deleting a consumer group.
    struct DeletionResult {
        name: String,
        error_code: ErrorCode,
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
        assignments: Option<Vec<PartitionAssignment>>,
    }
    struct PartitionAssignment {
        broker_ids: Vec<i32>,
    }
    struct CreatePartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResult>,
    }

    /// Asks for the settings of topics or brokers.
    struct DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool,
        include_documentation: bool [3..],
    }
    struct DescribeConfigsResource {
        resource_type: i8,
        resource_name: String,
        /// `None` asks for all settings.
        configuration_keys: Option<Vec<String>>,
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
        /// 0 stands for an unknown type.
        config_type: i8 [3..],
        documentation: Option<String> [3..],
    }
    struct ConfigSynonym {
        name: String,
        value: Option<String>,
        source: i8,
    }

    /// Replaces all settings.
    struct AlterConfigsRequest {
        resources: Vec<ConfiguredResource>,
        validate_only: bool,
    }
    struct ConfiguredResource {
        resource_type: i8,
        resource_name: String,
        configs: Vec<CreatableConfig>,
    }

    /// Changes individual settings.
    struct IncrementalAlterConfigsRequest {
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    }
    struct AlterConfigsResource {
        resource_type: i8,
        resource_name: String,
        configs: Vec<AlterableConfig>,
    }
    struct AlterableConfig {
        name: String,
        /// 0 sets, 1 deletes, 2 appends and 3 subtracts.
        operation: i8,
        value: Option<String>,
    }
    struct IncrementalAlterConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<AlterConfigsResult>,
    }
    struct AlterConfigsResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
    }
}
