//! The control loop that creates, splits and moves shards.

use core::fmt::Display;

use futures::future::join_all;
use paxos_core::ids::GroupId;

use crate::sharding::placement::{MAP_GROUP, MapCommand, Plan, ShardMap};

/// The most splits that one host plans in one step.
const SPLITS_MAX: usize = 2;

/// The groups of a sharded application, as one host sees them.
///
/// After a crash or a change of leader a plan is run again from its start, perhaps on two hosts at
/// once, so every method must be idempotent and harmless if it is late.
pub trait Shards: Sync {
    /// The reason why a call failed. A later step tries again.
    type Error: Display + Send;

    /// Applies `command`, if any, to the metadata group, and returns a copy of the map, which may
    /// be stale.
    fn map(
        &self,
        command: Option<MapCommand>,
    ) -> impl Future<Output = Result<ShardMap, Self::Error>> + Send;

    /// Returns whether this host believes that it leads a group.
    fn leads(&self, group: GroupId) -> bool;

    /// Returns the key at which to split a shard that this host leads, if it is too large.
    fn split_key(&self, group: GroupId) -> Option<Vec<u8>>;

    /// Creates the plan's target and gives it the span. The source, if any, must stop serving the
    /// span for good before the target begins to.
    fn hand_over(&self, plan: &Plan) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Deletes the source's copy of the span.
    fn release(&self, plan: &Plan) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Starts moving replicas to hosts that have too few, as [`crate::HostService::rebalance`] does.
    fn rebalance(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Does this host's share of placement. A shard's leader plans and runs its splits, because it has
/// the data. The metadata group's leader sets up the first shards, with `boundaries` between them,
/// and balances the replicas. Cancel safe.
///
/// # Errors
///
/// Returns the first failure, after all plans have been tried.
#[doc(hidden)]
pub async fn step<S: Shards>(shards: &S, boundaries: &[Vec<u8>]) -> Result<(), S::Error> {
    let mut map = shards.map(None).await?;
    if map.version() == 0 && shards.leads(MAP_GROUP) {
        map = shards.map(Some(MapCommand::Initialize(boundaries.to_vec()))).await?;
    }

    let led = map.shards().filter(|(group, _)| shards.leads(*group) && !map.is_busy(*group));
    let large = led.filter_map(|(group, _)| Some((group, shards.split_key(group)?)));
    for (source, at) in large.take(SPLITS_MAX).collect::<Vec<_>>() {
        map = shards.map(Some(MapCommand::Split { source, at })).await?;
    }

    let own = map.plans().filter(|plan| shards.leads(plan.source.unwrap_or(MAP_GROUP)));
    let outcomes = join_all(own.map(|plan| run(shards, plan)).collect::<Vec<_>>()).await;
    if shards.leads(MAP_GROUP) {
        shards.rebalance().await?;
    }
    outcomes.into_iter().collect()
}

async fn run<S: Shards>(shards: &S, plan: &Plan) -> Result<(), S::Error> {
    shards.hand_over(plan).await?;
    if plan.source.is_some() {
        shards.map(Some(MapCommand::Publish(plan.target))).await?;
        shards.release(plan).await?;
    }
    shards.map(Some(MapCommand::Finish(plan.target))).await.map(drop)
}
