//! `CreateTopics`, `CreatePartitions` and `DeleteTopics`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::time::Instant;

use super::configs;
use crate::broker::Broker;
use crate::kafka::{
    CreatableTopic, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, CreatedConfig, DeletableTopic, DeleteTopicsRequest, DeleteTopicsResponse,
    DeletedTopic, DescribedConfig, ErrorCode, TopicResult,
};
use crate::metadata::config::{self, Overrides};
use crate::metadata::{Change, EPOCHS_LEVEL, Refusal, refuse};

/// The number of topics that one request changes at once.
const CHANGES_MAX: usize = 32;
/// The longest wait for the leaders of new partitions.
const LEADER_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// Creates topics, and waits for their leaders.
pub(super) async fn create_topics(
    broker: &Broker,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let changes = request.topics.iter().map(|topic| (topic.name.clone(), creation(broker, topic)));
    let mut topics = change_all(broker, changes.collect(), request.validate_only).await;
    wait_for_leaders(broker, &mut topics, request.timeout_ms).await;

    let requested: BTreeMap<_, _> =
        request.topics.iter().map(|topic| (&topic.name, topic)).collect();
    for result in topics.iter_mut().filter(|result| result.error_code == ErrorCode::NONE) {
        describe_created(broker, requested[&result.name], result);
    }
    CreateTopicsResponse { throttle_time_ms: 0, topics }
}

fn describe_created(broker: &Broker, topic: &CreatableTopic, result: &mut TopicResult) {
    let Ok(Change::Create { partitions, overrides, .. }) = creation(broker, topic) else { return };
    let convert = |DescribedConfig { name, value, config_source, .. }| CreatedConfig {
        name,
        value,
        config_source,
        ..Default::default()
    };

    result.topic_id =
        broker.topics().get(&topic.name).map_or(0, |topic| topic.id(broker.cluster_bits()));
    result.num_partitions = partitions;
    result.replication_factor = broker.replicas().try_into().unwrap_or(-1);
    result.configs = configs::with_defaults(broker, &overrides).into_iter().map(convert).collect();
}

/// Adds partitions, and waits for their leaders.
pub(super) async fn create_partitions(
    broker: &Broker,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let partitions_max = broker.options().partitions_max;
    let changes = request.topics.into_iter().map(|topic| {
        let change = Change::Grow { partitions: topic.count, partitions_max };
        (topic.name, check_unassigned(&topic.assignments.unwrap_or_default()).map(|()| change))
    });

    let mut topics = change_all(broker, changes.collect(), request.validate_only).await;
    wait_for_leaders(broker, &mut topics, request.timeout_ms).await;
    CreatePartitionsResponse { throttle_time_ms: 0, topics }
}

/// Deletes topics. Their files are deleted in the background.
pub(super) async fn delete_topics(
    broker: &Broker,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let current = broker.confirmed_topics().await;
    let cluster = broker.cluster_bits();
    let existing = current.iter().flat_map(|topics| topics.iter());
    let by_id: BTreeMap<_, _> =
        existing.map(|(name, topic)| (topic.id(cluster), (name, topic))).collect();
    let deletion_of = |topic: &DeletableTopic| match (&current, &topic.name, topic.topic_id) {
        (Err(refusal), ..) => Err(refusal.clone()),
        (_, Some(name), 0) => Ok((name.clone(), Change::Delete)),
        (_, None, 1..) if broker.host().level() < EPOCHS_LEVEL => {
            let message = "delete topics by name until all brokers have been upgraded";
            refuse(ErrorCode::UNSUPPORTED_VERSION, message)
        }
        (_, None, id @ 1..) => match by_id.get(&id) {
            Some(&(name, topic)) => Ok((name.to_owned(), Change::DeleteById(topic.partitions[0]))),
            None => refuse(ErrorCode::UNKNOWN_TOPIC_ID, "no topic has this id"),
        },
        _ => refuse(ErrorCode::INVALID_REQUEST, "give either a topic's name or its id"),
    };

    let mut topics = Vec::new();
    let mut changes = Vec::new();
    let by_name = |name| DeletableTopic { name: Some(name), topic_id: 0 };
    for topic in request.topic_names.into_iter().map(by_name).chain(request.topics) {
        match deletion_of(&topic) {
            Ok((name, change)) => changes.push((name, Ok(change))),
            Err(Refusal { code, message }) => topics.push(DeletedTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                error_code: code,
                error_message: Some(message),
            }),
        }
    }

    for TopicResult { name, error_code, error_message, .. } in
        change_all(broker, changes, false).await
    {
        let topic = current.as_ref().ok().and_then(|topics| topics.get(&name));
        let topic_id = topic.map_or(0, |topic| topic.id(cluster));
        topics.push(DeletedTopic { name: Some(name), topic_id, error_code, error_message });
    }
    DeleteTopicsResponse { throttle_time_ms: 0, topics }
}

fn creation(broker: &Broker, topic: &CreatableTopic) -> Result<Change, Refusal> {
    check_unassigned(&topic.assignments)?;
    let replicas = broker.replicas();
    let is_met = usize::try_from(topic.replication_factor)
        .is_ok_and(|factor| (1..=replicas).contains(&factor));
    if !is_met && topic.replication_factor != -1 {
        let message = format!("the replication factor must be -1, or from 1 to {replicas}");
        return refuse(ErrorCode::INVALID_REPLICATION_FACTOR, message);
    }

    let settings = config::all_settings(replicas);
    let mut overrides = Overrides::new();
    for given in &topic.configs {
        let value = config::find(&settings, &given.name)?.check(given.value.as_deref())?;
        overrides.insert(given.name.clone(), value);
    }

    let partitions = match topic.num_partitions {
        -1 => broker.options().default_partitions,
        given => given,
    };
    Ok(Change::Create { partitions, partitions_max: broker.options().partitions_max, overrides })
}

fn check_unassigned<T>(assignments: &[T]) -> Result<(), Refusal> {
    if assignments.is_empty() {
        return Ok(());
    }
    let message = "the cluster places replicas itself; give only the number of partitions";
    refuse(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// Makes the valid changes, and returns one result for each name, in the order of the request.
async fn change_all(
    broker: &Broker,
    changes: Vec<(String, Result<Change, Refusal>)>,
    only_checks: bool,
) -> Vec<TopicResult> {
    let mut counts = BTreeMap::<_, usize>::new();
    for (name, _) in &changes {
        *counts.entry(name.clone()).or_default() += 1;
    }
    let distinct = changes.into_iter().filter_map(|(name, change)| match counts.remove(&name)? {
        1 => Some((name, change)),
        _ => Some((name, refuse(ErrorCode::INVALID_REQUEST, "the request names this topic twice"))),
    });

    let results = stream::iter(distinct).map(|(name, change)| async move {
        match async { broker.change(&name, change?, only_checks).await }.await {
            Ok(()) => TopicResult { name, ..Default::default() },
            Err(Refusal { code, message }) => TopicResult {
                name,
                error_code: code,
                error_message: Some(message),
                ..Default::default()
            },
        }
    });
    results.buffered(CHANGES_MAX).collect().await
}

async fn wait_for_leaders(broker: &Broker, results: &mut [TopicResult], timeout_ms: i32) {
    let Ok(millis @ 1..) = u64::try_from(timeout_ms) else { return };
    let deadline = Instant::now() + Duration::from_millis(millis).min(LEADER_TIMEOUT_MAX);

    for result in results {
        if result.error_code == ErrorCode::NONE
            && !broker.wait_for_leaders(&result.name, deadline).await
        {
            result.error_code = ErrorCode::REQUEST_TIMED_OUT;
            result.error_message = Some("the partitions exist, but some have no leader yet".into());
        }
    }
}
