//! Slots, ids and the positions of streams, through restores and recoveries.

use futures::future::try_join_all;
use paxos::operations::backup::{Backup, Progress};
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::{Survivors, restore_stored};
use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, Tables, Transaction, Update};
use paxos::types::cluster::Slot;
use paxos::types::error::StreamEnd;
use paxos::{
    App, AppNode, Context, GroupError, GroupId, HostService, Kinds, Opener, Service, Settings,
    TableApp, TestCluster,
};
use paxos_env::fs;
use scratch_space::Scratch;
use serde::{Deserialize, Serialize};
use testkit::eventually;
use tokio::time::timeout;

use super::instants::back_up;
use crate::support::counters::Release;
use crate::support::hosts::create_empty;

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
    const WATCHED: &[&dyn AnyTable] = &[&SLOTS];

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

fn branch(settings: Settings) -> Opener {
    let kinds = Kinds::new()
        .app("tickets", |_| Tickets(0))
        .tables::<Slots>("slots")
        .app("raised", |_| Release::<3>(0));
    Opener::new(settings).kinds(kinds)
}

async fn start_branches(cluster: &TestCluster) -> Vec<HostService> {
    let open = |settings| async { Ok(Service::clone(&*branch(settings).app(Tickets(0)).await?)) };
    cluster.start_with(open).await.unwrap().iter().map(Service::host).collect()
}

/// **B15** A group that is created in a restored or recovered cluster begins with one voter, which takes a
/// floor as in B13. It acknowledges no command before it has a second voter.
#[test]
#[ignore = "slow"]
fn groups_that_are_created_again_repeat_no_number_and_get_their_voters_and_level() {
    simulate(async {
        let cluster = TestCluster::new(4).unwrap();
        let scratch = Scratch::new();
        let mut hosts = start_branches(&cluster).await;
        let backup = back_up(&hosts[0], scratch.path()).await.unwrap();
        let backup = StoredBackup::find(backup.to_str().unwrap(), &BackupOptions::default()).await;
        let backup = backup.unwrap();

        let [tickets, slots, raised] = [1, 2, 3].map(GroupId::new);
        let mut last = [0; 3];
        for round in 0..3 {
            if round > 0 {
                wipe(&cluster, &[0, 1, 2, 3]).await;
                let address = &cluster.settings(0).peers[0];
                restore_stored(&backup, &cluster.dir(0), address, &Progress::default())
                    .await
                    .unwrap();
                hosts = start_branches(&cluster).await;
            }
            let host = &hosts[round];
            for (group, kind) in [(tickets, "tickets"), (slots, "slots"), (raised, "raised")] {
                create_empty(host, group, kind).await;
            }

            let (slot, id) =
                host.group::<Tickets>(tickets).await.unwrap().execute(()).await.unwrap();
            let stamps = host.group::<Tables<Slots>>(slots).await.unwrap().execute(()).await;
            let next = [slot, id, stamps.unwrap().unwrap()[0]];
            assert!(
                next.iter().zip(last).all(|(next, last)| *next > last),
                "{next:?} after {last:?}"
            );
            last = next;

            let is_settled = |placement: &paxos::service::Placement| {
                !placement.is_moving && placement.voters.len() == 3
            };
            eventually("the voters", async || {
                host.placements().iter().all(is_settled).then_some(())
            })
            .await;
            let level = |host: &HostService| {
                let mut groups = host.host()?.status().into_iter();
                Some(groups.find(|status| status.group == raised)?.node?.level.machine)
            };
            eventually("the level", async || {
                (hosts.iter().find_map(level) == Some(3)).then_some(())
            })
            .await;
        }
    });
}

#[test]
fn watch_of_a_created_group_waits_until_a_restore_has_listed_the_group() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let scratch = Scratch::new();
        let hosts = start_branches(&cluster).await;
        let id = GroupId::new(1);
        create_empty(&hosts[0], id, "slots").await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let group = client.group::<Tables<Slots>>(id).await.unwrap();
        let stamps = group.execute(()).await.unwrap().unwrap();
        let backup = back_up(&hosts[0], scratch.path()).await.unwrap();
        let backup = StoredBackup::find(backup.to_str().unwrap(), &BackupOptions::default()).await;

        group.execute(()).await.unwrap().unwrap();
        let mut watch = group.watch(SLOTS, ..);
        assert!(matches!(watch.next().await.unwrap(), Update::Reset(rows) if rows.len() == 2));

        wipe(&cluster, &[0, 1, 2]).await;
        let address = &cluster.settings(0).peers[0];
        let progress = Progress::default();
        restore_stored(&backup.unwrap(), &cluster.dir(0), address, &progress).await.unwrap();
        let (_hosts, update) = tokio::join!(start_branches(&cluster), watch.next());
        assert_eq!(update.unwrap(), Update::Reset([(stamps[0], ())].into()));
    });
}

#[test]
fn lookup_of_a_missing_group_is_answered_while_a_restore_waits_for_a_host() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let scratch = Scratch::new();
        let hosts = start_branches(&cluster).await;
        create_empty(&hosts[0], GroupId::new(1), "slots").await;
        let backup = back_up(&hosts[0], scratch.path()).await.unwrap();
        let backup = StoredBackup::find(backup.to_str().unwrap(), &BackupOptions::default()).await;

        wipe(&cluster, &[0, 1, 2]).await;
        let address = &cluster.settings(0).peers[0];
        let progress = Progress::default();
        restore_stored(&backup.unwrap(), &cluster.dir(0), address, &progress).await.unwrap();
        let open = |index| branch(cluster.settings(index)).app(Tickets(0));
        let nodes = try_join_all((0..2).map(open)).await.unwrap();
        for node in &nodes {
            node.host().serve_clients();
        }

        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let missing = client.group::<Tickets>(GroupId::new(99)).await;
        assert!(matches!(missing, Err(GroupError::Unknown(_))), "{missing:?}");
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
