//! Gives a shard its span again after a forced recovery has replaced it with an empty group.

use core::time::Duration;
use std::collections::BTreeSet;

use paxos::sharding::placement::MapCommand;
use paxos::types::cluster::GroupId;
use tokio::time::sleep;

use super::Hosted;
use crate::environment::{Environment as _, Failure};
use crate::shard::{Command, Refusal, Reply, Step};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Hosted {
    /// Checks each successor that this host leads, until it is dropped.
    pub(super) async fn adopt_recovered_shards(self) {
        let mut checked = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let map = self.store.map();
            for (group, _) in map.shards() {
                let successor = self.service().current_id(group);
                let is_due = successor != group
                    && !checked.contains(&successor)
                    && self.store.environment().leads(group)
                    && map.plans().all(|plan| plan.target != group);

                if is_due && self.offer_span(group).await.is_ok_and(|had_one| had_one) {
                    checked.insert(successor);
                }
            }
        }
    }

    /// Returns whether the shard had a span already.
    async fn offer_span(&self, group: GroupId) -> Result<bool, Failure> {
        let network = self.store.environment();
        let copy = network.random();
        let begun = network.execute(group, Command::Handover(Step::Begin(copy))).await?;
        if matches!(begun, Reply::Refused(Refusal::Adopted)) {
            return Ok(true);
        }

        // The map ignores this command, and the copy that it returns is current.
        let map = network.map(Some(MapCommand::Initialize(Vec::new()))).await?;
        let now = network.checked_now().map_err(Failure::rejected)?;
        if let Some((_, span)) = map.shards().find(|(shard, _)| *shard == group) {
            tracing::warn!("{group} was recovered without a survivor, and has lost its keys");
            network.execute(group, Command::Handover(Step::Adopt(copy, span, now.latest))).await?;
        }
        Ok(false)
    }
}
