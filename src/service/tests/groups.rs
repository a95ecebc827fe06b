//! Hosts of many groups.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_env::fs;

use super::support::groups::{Counter, add, create, group, kinds, settled, sum_of, total};
use super::*;
use crate::app::Replicated;
use crate::service::groups::Command;
use crate::service::{GroupError, HostService, Opener, OperationError};

/// Waits until the host's log holds exactly group 0 and these.
async fn stores(host: &HostService, numbers: impl IntoIterator<Item = u64>) {
    let expected: Vec<_> = [0].into_iter().chain(numbers).map(group).collect();
    let look = async || (host.host()?.groups() == expected).then_some(());
    eventually(&format!("{host:?} to store {expected:?}"), look).await;
}

/// Waits until the host's catalog shows all groups at rest, on none but these hosts.
pub(super) async fn all_moved_to(host: &HostService, voters: &[u16]) {
    let is_done = |placement: &crate::service::Placement| {
        let is_listed = |id: &ReplicaId| voters.contains(&id.number());
        !placement.is_moving
            && placement.voters.len() == 3
            && placement.voters.iter().all(is_listed)
    };
    eventually("the moves", async || host.placements().iter().all(is_done).then_some(())).await;
}

#[test]
fn groups_are_created_and_retired_from_any_host_and_survive_restarts() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
        futures::join!(
            create(&a, 1..=4, "sum"),
            create(&b, 1..=4, "sum"),
            create(&c, [5], "words")
        );
        for number in 1..=4 {
            assert_eq!(add(&c, number, 10).await, number + 10);
        }
        let refusal = |outcome: Result<(), GroupError>| outcome.unwrap_err().to_string();
        assert!(
            refusal(a.create(group(5), "sum").await).contains("exists with the kind \"words\"")
        );
        assert!(refusal(a.create(group(6), "sun").await).contains("\"sun\" is not registered"));
        assert!(
            refusal(a.app::<Counter>(group(5)).await.map(drop)).contains("has the kind \"words\"")
        );
        assert_eq!(a.app::<Counter>(group(6)).await.unwrap_err(), GroupError::Unknown(group(6)));

        // One host misses a creation and a retirement, and learns of them from a snapshot.
        c.shutdown().await.unwrap();
        let retired = sum_of(&b, 2).await;
        for host in [&a, &b] {
            settled(async || host.retire(group(2)).await).await.unwrap();
        }
        create(&b, [6], "sum").await;
        create(&b, [7], "broken").await;
        assert_eq!(add(&a, 6, 1).await, 7);
        stores(&b, [1, 3, 4, 5, 6, 7]).await;
        assert!(retired.execute(1).await.is_err());
        let (_, catalog) = &a.host().unwrap().started()[0];
        crate::low_level::node::control::make_snapshot(catalog).await.unwrap();
        crate::low_level::node::control::trim(catalog, None).await.unwrap();
        a.shutdown().await.unwrap();
        b.shutdown().await.unwrap();

        // The second host replays the catalog's log, with the creation of the retired group.
        for host in &site.ready_hosts([0, 1, 2]).await {
            stores(host, [1, 3, 4, 5, 6, 7]).await;
            assert_eq!((total(host, 4).await, total(host, 6).await), (14, 7));
            assert_eq!(host.create(group(2), "sum").await, Err(GroupError::Retired(group(2))));
            assert_eq!(
                host.app::<Counter>(group(2)).await.unwrap_err(),
                GroupError::Retired(group(2))
            );
            assert!(
                refusal(host.app::<Counter>(group(7)).await.map(drop)).contains("no state today")
            );
            host.node::<Replicated<Words>>(group(5)).await.unwrap();
        }
    });
}

#[test]
#[ignore = "slow"]
fn wiped_host_is_replaced_in_every_group_under_load() {
    simulate(async {
        const GROUPS: u64 = 8;
        let site = Site::new().await;
        let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
        create(&a, 1..=GROUPS, "sum").await;

        let is_done = Arc::new(AtomicBool::new(false));
        // Returns the least and the most that the group's sum can be.
        let write = async |number| {
            let sum = sum_of(&a, number).await;
            let mut least = number;
            let mut most = number;
            while !is_done.load(Ordering::Relaxed) {
                match sum.execute(1).await {
                    Ok(reply) => {
                        assert!((least + 1..=most + 1).contains(&reply), "{reply} after {least}");
                        least = reply;
                        most += 1;
                    }
                    Err(error) => most += u64::from(!error.is_retryable()),
                }
                sleep(Duration::from_millis(100)).await;
            }
            (least, most)
        };

        let replace = async {
            eventually("a write", async || (total(&c, GROUPS).await > GROUPS).then_some(())).await;
            let host = c.host().unwrap().clone();
            drop(c);
            host.stopped().await;
            fs::remove_dir_all(site.dir(2)).unwrap();
            let [d] = site.ready_hosts([2]).await;
            all_moved_to(&d, &[1, 2, 4]).await;
            is_done.store(true, Ordering::Relaxed);
            d
        };

        let (written, d) = futures::join!(join_all((1..=GROUPS).map(write)), replace);
        // Every quorum now needs the new host.
        b.shutdown().await.unwrap();

        for ((least, most), number) in written.into_iter().zip(1..) {
            let found = total(&d, number).await;
            assert!(least > number && (least..=most).contains(&found), "{least}, {found}, {most}");
            add(&d, number, 1).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn fourth_host_gets_new_groups_and_those_of_a_removed_host() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
        create(&a, 1..=3, "sum").await;
        for number in 1..=3 {
            add(&a, number, 10).await;
        }
        let [d] = site.ready_hosts([3]).await;
        let ids = [&a, &b, &c, &d].map(|host| host.id().unwrap());
        let elsewhere = GroupError::NotHere { group: group(1), hosts: ids[..3].to_vec() };
        assert_eq!(d.app::<Counter>(group(1)).await.unwrap_err(), elsewhere);
        create(&d, [4], "sum").await;
        assert_eq!(add(&d, 4, 10).await, 14);

        // A host that is down while its replica moves away learns of that from the catalog.
        b.shutdown().await.unwrap();
        settled(async || a.move_replica(group(1), ids[1], ids[3]).await).await.unwrap();
        all_moved_to(&a, &[1, 2, 3, 4]).await;
        let refused = a.remove_host(ids[2]).await.unwrap_err();
        assert!(
            matches!(&refused, OperationError::Refused(reason) if reason.contains("lose their quorum")),
            "{refused}"
        );
        let [b] = site.ready_hosts([1]).await;
        let has_fourth = a.placement(group(4)).unwrap().voters.contains(&ids[1]);
        stores(&b, 2..=3 + u64::from(has_fourth)).await;

        // Group 1 is left with the first and the fourth host.
        let shrink = Command::Move { group: group(1), from: Some(ids[2]), to: None };
        settled(async || a.groups().await?.execute(shrink.clone()).await).await.unwrap();
        eventually("the move", async || (!a.placement(group(1))?.is_moving).then_some(())).await;
        c.shutdown().await.unwrap();
        eventually("the removal", async || {
            drop(a.remove_host(ids[2]).await);
            (!a.hosts()?.contains(ids[2])).then_some(())
        })
        .await;
        let voters = |number| d.placement(group(number)).unwrap().voters;
        let is_moved = || {
            voters(1) == [ids[0], ids[3]] && (2..=4).all(|n| voters(n) == [ids[0], ids[1], ids[3]])
        };
        eventually("the moves", async || is_moved().then_some(())).await;
        // The fourth host replays a catalog in which its replicas were not listed at first.
        d.shutdown().await.unwrap();
        // Group 1 needs its directory, so an empty one does not replace it.
        let saved = site.dir(3).with_extension("saved");
        fs::rename(site.dir(3), &saved).unwrap();
        let empty = site.host(3).await;
        let waits =
            async || empty.health().to_string().contains("group 1 would lose").then_some(());
        eventually("the refusal to replace it", waits).await;
        empty.shutdown().await.unwrap();
        fs::remove_dir_all(site.dir(3)).unwrap();
        fs::rename(saved, site.dir(3)).unwrap();
        let [d] = site.ready_hosts([3]).await;
        for number in 1..=4 {
            assert_eq!(add(&d, number, 1).await, number + 11);
        }
    });
}

#[test]
fn nodes_and_hosts_refuse_each_others_directories_and_clusters() {
    simulate(async {
        let site = Site::new().await;
        let alone = |place: usize| {
            let mut settings = site.settings(place);
            settings.peers = vec![site.addresses[place].clone()];
            settings
        };
        let node = open(alone(0), Words::default()).await.unwrap();
        let host = Opener::new(alone(1)).kinds(kinds()).host().await.unwrap();
        ready(&node).await;
        timeout(PATIENCE, host.ready()).await.unwrap().unwrap();

        let mut joining = alone(2);
        joining.peers = vec![site.addresses[1].clone()];

        let stranger = open(joining, Words::default()).await.unwrap();
        waits_because(&stranger, "which has no main group").await;
        node.shutdown().await.unwrap();
        host.shutdown().await.unwrap();

        let error = Opener::new(alone(0)).kinds(kinds()).host().await.unwrap_err().to_string();
        assert!(error.contains("holds a main group; start it with `paxos::open`"), "{error}");
        let error = open(alone(1), Words::default()).await.unwrap_err().to_string();
        assert!(error.contains("start it with `paxos::Opener::host`"), "{error}");
    });
}

#[test]
fn rebalancing_gives_a_new_host_its_share() {
    simulate(async {
        let site = Site::new().await;
        let [a, _b, _c] = site.ready_hosts([0, 1, 2]).await;
        create(&a, 1..=8, "sum").await;
        assert_eq!(a.rebalance().await, Ok(0));

        let settings = site.settings(3).advertise(&site.addresses[3]);
        let d = Opener::new(settings).kinds(kinds()).host().await.unwrap();
        let mut moves = 0;
        let step = async || {
            moves += a.rebalance().await.unwrap_or_default();
            let placements = a.placements();
            let new = d.id()?;
            assert!(placements.iter().filter(|group| group.is_moving).count() <= 4);
            (placements.iter().filter(|group| group.voters.contains(&new)).count() == 6)
                .then_some(())
        };

        eventually("the fourth host's share", step).await;
        all_moved_to(&a, &[1, 2, 3, 4]).await;
        assert!((1..=6).contains(&moves), "{moves} moves");
        assert_eq!(a.rebalance().await, Ok(0));
    });
}
