//! Which cluster serves after a restore or a recovery.

use futures::future::join_all;
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_env::fs;
use tokio::sync::mpsc;

use super::support::nodes::{copy, loses_conflict, refusal};
use super::*;
use crate::operations::backup::{self, Backup};
use crate::operations::backup_store::BackupOptions;
use crate::service::lineage::rivals::RIVAL_MEMORY;
use crate::service::lineage::supersede;
use crate::service::protocol::orders::{Lineage, Order};
use crate::service::{self, RestoreOrder};

async fn stop(nodes: &[AppNode<Words>]) {
    join_all(nodes.iter().map(|node| node.shutdown())).await;
}

async fn export(site: &Site, node: &AppNode<Words>) -> Backup {
    let file = site.scratch.path().join("backup");
    node.node().unwrap().export(&file).await.unwrap();
    Backup::open(&file).unwrap()
}

fn recover(site: &Site, node: usize) {
    let survey = backup::survey(site.dir(node).join("replica/data")).unwrap();
    survey.recover(site.settings(node).wal).unwrap();
}

fn restore(site: &Site, node: usize, backup: &Backup) {
    fs::remove_dir_all(site.dir(node)).unwrap();
    service::restore(backup, &site.dir(node), &site.addresses[node]).unwrap();
}

/// Gives the order that the node's health prints.
async fn follow_advice(node: &AppNode<Words>) {
    let printed = async || {
        let health = node.health().to_string();
        let (_, arguments) = health.split_once("`paxosctl supersede ")?;
        arguments.split([' ', '`']).nth(1)?.parse::<ClusterId>().ok()
    };
    let cluster = eventually("the command", printed).await;
    supersede::answer(&node.parts.disputes, &[cluster]).await.unwrap();
}

async fn token(leader: &AppNode<Words>) -> u64 {
    let (tokens_tx, mut tokens) = mpsc::unbounded_channel();
    let task = leader.while_leading(move |leading| {
        let _sent = tokens_tx.send(leading.token());
        async {}
    });
    let token = timeout(PATIENCE, tokens.recv()).await.unwrap().unwrap();
    task.cancel();
    token
}

/// **J9** A restored or recovered replica runs for the first time only once each node that it has seen
/// with other data has answered without it, and a restored one only once a majority of its peers have
/// durably recorded it. An explicit order ends both waits.
#[test]
#[ignore = "slow"]
fn j9_backup_restored_on_every_node_gives_one_cluster_once_the_old_one_is_gone() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        let backup = export(&site, &old[0]).await;
        stop(&old[..1]).await;
        restore(&site, 0, &backup);

        let early = site.open(0).await;
        waits_because(&early, "has other data").await;
        assert_eq!(say(&old[1], "first").await, 2);
        early.shutdown().await.unwrap();
        stop(&old).await;

        let early = site.open(0).await;
        waits_because(&early, "does not answer and has other data").await;
        restore(&site, 1, &backup);
        restore(&site, 2, &backup);
        let mut nodes = join_all((1..=2).map(|node| site.open_ready(node))).await;
        nodes.push(early);
        for (node, expected) in nodes.iter().zip(2..) {
            assert_eq!(say(node, "first").await, expected);
        }
        has_voters(&nodes[2], &[1, 2, 3]).await;
    });
}

#[test]
#[ignore = "slow"]
fn late_restored_node_waits_for_its_siblings_and_joins_them() {
    simulate(async {
        let site = Site::new().await;
        let old = start_ready(site.listing(4, &[4])).await;
        say(&old, "first").await;
        let backup = export(&site, &old).await;
        for node in 0..3 {
            service::restore(&backup, &site.dir(node), &site.addresses[node]).unwrap();
        }
        let early = join_all((0..2).map(|node| site.open_ready(node))).await;
        assert_eq!(say(&early[0], "first").await, 2);
        stop(&early).await;

        let late = site.open(2).await;
        waits_because(&late, "only 1 of 3 peers").await;
        let mistyped =
            supersede::answer(&late.parts.disputes, &[ClusterId::new(7)]).await.unwrap_err();
        assert!(mistyped.contains("knows no cluster"), "{mistyped}");

        let _early = join_all((0..2).map(|node| site.open_ready(node))).await;
        assert_eq!(count(&late, "first").await, 2);
    });
}

#[test]
fn restored_node_that_lists_only_itself_joins_its_sibling_instead_of_founding() {
    simulate(async {
        let site = Site::new().await;
        let old = start_ready(site.listing(4, &[4])).await;
        say(&old, "first").await;
        let backup = export(&site, &old).await;
        let mut order = [0, 1];
        order.sort_by_cached_key(|&node| {
            service::restore(&backup, &site.dir(node), &site.addresses[node]).unwrap()
        });

        let [starter, seed] = order;
        let settings = [site.listing(starter, &order), site.listing(seed, &[seed])];
        for (node, expected) in join_all(settings.map(start_ready)).await.iter().zip(2..) {
            assert_eq!(say(node, "first").await, expected);
        }
    });
}

#[test]
fn node_that_gave_up_its_backup_for_a_lost_node_names_the_remedy() {
    simulate(async {
        let site = Site::new().await;
        let node = start(site.listing(0, &[0])).await;
        let lost = site.addresses[1].clone();
        let lineage = &node.parts.state.discovery.lineage;
        lineage.update(move |lineage| lineage.joins_at = Some(lost)).await.unwrap();

        waits_because(&node, &format!("a backup to join {}", site.addresses[1])).await;
        waits_because(&node, "restore the backup again").await;
    });
}

#[tokio::test]
async fn printed_order_starts_a_waiting_restore_and_stops_the_old_cluster() {
    let site = Site::new().await;
    let old = site.founded().await;
    let backup = export(&site, &old[0]).await;
    say(&old[0], "first").await;
    service::restore(&backup, &site.dir(3), &site.addresses[3]).unwrap();

    let restored = site.open(3).await;
    follow_advice(&restored).await;
    join_all(old.iter().map(loses_conflict)).await;
    assert_eq!(count(&restored, "first").await, 1);

    let error = service::supersede(&site.dir(0), &[restored.cluster().unwrap()]).unwrap_err();
    assert!(error.to_string().contains("already holds an order"), "{error}");
}

/// **J10** A member stops when an order that binds its cluster is announced by a cluster that may
/// serve. A stopped directory does not start again by itself.
#[test]
fn j10_lost_majority_that_returns_after_a_recovery_stops_and_can_be_recovered() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        assert_eq!(count(&old[1], "first").await, 1);
        stop(&old).await;
        recover(&site, 0);
        let recovered = site.open_ready(0).await;
        assert_eq!(say(&recovered, "later").await, 1);

        // Release 0.1.3 leaves only the old log as a trace of the order.
        recovered.shutdown().await.unwrap();
        fs::remove_file(site.dir(0).join("replica/lineage.json")).unwrap();
        let recovered = site.open_ready(0).await;

        let returned = join_all((1..=2).map(|node| site.open(node))).await;
        join_all(returned.iter().map(loses_conflict)).await;
        assert_eq!(say(&recovered, "later").await, 2);
        assert!(refusal(site.settings(1)).await.contains("an operator has replaced"));

        recover(&site, 1);
        let back = site.open(1).await;
        follow_advice(&back).await;
        loses_conflict(&recovered).await;
        assert_eq!(count(&back, "first").await, 1);
    });
}

#[test]
#[ignore = "slow"]
fn lost_majority_stops_for_a_restore_on_one_old_machine_and_new_ones() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        let backup = export(&site, &old[0]).await;
        stop(&old).await;
        restore(&site, 0, &backup);
        let new = join_all([0, 3, 4].map(|node| start_ready(site.listing(node, &[0, 3, 4])))).await;
        assert_eq!(say(&new[0], "later").await, 1);

        let returned = join_all((1..=2).map(|node| site.open(node))).await;
        join_all(returned.iter().map(loses_conflict)).await;
        assert_eq!(say(&new[1], "later").await, 2);
    });
}

#[test]
#[ignore = "slow"]
fn restore_on_new_machines_waits_while_it_lists_a_silent_old_voter() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        let backup = export(&site, &old[0]).await;
        stop(&old).await;
        service::restore(&backup, &site.dir(3), &site.addresses[3]).unwrap();

        let new = join_all([3, 4].map(|node| start(site.listing(node, &[2, 3, 4])))).await;
        waits_because(&new[0], "most voters of cluster").await;
        follow_advice(&new[0]).await;
        assert_eq!(count(&new[0], "first").await, 1);
        loses_conflict(&site.open(2).await).await;
    });
}

/// **J16** If a restored node has or lists the address of an old voter, it waits while a majority of
/// the old voters is silent, unless as many nodes start, one of them at such an address.
#[test]
#[ignore = "slow"]
fn j16_restored_seed_waits_for_the_old_voters_although_it_lists_only_itself() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        let backup = export(&site, &old[0]).await;
        say(&old[1], "first").await;
        stop(&old).await;
        restore(&site, 0, &backup);

        let seed = start(site.listing(0, &[0])).await;
        waits_because(&seed, "most voters of cluster").await;
        let returned = join_all((1..=2).map(|node| site.open_ready(node))).await;
        waits_because(&seed, "has other data").await;
        assert_eq!(say(&returned[0], "first").await, 3);

        // The manual's restore needs no further command, even if all nodes list only the seed.
        stop(&[seed]).await;
        site.wipe(1, &returned[0]).await;
        site.wipe(2, &returned[1]).await;
        restore(&site, 0, &backup);
        let new = join_all((0..3).map(|node| start_ready(site.listing(node, &[0])))).await;
        assert_eq!(count(&new[2], "first").await, 1);
    });
}

#[test]
#[ignore = "slow"]
fn seed_restored_from_before_the_cluster_grew_refuses_requests_until_an_order() {
    simulate(async {
        let site = Site::new().await;
        let open = |node| start_ready(site.listing(node, &[0]));
        let seed = open(0).await;
        say(&seed, "first").await;
        let backup = export(&site, &seed).await;
        let old = [seed, open(1).await, open(2).await];
        join_all(old.iter().map(|node| has_voters(node, &[1, 2, 3]))).await;
        say(&old[1], "first").await;
        stop(&old).await;
        restore(&site, 0, &backup);

        let seed = open(0).await;
        let returned = join_all((1..=2).map(open)).await;
        reports(&seed, "requests are refused").await;
        seed.read(|words| words.0.len()).await.unwrap_err();
        assert_eq!(say(&returned[0], "first").await, 3);

        // Neither a joiner nor an outage of the old cluster is the operator's choice.
        let _joiner = start(site.listing(3, &[0])).await;
        stop(&returned[1..]).await;
        sleep(RIVAL_MEMORY * 3).await;
        seed.read(|words| words.0.len()).await.unwrap_err();

        follow_advice(&seed).await;
        loses_conflict(&returned[0]).await;
        assert_eq!(say(&seed, "first").await, 2);
    });
}

/// Returns a recovered node that refuses requests, and the old majority, which cannot dial it.
async fn contested_recovery(site: &Site) -> (AppNode<Words>, Vec<AppNode<Words>>) {
    stop(&site.founded().await).await;
    recover(site, 0);
    stop(&[site.open_ready(0).await]).await;

    let unreachable = site.settings(0).listen(&site.addresses[3]).advertise(&site.addresses[0]);
    let recovered = start(unreachable).await;
    let returned = join_all((1..=2).map(|node| site.open_ready(node))).await;
    reports(&recovered, "requests are refused").await;
    assert_eq!(say(&returned[0], "first").await, 2);
    (recovered, returned)
}

#[test]
#[ignore = "slow"]
fn refusal_of_a_recovered_node_outlasts_silence_and_a_restart_until_an_order() {
    simulate(async {
        let site = Site::new().await;
        let (recovered, old) = contested_recovery(&site).await;
        stop(&old).await;
        sleep(RIVAL_MEMORY * 3).await;
        reports(&recovered, "requests are refused").await;

        stop(&[recovered]).await;
        let recovered = site.open(0).await;
        recovered.execute("first".to_owned()).await.unwrap_err();

        // The other old voter could still be part of a majority.
        loses_conflict(&site.open(1).await).await;
        sleep(RIVAL_MEMORY * 3).await;
        recovered.read(|words| words.0.len()).await.unwrap_err();

        follow_advice(&recovered).await;
        assert_eq!(say(&recovered, "later").await, 1);
    });
}

#[test]
#[ignore = "slow"]
fn refusal_of_a_recovered_node_needs_an_order_even_after_the_old_majority_has_stopped() {
    simulate(async {
        let site = Site::new().await;
        let (recovered, old) = contested_recovery(&site).await;
        stop(&[recovered]).await;

        let reachable = site.open(0).await;
        join_all(old.iter().map(loses_conflict)).await;
        reports(&reachable, "requests are refused").await;
        follow_advice(&reachable).await;
        assert_eq!(say(&reachable, "later").await, 1);
    });
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum OldWrite {
    None,
    BeforeARestart,
    AfterContact,
}

/// Recovers node 0, and lets the lost nodes return while it is down. Returns a node that has joined it.
async fn return_during_a_reboot(site: &Site, write: OldWrite) -> Vec<AppNode<Words>> {
    stop(&site.founded().await).await;
    recover(site, 0);
    let survivor = site.open_ready(0).await;
    let mut nodes = join_all((3..=4).map(|node| site.open_ready(node))).await;
    let has_joined = |node: &AppNode<Words>| node.membership().unwrap().voters().len() == 3;
    eventually("three voters", async || nodes.iter().all(has_joined).then_some(())).await;

    stop(&[survivor]).await;
    if write == OldWrite::BeforeARestart {
        stop(&nodes).await;
        let old = join_all((1..=2).map(|node| site.open_ready(node))).await;
        say(&old[1], "unseen").await;
        stop(&old).await;
        nodes = join_all((3..=4).map(|node| site.open_ready(node))).await;
    }

    let old = join_all((1..=2).map(|node| site.open_ready(node))).await;
    reports(&nodes[0], "requests are refused").await;
    if write == OldWrite::AfterContact {
        say(&old[1], "late").await;
    }

    nodes.push(site.open(0).await);
    join_all(old.iter().map(loses_conflict)).await;
    sleep(RIVAL_MEMORY * 3).await;
    nodes
}

/// **J17** A recovered cluster that has found the old one leading refuses requests until an explicit
/// order, or until that leader and all that it had a path to have stopped without a write.
#[test]
#[ignore = "slow"]
fn refusal_of_a_recovered_cluster_ends_only_if_the_old_nodes_have_taken_no_write() {
    for write in [OldWrite::None, OldWrite::BeforeARestart, OldWrite::AfterContact] {
        simulate(async move {
            let site = Site::new().await;
            let nodes = return_during_a_reboot(&site, write).await;
            for node in &nodes {
                let serves = node.execute("new".to_owned()).await.is_ok();
                assert_eq!(serves, write == OldWrite::None, "{write:?}");
            }
        });
    }
}

#[test]
fn contest_ends_only_once_every_linked_incarnation_has_reported() {
    let recovery = Order::recovery(ClusterId::new(7), ReplicaId::new(1));
    let mut lineage = Lineage::default();
    for (order, is_open) in [
        (recovery.with_idle_member(20, [30].into()), false),
        (recovery.contested("old:7000", Some(20)), true),
        (recovery.with_idle_member(31, [].into()), true),
        (recovery.with_idle_member(30, [20, 40].into()), true),
        (recovery.with_idle_member(40, [30].into()), false),
        (recovery.contested("old:7000", None), true),
        (recovery.contested("old:7000", Some(20)), true),
    ] {
        lineage.add(order);
        assert_eq!(lineage.open_contest().is_some(), is_open, "{lineage:?}");
        assert_eq!(lineage.orders[0].contest.is_some(), is_open, "release 0.1.6 reads only this");
    }
}

#[test]
fn members_share_a_contest_and_an_outdated_record_neither_reopens_nor_ends_it() {
    let recovery = Order::recovery(ClusterId::new(7), ReplicaId::new(1));
    let first = recovery.contested("old:7000", Some(1));

    let mut member = Lineage::default();
    for (order, is_open) in [
        (recovery.clone(), false),
        (first.clone(), true),
        (recovery, true),
        (Order { is_explicit: true, ..first.clone() }, false),
        (first, false),
    ] {
        member.merge(&Lineage { orders: vec![order], ..Lineage::default() });
        assert_eq!(member.orders[0].open_contest().is_some(), is_open, "{member:?}");
    }
}

#[test]
#[ignore = "slow"]
fn refusal_of_a_restored_node_ends_when_the_old_nodes_are_stopped() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        let backup = export(&site, &old[0]).await;
        service::restore(&backup, &site.dir(3), &site.addresses[3]).unwrap();
        stop(&[start_ready(site.listing(3, &[3])).await]).await;

        let restored = start(site.settings(3).advertise(&site.addresses[3])).await;
        reports(&restored, "requests are refused").await;
        stop(&old).await;
        assert_eq!(say(&restored, "first").await, 2);
    });
}

#[test]
fn recoveries_from_two_survivors_refuse_requests_until_an_order_chooses() {
    simulate(async {
        let site = Site::new().await;
        stop(&site.founded().await).await;
        let mut tokens = Vec::new();
        for node in 0..2 {
            recover(&site, node);
            let alone = start_ready(site.listing(node, &[node])).await;
            tokens.push(token(&alone).await);
            alone.shutdown().await.unwrap();
        }

        let nodes = join_all((0..2).map(|node| site.open(node))).await;
        for node in &nodes {
            reports(node, "requests are refused").await;
            node.execute("refused".to_owned()).await.unwrap_err();
            node.read(|words| words.0.len()).await.unwrap_err();
        }

        follow_advice(&nodes[0]).await;
        loses_conflict(&nodes[1]).await;
        assert_eq!(say(&nodes[0], "refused").await, 1);
        tokens.push(token(&nodes[0]).await);
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    });
}

#[test]
#[ignore = "slow"]
fn recovery_drill_on_a_copy_refuses_requests_when_it_meets_production() {
    simulate(async {
        let site = Site::new().await;
        let production = site.founded().await;
        stop(&production[..1]).await;
        copy(&site, 0, 3);
        recover(&site, 3);
        start_ready(site.listing(3, &[3])).await.shutdown().await.unwrap();

        let drill = start(site.settings(3).advertise(&site.addresses[3])).await;
        reports(&drill, "requests are refused").await;
        drill.execute("refused".to_owned()).await.unwrap_err();
        assert_eq!(say(&production[1], "first").await, 2);
    });
}

/// **J15** Without an order, a cluster stops only if it claims one with more voters, or if it is the
/// younger of two that were founded empty, have equally many voters and claim each other.
#[test]
fn j15_cluster_of_a_wiped_seed_stops_and_keeps_its_data_for_an_order() {
    simulate(async {
        let site = Site::new().await;
        let established = site.founded().await;
        site.wipe(0, &established[0]).await;
        stop(&established).await;
        let second = start_ready(site.listing(0, &[0])).await;
        say(&second, "second").await;

        let established = join_all((1..=2).map(|node| site.open_ready(node))).await;
        loses_conflict(&second).await;
        assert_eq!(say(&established[0], "first").await, 2);
        assert!(refusal(site.listing(0, &[0])).await.contains("is established at"));

        service::supersede(&site.dir(0), &[established[0].cluster().unwrap()]).unwrap();
        let second = start(site.listing(0, &[0])).await;
        join_all(established.iter().map(loses_conflict)).await;
        assert_eq!(count(&second, "second").await, 1);
    });
}

#[test]
fn unfinished_restore_keeps_the_node_from_starting_empty() {
    simulate(async {
        let site = Site::new().await;
        let record = || RestoreOrder::record(&site.dir(0), &site.addresses[0]).unwrap();
        record().withdraw().unwrap();
        site.open(0).await.shutdown().await.unwrap();

        drop(record());
        record().withdraw().unwrap();
        assert!(refusal(site.settings(0)).await.contains("a restore into it has not finished"));
    });
}

#[test]
fn missing_or_unusable_export_keeps_the_order_and_names_the_way_out() {
    simulate(async {
        let site = Site::new().await;
        let file = site.dir(0).with_file_name("export");
        let options = BackupOptions::default();
        let progress = backup::Progress::default();
        let fail = async || {
            let order = RestoreOrder::record(&site.dir(0), &site.addresses[0]).unwrap();
            let restoring = order.restore_from(file.to_str().unwrap(), &options, None, &progress);
            Box::pin(restoring).await.unwrap_err().to_string()
        };
        assert!(fail().await.contains("restore-ordered"));
        assert!(refusal(site.settings(0)).await.contains("a restore into it has not finished"));
        fs::remove_file(site.dir(0).join("pending/restore-ordered")).unwrap();
        site.open(0).await.shutdown().await.unwrap();

        fs::write(&file, backup::MAGIC).unwrap();
        assert!(fail().await.contains("restore-ordered"));
        assert!(refusal(site.settings(0)).await.contains("a restore into it has not finished"));
    });
}

/// **B12** A leader hands out a fencing token only if its round has reached the floor of its cluster
/// and, in a successor, a floor of its own. Otherwise it first campaigns again, above the floor.
#[test]
fn b12_tokens_rise_through_a_recovery_and_two_restores_of_one_backup() {
    simulate(async {
        let site = Site::new().await;
        let mut node = start_ready(site.listing(0, &[0])).await;
        say(&node, "first").await;
        let backup = export(&site, &node).await;
        let mut tokens = vec![token(&node).await];

        for step in 0..3 {
            node.shutdown().await.unwrap();
            if step == 0 {
                recover(&site, 0);
            } else {
                restore(&site, 0, &backup);
            }
            node = start_ready(site.listing(0, &[0])).await;
            tokens.push(token(&node).await);
        }
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    });
}
