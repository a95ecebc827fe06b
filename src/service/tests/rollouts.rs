//! Rollouts that wait only for readiness: new machines, and new addresses.

use futures::future::join_all;

use super::support::groups::{add, create, kinds, total};
use super::*;
use crate::service::Opener;
use crate::types::cluster::standby::is_standby;

fn self_managed(settings: Settings) -> Settings {
    Settings { voters_max: 3, remove_after: Some(Duration::from_secs(8)), ..settings }
}

#[test]
#[ignore = "slow"]
fn machines_are_replaced_at_new_addresses_without_an_operator() {
    simulate(async {
        let site = Site::new().await;
        let old = join_all((0..3).map(|node| start_ready(self_managed(site.settings(node))))).await;
        say(&old[0], "first").await;

        // The first new machine comes before the old one goes, and the second after.
        let fourth = start_ready(self_managed(site.settings(3))).await;
        assert!(is_standby(&fourth.membership().unwrap().observers()[0]));
        old[0].shutdown().await.unwrap();
        has_voters(&fourth, &[2, 3, 4]).await;

        old[1].shutdown().await.unwrap();
        let fifth = start_ready(self_managed(site.settings(4))).await;
        drop(old);
        assert_eq!(say(&fifth, "first").await, 2);
    });
}

#[test]
fn hosts_are_replaced_at_new_addresses_without_losing_a_group() {
    simulate(async {
        let site = Site::new().await;
        let start = async |host| {
            let host =
                Opener::new(self_managed(site.settings(host))).kinds(kinds()).host().await.unwrap();
            let outcome = timeout(PATIENCE, host.ready()).await;
            outcome.unwrap_or_else(|_| panic!("not ready: {}", host.health())).unwrap();
            host
        };
        let old = join_all((0..3).map(&start)).await;
        create(&old[0], [1], "sum").await;
        let expected = add(&old[0], 1, 10).await;

        old[0].shutdown().await.unwrap();
        let new = start(3).await;
        old[1].shutdown().await.unwrap();
        assert_eq!(total(&new, 1).await, expected);
    });
}

#[test]
fn observer_is_ready_without_a_vote_and_never_founds() {
    simulate(async {
        let site = Site::new().await;
        let observer = |node| Settings { observer: true, ..site.listing(node, &[0]) };
        let alone = start(observer(0)).await;
        waits_because(&alone, "may not found a cluster").await;
        alone.shutdown().await.unwrap();

        let voter = start_ready(site.listing(0, &[0])).await;
        let observer = start_ready(observer(1)).await;
        assert!(!is_standby(&observer.membership().unwrap().observers()[0]));
        drop(observer);
        assert_eq!(say(&voter, "first").await, 1);
    });
}

/// **J13** A member is ready only once its address in the membership leads to it. The leader records
/// a new address after another member has reached the node there.
#[test]
#[ignore = "slow"]
fn j13_nodes_move_one_by_one_and_all_at_once() {
    simulate(async {
        let site = Site::new().await;
        let mut nodes = site.founded().await;
        let new = Site::free_addresses();

        nodes[0].shutdown().await.unwrap();
        nodes[0] = start(site.settings(0).listen(&new[0])).await;
        reports(&nodes[0], "the cluster knows this node as").await;
        nodes[0].shutdown().await.unwrap();
        nodes[0] = start(site.settings(0).advertise(&site.addresses[1])).await;
        reports(&nodes[0], "another node answers there").await;

        for (at, node) in nodes.iter_mut().enumerate() {
            node.shutdown().await.unwrap();
            *node = start_ready(site.settings(at).listen(&new[at]).advertise(&new[at])).await;
        }
        assert_eq!(say(&nodes[0], "first").await, 2);

        // Each node takes the next one's address, as restarted containers may.
        join_all(nodes.iter().map(|node| node.shutdown())).await;
        let shifted = (0..3).map(|at| {
            let settings = site.settings(at).listen(&new[at + 1]);
            start_ready(Settings { peers: new[1..4].to_vec(), ..settings })
        });
        for (node, address) in join_all(shifted).await.iter().zip(&new[1..]) {
            let membership = node.membership().unwrap();
            let own = membership.members().find(|member| Some(member.id) == node.id()).unwrap();
            assert_eq!(own.addresses[0], *address);
        }
    });
}
