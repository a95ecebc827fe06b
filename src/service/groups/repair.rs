//! Redirects the repair of a group that waits for a host that is down.
//!
//! The catalog gives a removed host's replicas to the least loaded hosts, and does not know which
//! of them are up.

use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use tokio::time::sleep;

use crate::service::groups::moves::leads;
use crate::service::groups::{Command, GroupError, Groups};

/// A host counts as down if it is unreachable at both ends of this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The most groups that are redirected in one interval.
const REDIRECTS_MAX: usize = 256;

impl Groups {
    /// Redirects repairs while this host leads group 0. Runs until it is cancelled.
    pub(super) async fn keep_repairing(self: &Arc<Self>) {
        loop {
            let earlier = self.unreachable_hosts();
            sleep(CHECK_INTERVAL).await;

            if leads(&self.hosts)
                && let Err(error) = self.redirect_repairs(&earlier).await
            {
                tracing::debug!(%error, "cannot redirect the repair of groups yet");
            }
        }
    }

    /// `earlier` holds the hosts that were unreachable one interval ago.
    async fn redirect_repairs(self: &Arc<Self>, earlier: &[ReplicaId]) -> Result<(), GroupError> {
        self.report_hosts().await?;

        let unreachable = self.unreachable_hosts();
        let down: Vec<_> = earlier.iter().copied().filter(|id| unreachable.contains(id)).collect();
        let plan = || self.catalog().plan_redirects(&down, &unreachable, REDIRECTS_MAX);
        // The read barrier would wake group 0.
        if down.is_empty() || plan().is_empty() {
            return Ok(());
        }
        self.refresh().await?;

        let redirects = plan().into_iter().map(|(group, from, to)| {
            tracing::info!("{from} is down, so {group} gets its missing replica on {to}");
            self.execute(Command::Move { group, from: Some(from), to: Some(to) })
        });
        join_all(redirects).await.into_iter().collect()
    }
}
