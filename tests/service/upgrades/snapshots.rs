//! Snapshots that another release made, and snapshots that fail.

use std::time::Duration;

use paxos::app::{App, Context};
use paxos::service::{AppNode, TestCluster};
use paxos::sim::simulate;
use paxos::sim::spend;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use testkit::eventually;

use crate::support::chores::default_cluster;

/// Only the new release has the field `fees`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Ledger<F: Default> {
    debt: Decimal,
    #[serde(skip_deserializing)]
    is_unrestorable: bool,
    #[serde(flatten)]
    more: F,
}

#[derive(Default, Deserialize, Serialize)]
struct Fees {
    fees: Option<u64>,
}

/// This amount takes a second to apply.
const SLOW: u64 = 1000;

type Old = Ledger<()>;
type New = Ledger<Fees>;

impl App for Old {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &Context, amount: u64) {
        if amount == SLOW {
            return spend(Duration::from_secs(1));
        }

        self.debt = -Decimal::ZERO;
        self.is_unrestorable = amount == u64::MAX;
    }
}

impl App for New {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &Context, amount: u64) {
        spend(Duration::from_secs((amount == SLOW).into()));
        self.more.fees = Some(amount);
    }
}

async fn fees(node: &AppNode<New>) -> Option<u64> {
    let read = async || node.read(|ledger| ledger.more.fees).await.ok();
    eventually("a read", read).await
}

#[test]
fn old_release_drops_a_field_of_a_snapshot_only_if_told_to() {
    simulate(async {
        let mut cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start(New::default).await.unwrap();
        cluster.stop(2).await;
        eventually("a fee", async || nodes[0].execute(3).await.ok()).await;
        for node in &nodes[..2] {
            assert_eq!(fees(node).await, Some(3));
            node.node().unwrap().snapshot().await.unwrap();
            node.node().unwrap().trim(None).await.unwrap();
        }

        // Node 2 is sent a snapshot, and node 1 starts from its own.
        for index in [2, 1] {
            let error = cluster.restart(index, Old::default()).await.unwrap_err().to_string();
            assert!(error.contains("data in `fees`") && error.contains("DROP_FIELDS"), "{error}");
            let upgraded = cluster.restart(index, New::default()).await.unwrap();
            assert_eq!(fees(&upgraded).await, Some(3));
        }

        let settings = cluster.settings_mut();
        *settings = settings.clone().with_vars([("PAXOS_DROP_FIELDS", "other, fees")]).unwrap();
        let nodes = cluster.start(Old::default).await.unwrap();
        eventually("a command", async || nodes[1].execute(1).await.ok()).await;
    });
}

#[test]
#[ignore = "slow"]
fn old_release_that_cannot_read_a_snapshot_for_its_backlog_applies_the_log() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = cluster.start(New::default).await.unwrap();
        cluster.stop(2).await;
        for _ in 0..15 {
            nodes[0].execute(SLOW).await.unwrap();
        }

        let old = cluster.restart(2, Old::default()).await.unwrap();
        old.read(|_| ()).await.unwrap();
        assert_eq!(old.node().unwrap().metrics().snapshots_received, 1);
        cluster.restart(2, Old::default()).await.unwrap();
    });
}

#[test]
fn failed_snapshot_is_a_problem_until_one_succeeds() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let nodes = cluster.start(Old::default).await.unwrap();
        let replica = nodes[0].node().unwrap();
        let problem =
            || replica.problems().list().into_iter().find(|it| it.name == "snapshot_failed");

        nodes[0].execute(u64::MAX).await.unwrap();
        replica.snapshot().await.unwrap_err();
        assert!(problem().unwrap().cause.contains("`is_unrestorable`"));

        // The state still holds a negative zero.
        nodes[0].execute(1).await.unwrap();
        replica.snapshot().await.unwrap();
        assert_eq!(problem(), None);
        cluster.restart(0, Old::default()).await.unwrap();
    });
}
