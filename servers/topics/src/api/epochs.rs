//! `OffsetForLeaderEpoch`: tells a consumer where to go on after a restore, or in a recreated topic.

use std::cmp::Ordering;

use paxos::types::cluster::GroupId;

use super::leaders::{self, Leader};
use crate::broker::Broker;
use crate::kafka::{
    EpochPartition, EpochResult, ErrorCode, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};

/// Refuses a client that knows another epoch, which then updates its metadata and checks its
/// position. A client without epochs sends -1 or 0.
pub(super) fn check(leader: Leader, known: i32) -> Leader {
    let (replica, config, current) = leader?;
    match known.cmp(&current.map_or(0, |epoch| epoch.number)) {
        Ordering::Less if known > 0 => Err(ErrorCode::FENCED_LEADER_EPOCH),
        Ordering::Greater => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        Ordering::Less | Ordering::Equal => Ok((replica, config, current)),
    }
}

pub(super) async fn handle(
    broker: &Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let answer = |(group, entry): (_, EpochPartition), leader| async move {
        let EpochPartition { index, current_leader_epoch, leader_epoch } = entry;
        let result = EpochResult { index, ..Default::default() };
        match end_of(broker, check(leader, current_leader_epoch), group, leader_epoch).await {
            Ok(end_offset) => EpochResult { leader_epoch, end_offset, ..result },
            Err(error_code) => EpochResult { error_code, ..result },
        }
    };

    let topics = broker.topics();
    let with_group = |name: &str, entry: EpochPartition| (topics.group(name, entry.index), entry);
    let entries = request.topics.into_iter().map(|topic| topic.map(with_group)).collect();
    let topics = leaders::for_each(broker, entries, |(_, entry)| entry.index, answer).await;
    OffsetForLeaderEpochResponse { topics, ..Default::default() }
}

/// Returns the first offset whose record a consumer cannot have read in an epoch. An unknown epoch
/// may be that of a deleted topic, so it ends at the partition's start.
async fn end_of(
    broker: &Broker,
    leader: Leader,
    group: Option<GroupId>,
    number: i32,
) -> Result<i64, ErrorCode> {
    let (replica, _, current) = leader?;
    replica.barrier().await?;

    let topics = broker.topics();
    let unchanged = group.filter(|group| topics.epochs().last(*group) == current);
    let epoch = topics.epochs().find(unchanged.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?, number);
    let end_offset = epoch.map_or(0, |epoch| replica.end_of(epoch.timeline));
    Ok(end_offset.max(replica.bounds().start_offset))
}
