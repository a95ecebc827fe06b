//! The calls that manage topics, on one broker.

use topics::kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, ConfiguredResource, CreatableTopic,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DescribeClusterRequest,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeLogDirsRequest, ErrorCode,
    IncrementalAlterConfigsRequest, InitProducerIdRequest, MetadataRequest, ReplicaAssignment,
};

use super::{append, produce_request, wait_for_metric};
use crate::batch::Batch;
use crate::cluster::{Cluster, delete_request, metadata_request, new_topic};

/// Returns a topic's error and its number of partitions.
async fn look_up(cluster: &Cluster, topic: &str, creates: bool) -> (ErrorCode, usize) {
    let request = MetadataRequest { allow_auto_topic_creation: creates, ..metadata_request(topic) };
    let topic = cluster.call(0, &request).await.topics.remove(0);
    (topic.error_code, topic.partitions.len())
}

#[tokio::test]
async fn topics_are_managed_and_bad_requests_change_nothing() {
    let mut cluster =
        Cluster::start_with(1, &["--partitions-max=6", "--default-partitions=2"]).await;
    invalid_topics_are_refused(&cluster).await;
    topics_are_created_up_to_the_limit(&cluster).await;
    settings_are_altered_together(&cluster).await;
    satisfied_settings_replace_the_others(&cluster).await;
    cluster_and_replicas_are_described(&cluster).await;
    recreated_topic_is_empty(&cluster).await;

    let request =
        InitProducerIdRequest { transactional_id: Some("t".into()), ..Default::default() };
    let response = cluster.call(0, &request).await;
    assert_eq!(response.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    assert_eq!(response.producer_id, -1);

    cluster.flags = vec!["--auto-create-topics=false".into()];
    cluster.restart(0);
    assert_eq!(look_up(&cluster, "auto", false).await, (ErrorCode::NONE, 5));
    assert_eq!(look_up(&cluster, "new", true).await, (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0));
}

async fn invalid_topics_are_refused(cluster: &Cluster) {
    let valid = || new_topic("a", 1, &[]);
    let assignments = vec![ReplicaAssignment { index: 0, broker_ids: vec![1] }];
    let mut cases = vec![
        (new_topic("a", 0, &[]), ErrorCode::INVALID_PARTITIONS, "above 0"),
        (new_topic("a", i32::MIN, &[]), ErrorCode::INVALID_PARTITIONS, "above 0"),
        (new_topic("a", i32::MAX, &[]), ErrorCode::POLICY_VIOLATION, "--partitions-max"),
        (
            CreatableTopic { replication_factor: 2, ..valid() },
            ErrorCode::INVALID_REPLICATION_FACTOR,
            "from 1 to 1",
        ),
        (
            CreatableTopic { assignments, ..valid() },
            ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            "places",
        ),
    ];
    let longest = "x".repeat(32_767);
    for name in ["", ".", "..", "../a", "/a", "a\n", "\u{e9}", &longest[..250], &longest] {
        cases.push((new_topic(name, 1, &[]), ErrorCode::INVALID_TOPIC_EXCEPTION, "249"));
        assert_eq!(look_up(cluster, name, true).await, (ErrorCode::INVALID_TOPIC_EXCEPTION, 0));
    }
    for (setting, value, reason) in [
        ("cleanup.policy", "delete,compact", "compaction is not supported"),
        ("message.timestamp.type", "LogAppendTime", "CreateTime"),
        ("min.insync.replicas", "2", "from 1 to 1"),
        ("retention.ms", "-2", "-1 for no limit"),
        ("segment.bytes", "1023", "from 1024"),
        ("flush.messages", "0", "from 1"),
        ("min.cleanable.dirty.ratio", "NaN", "from 0 to 1"),
        ("message.format.version", "0.10.2", "from 0.11"),
        ("remote.storage.enable", "true", "tiered storage"),
        (&longest, "1", "is not supported"),
    ] {
        cases.push((new_topic("a", 1, &[(setting, value)]), ErrorCode::INVALID_CONFIG, reason));
    }

    let create = async |topics, validate_only| {
        let request = CreateTopicsRequest { topics, validate_only, ..Default::default() };
        cluster.call(0, &request).await.topics.remove(0)
    };
    for (topic, code, reason) in cases {
        let result = create(vec![topic], false).await;
        assert_eq!(result.error_code, code, "{result:?}");
        assert!(result.error_message.unwrap().contains(reason), "{reason}");
    }
    assert_eq!(create(vec![valid(), valid()], false).await.error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(create(vec![valid()], true).await.error_code, ErrorCode::NONE);
    assert_eq!(cluster.call(0, &MetadataRequest::default()).await.topics, []);
}

async fn topics_are_created_up_to_the_limit(cluster: &Cluster) {
    assert_eq!(look_up(cluster, "auto", false).await, (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0));
    assert_eq!(look_up(cluster, "auto", true).await, (ErrorCode::NONE, 2));
    assert_eq!(append(cluster, "auto").await, 0);

    for (name, count, code) in [
        ("auto", 2, ErrorCode::INVALID_PARTITIONS),
        ("auto", 7, ErrorCode::POLICY_VIOLATION),
        ("other", 3, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("auto", 5, ErrorCode::NONE),
    ] {
        let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments: None }];
        let request = CreatePartitionsRequest { topics, ..Default::default() };
        assert_eq!(cluster.call(0, &request).await.topics[0].error_code, code);
    }

    assert_eq!(append(cluster, "auto").await, 1);
    assert_eq!(look_up(cluster, "other", true).await, (ErrorCode::POLICY_VIOLATION, 0));
    wait_for_metric(cluster, "topics_partitions_led 5").await;
}

async fn settings_are_altered_together(cluster: &Cluster) {
    const LIMIT: &str = "max.message.bytes";
    let alter = async |changes: &[(&str, i8, &str)]| {
        let config = |&(name, operation, value): &(&str, i8, &str)| AlterableConfig {
            name: name.into(),
            operation,
            value: Some(value.into()),
        };
        let configs = changes.iter().map(config).collect();
        let resources =
            vec![AlterConfigsResource { resource_type: 2, resource_name: "auto".into(), configs }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        cluster.call(0, &request).await.results[0].error_code
    };
    let describe = async || {
        let resources = vec![DescribeConfigsResource {
            resource_type: 2,
            resource_name: "auto".into(),
            configuration_keys: Some(vec![LIMIT.into()]),
        }];
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let config = cluster.call(0, &request).await.results[0].configs.remove(0);
        (config.value.unwrap(), config.config_source)
    };

    assert_eq!(alter(&[(LIMIT, 0, " 0100")]).await, ErrorCode::NONE);
    assert_eq!(
        alter(&[(LIMIT, 0, "200"), ("cleanup.policy", 2, "compact")]).await,
        ErrorCode::INVALID_CONFIG
    );
    assert_eq!(describe().await, ("100".into(), 1));
    let response = cluster.call(0, &produce_request("auto", Batch::new(), &[0; 100])).await;
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::MESSAGE_TOO_LARGE);

    assert_eq!(alter(&[(LIMIT, 1, "")]).await, ErrorCode::NONE);
    assert_eq!(describe().await, ("1048588".into(), 5));
}

async fn satisfied_settings_replace_the_others(cluster: &Cluster) {
    let first = [("flush.ms", "0"), ("min.cleanable.dirty.ratio", "0.1")];
    let second = [("message.format.version", "2.8-IV1"), ("preallocate", "true")];
    for settings in [first, second] {
        let configs = new_topic("", 1, &settings).configs;
        let resources =
            vec![ConfiguredResource { resource_type: 2, resource_name: "auto".into(), configs }];
        cluster.call(0, &AlterConfigsRequest { resources, validate_only: false }).await;

        let resources = vec![DescribeConfigsResource {
            resource_type: 2,
            resource_name: "auto".into(),
            configuration_keys: None,
        }];
        let response =
            cluster.call(0, &DescribeConfigsRequest { resources, ..Default::default() }).await;
        let set = response.results[0].configs.iter().filter(|config| config.config_source == 1);
        let set: Vec<_> =
            set.map(|config| (&*config.name, config.value.as_deref().unwrap())).collect();
        assert_eq!(set, settings);
    }
}

async fn cluster_and_replicas_are_described(cluster: &Cluster) {
    let described = cluster.call(0, &DescribeClusterRequest::default()).await;
    assert_eq!(described.controller_id, described.brokers[0].node_id);
    assert_eq!(cluster.index_of(described.brokers[0].port), 0);

    let list = async || {
        let mut dir = cluster.call(0, &DescribeLogDirsRequest::default()).await.results.remove(0);
        dir.topics.pop().filter(|topic| topic.partitions.len() == 5)
    };
    let replicas = testkit::eventually("all replicas", list).await.partitions;
    assert!(replicas.iter().all(|replica| (replica.bytes > 0) == (replica.index == 0)));
}

async fn recreated_topic_is_empty(cluster: &Cluster) {
    let request = delete_request("a");
    for _ in 0..2 {
        cluster.create_topic("a", 1, &[]).await;
        assert_eq!(append(cluster, "a").await, 0);
        for code in [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION] {
            assert_eq!(cluster.call(0, &request).await.topics[0].error_code, code);
        }
    }
}
