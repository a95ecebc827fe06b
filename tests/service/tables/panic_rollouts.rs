//! A rollout that introduces or corrects a panic takes back no answer.

use std::time::Duration;

use futures::future::join_all;
use paxos::operations::admin::{Answer, Request};
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos::{Change, ClientError, ReplicaId, TestCluster};
use testkit::{PATIENCE, until_within};
use tokio::time::{sleep, timeout};

use super::cluster::{assert_mentions, cause, wipe};
use super::hotel::{
    AUDIT_TIME, Command, EMILE, FAULTY, FIRST, FIXED, Hotel, HotelNode, ROOMS, Release, book,
    copies, found, has_alarm, initial, restart, rows, warning,
};
use super::panics::{GuestIndex, WITH_EMILE, WITHOUT_EMILE, assert_rooms, check_in, expect_panic};
use super::replays::{kill, kill_unsynced};

pub(super) const STUCK: &str = "stuck_at_panic";
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn open<const IS_FIXED: bool>(
    cluster: &TestCluster,
    index: usize,
) -> HotelNode<IS_FIXED> {
    cluster.open_tables::<Hotel<IS_FIXED>>(index).await.unwrap()
}

/// The third node answers a command and is killed. Returns its id, and the others, which panic.
async fn answer_alone() -> (TestCluster, Vec<HotelNode<FAULTY>>, ReplicaId) {
    let (cluster, _nodes) = found::<FAULTY>(3, FIRST).await;
    let third = restart::<FIXED>(&cluster, 2, FIRST).await;
    let id = third.id().unwrap();
    let write = async { assert_eq!(third.execute(check_in("2", EMILE)).await, Ok(Ok(()))) };
    Box::pin(kill_unsynced(&cluster, &[0, 1, 2], 2, write)).await;

    let nodes = join_all([0, 1].map(|index| open(&cluster, index))).await;
    let remedy = format!("`paxosctl remove --replica {}`", id.number());
    let names_it = |node: &HotelNode<FAULTY>| node.health().to_string().contains(&remedy);
    until_within(PATIENCE, "the remedy", || nodes.iter().all(names_it)).await;
    (cluster, nodes, id)
}

/// **H26** A leader proposes a skip only if most voters have panicked, and each listed member either
/// runs a build that has panicked or denies having applied the slot. A build list that the leader
/// had not read makes the skip void.
#[test]
fn h26_majority_that_panics_waits_for_the_member_that_has_answered() {
    simulate(async {
        let (cluster, nodes, _) = answer_alone().await;
        sleep(6 * SECOND).await;
        for node in &nodes {
            assert!(!node.health().is_ready());
            node.read(|view| view.len(ROOMS)).await.unwrap_err();
            assert_mentions(
                &node.node().unwrap().snapshot().await.unwrap_err(),
                "stuck at a panic",
            );
        }

        let third = open::<FIXED>(&cluster, 2).await;
        assert_eq!(rows(&third, ROOMS).await, WITH_EMILE);
        assert_rooms(&nodes, &WITH_EMILE).await;
        assert!(nodes.iter().all(|node| copies(node) == 1 && !has_alarm(node)));
    });
}

#[test]
#[ignore = "slow"]
fn member_that_returns_with_the_panic_remembers_its_answer() {
    simulate(async {
        let (cluster, nodes, id) = answer_alone().await;
        let _third = open::<FAULTY>(&cluster, 2).await;
        let remedy = format!("start {id} with its previous release");
        until_within(PATIENCE, "the remedy", || nodes[0].health().to_string().contains(&remedy))
            .await;

        let _corrected = open::<FIXED>(&cluster, 1).await;
        assert_eq!(rows(&nodes[0], ROOMS).await, WITH_EMILE);
    });
}

#[test]
#[ignore = "slow"]
fn only_an_order_gives_up_the_answer_of_a_lost_member() {
    simulate(async {
        for removes in [true, false] {
            let (cluster, nodes, id) = answer_alone().await;
            wipe(&cluster, 2).await;
            let joiner = open::<FAULTY>(&cluster, 2).await;
            sleep(6 * SECOND).await;
            assert!(
                cause(&nodes[0], STUCK).is_some() && nodes[0].membership().unwrap().contains(id)
            );

            if removes {
                nodes[0].reconfigure(Change::Remove(id)).await.unwrap();
            } else {
                let answer = ask_node(nodes[0].probes(), &Request::KeepState).await;
                assert!(matches!(answer, Ok(Answer::StateKept(_))), "{answer:?}");
            }
            assert_rooms(&nodes, &WITHOUT_EMILE).await;
            assert_eq!(rows(&joiner, ROOMS).await, WITHOUT_EMILE);
        }
    });
}

#[test]
#[ignore = "slow"]
fn setting_gives_up_an_answer_of_the_previous_release() {
    simulate(async {
        let (mut cluster, nodes) = found::<FIXED>(1, FIRST).await;
        assert_eq!(nodes[0].execute(check_in("2", EMILE)).await, Ok(Ok(())));
        kill(&cluster, &[0]).await;
        let refusal = open::<FAULTY>(&cluster, 0).await.ready().await.unwrap_err();
        assert_mentions(&refusal, "`accept_changed_replay`");

        cluster.settings_mut().accept_changed_replay = true;
        assert_eq!(rows(&restart::<FAULTY>(&cluster, 0, FIRST).await, ROOMS).await, WITHOUT_EMILE);
    });
}

#[test]
#[ignore = "slow"]
fn removal_that_health_has_not_advised_gives_up_no_answer() {
    simulate(async {
        let (mut cluster, _nodes) = found::<FAULTY>(3, FIRST).await;
        let third = restart::<FIXED>(&cluster, 2, FIRST).await;
        let removal = Change::Remove(third.id().unwrap());
        assert_eq!(third.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        kill(&cluster, &[0, 1, 2]).await;

        // Health reports a wait after two of these.
        cluster.settings_mut().config.election_timeout = 3 * SECOND;
        let nodes = join_all([0, 1].map(|index| open::<FAULTY>(&cluster, index))).await;
        testkit::eventually("the removal", async || {
            nodes[0].reconfigure(removal.clone()).await.ok()
        })
        .await;
        warning(&nodes[..1], STUCK).await;
        assert_mentions(&nodes[0].health(), "has left");

        let _corrected = open::<FIXED>(&cluster, 1).await;
        assert_eq!(rows(&nodes[0], ROOMS).await, WITH_EMILE);
    });
}

/// **H25** Tables that panic stay before that slot, until they read a skip or copy a peer that is past it.
#[test]
fn h25_corrected_node_keeps_serving_while_another_is_down() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let corrected = restart::<FIXED>(&cluster, 0, FIRST).await;
        cluster.stop(1).await;

        assert_eq!(corrected.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        for _ in 0..10 {
            timeout(SECOND, book(&corrected, "1", "Ada")).await.unwrap();
            sleep(SECOND / 4).await;
        }
        assert_eq!(rows(&nodes[2], ROOMS).await, WITH_EMILE);
        assert_eq!(copies(&nodes[2]), 1);
    });
}

/// **H24** Tables apply a slot's commands only if the last build list before it, or a later one that
/// they have read, names them, or the slot is known to have been applied whole.
#[test]
#[ignore = "slow"]
fn h24_correction_that_was_absent_reads_the_skip_beyond_its_apply_window() {
    simulate(async {
        let (mut cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        drop(restart::<FIXED>(&cluster, 2, FIRST).await);
        cluster.stop(2).await;
        sleep(AUDIT_TIME).await;
        expect_panic(nodes[0].execute(check_in("2", EMILE)).await);

        cluster.settings_mut().config.apply_slots_max = 1;
        cluster.settings_mut().config.tail_bytes_max = 0;
        let corrected = open::<FIXED>(&cluster, 2).await;
        assert_eq!(rows(&corrected, ROOMS).await, WITHOUT_EMILE);
        assert!(copies(&corrected) == 0 && !has_alarm(&corrected));
    });
}

#[test]
#[ignore = "slow"]
fn panic_in_a_unique_index_causes_one_copy() {
    const OLD: GuestIndex = GuestIndex::new("by_guest", ROOMS, |guest| initial::<FAULTY>(guest));
    const NEW: GuestIndex = GuestIndex::new("by_guest", ROOMS, |guest| initial::<FIXED>(guest));
    const INDEXED: Release = Release { indexes: &[&OLD.unique()], ..FIRST };
    const CORRECTED: Release = Release { indexes: &[&NEW.unique()], ..FIRST };

    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, INDEXED).await;
        let corrected = restart::<FIXED>(&cluster, 0, CORRECTED).await;
        for guest in [EMILE, "Bob", "Cy", "Di"] {
            book(&corrected, guest, guest).await;
            sleep(SECOND).await;
        }

        warning(&nodes[1..], STUCK).await;
        assert_mentions(&nodes[1].health(), "start this node with a corrected release");
        assert!(nodes[1..].iter().all(|node| copies(node) == 1));
        for index in [1, 2] {
            let node = restart::<FIXED>(&cluster, index, CORRECTED).await;
            assert_eq!(rows(&node, ROOMS).await.len(), 5);
            assert_eq!(copies(&node), 0);
        }
    });
}

/// Makes a node that has missed the last commands need a copy.
pub(super) async fn trim(nodes: &[HotelNode<FAULTY>]) {
    let fill = (0..100).map(|room| Command::Book(format!("9{room}"), "x".repeat(100)));
    nodes[0].execute_all(fill.collect::<Vec<_>>()).await.unwrap();
    for node in nodes {
        rows(node, ROOMS).await;
        let node = node.node().unwrap();
        node.snapshot().await.unwrap();
        node.trim(None).await.unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn panic_does_not_wait_for_a_joiner_of_another_build() {
    simulate(async {
        let (mut cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        wipe(&cluster, 2).await;
        trim(&nodes[..2]).await;
        cluster.settings_mut().node.snapshot_receive_bytes_per_second = 1024;
        let joiner = open::<FIXED>(&cluster, 2).await;
        let is_copying = || joiner.health().to_string().contains("whole copy");
        until_within(PATIENCE, "the copy", is_copying).await;

        expect_panic(timeout(SECOND / 2, nodes[0].execute(check_in("2", EMILE))).await.unwrap());
        assert!(is_copying());
        assert_eq!(rows(&joiner, ROOMS).await, rows(&nodes[0], ROOMS).await);
        assert!(!has_alarm(&joiner));
    });
}

#[test]
#[ignore = "slow"]
fn nodes_that_are_killed_amid_panics_serve_as_another_build() {
    simulate(async {
        let mut has_replayed_a_panic = false;
        for millis in [3, 8, 21, 34] {
            let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
            // Both builds panic at it.
            let bill = async |node: &HotelNode<FAULTY>| {
                while let Err(ClientError::Rejected(_)) =
                    node.execute(Command::Bill("2".into(), "Bob".into())).await
                {}
            };
            timeout(Duration::from_millis(millis), join_all(nodes.iter().map(bill)))
                .await
                .unwrap_err();
            kill(&cluster, &[0, 1, 2]).await;

            let nodes = cluster.start_tables::<Hotel<FIXED>>().await.unwrap();
            assert_rooms(&nodes, &WITHOUT_EMILE).await;
            has_replayed_a_panic |=
                nodes.iter().all(|node| cause(node, "command_panicked").is_some());
        }
        assert!(has_replayed_a_panic);
    });
}

#[test]
fn commands_that_do_not_panic_add_no_entry() {
    simulate(async {
        let (_cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let committed = || nodes[0].status().unwrap().replica.committed.number();
        let before = committed();
        for _ in 0..20 {
            book(&nodes[0], "1", "Ada").await;
        }

        sleep(AUDIT_TIME).await;
        assert_eq!(committed() - before, 21, "the commands and one routine check");
    });
}
