//! Changes of the hosts, and their effect on the groups.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_env::fs;

use super::groups::all_moved_to;
use super::support::groups::{add, create, group, kinds, settled, total};
use super::*;
use crate::low_level::node::control::reconfigure;
use crate::service::{HostService, Kinds, Opener};

/// Changes group 0 on whichever host leads it, and waits until the first one knows the result.
async fn change_hosts(hosts: &[HostService], change: Change) {
    let before = hosts[0].hosts().unwrap().epoch();
    let attempt = async || {
        for host in hosts.iter().filter(|host| host.hosts().unwrap().epoch() == before) {
            let (_, catalog) = &host.host().unwrap().started()[0];
            drop(reconfigure(catalog, change.clone()).await);
        }
        (hosts[0].hosts()?.epoch() > before).then_some(())
    };
    eventually("the change", attempt).await;
}

async fn remove(host: &HostService, id: ReplicaId) {
    let attempt = async || {
        drop(host.remove_host(id).await);
        (!host.hosts()?.contains(id)).then_some(())
    };
    eventually("the removal", attempt).await;
}

/// Starts five hosts. Group 1 runs on the first three, and its sum is 11.
async fn five_hosts(site: &Site) -> [HostService; 5] {
    let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
    create(&a, [1], "sum").await;
    add(&a, 1, 10).await;

    let [d] = site.ready_hosts([3]).await;
    let [spare] = site.ready_hosts([4]).await;
    eventually("five voters", async || (a.hosts()?.voters().len() == 5).then_some(())).await;
    [a, b, c, d, spare]
}

#[test]
#[ignore = "slow"]
fn host_without_its_volume_is_not_replaced_while_a_group_lacks_a_live_quorum() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c, _d, _spare] = five_hosts(&site).await;
        b.shutdown().await.unwrap();
        c.shutdown().await.unwrap();
        let is_noticed = || a.gossip().iter().filter(|host| !host.is_reachable).count() == 2;
        eventually("two hosts to be down", async || is_noticed().then_some(())).await;

        let volume = site.dir(1).with_extension("volume");
        fs::rename(site.dir(1), &volume).unwrap();
        let empty = site.host(1).await;
        let waits =
            async || empty.health().to_string().contains("group 1 would lose").then_some(());
        eventually("the refusal to replace it", waits).await;
        empty.shutdown().await.unwrap();

        fs::remove_dir_all(site.dir(1)).unwrap();
        fs::rename(volume, site.dir(1)).unwrap();
        let [b] = site.ready_hosts([1]).await;
        assert_eq!(add(&b, 1, 1).await, 12);
    });
}

#[test]
fn failed_replica_on_a_running_host_does_not_count_toward_a_quorum() {
    simulate(async {
        let site = Site::new().await;
        let without_kinds = Opener::new(site.settings(2)).host().await.unwrap();
        let [a, b] = site.ready_hosts([0, 1]).await;
        timeout(PATIENCE, without_kinds.ready()).await.unwrap().unwrap();
        create(&a, [1], "sum").await;

        let attempt = async || {
            Some(a.remove_host(b.id()?).await.unwrap_err()).filter(|error| !error.is_retryable())
        };
        let refusal = eventually("the refusal", attempt).await.to_string();
        assert!(refusal.contains("group 1 would lose their quorum"), "{refusal}");

        remove(&a, without_kinds.id().unwrap()).await;
        assert_eq!(add(&a, 1, 1).await, 2);
    });
}

#[test]
fn observer_host_keeps_its_replicas_while_it_awaits_promotion() {
    simulate(async {
        let site = Site::new().await;
        let hosts = site.ready_hosts([0, 1, 2]).await;
        create(&hosts[0], [1], "sum").await;
        let membership = hosts[0].hosts().unwrap();
        let (observers, voters): (Vec<_>, Vec<_>) =
            membership.members().cloned().partition(|host| Some(host.id) == hosts[2].id());
        let observer = observers[0].clone();

        // While it is down, its promotion stays pending.
        hosts[2].shutdown().await.unwrap();
        let rule = membership.quorums().rule().clone();
        change_hosts(&hosts[..2], Change::Set { voters, observers, rule }).await;
        change_hosts(&hosts[..2], Change::AddVoter(observer)).await;
        let (_, catalog) = &hosts[0].host().unwrap().started()[0];
        let is_settled = || catalog.published(|published| published.memberships.len() == 1);
        eventually("the change to take effect", async || is_settled().then_some(())).await;

        // This reports the hosts to the catalog, unless the leader has done so.
        settled(async || hosts[0].rebalance().await).await.unwrap();
        assert_eq!(hosts[0].placement(group(1)).unwrap().target.len(), 3);

        let [promoted] = site.ready_hosts([2]).await;
        all_moved_to(&promoted, &[1, 2, 3]).await;
        assert_eq!(add(&promoted, 1, 1).await, 2);
    });
}

#[test]
#[ignore = "slow"]
fn replica_of_a_removed_host_is_rebuilt_on_a_host_that_is_up() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c, d, spare] = five_hosts(&site).await;
        let ids = [&a, &b, &c, &d, &spare].map(|host| host.id().unwrap());

        d.shutdown().await.unwrap();
        settled(async || a.move_replica(group(1), ids[2], ids[3]).await).await.unwrap();
        remove(&a, ids[2]).await;

        all_moved_to(&a, &[ids[0], ids[1], ids[4]].map(ReplicaId::number)).await;
        assert_eq!(total(&spare, 1).await, 11);
    });
}

#[test]
#[ignore = "slow"]
fn lost_destination_of_a_move_is_replaced_as_its_refusal_says() {
    simulate(async {
        let site = Site::new().await;
        let start = async |host, kinds| {
            let mut settings = site.listing(host, &[0]);
            settings.group_replicas = 2;
            settings.observer = host != 0;
            Opener::new(settings).kinds(kinds).host().await.unwrap()
        };
        let a = start(0, kinds()).await;
        timeout(PATIENCE, a.ready()).await.unwrap().unwrap();
        create(&a, [1], "sum").await;
        add(&a, 1, 10).await;

        // This host cannot run the group, so the move to it does not end.
        let destination = start(1, Kinds::new()).await;
        let is_moving = async || (a.placement(group(1))?.target.len() == 2).then_some(());
        eventually("the move", is_moving).await;
        let lost = eventually("its id", async || destination.id()).await;
        destination.shutdown().await.unwrap();
        fs::remove_dir_all(site.dir(1)).unwrap();

        let empty = start(1, kinds()).await;
        let advice = "add a host at a new address, and run `paxosctl decommission --replica 2 DIR`";
        let advises = async || empty.health().to_string().contains(advice).then_some(());
        eventually("the advice", advises).await;

        let spare = start(2, kinds()).await;
        timeout(PATIENCE, spare.ready()).await.unwrap().unwrap();
        let decommission = async || {
            drop(a.decommission(&[lost]).await);
            (!a.hosts()?.contains(lost)).then_some(())
        };
        eventually("the decommission", decommission).await;

        timeout(PATIENCE, empty.ready()).await.unwrap().unwrap();
        assert_eq!(total(&spare, 1).await, 11);
    });
}

#[test]
fn single_replica_is_not_placed_on_a_host_whose_removal_has_been_checked() {
    simulate(async {
        let site = Site::new().await;
        let mut settings = site.settings(0);
        settings.group_replicas = 1;
        let a = Opener::new(settings).kinds(kinds()).host().await.unwrap();
        let [b, c] = site.ready_hosts([1, 2]).await;
        timeout(PATIENCE, a.ready()).await.unwrap().unwrap();

        // The removal is checked on another host, and has yet to be proposed.
        let departing = c.id().unwrap();
        let hosts = b.hosts().unwrap();
        let next = hosts.changed(Change::Remove(departing)).unwrap();
        let is_linked = |host: &HostService| host.gossip().iter().all(|peer| peer.is_reachable);
        eventually("the links", async || (is_linked(&a) && is_linked(&b)).then_some(())).await;
        settled(async || b.groups().await?.check_removal(&hosts, &next).await).await.unwrap();

        create(&a, 1..=3, "sum").await;
        let targets: Vec<_> = a.placements().into_iter().flat_map(|group| group.target).collect();
        assert!(targets.len() == 3 && !targets.contains(&departing), "{targets:?}");

        let refusal = a.move_replica(group(1), targets[0], departing).await.unwrap_err();
        assert!(
            refusal.is_retryable() && refusal.to_string().contains("being removed"),
            "{refusal}"
        );
    });
}
