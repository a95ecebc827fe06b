//! The calls that store, read and delete the offsets of consumer groups.
//!
//! All read the topics linearizably, so that a recreated topic never meets its predecessor's offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use paxos::types::cluster::GroupId;

use super::groups::coordinator_of;
use crate::broker::Broker;
use crate::coordinator::limits::OFFSET_METADATA_BYTES_MAX;
use crate::coordinator::{Caller, Change, Membership, Position};
use crate::kafka::{
    ByTopic, ErrorCode, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitResponse,
    OffsetCommitResult, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, OffsetFetchResult,
};
use crate::metadata::Topics;
use crate::timeline::Timeline;

/// Makes the client retry on the same broker.
const RETRY: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

pub(crate) async fn offset_commit(
    broker: &Broker,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let outcome = commit(broker, &request).await;

    let result = |topic: &str, entry: OffsetCommitPartition| OffsetCommitResult {
        index: entry.index,
        error_code: match &outcome {
            Ok(topics) => check_entry(topics, topic, &entry).err().unwrap_or_default(),
            Err(ErrorCode::MESSAGE_TOO_LARGE) => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
            Err(error_code) => *error_code,
        },
    };
    let topics = request.topics.into_iter().map(|topic| topic.map(result)).collect();
    OffsetCommitResponse { topics, ..Default::default() }
}

/// Commits the valid entries, and returns the topics against which they were checked.
async fn commit(broker: &Broker, request: &OffsetCommitRequest) -> Result<Arc<Topics>, ErrorCode> {
    let active = coordinator_of(broker, &request.group_id)?;
    let caller = Caller {
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id.clone(),
        generation: request.generation_id,
    };
    active.touch(&request.group_id, &caller);

    let topics = active.current_topics(broker).await?;
    if topics.may_be_restored() {
        active.check_not_orphaned(&request.group_id, &caller).await?;
    }

    let mut positions = Vec::new();
    for topic in &request.topics {
        for entry in &topic.partitions {
            let Ok(partition) = check_entry(&topics, &topic.name, entry) else { continue };
            let timeline = Timeline::current(broker.host(), partition).ok_or(RETRY)?;
            let metadata = entry.metadata.clone().unwrap_or_default();
            positions.push((partition, timeline, Position { offset: entry.offset, metadata }));
        }
    }

    let mut entries = request.topics.iter().flat_map(|topic| &topic.partitions);
    if entries.any(|entry| entry.leader_epoch > 0) {
        let change = Change::CommitWithEpochs(caller.clone(), positions.clone());
        match active.change(&request.group_id, change).await {
            Err(ErrorCode::UNSUPPORTED_VERSION) => {}
            outcome => return outcome.map(|()| topics),
        }
    }

    active.change(&request.group_id, Change::Commit(caller, positions)).await?;
    Ok(topics)
}

fn check_entry(
    topics: &Topics,
    topic: &str,
    entry: &OffsetCommitPartition,
) -> Result<GroupId, ErrorCode> {
    if entry.metadata.as_ref().is_some_and(|metadata| metadata.len() > OFFSET_METADATA_BYTES_MAX) {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }
    topics.group(topic, entry.index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

pub(crate) async fn offset_fetch(
    broker: &Broker,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    match fetch(broker, &request).await {
        Ok(topics) => OffsetFetchResponse { topics, ..Default::default() },
        Err(error_code) => {
            // A client that reads only the partitions' codes would take their absence for "no offset".
            let failure =
                |_: &str, index| OffsetFetchResult { index, error_code, ..Default::default() };
            let topics = request.topics.into_iter().flatten().map(|topic| topic.map(failure));
            OffsetFetchResponse { topics: topics.collect(), error_code, ..Default::default() }
        }
    }
}

async fn fetch(
    broker: &Broker,
    request: &OffsetFetchRequest,
) -> Result<Vec<ByTopic<OffsetFetchResult>>, ErrorCode> {
    let active = coordinator_of(broker, &request.group_id)?;
    let topics = active.current_topics(broker).await?;
    let group = request.group_id.clone();
    let (positions, uses_epochs) =
        active.read(move |state| (state.positions(&group), state.uses_epochs(&group))).await?;

    let result = |topic: &str, index: i32| {
        let stored = topics.group(topic, index).and_then(|id| positions.get_key_value(&id));
        let Some((partition, (timeline, position))) = stored else {
            return Ok(OffsetFetchResult { index, ..Default::default() });
        };
        if Timeline::current(broker.host(), *partition) != Some(*timeline) {
            return Err(RETRY);
        }

        // Without an epoch, a consumer that has read nothing yet would not notice a recreation.
        let epoch = topics.epochs().last(*partition);
        let epoch = epoch.filter(|epoch| uses_epochs && epoch.timeline == *timeline);
        let leader_epoch = epoch.map_or(-1, |epoch| epoch.number);
        let Position { offset, metadata } = position.clone();
        Ok(OffsetFetchResult { index, offset, leader_epoch, metadata, ..Default::default() })
    };

    let wanted = wanted_partitions(request, &topics, |partition| positions.contains_key(partition));
    let results = wanted.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| result(name, index));
        Ok(ByTopic { name: name.to_owned(), partitions: partitions.collect::<Result<_, _>>()? })
    });
    results.collect()
}

/// Lists each requested partition once, so that repeating one does not multiply the response.
fn wanted_partitions<'a>(
    request: &'a OffsetFetchRequest,
    topics: &'a Topics,
    has_offset: impl Fn(&GroupId) -> bool,
) -> BTreeMap<&'a str, BTreeSet<i32>> {
    let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
    if let Some(requested) = &request.topics {
        for topic in requested {
            wanted.entry(topic.name.as_str()).or_default().extend(&topic.partitions);
        }
        return wanted;
    }

    for (name, topic) in topics.iter() {
        for (index, _) in (0..).zip(&topic.partitions).filter(|(_, id)| has_offset(id)) {
            wanted.entry(name).or_default().insert(index);
        }
    }
    wanted
}

pub(crate) async fn offset_delete(
    broker: &Broker,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    match delete(broker, request).await {
        Ok(topics) => OffsetDeleteResponse { topics, ..Default::default() },
        Err(error_code) => OffsetDeleteResponse { error_code, ..Default::default() },
    }
}

async fn delete(
    broker: &Broker,
    request: OffsetDeleteRequest,
) -> Result<Vec<ByTopic<OffsetCommitResult>>, ErrorCode> {
    let active = coordinator_of(broker, &request.group_id)?;
    let topics = active.current_topics(broker).await?;
    let group = request.group_id.clone();
    let in_use = active.read(move |state| state.membership(&group).map(Membership::topics_in_use));
    let in_use = in_use.await?.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)??;

    let mut deleted = BTreeMap::<_, BTreeSet<_>>::new();
    let mut result = |topic: &str, index| {
        let error_code = match topics.group(topic, index) {
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Some(_) if in_use.contains(topic) => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
            Some(partition) => {
                deleted.entry(topic.to_owned()).or_default().insert(partition);
                ErrorCode::NONE
            }
        };
        OffsetCommitResult { index, error_code }
    };
    let results = request.topics.into_iter().map(|topic| topic.map(&mut result)).collect();

    match active.change(&request.group_id, Change::DeleteOffsets(deleted)).await {
        // A member has subscribed since the read.
        Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC) => Err(RETRY),
        outcome => outcome.map(|()| results),
    }
}
