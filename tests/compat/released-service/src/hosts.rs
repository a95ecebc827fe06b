//! Creates and moves groups.

use paxos::{GroupId, HostService, ReplicaId};

use crate::site::{retry, wait_until};

pub fn host(hosts: &[HostService], id: ReplicaId) -> &HostService {
    hosts.iter().find(|host| host.id() == Some(id)).unwrap()
}

/// Creates a group, and returns its voters.
pub async fn create(hosts: &[HostService], group: GroupId) -> Vec<ReplicaId> {
    retry(async || hosts[0].create(group, "bank").await).await;
    retry(async || hosts[0].placement(group).ok_or("no placement")).await.voters
}

/// Moves a replica to the host that has none, and returns that host's id.
pub async fn move_away(hosts: &[HostService], group: GroupId, from: ReplicaId) -> ReplicaId {
    let voters = hosts[0].placement(group).unwrap().voters;
    let to = hosts.iter().filter_map(HostService::id).find(|id| !voters.contains(id)).unwrap();
    retry(async || hosts[0].move_replica(group, from, to).await).await;

    let has_moved = |host: &HostService| {
        let placement = host.placement(group);
        placement.is_some_and(|placement| !placement.is_moving && placement.voters.contains(&to))
    };
    wait_until("the move", || hosts.iter().all(has_moved)).await;
    let source = host(hosts, from).host().unwrap();
    wait_until("the deletion", || !source.groups().contains(&group)).await;
    to
}
