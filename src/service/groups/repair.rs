//! Records which hosts are dead, and starts the moves that repair groups. Group 0's leader does both.
//!
//! The catalog does not know which hosts are up, so the leader plans, and proposes ordinary moves.

use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use tokio::time::sleep;

use crate::base::problem::Problem;
use crate::service::groups::error::numbers;
use crate::service::groups::moves::leads;
use crate::service::groups::{Command, GroupError, Groups, RosterChange};
use crate::service::protocol::presence::Presence;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a group that lacks a voter waits for a destination that is down.
const REDIRECT_AFTER: Duration = Duration::from_secs(3);
/// The most groups that are redirected in one interval.
const REDIRECTS_MAX: usize = 256;
const PAUSED: &str = "repair_paused";

impl Groups {
    /// Keeps this host registered, and repairs groups while it leads group 0. Runs until it is
    /// cancelled.
    pub(super) async fn keep_repairing(self: &Arc<Self>) {
        let mut presence = Presence::default();
        loop {
            sleep(CHECK_INTERVAL).await;

            let outcome = if leads(&self.hosts) {
                self.repair(&mut presence).await
            } else {
                presence = Presence::default();
                self.hosts.problems().clear(PAUSED);
                self.register().await
            };
            if let Err(error) = outcome {
                tracing::debug!(%error, "cannot update the catalog yet");
            }
        }
    }

    async fn repair(self: &Arc<Self>, presence: &mut Presence) -> Result<(), GroupError> {
        self.report_hosts().await?;

        let membership = self.hosts.membership();
        let unreachable = self.unreachable_hosts();
        let members = membership.members().map(|host| host.id);
        let up: Vec<_> = members.filter(|host| !unreachable.contains(host)).collect();
        // Counting intervals keeps a pause of this process from passing for a host's absence.
        presence.observe(&membership, &up, CHECK_INTERVAL);

        if self.catalog().is_elastic() {
            let overdue = self.settings.dead_after.map(|time| presence.down_for(time));
            self.record_deaths(&overdue.unwrap_or_default(), &unreachable).await?;
        }
        self.start_repairs(&presence.down_for(REDIRECT_AFTER), &unreachable).await
    }

    /// `overdue` holds the hosts that have been unreachable for `host.dead_after`.
    async fn record_deaths(
        self: &Arc<Self>,
        overdue: &[ReplicaId],
        unreachable: &[ReplicaId],
    ) -> Result<(), GroupError> {
        let dead = self.catalog().roster().dead.clone();
        for &host in dead.iter().filter(|host| !unreachable.contains(host)) {
            self.execute(Command::Roster(RosterChange::Dead { host, is_dead: false })).await?;
            tracing::info!("{host} no longer counts as dead");
        }

        if !overdue.is_empty() && self.catalog().is_repair_paused(unreachable) {
            let cause = format!(
                "over a third of the hosts are down ({}), so their replicas are not rebuilt",
                numbers(unreachable)
            );
            let remedy = "start them, or run `paxosctl decommission` for those that are gone";
            self.hosts.problems().report(Problem::warning(PAUSED, cause, remedy));
            return Ok(());
        }
        self.hosts.problems().clear(PAUSED);

        for &host in overdue.iter().filter(|host| !dead.contains(host)) {
            self.execute(Command::Roster(RosterChange::Dead { host, is_dead: true })).await?;
            tracing::warn!("{host} has been down for `host.dead_after`, and counts as dead");
        }
        Ok(())
    }

    async fn start_repairs(
        self: &Arc<Self>,
        down: &[ReplicaId],
        unreachable: &[ReplicaId],
    ) -> Result<(), GroupError> {
        let plan = || {
            let catalog = self.catalog();
            let redirects = catalog.plan_redirects(down, unreachable, REDIRECTS_MAX);
            if redirects.is_empty() { catalog.plan_repairs(unreachable) } else { redirects }
        };
        // The read barrier would wake group 0.
        if plan().is_empty() {
            return Ok(());
        }
        self.refresh().await?;

        let moves = plan().into_iter().map(|(group, from, to)| {
            tracing::info!("{group} gets a replica on {to} in place of {from}");
            self.execute(Command::Move { group, from: Some(from), to: Some(to) })
        });
        join_all(moves).await.into_iter().collect()
    }
}
