//! The task of the metadata's leader: makes the cluster's groups match the topics.
//!
//! It keeps no state, so any leader can continue after a crash, and two may run at once.
//!
//! # Invariants
//!
//! - A partition's group is created only after the metadata lists it, and no id is listed twice.
//!   So a group that exists, and is missing from a later linearizable read, is garbage for good.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos::service::GroupError;
use paxos::types::cluster::GroupId;
use tokio::time::timeout;

use super::Broker;
use crate::metadata::{Action, Change, EPOCHS_LEVEL, Refusal, Topics};
use crate::timeline::Timeline;
use crate::{coordinator, partition};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The number of groups that are created or retired at once.
const CHANGES_MAX: usize = 128;

fn unavailable(refusal: Refusal) -> GroupError {
    GroupError::Unavailable(refusal.message)
}

impl Broker {
    pub(super) async fn control(self) {
        self.host().restored().await;
        let mut changes = self.watch_topics();
        loop {
            match self.reconcile().await {
                Ok(()) => {}
                Err(error) if error.is_retryable() => tracing::debug!(%error, "groups must wait"),
                Err(error) => tracing::warn!(%error, "cannot update the groups of the topics"),
            }
            let _ = timeout(ROUND_INTERVAL, changes.changed()).await;
        }
    }

    async fn reconcile(&self) -> Result<(), GroupError> {
        let host = self.host();
        if host.placement(coordinator::GROUP).is_none() {
            // Any command records the cluster's id, by which a restore is recognized.
            self.add_producer().await.map_err(unavailable)?;
            host.create(coordinator::GROUP, coordinator::KIND).await?;
        }

        let mut placements = host.placements();
        let topics = self.confirmed_topics().await.map_err(unavailable)?;
        self.begin_epochs(&topics).await.map_err(unavailable)?;

        let listed: BTreeSet<_> = topics.groups().map(|group| host.current_id(group)).collect();
        // A group that was recovered meanwhile is listed under its successor's id.
        placements.retain(|placement| {
            placement.kind == partition::KIND
                && !listed.contains(&placement.group)
                && host.current_id(placement.group) == placement.group
        });
        let garbage = stream::iter(placements).map(Ok);
        garbage
            .try_for_each_concurrent(CHANGES_MAX, |placement| host.retire(placement.group))
            .await?;

        let missing: Vec<_> =
            topics.groups().filter(|group| host.placement(*group).is_none()).collect();
        let missing = stream::iter(missing).map(Ok);
        missing
            .try_for_each_concurrent(CHANGES_MAX, |group| self.create_partition(&topics, group))
            .await?;

        // A drained broker may be about to leave.
        if !self.has_draining_broker() {
            host.rebalance().await?;
        }
        Ok(())
    }

    /// Gives new epochs to the partitions that were restored or recovered, or predate the level.
    async fn begin_epochs(&self, topics: &Topics) -> Result<(), Refusal> {
        let due: BTreeMap<_, _> = topics
            .groups()
            .filter_map(|group| Some((group, Timeline::current(self.host(), group)?)))
            .filter(|(group, timeline)| topics.epochs().is_due(*group, *timeline))
            .collect();
        if !due.is_empty() && self.host().level() >= EPOCHS_LEVEL {
            self.execute(Action::BeginEpochs(due)).await?;
        }
        Ok(())
    }

    async fn create_partition(&self, topics: &Topics, group: GroupId) -> Result<(), GroupError> {
        let owner = topics.iter().find_map(|(name, topic)| {
            Some((name, topic.partitions.iter().position(|listed| *listed == group)?))
        });
        let (topic, index) = owner.expect("the group was taken from these topics");

        match self.host().create(group, partition::KIND).await {
            Ok(()) => tracing::info!(topic, index, "created {group} for a partition"),
            // The topic was deleted during the backup that this cluster was restored from.
            Err(GroupError::Retired(_)) => {
                self.change(topic, Change::Replace(group), false).await.map_err(unavailable)?;
                tracing::warn!(
                    topic,
                    index,
                    "{group} is retired, so its partition starts again without records"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
