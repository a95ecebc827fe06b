//! A cluster with a main group gains further groups on its directories.

use paxos_core::ids::GroupId;
use paxos_core::value::CommandKind;
use paxos_env::fs;

use super::support::groups::{create, group, kinds, settled, sum_of};
use super::*;
use crate::operations::backup::{self, Backup};
use crate::service::{Opener, restore};
use crate::types::error::{ClientError, Rejection};
use crate::types::request::SessionRequest;

async fn start_with_kinds(settings: Settings) -> AppNode<Words> {
    let node = Opener::new(settings).kinds(kinds()).app(Words::default()).await.unwrap();
    ready(&node).await;
    node
}

/// **G1** A catalog entry is proposed only by a node that has applied the slot that raised the
/// log to library level 1. A node supports that level only if it runs the catalog.
#[test]
fn cluster_grows_in_place_and_rebuilds_a_wiped_node_from_a_snapshot() {
    simulate(async {
        let site = Site::new().await;
        let mut nodes = site.founded().await;
        for index in 0..3 {
            if index > 0 {
                let refusal = async || nodes[0].host().create(group(7), "sum").await.unwrap_err();
                let is_explained =
                    async || refusal().await.to_string().find("once every member runs");
                eventually("the refusal", is_explained).await;
            }
            nodes[index].shutdown().await.unwrap();
            nodes[index] = start_with_kinds(site.settings(index)).await;
        }

        let raised = async || nodes[0].node().unwrap().raise_level(0).await.ok();
        assert_eq!(eventually("the level", raised).await.library, 0, "rollback is still possible");

        create(&nodes[1].host(), [7], "sum").await;
        assert_eq!(sum_of(&nodes[2].host(), 7).await.execute(1).await.unwrap(), 8);
        let other_kind = settled(async || nodes[0].host().create(group(7), "words").await).await;
        assert!(other_kind.unwrap_err().to_string().contains("exists with the kind"));

        for node in &nodes {
            say(node, "second").await;
            node.node().unwrap().snapshot().await.unwrap();
            node.node().unwrap().trim(None).await.unwrap();
        }
        site.wipe(0, &nodes[0]).await;
        nodes[0] = start_with_kinds(site.settings(0)).await;
        assert_eq!(sum_of(&nodes[0].host(), 7).await.execute(1).await.unwrap(), 9);

        nodes[1].shutdown().await.unwrap();
        let error = open(site.settings(1), Words::default()).await.unwrap_err().to_string();
        assert!(error.contains("its cluster has created groups"), "{error}");
        fs::remove_file(site.dir(1).join("replica/has-groups")).unwrap();
        let error = open(site.settings(1), Words::default()).await.unwrap_err().to_string();
        assert!(error.contains("the cluster has created groups"), "{error}");

        nodes[1] = start_with_kinds(site.settings(1)).await;
        assert_eq!(sum_of(&nodes[1].host(), 7).await.execute(1).await.unwrap(), 10);
        let main = nodes[1].host().app::<Words>(GroupId::default()).await.unwrap();
        assert_eq!(main.execute("first".to_owned()).await.unwrap(), 2);

        let metrics = nodes[1].prometheus();
        for name in ["paxos_committed_slot", "paxos_catalog_groups", "paxos_uptime_seconds"] {
            assert_eq!(metrics.matches(&format!("\n{name}{{")).count(), 1, "{name}");
        }
    });
}

/// **G2** Each catalog entry and image names its cluster, and has no effect in any other.
#[test]
fn restored_main_group_does_not_recreate_the_other_groups_empty() {
    simulate(async {
        let site = Site::new().await;
        let node = start_with_kinds(site.listing(0, &[0])).await;
        create(&node.host(), [7], "sum").await;
        node.node().unwrap().snapshot().await.unwrap();
        create(&node.host(), [8], "sum").await;
        say(&node, "first").await;
        node.shutdown().await.unwrap();

        let file = site.scratch.path().join("backup");
        backup::export_stopped(site.dir(0).join("replica/data"), &file).unwrap();
        restore(&Backup::open(&file).unwrap(), &site.dir(1), &site.addresses[1]).unwrap();
        assert!(backup::survey(site.dir(0).join("replica/data")).unwrap().lists_other_groups());
        assert!(!backup::survey(site.dir(1).join("replica/data")).unwrap().lists_other_groups());

        let node = start_with_kinds(site.listing(1, &[1])).await;
        assert_eq!(count(&node, "first").await, 1);
        assert_eq!(node.host().placements(), []);

        create(&node.host(), [7], "words").await;
    });
}

#[test]
fn application_can_neither_read_nor_write_the_entries_of_the_catalog() {
    simulate(async {
        let site = Site::new().await;
        let node = start_with_kinds(site.listing(0, &[0])).await;
        let mut commands = node.node().unwrap().commands_from(crate::Slot::new(1));
        create(&node.host(), [7], "sum").await;

        let CommandKind::InSession { session, request } = crate::types::machine::catalog::ENTRY
        else {
            unreachable!()
        };
        let name = SessionRequest { session, request, acknowledged_below: request };
        let client = node.node().unwrap().client();
        let forged = client.execute_in_session(name, "forged".to_owned()).await;
        assert!(matches!(forged, Err(ClientError::Rejected(Rejection::SessionUnknown))));

        say(&node, "first").await;
        assert_eq!(commands.next().await.unwrap().command, "first");
    });
}

#[test]
fn drained_node_gives_away_the_main_group_whenever_it_wins_it() {
    simulate(async {
        let site = Site::new().await;
        let [drained, other, _third] = site.founded().await;
        drained.host().host().unwrap().drain().await;

        let won = eventually("a transfer", async || other.transfer(drained.id()).await.ok()).await;
        let leader = || other.node()?.watch().borrow().leader;
        let is_successor =
            |ballot: &crate::Ballot| *ballot > won && ballot.leader() != won.leader();
        eventually("another leader", async || leader().filter(is_successor)).await;
    });
}

#[test]
fn drained_leader_that_had_to_stay_hands_over_once_another_is_undrained() {
    simulate(async {
        let site = Site::new().await;
        let mut nodes = site.founded().await;
        nodes.sort_by_key(|node| node.id() == node.leader());
        let [first, second, leader] =
            nodes.each_ref().map(|node| node.host().host().unwrap().clone());
        for follower in [&first, &second] {
            assert_eq!(follower.drain().await, []);
        }
        // Their reports are under way.
        sleep(Duration::from_secs(1)).await;
        assert_eq!(leader.drain().await, [GroupId::default()]);

        second.undrain();
        let has_moved = async || (nodes[0].leader() == nodes[1].id()).then_some(());
        eventually("another leader", has_moved).await;
    });
}

#[test]
fn level_rises_by_itself_after_the_last_host_is_upgraded() {
    simulate(async {
        let site = Site::new().await;
        let mut hosts = site.ready_hosts([0, 1, 2]).await;
        for index in 0..3 {
            assert!(hosts.iter().all(|host| host.level() == 0));

            hosts[index].shutdown().await.unwrap();
            let settings = Settings { auto_raise: true, ..site.settings(index) };
            hosts[index] = Opener::new(settings).kinds(kinds().level(1)).host().await.unwrap();
            timeout(PATIENCE, hosts[index].ready()).await.unwrap().unwrap();
        }

        eventually("the level", async || hosts.iter().all(|host| host.level() == 1).then_some(()))
            .await;
    });
}
