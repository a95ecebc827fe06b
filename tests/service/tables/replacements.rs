//! Tables that nobody has confirmed never replace confirmed ones.

use futures::future::join_all;
use paxos::Change;
use paxos::operations::admin::{Answer, Request};
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos_env::fs;
use testkit::eventually;
use tokio::time::sleep;

use super::cluster::{assert_mentions, cause, wipe};
use super::hotel::{
    AUDIT_TIME, EMILE, FAULTY, FIRST, FIXED, HotelNode, ROOMS, book, copies, found, has_alarm,
    restart, rows, warning,
};
use super::panic_rollouts::{SECOND, STUCK, open, trim};
use super::panics::{WITH_EMILE, WITHOUT_EMILE, assert_rooms, check_in, expect_panic};
use super::replays::kill;

/// The corrected release refuses the booking of room 5, which has no name.
const WITH_NAMELESS: [&str; 2] = ["1=Ada", "5="];
const DIVERGED: &str = "state_diverged";

async fn keep_state<const IS_FIXED: bool>(node: &HotelNode<IS_FIXED>) {
    let answer = ask_node(node.probes(), &Request::KeepState).await;
    assert!(matches!(answer, Ok(Answer::StateKept(_))), "{answer:?}");
}

/// **H21** A peer's state replaces a replica's only on the evidence that the reason for the copy
/// needs. Tables that a peer refuses, and that may be wrong, stop serving until a verdict.
#[test]
fn h21_replay_of_an_empty_node_is_not_copied_by_the_nodes_that_panic() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        book(&nodes[0], "5", "").await;
        let third = restart::<FIXED>(&cluster, 2, FIRST).await;
        sleep(AUDIT_TIME).await;
        assert_eq!(third.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        kill(&cluster, &[0, 1, 2]).await;
        wipe(&cluster, 2).await;

        let nodes = join_all([0, 1].map(|index| open::<FAULTY>(&cluster, index))).await;
        let joiner = open::<FIXED>(&cluster, 2).await;
        sleep(8 * SECOND).await;
        assert!(nodes.iter().all(|node| copies(node) == 0 && cause(node, STUCK).is_some()));
        assert_mentions(&cause(&joiner, DIVERGED).unwrap(), "waits at a panic");

        keep_state(&nodes[0]).await;
        assert_rooms(&nodes, &WITH_NAMELESS).await;
        assert_eq!(rows(&joiner, ROOMS).await, WITH_NAMELESS);
        assert!(has_alarm(&joiner));
    });
}

#[test]
#[ignore = "slow"]
fn majority_keeps_the_write_that_a_corrected_node_has_just_refused() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let corrected = restart::<FIXED>(&cluster, 2, FIRST).await;
        sleep(AUDIT_TIME).await;

        book(&nodes[0], "5", "").await;
        expect_panic(nodes[0].execute(check_in("2", EMILE)).await);
        assert_rooms(&nodes[..2], &WITH_NAMELESS).await;
        assert_eq!(rows(&corrected, ROOMS).await, WITH_NAMELESS);
    });
}

#[test]
#[ignore = "slow"]
fn removed_member_is_waited_for_although_its_build_list_is_in_a_snapshot() {
    simulate(async {
        let (mut cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let third = restart::<FIXED>(&cluster, 2, FIRST).await;
        let removal = Change::Remove(third.id().unwrap());
        book(&third, "1", "Ada").await;
        for node in &nodes[..2] {
            rows(node, ROOMS).await;
            node.node().unwrap().snapshot().await.unwrap();
        }
        assert_eq!(third.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        kill(&cluster, &[0, 1, 2]).await;

        // Health names the member only after two of these.
        cluster.settings_mut().config.election_timeout = 3 * SECOND;
        let nodes = join_all([0, 1].map(|index| open::<FAULTY>(&cluster, index))).await;
        eventually("the removal", async || nodes[0].reconfigure(removal.clone()).await.ok()).await;
        warning(&nodes[..1], STUCK).await;
        assert_mentions(&nodes[0].health(), "has left");

        let _corrected = open::<FIXED>(&cluster, 1).await;
        assert_eq!(rows(&nodes[0], ROOMS).await, WITH_EMILE);
    });
}

#[test]
#[ignore = "slow"]
fn member_whose_answer_was_given_up_does_not_bring_it_back() {
    simulate(async {
        let (cluster, _nodes) = found::<FAULTY>(3, FIRST).await;
        let third = restart::<FIXED>(&cluster, 2, FIRST).await;
        assert_eq!(third.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        // The third node must not commit a slot with votes that the copied files lack.
        tokio::join!(biased; kill(&cluster, &[0, 1]), cluster.stop(2));

        let nodes = join_all([0, 1].map(|index| open::<FAULTY>(&cluster, index))).await;
        warning(&nodes[..1], STUCK).await;
        keep_state(&nodes[0]).await;

        let third = open::<FIXED>(&cluster, 2).await;
        assert_eq!(rows(&third, ROOMS).await, WITHOUT_EMILE);
        assert_mentions(&cause(&third, "divergence_alarm").unwrap(), "the log skips a command");
        assert_rooms(&nodes, &WITHOUT_EMILE).await;
    });
}

#[test]
#[ignore = "slow"]
fn confirmed_tables_behind_a_trimmed_log_wait_for_a_comparison_or_an_order() {
    simulate(async {
        for has_witness in [true, false] {
            let (cluster, mut nodes) = found::<FAULTY>(3, FIRST).await;
            cluster.stop(2).await;
            nodes.truncate(2);
            trim(&nodes).await;
            join_all([0, 1].map(|index| cluster.stop(index))).await;

            // Without these, its tables are those of a new node that was never compared.
            for name in ["digests", "past"] {
                fs::remove_file(cluster.dir(1).join("audit/0").join(name)).unwrap();
            }
            let nodes = join_all([1, 2].map(|index| open::<FAULTY>(&cluster, index))).await;
            assert_mentions(&warning(&nodes[..1], DIVERGED).await, "needs a copy");
            sleep(6 * SECOND).await;
            assert_eq!(copies(&nodes[1]), 0);
            assert_mentions(&nodes[0].health(), "keep-state");

            if has_witness {
                open::<FAULTY>(&cluster, 0).await;
            } else {
                keep_state(&nodes[0]).await;
            }
            assert_eq!(rows(&nodes[1], ROOMS).await.len(), 101);
            assert!(!nodes.iter().any(has_alarm));
        }
    });
}
