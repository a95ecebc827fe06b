//! `HostService` and the low-level `Host`.

use paxos::app::Replicated;
use paxos::low_level::host::{Host, HostError, HostOptions};
use paxos::storage::MemoryStorage;
use paxos::{
    Bytes, Cbor, ClusterId, Format, GroupError, GroupId, HostService, Membership, MemoryNetwork,
    ReplicaId, StopReason,
};

use crate::bank::{Bank, deposit};
use crate::site::{PATIENCE, Site, retry, wait_until};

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

#[tokio::test]
async fn hosts_create_move_and_retire_groups_and_call_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = Site::new(dir.path(), 3).hosts().await;
    let group = GroupId::new(7);

    let from = create(&hosts, group).await[0];
    let source = host(&hosts, from);
    let bank = retry(async || source.app::<Bank>(group).await).await;
    assert_eq!(bank.execute(deposit("a", 5)).await, Ok(5));

    let to = move_away(&hosts, group, from).await;
    let target = host(&hosts, to);
    let bank = retry(async || target.app::<Bank>(group).await).await;
    assert_eq!(bank.read(Bank::total).await, Ok(5));
    assert!(matches!(source.app::<Bank>(group).await, Err(GroupError::NotHere { .. })));

    retry(async || source.retire(group).await).await;
    assert_eq!(source.create(group, "bank").await, Err(GroupError::Retired(group)));

    target.serve_calls(|_from, request| Box::pin(async move { request.slice(1..) }));
    assert_eq!(retry(async || source.call(to, "ping".into(), PATIENCE).await).await, "ing");

    target.publish_load(Bytes::from("busy"));
    let has_heard = || source.gossip().iter().any(|peer| peer.id == to && peer.load == "busy");
    wait_until("gossip", has_heard).await;

    for host in &hosts {
        host.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_low_level_host_runs_and_retires_a_group() {
    let replica = ReplicaId::new(1);
    let membership = Membership::voters_only([replica]).unwrap();
    let format = Format {
        cluster: ClusterId::new(7),
        group: GroupId::default(),
        replica,
        membership: membership.clone(),
    };
    let network = MemoryNetwork::new();
    let builder = Host::builder()
        .storage(MemoryStorage::formatted(format))
        .transport(network.transport(replica))
        .options(HostOptions::default());
    let host = builder.open().await.unwrap();

    let group = GroupId::new(3);
    host.create(group, membership.clone()).await.unwrap();
    let node = host.group(group).codec(Cbor).start(Replicated::new(Bank::default())).await.unwrap();
    let reply = node.client().with_timeout(PATIENCE).execute(deposit("a", 2)).await.unwrap();
    assert_eq!(reply.into_inner(), 2);

    host.retire(group).await.unwrap();
    assert!(matches!(host.create(group, membership).await, Err(HostError::Retired(_))));
    assert!(matches!(host.shutdown().await, StopReason::Shutdown));
}
