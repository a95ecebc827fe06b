//! Keeps the catalog's list of hosts equal to the members of group 0, and records their zones.
//!
//! # Invariants
//!
//! - A report of the hosts names every member of group 0. One that it omitted would lose its
//!   replicas for good.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use tokio::time::{Instant, sleep};

use crate::service::groups::moves::{leads, settled};
use crate::service::groups::{Command, GroupError, Groups, RosterChange};
use crate::types::machine::catalog::LEVEL;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the members of group 0, or `None` if the only news is of hosts that await promotion.
/// Those may never start, and a replacement should be listed at the moment its predecessor goes.
fn hosts_to_report(
    membership: &Membership,
    listed: &BTreeSet<ReplicaId>,
) -> Option<BTreeSet<ReplicaId>> {
    let hosts: BTreeSet<_> = membership.members().map(|host| host.id).collect();
    let is_joining = |id: &ReplicaId| membership.joining().iter().any(|new| new.id == *id);

    let can_wait = hosts != *listed && hosts.symmetric_difference(listed).all(is_joining);
    (!can_wait).then_some(hosts)
}

impl Groups {
    /// Reports each change of the hosts while this one leads group 0. Runs until it is cancelled.
    pub(super) async fn keep_hosts_listed(self: &Arc<Self>) {
        loop {
            while leads(&self.hosts) && self.report_hosts().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            self.hosts.roles_changed().notified().await;
        }
    }

    /// Tells the catalog of the hosts, upgrades it and registers this host, as far as that is due.
    pub(crate) async fn report_hosts(self: &Arc<Self>) -> Result<(), GroupError> {
        if !self.log.is_enabled() {
            return Ok(());
        }

        self.list_hosts().await?;
        if self.hosts.level().library >= LEVEL && !self.catalog().is_elastic() {
            self.execute(Command::Upgrade).await?;
        }
        self.register().await
    }

    /// Records this host's zone in an elastic catalog, unless it is there.
    pub(super) async fn register(self: &Arc<Self>) -> Result<(), GroupError> {
        let host = self.host.id();
        let zone = &self.settings.zone;
        let is_recorded = self.catalog().roster().zones.get(&host) == Some(zone);
        if is_recorded || !self.catalog().is_elastic() {
            return Ok(());
        }
        self.execute(Command::Roster(RosterChange::Register { host, zone: zone.clone() })).await
    }

    /// If this host has a zone, gives the other reachable hosts time to register theirs, so that the
    /// first groups need not move.
    pub(super) async fn wait_for_zones(&self) {
        let is_any_missing = || {
            let unreachable = self.unreachable_hosts();
            let catalog = self.catalog();
            let mut up = catalog.listed_hosts().filter(|host| !unreachable.contains(host));
            catalog.is_elastic() && up.any(|host| !catalog.roster().zones.contains_key(&host))
        };

        let deadline = Instant::now() + self.hosts.request_timeout() / 2;
        while self.settings.zone.is_some() && is_any_missing() && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn list_hosts(self: &Arc<Self>) -> Result<(), GroupError> {
        let listed = self.catalog().hosts_epoch;
        let Some(membership) = settled(&self.hosts).filter(|new| Some(new.epoch()) > listed) else {
            return Ok(());
        };

        let listed_hosts = self.catalog().listed_hosts().collect();
        let Some(hosts) = hosts_to_report(&membership, &listed_hosts) else { return Ok(()) };
        self.execute(Command::Hosts { epoch: membership.epoch(), hosts }).await
    }

    pub(super) fn unreachable_hosts(&self) -> Vec<ReplicaId> {
        self.hosts.published(|published| {
            let status = &published.status;
            let hosts = published.membership.members().map(|host| host.id);
            hosts
                .filter(|id| *id != status.replica && !status.connected_peers.contains(id))
                .collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::membership::{Change, Member};

    use super::*;

    #[test]
    fn report_of_the_hosts_waits_for_a_new_joiner_but_never_omits_a_member() {
        let ids = |last| (1..=last).map(ReplicaId::new).collect::<BTreeSet<_>>();
        let voters = Membership::voters_only(ids(2)).expect("two voters");
        let joined = voters.changed(Change::AddVoter(Member::new(ReplicaId::new(3)))).expect("new");

        assert_eq!(hosts_to_report(&joined, &ids(2)), None);
        for listed in [0, 1, 3, 4] {
            assert_eq!(hosts_to_report(&joined, &ids(listed)), Some(ids(3)), "{listed} listed");
        }
    }
}
