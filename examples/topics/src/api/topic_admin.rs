//! `CreateTopics`, `CreatePartitions` and `DeleteTopics`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::time::Instant;

use crate::broker::Broker;
use crate::metadata::config::{self, Overrides};
use crate::metadata::{Change, Refusal, refuse};
use crate::protocol::{
    CreatableTopic, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, DeletionResult, ErrorCode,
    TopicResult,
};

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
    CreateTopicsResponse { throttle_time_ms: 0, topics }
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
    let changes = request.topic_names.into_iter().map(|name| (name, Ok(Change::Delete)));
    let results = change_all(broker, changes.collect(), false).await.into_iter();
    let topics =
        results.map(|TopicResult { name, error_code, .. }| DeletionResult { name, error_code });
    DeleteTopicsResponse { throttle_time_ms: 0, topics: topics.collect() }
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

    let settings = config::settings(replicas);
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
            Err(Refusal { code, message }) => {
                TopicResult { name, error_code: code, error_message: Some(message) }
            }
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
