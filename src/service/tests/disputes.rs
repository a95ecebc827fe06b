//! Two states that differ while the voter that could decide between them is down.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_env::fs;

use super::audits::{
    Command, Ledger, alarm, confirmed, corrupt, funded, one_answer, read, send, shared, until,
};
use super::*;
use crate::equal_states::visibility::Use;
use crate::operations::admin::{Answer, Handler, Request};
use crate::service::TestCluster;
use crate::types::error::{ClientError, Rejection};

pub(super) async fn keep_state<A: App>(node: &AppNode<A>) -> Answer {
    Handler::new(node.node().unwrap(), None).answer(Request::KeepState).await
}

async fn waits_for_a_choice(nodes: &[AppNode<Ledger>]) {
    for node in nodes {
        until("the dispute", || node.health().to_string().contains("paxosctl keep-state")).await;
        let outcome = node.execute(Command::Deposit(1)).await;
        assert_eq!(outcome, Err(ClientError::Rejected(Rejection::Diverged)));
    }
}

/// Leaves node 0 with 1,101, node 1 with 101, node 2 down, and no agreed state to replay from.
async fn undecided(cluster: &TestCluster) -> Vec<AppNode<Ledger>> {
    let mut nodes = funded(cluster, false).await;
    cluster.stop(2).await;
    nodes.pop();
    send(&nodes[0], Command::Deposit(1)).await;
    assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);

    nodes[1].node().unwrap().snapshot().await.unwrap();
    read(&nodes[0], corrupt).await;
    cluster.stop(1).await;
    nodes[0].node().unwrap().snapshot().await.unwrap();
    for (index, node) in nodes.iter_mut().enumerate() {
        *node = cluster.open(index, Ledger::default()).await.unwrap();
    }
    waits_for_a_choice(&nodes).await;
    nodes
}

#[test]
#[ignore = "slow"]
fn replay_repairs_a_wrong_leader_while_a_follower_is_down() {
    simulate(async {
        for has_snapshot in [false, true] {
            let cluster = TestCluster::new(3).unwrap();
            let mut nodes = funded(&cluster, false).await;
            for node in nodes.iter().filter(|_| has_snapshot) {
                node.node().unwrap().snapshot().await.unwrap();
                node.node().unwrap().trim(None).await.unwrap();
                confirmed(&shared(node)).await;
            }

            let leads = async || {
                drop(nodes[0].transfer(nodes[0].id()).await);
                (nodes[0].leader() == nodes[0].id()).then_some(())
            };
            eventually("the first node to lead", leads).await;
            cluster.stop(2).await;
            read(&nodes[0], corrupt).await;
            send(&nodes[0], Command::Deposit(1)).await;
            assert_eq!(one_answer(&nodes[..2], Ledger::balance).await, 101);
            assert!(alarm(&shared(&nodes[0])).unwrap().contains("in `balance`"));
            assert_eq!(alarm(&shared(&nodes[1])), None);
            assert!(fs::is_present(cluster.dir(1).join("audit/0/disputed.cbor")));

            nodes[2] = cluster.restart(2, Ledger::default()).await.unwrap();
            assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
        }
    });
}

#[test]
#[ignore = "slow"]
fn dispute_outlasts_a_restart_and_ends_when_the_voter_returns() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = undecided(&cluster).await;
        nodes[0] = cluster.open(0, Ledger::default()).await.unwrap();
        assert!(shared(&nodes[0]).visibility.refuses(Use::Reply));
        waits_for_a_choice(&nodes).await;

        nodes.push(cluster.restart(2, Ledger::default()).await.unwrap());
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
    });
}

#[test]
fn operator_chooses_either_state() {
    simulate(async {
        for (index, balance) in [(0, 1101), (1, 101)] {
            let cluster = TestCluster::new(3).unwrap();
            let nodes = undecided(&cluster).await;
            assert!(matches!(keep_state(&nodes[index]).await, Answer::StateKept(_)));
            assert_eq!(one_answer(&nodes, Ledger::balance).await, balance);

            assert!(fs::is_present(cluster.dir(index).join("audit/0/disputed.cbor")));
            assert!(matches!(keep_state(&nodes[index]).await, Answer::Error(_)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn lost_voter_is_replaced_during_a_dispute_and_decides_it() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = undecided(&cluster).await;
        fs::remove_dir_all(cluster.dir(2)).unwrap();

        nodes.push(cluster.restart(2, Ledger::default()).await.unwrap());
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
    });
}

#[test]
#[ignore = "slow"]
fn removal_of_the_absent_voter_decides_nothing() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = undecided(&cluster).await;
        nodes[0].reconfigure(Change::Remove(ReplicaId::new(3))).await.unwrap();

        let checks = || shared(&nodes[0]).metrics().state_checks;
        let before = checks();
        eventually("further checks", async || {
            shared(&nodes[0]).request(crate::runtime::mailbox::Control::Recheck);
            (checks() > before + 3).then_some(())
        })
        .await;
        waits_for_a_choice(&nodes).await;
    });
}

#[test]
#[ignore = "slow"]
fn choice_holds_when_the_other_party_is_down_and_the_third_voter_needs_a_snapshot() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = undecided(&cluster).await;
        for node in &nodes {
            node.node().unwrap().trim(None).await.unwrap();
        }
        cluster.stop(0).await;
        nodes[0] = cluster.open(2, Ledger::default()).await.unwrap();
        sleep(Duration::from_secs(5)).await;

        assert!(matches!(keep_state(&nodes[1]).await, Answer::StateKept(_)));
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
        nodes.push(cluster.restart(0, Ledger::default()).await.unwrap());
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
    });
}
