//! Slots, ids and the positions of streams, through restores and recoveries.

use paxos::operations::backup::{Backup, Progress};
use paxos::service::Survivors;
use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, Tables, Transaction};
use paxos::types::cluster::Slot;
use paxos::types::error::StreamEnd;
use paxos::{App, AppNode, Context, TableApp, TestCluster};
use paxos_env::fs;
use scratch_space::Scratch;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// Answers each command with its slot and the next id.
#[derive(Default, Deserialize, Serialize)]
struct Tickets(u64);

impl App for Tickets {
    type Command = ();
    type Reply = (u64, u64);

    fn apply(&mut self, cx: &Context, (): ()) -> (u64, u64) {
        self.0 = self.0.max(cx.floor()) + 1;
        (cx.slot().number(), self.0)
    }
}

/// Stores the slot of each command, and answers with all that it has stored.
struct Slots;

const SLOTS: Table<u64, ()> = Table::new("slots");

impl TableApp for Slots {
    type Command = ();
    type Reply = Vec<u64>;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&SLOTS];

    fn apply(tx: &mut Transaction, cx: &Context, (): ()) -> Result<Vec<u64>, ()> {
        tx.insert(SLOTS, &cx.slot().number(), &());
        Ok(tx.range(SLOTS, ..).map(|(slot, ())| slot).collect())
    }
}

async fn wipe(cluster: &TestCluster, indexes: &[usize]) {
    for index in indexes {
        cluster.stop(*index).await;
        fs::remove_dir_all(cluster.dir(*index)).unwrap();
    }
}

async fn stamp(node: &AppNode<Tables<Slots>>) -> Vec<u64> {
    node.execute(()).await.unwrap().unwrap()
}

/// **B13** The only member of a bootstrapped group does not campaign until it has applied its initial
/// slots, and has installed a durable snapshot of that state as one of the floor's slot.
#[test]
fn two_restores_of_one_backup_repeat_no_number_and_end_earlier_streams() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let scratch = Scratch::new();
        let file = scratch.path().join("backup");
        let nodes = cluster.start(Tickets::default).await.unwrap();
        assert_eq!(nodes[0].execute(()).await.unwrap().1, 1);
        nodes[0].node().unwrap().export(&file).await.unwrap();
        let mut last = nodes[0].execute(()).await.unwrap();

        for _ in 0..2 {
            wipe(&cluster, &[0, 1, 2]).await;
            let address = &cluster.settings(0).peers[0];
            paxos::service::restore(&Backup::open(&file).unwrap(), &cluster.dir(0), address)
                .unwrap();

            let position = Slot::new(last.0);
            for node in cluster.start(Tickets::default).await.unwrap() {
                let next = node.execute(()).await.unwrap();
                assert!(next.0 > last.0 && next.1 > last.1, "{next:?} after {last:?}");
                last = next;

                let resumed = node.commands_from(position).await.unwrap().next().await;
                assert!(matches!(resumed, Err(StreamEnd::Trimmed { .. })), "{resumed:?}");
            }
        }
    });
}

/// Grows by several chunks of an image with each command.
#[derive(Default, Deserialize, Serialize)]
struct Growing(String);

impl App for Growing {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: &Context, (): ()) {
        self.0 += &"x".repeat(2 << 20);
    }
}

#[test]
fn only_the_snapshot_of_the_floor_is_written_without_the_rate_limit() {
    simulate(async {
        let mut cluster = TestCluster::new(1).unwrap();
        let scratch = Scratch::new();
        let file = scratch.path().join("backup");
        let nodes = cluster.start(Growing::default).await.unwrap();
        nodes[0].execute(()).await.unwrap();
        nodes[0].node().unwrap().export(&file).await.unwrap();
        wipe(&cluster, &[0]).await;
        let address = &cluster.settings(0).peers[0];
        paxos::service::restore(&Backup::open(&file).unwrap(), &cluster.dir(0), address).unwrap();

        cluster.settings_mut().node.snapshot_write_bytes_per_second = 16 << 10;
        let patience = std::time::Duration::from_secs(10);
        let nodes = timeout(patience, cluster.start(Growing::default)).await.unwrap().unwrap();

        nodes[0].execute(()).await.unwrap();
        let node = nodes[0].node().unwrap();
        assert!(timeout(patience, node.snapshot()).await.is_err());
    });
}

#[test]
#[ignore = "slow"]
fn recovered_tables_keep_the_slots_of_their_log_and_continue_at_the_floor() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Slots>().await.unwrap();
        stamp(&nodes[0]).await;
        let kept = stamp(&nodes[0]).await;
        cluster.stop(0).await;
        wipe(&cluster, &[1, 2]).await;

        let progress = Progress::default();
        let survivors = Survivors::inspect(&cluster.dir(0), &[], &progress).unwrap();
        survivors.recover(cluster.settings(0).wal, false, &progress).unwrap();

        let nodes = cluster.start_tables::<Slots>().await.unwrap();
        let slots = stamp(&nodes[2]).await;
        assert_eq!(slots[..2], kept);
        assert!(slots[2] > 1 << 37, "{slots:?}");
    });
}
