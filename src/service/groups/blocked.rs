//! Finds the groups that cannot get a new replica, because every copy of their state is damaged.
//! Neither a restore nor a starting host waits for those.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use paxos_core::ids::{GroupId, ReplicaId};

use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::service::groups::damage::is_beyond_repair;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

impl Groups {
    /// Returns the groups whose state on this host is damaged, as a whole or in a part that no peer has.
    pub(crate) fn groups_with_damage(&self) -> BTreeSet<GroupId> {
        let mut groups = self.damaged_groups();
        for (identity, access) in self.host.nodes() {
            groups.extend(is_beyond_repair(&access).then_some(identity.group));
        }
        groups
    }

    pub(crate) fn answer_damage(&self) -> Bytes {
        self.groups_with_damage().iter().flat_map(|group| group.number().to_le_bytes()).collect()
    }

    /// Returns those of `groups` whose other voters all report damage. Silence is no such report.
    pub(super) async fn blocked_among(&self, groups: &[GroupId]) -> Vec<GroupId> {
        let own = self.host.id();
        let other_voters = |group: GroupId| {
            let placement = self.catalog().entry(group).ok()?.placement(group);
            let hosts: Vec<_> = placement.voters.into_iter().filter(|host| *host != own).collect();
            (!hosts.is_empty()).then_some((group, hosts))
        };
        let sources: Vec<_> = groups.iter().copied().filter_map(other_voters).collect();

        let hosts: BTreeSet<_> = sources.iter().flat_map(|(_, hosts)| hosts).copied().collect();
        let reports = join_all(hosts.iter().map(|host| self.damage_on(*host))).await;
        let reports: BTreeMap<_, _> = hosts.into_iter().zip(reports).collect();

        let is_blocked = |(group, hosts): &(GroupId, Vec<ReplicaId>)| {
            hosts.iter().all(|host| reports[host].contains(group))
        };
        sources.into_iter().filter(is_blocked).map(|(group, _)| group).collect()
    }

    async fn damage_on(&self, host: ReplicaId) -> BTreeSet<GroupId> {
        let switch = &self.host.resources().switch;
        let reply = calls::call(switch, host, calls::DAMAGE, Bytes::new(), CALL_TIMEOUT).await;
        let reply = reply.unwrap_or_default();
        reply.as_chunks().0.iter().map(|number| GroupId::new(u64::from_le_bytes(*number))).collect()
    }
}
