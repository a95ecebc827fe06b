//! Proposes the expiry of records and producers, for the partitions that this broker leads.
//!
//! The check reads only memory, so an idle group stays quiescent until it has something to delete.

use std::time::SystemTime;

use paxos::HostService;
use paxos::types::cluster::GroupId;

use super::command::Command;
use super::expiry::Expiry;
use super::machine::Partition;
use super::{LogConfig, Partitions};

impl Partitions {
    pub(super) async fn expire_if_due(
        &self,
        host: &HostService,
        group: GroupId,
        config: LogConfig,
    ) {
        let Some(replica) = self.leader(host, group).await else { return };

        let is_due = |expiry: &Expiry, clock_min| {
            let view = replica.view.borrow();
            view.timelines.is_new(replica.timeline) || view.is_due(expiry, clock_min)
        };

        let own_clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let mut expiry = Expiry {
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            producer_ms: self.options.producer_expiry.as_millis().try_into().ok(),
            wall_clock: own_clock,
        };
        if !is_due(&expiry, own_clock) {
            return;
        }

        // Check again by the voters' median clock, in case this broker's is wrong.
        let Ok(node) = host.node::<Partition>(group).await else { return };
        let skew_millis = node.status().clock.skew_millis;
        drop(node);
        expiry.wall_clock = own_clock.saturating_add_signed(skew_millis.saturating_neg());
        if !is_due(&expiry, own_clock.min(expiry.wall_clock)) {
            return;
        }

        // The next round tries again, here or at the next leader.
        tokio::select! {
            () = replica.deposed() => {}
            _ = replica.execute(Command::Expire(replica.timeline, expiry)) => {}
        }
    }
}
