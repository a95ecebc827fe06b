//! The control loop that merges small shards.

use futures::future::join_all;
use paxos_core::ids::GroupId;

use crate::sharding::placement::{MAP_GROUP, MapCommand, Merge, ShardMap, Shards};

/// The most merges that one host plans in one step.
const MERGES_MAX: usize = 8;

/// Shards that can be merged. As in [`Shards`], every method must be idempotent and harmless if it
/// is late.
///
/// A merge removes a boundary that a later split may bring back. So a shard must refuse the steps
/// of a split or merge once it has seen one with a higher [`Merge::number`].
pub trait Merges: Shards {
    /// Returns the shards that this host leads and that should be merged into the ones before them.
    fn small_shards(&self, map: &ShardMap) -> Vec<GroupId>;

    /// Gives the source's keys to the target. The source must stop serving for good before the
    /// target begins to serve them.
    fn merge(&self, merge: &Merge) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Retires the source of a published merge. Returns false to put that off, for example while
    /// hosts with a stale map may still send it requests.
    fn retire(&self, source: GroupId) -> impl Future<Output = Result<bool, Self::Error>> + Send;
}

/// Does this host's share of merging. A shard's leader plans and runs its merge, and the metadata
/// group's leader then retires it. Cancel safe.
///
/// Release 0.1.2 cannot read these changes of the map. Call this only at a
/// [level](crate::HostService::level) that excludes it.
///
/// # Errors
///
/// Returns the first failure, after all merges have been tried.
pub async fn merge_step<S: Merges>(shards: &S) -> Result<(), S::Error> {
    let mut map = shards.map(None).await?;
    let mut planned = 0;
    for source in shards.small_shards(&map) {
        let before = map.shards().take_while(|(group, _)| *group != source).last();
        let is_free = before.is_some_and(|(target, _)| !map.is_busy(target));
        if planned < MERGES_MAX && is_free && !map.is_busy(source) {
            map = shards.map(Some(MapCommand::Merge(source))).await?;
            planned += 1;
        }
    }

    let runs: Vec<_> = map.merges().map(|merge| run(shards, merge)).collect();
    join_all(runs).await.into_iter().collect()
}

async fn run<S: Merges>(shards: &S, merge: Merge) -> Result<(), S::Error> {
    if !merge.is_published && shards.leads(merge.source) {
        shards.merge(&merge).await?;
        shards.map(Some(MapCommand::PublishMerge(merge.source))).await?;
    } else if merge.is_published && shards.leads(MAP_GROUP) && shards.retire(merge.source).await? {
        shards.map(Some(MapCommand::FinishMerge(merge.source))).await?;
    }
    Ok(())
}
