//! Tests of taking, restoring and transferring snapshots, and of trimming the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use paxos::core::port::Storage;
use paxos::{
    Client, ClientError, Config, Delivery, GroupId, MakeSnapshotError, MemoryFaults, Node,
    NodeOptions, RequestNumber, SessionId, SessionRequest, Slot, SnapshotInfo, StartError,
    StopReason, StreamEnd,
};
use tokio::time::Instant;

use crate::support::{
    Cluster, Kept, Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, until,
};

/// Returns options that snapshot every few slots and trim the whole log below.
fn eager() -> NodeOptions {
    NodeOptions {
        snapshot_slots: 5,
        trim_tail_slots: 0,
        trim_reserve_bytes: 1,
        ..NodeOptions::default()
    }
}

/// Returns options that snapshot only on request and trim the whole log below.
fn on_demand() -> NodeOptions {
    NodeOptions { snapshot_slots: u64::MAX, ..eager() }
}

fn machine(kept: &Arc<Kept>) -> Marks {
    Marks { kept: Arc::clone(kept), ..Marks::default() }
}

fn trimmed(node: &Node<Marks>) -> Slot {
    node.status().replica.trimmed
}

fn installed(node: &Node<Marks>) -> u64 {
    node.metrics().snapshots_restored
}

/// Stops node `place` and makes the others trim their logs beyond its last slot.
async fn leave_behind(cluster: &mut Cluster, place: usize, names: std::ops::Range<u64>) {
    soon("the node to stop", cluster.nodes[place].take().unwrap().shutdown()).await;
    let others: Vec<_> = (0..cluster.nodes.len()).filter(|other| *other != place).collect();
    let client = cluster.node(others[0]).client();
    for name in names {
        assert_eq!(mark(&client, name).await, Ok(1));
    }
    // A slot that the stopped node has certainly missed.
    let missed = loop {
        if let Ok(applied) = soon("a slot", client.execute_at(Op::Mark(1_000_000))).await {
            break applied.slot;
        }
    };
    for other in others {
        let node = cluster.node(other);
        until("the end of the log", || node.status().replica.applied >= missed).await;
        soon("a snapshot", node.snapshot()).await.unwrap();
        until("a trimmed log", || trimmed(node) >= missed).await;
    }
}

/// Snapshots all nodes at one slot and checks that the snapshots are equal.
async fn same_snapshot(cluster: &Cluster) -> SnapshotInfo {
    let last = cluster.nodes.len() - 1;
    let applied = |place: usize| cluster.node(place).status().replica.applied;
    loop {
        until("equal nodes", || (0..last).all(|place| applied(place) == applied(last))).await;
        let mut all = Vec::new();
        for place in 0..=last {
            all.push(soon("a snapshot", cluster.node(place).snapshot()).await.unwrap());
        }
        // A retry or a no-op may still have been committed in between.
        if all.iter().all(|info| info.slot == all[0].slot) {
            assert!(all.iter().all(|info| *info == all[0]), "{all:?}");
            return all[0];
        }
    }
}

#[test]
fn restart_restores_snapshot_and_replays_only_the_tail() {
    simulate(async {
        let mut cluster = Cluster::with(1, on_demand()).await;
        let client = cluster.node(0).client();
        assert_eq!(
            soon("an error", cluster.node(0).snapshot()).await,
            Err(MakeSnapshotError::Nothing)
        );
        for name in 0..20 {
            assert_eq!(mark(&client, name).await, Ok(1));
        }
        let made = soon("a snapshot", cluster.node(0).snapshot()).await.unwrap();
        assert_eq!(soon("the same snapshot", cluster.node(0).snapshot()).await, Ok(made));
        let status = cluster.node(0).status().snapshots;
        assert!(status.supported && status.failed.is_none());
        until("a trimmed log", || trimmed(cluster.node(0)) == made.slot).await;
        until("the status update", || cluster.node(0).status().snapshots.last == Some(made)).await;
        for name in 0..5 {
            assert_eq!(mark(&client, name).await, Ok(2));
        }
        let node = cluster.nodes[0].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        let kept = Arc::new(Kept::default());
        cluster.start_node(0, machine(&kept)).await;
        assert_eq!(*kept.restored.lock().unwrap(), [made.slot]);
        for (name, count) in [(0, 2), (4, 2), (5, 1), (19, 1), (20, 0)] {
            assert_eq!(marked(&cluster.node(0).client(), name).await, count);
        }
        let slots = kept.slots.lock().unwrap().clone();
        assert!(slots.len() == 5 && slots.iter().all(|slot| *slot > made.slot), "{slots:?}");
        let stream = cluster.node(0).applied_from(Slot::FIRST).next().await;
        assert_eq!(stream, Err(StreamEnd::Trimmed { first: made.slot.next() }));
    });
}

/// A persistent machine that is ahead of the snapshot keeps its state and applies nothing twice.
/// See p35 in tests/docs/coverage.toml.
#[test]
fn p35_a_machine_that_is_ahead_of_the_snapshot_keeps_its_state() {
    simulate(async {
        let mut cluster = Cluster::with(1, on_demand()).await;
        let node = cluster.nodes[0].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        let kept = Arc::new(Kept::default());
        cluster.start_keeping(&kept).await;
        assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(1));
        let made = soon("a snapshot", cluster.node(0).snapshot()).await.unwrap();
        assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(2));
        let node = cluster.nodes[0].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        assert!(kept.applied.load(Ordering::SeqCst) > made.slot.number());
        cluster.start_keeping(&kept).await;
        assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(3));
        assert_eq!(*kept.restored.lock().unwrap(), []);
        assert_eq!(kept.slots.lock().unwrap().len(), 3);
    });
}

#[test]
fn lwm_1_log_is_trimmed_automatically_and_repeatedly() {
    simulate(async {
        let cluster = Cluster::with(3, eager()).await;
        let client = cluster.node(0).client();
        let mut before = [Slot::ZERO; 3];
        for round in 0..4_u64 {
            for name in 0..12 {
                assert_eq!(mark(&client, name).await, Ok(round + 1));
            }
            for (place, before) in before.iter_mut().enumerate() {
                let node = cluster.node(place);
                until("a trimmed log", || trimmed(node) > *before).await;
                *before = trimmed(node);
                let status = node.status();
                assert!(status.snapshots.last.unwrap().slot >= status.replica.trimmed);
            }
        }
        assert!(cluster.node(0).metrics().snapshots_made >= 4);
        same_snapshot(&cluster).await;
    });
}

#[test]
fn a_machine_without_snapshots_keeps_its_whole_log() {
    simulate(async {
        let mut cluster = Cluster::with(1, eager()).await;
        let node = cluster.nodes[0].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        let kept = Arc::new(Kept::default());
        kept.mute.store(true, Ordering::SeqCst);
        cluster.start_node(0, machine(&kept)).await;
        for name in 0..20 {
            assert_eq!(mark(&cluster.node(0).client(), name).await, Ok(1));
        }
        let node = cluster.node(0);
        assert_eq!(soon("an error", node.snapshot()).await, Err(MakeSnapshotError::NotSupported));
        assert_eq!((trimmed(node), node.metrics().snapshots_made), (Slot::ZERO, 0));
        assert!(!node.status().snapshots.supported);
    });
}

/// A node behind every log gets a snapshot and rejoins, even with no writes. Rule L6. See r36, p24,
/// p37 in tests/docs/coverage.toml.
#[test]
fn r36_a_node_behind_all_logs_is_sent_a_snapshot_in_an_idle_cluster() {
    simulate(async {
        let mut cluster = Cluster::with(3, on_demand()).await;
        assert_eq!(mark(&cluster.node(2).client(), 100).await, Ok(1));
        leave_behind(&mut cluster, 2, 0..30).await;
        let kept = Arc::new(Kept::default());
        cluster.start_node(2, machine(&kept)).await;
        let node = cluster.node(2);
        until("a snapshot", || installed(node) == 1).await;
        until("the state", || node.status().replica.applied >= trimmed(cluster.node(0))).await;
        assert_eq!(kept.restored.lock().unwrap().len(), 1);
        for name in [0, 29, 100] {
            assert_eq!(marked(&node.client(), name).await, 1);
        }
        let made = same_snapshot(&cluster).await;
        assert!(made.bytes > 31 * 16);
        // Show that it votes, by making it necessary for a majority.
        let gone = cluster.nodes[1].take().unwrap();
        soon("the node to stop", gone.shutdown()).await;
        assert_eq!(mark(&cluster.node(2).client(), 100).await, Ok(2));
    });
}

/// Sends a session request, retrying while the outcome is unknown.
async fn attempt(client: &Client<Marks>, request: u64) -> Result<u64, ClientError> {
    let name = SessionRequest {
        session: SessionId::new(77),
        request: RequestNumber::new(request),
        acknowledged_below: RequestNumber::new(1),
    };
    soon("an outcome", async {
        loop {
            match client.execute_in_session(name, Op::Mark(5)).await {
                Err(ClientError::Unknown(_) | ClientError::Rejected(_)) => {}
                outcome => return outcome.map(|applied| applied.reply),
            }
        }
    })
    .await
}

/// LWM-3: snapshots include the session table, so a retry is not applied again after restoring a
/// local or a received snapshot.
#[test]
fn lwm_3_sessions_survive_in_snapshots() {
    simulate(async {
        let mut cluster = Cluster::with(3, on_demand()).await;
        let client = cluster.node(0).client();
        let ttl = Duration::from_secs(3600);
        soon("a session", client.open_session(SessionId::new(77), ttl)).await.unwrap();
        for request in 1..=3 {
            assert_eq!(attempt(&client, request).await, Ok(request));
        }
        leave_behind(&mut cluster, 2, 1000..1020).await;
        cluster.start_node(2, Marks::default()).await;
        until("a snapshot", || installed(cluster.node(2)) == 1).await;
        // The other nodes restart from their own snapshots.
        for place in [0, 1] {
            let node = cluster.nodes[place].take().unwrap();
            soon("the node to stop", node.shutdown()).await;
            cluster.start_node(place, Marks::default()).await;
        }
        for place in 0..3 {
            let client = cluster.node(place).client();
            for request in 1..=3 {
                let outcome = attempt(&client, request).await;
                let known = outcome == Ok(request);
                let is_kept = matches!(outcome, Err(ClientError::ReplyNotKept { .. }));
                assert!(known || is_kept, "{outcome:?}");
            }
            assert_eq!(marked(&client, 5).await, 3, "nothing is applied twice");
        }
        assert_eq!(attempt(&cluster.node(2).client(), 4).await, Ok(4));
        same_snapshot(&cluster).await;
    });
}

#[test]
fn snapshot_writes_are_rate_limited() {
    simulate(async {
        let rate = 4_000;
        let slow = NodeOptions { snapshot_write_bytes_per_second: rate, ..on_demand() };
        let cluster = Cluster::tuned(1, config(), slow).await;
        let client = cluster.node(0).client();
        for name in 0..50 {
            assert_eq!(mark(&client, name).await, Ok(1));
        }
        let begin = Instant::now();
        soon("a snapshot", cluster.node(0).snapshot()).await.unwrap();
        // `Marks` writes 16 bytes for each name.
        let (least, took) = (Duration::from_millis(50 * 16 * 1000 / rate), begin.elapsed());
        assert!(took >= least, "{took:?}");
    });
}

/// A transfer completes despite lost, duplicated and reordered frames and repeated kills of the
/// receiver and of each sender. See p27 in tests/docs/coverage.toml.
#[test]
fn p27_transfer_completes_despite_repeated_faults() {
    simulate(async {
        let slow = NodeOptions {
            snapshot_chunk_bytes: 64,
            snapshot_receive_bytes_per_second: 4_000,
            ..on_demand()
        };
        let mut cluster = Cluster::tuned(3, config(), slow).await;
        leave_behind(&mut cluster, 2, 0..200).await;
        let faults = MemoryFaults { loss: 5, duplication: 5, reorder: 10, seed: 7 };
        cluster.network.set_faults(faults);
        let mut cuts = 0;
        cluster.start_node(2, Marks::default()).await;
        // A killed incarnation may have made the snapshot durable, leaving the next one to restore it.
        let has_it =
            |node: &Node<Marks>| installed(node) > 0 || node.status().snapshots.last.is_some();
        while !has_it(cluster.node(2)) {
            let node = cluster.node(2);
            let is_receiving = || node.status().snapshots.receiving.is_some() || has_it(node);
            until("a transfer", is_receiving).await;
            // Long enough to transfer part of the image.
            tokio::time::sleep(Duration::from_millis(150)).await;
            if has_it(node) {
                break;
            }
            cuts += 1;
            match cuts % 3 {
                0 => {
                    let place = usize::from(cuts % 2 == 0);
                    let node = cluster.nodes[place].take().unwrap();
                    soon("the node to stop", node.shutdown()).await;
                    cluster.start_node(place, Marks::default()).await;
                }
                1 => {
                    // No further write succeeds.
                    cluster.storages[2].crash();
                    let node = cluster.nodes[2].take().unwrap();
                    soon("the node to stop", node.shutdown()).await;
                    cluster.start_node(2, Marks::default()).await;
                }
                _ => {
                    cluster.network.isolate(id(2));
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    cluster.network.heal();
                }
            }
            assert!(cuts < 100, "the transfer never completes");
        }
        cluster.network.set_faults(MemoryFaults::default());
        assert!(cuts >= 3, "it was cut {cuts} times");
        assert_eq!(marked(&cluster.node(2).client(), 199).await, 1);
        same_snapshot(&cluster).await;
    });
}

/// A node that cannot restore a peer's snapshot restarts from its own older one and votes. It does
/// not download the same snapshot again, but installs a later readable one. Rule N8. See r33 in
/// tests/docs/coverage.toml.
#[test]
fn n8_r33_falls_back_to_older_snapshot_if_newest_is_unreadable() {
    simulate(async {
        let mut cluster = Cluster::with(3, on_demand()).await;
        assert_eq!(mark(&cluster.node(2).client(), 100).await, Ok(1));
        let own = soon("a snapshot", cluster.node(2).snapshot()).await.unwrap();
        leave_behind(&mut cluster, 2, 0..30).await;
        let kept = Arc::new(Kept::default());
        kept.readable.store(own.slot.number(), Ordering::SeqCst);
        cluster.start_node(2, machine(&kept)).await;
        let node = cluster.nodes[2].take().unwrap();
        let reason = soon("the node to stop", node.stopped()).await;
        assert!(matches!(reason, StopReason::Restore { slot, .. } if slot > own.slot), "{reason}");
        drop(node);

        let kept = Arc::new(Kept::default());
        kept.readable.store(own.slot.number(), Ordering::SeqCst);
        cluster.start_node(2, machine(&kept)).await;
        assert_eq!(*kept.restored.lock().unwrap(), [own.slot]);
        // Show that it votes, by making it necessary for a majority.
        let gone = cluster.nodes[1].take().unwrap();
        soon("the node to stop", gone.shutdown()).await;
        assert_eq!(mark(&cluster.node(0).client(), 7).await, Ok(2));
        let node = cluster.node(2);
        let wanted = |node: &Node<Marks>| node.metrics().core.snapshots_wanted;
        let before = wanted(node);
        until("further snapshot requests", || wanted(node) > before + 5).await;
        assert_eq!(
            node.metrics().snapshots_received,
            0,
            "the unreadable snapshot is not fetched again"
        );
        assert_eq!(node.status().snapshots.last, Some(own));
        // The next snapshot is readable.
        kept.readable.store(0, Ordering::SeqCst);
        soon("a snapshot", cluster.node(0).snapshot()).await.unwrap();
        until("a snapshot", || installed(node) == 1).await;
        assert_eq!((marked(&node.client(), 7).await, marked(&node.client(), 100).await), (2, 1));
        assert_eq!(marked(&node.client(), u64::MAX).await, 0);
    });
}

/// N8: if no snapshot can be restored, the error says what to do.
#[test]
fn n8_unreadable_snapshot_error_names_slot_and_remedy() {
    simulate(async {
        let whole =
            NodeOptions { trim_tail_slots: 1000, trim_reserve_bytes: 1 << 20, ..on_demand() };
        for (options, words) in [
            (on_demand(), "replace this replica"),
            (whole, "move the replica's snapshots away to rebuild the state from the log"),
        ] {
            let mut cluster = Cluster::with(1, options).await;
            assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(1));
            let node = cluster.node(0);
            let made = soon("a snapshot", node.snapshot()).await.unwrap();
            if words.starts_with("replace") {
                until("a trimmed log", || trimmed(node) == made.slot).await;
            }
            let node = cluster.nodes[0].take().unwrap();
            soon("the node to stop", node.shutdown()).await;
            let kept = Arc::new(Kept::default());
            kept.readable.store(1, Ordering::SeqCst);
            let refused = cluster.try_node(0, machine(&kept)).await.unwrap_err();
            assert!(matches!(refused, StartError::Restore { slot, .. } if slot == made.slot));
            let told = refused.to_string();
            assert!(told.contains("a field of another release") && told.contains(words), "{told}");
            // The data is intact: a release that can read it starts.
            cluster.start_node(0, Marks::default()).await;
            assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(2));
        }
    });
}

/// A node that restarts repeatedly keeps one trim reserve, not one per incarnation. See p24 in
/// tests/docs/coverage.toml.
#[test]
fn p24_log_from_earlier_incarnations_counts_toward_reserve() {
    simulate(async {
        let reserve = 200 << 10;
        let options =
            NodeOptions { trim_tail_slots: 1_000_000, trim_reserve_bytes: reserve, ..on_demand() };
        let mut cluster = Cluster::with(1, options).await;
        // The log's size is sampled every 64 KiB.
        let most = (reserve + (64 << 10)) / (16 << 10) + 5;
        let least = reserve / (16 << 10) - 5;
        for life in 0..5 {
            let client = cluster.node(0).client();
            let mut told = Slot::ZERO;
            for _ in 0..10 {
                let weight = Op::Weight(vec![life; 16 << 10]);
                told = soon("a reply", client.execute_at(weight)).await.unwrap().slot;
            }
            let made = soon("a snapshot", cluster.node(0).snapshot()).await.unwrap();
            let kept = |node: &Node<Marks>| told.distance_from(trimmed(node));
            until("a log of one reserve", || kept(cluster.node(0)) <= most).await;
            // Wait for the commit record: if the node stops before its log reaches the snapshot, the
            // next incarnation discards the log (N3).
            let group = GroupId::default();
            let recorded =
                || cluster.storages[0].log_bytes(group, u64::MAX).last().map(|mark| mark.0);
            until("a record of it", || recorded() >= Some(made.slot)).await;
            let node = cluster.nodes[0].take().unwrap();
            soon("the node to stop", node.shutdown()).await;
            cluster.start_node(0, Marks::default()).await;
            let kept = kept(cluster.node(0));
            assert!((least..=most).contains(&kept), "the reserve stays: {kept}");
        }
    });
}

/// Such an image would be labelled with the log's last slot, so a node restoring it would apply the
/// later slots twice.
#[test]
fn p35_no_snapshot_is_made_of_a_machine_that_is_ahead_of_the_log() {
    simulate(async {
        // Two voters: the leader's vote below cannot be chosen without the other, nor lost.
        let config = Config { election_timeout: Duration::from_secs(2), ..config() };
        let mut cluster = Cluster::tuned(2, config, on_demand()).await;
        let behind = cluster.leader().await;
        let applied = |cluster: &Cluster| cluster.node(behind).status().replica.applied;
        assert_eq!(mark(&cluster.node(behind).client(), 1).await, Ok(1));
        let ahead = applied(&cluster).next();
        cluster.network.set_faults(MemoryFaults { loss: 100, ..MemoryFaults::default() });
        let client = cluster.node(behind).client().with_timeout(Duration::from_secs(1));
        assert!(matches!(client.execute(Op::Mark(1)).await, Err(ClientError::Unknown(_))));
        cluster.nodes[behind].take().unwrap().shutdown().await;
        // As after a crash that lost the commit record: the log holds only a vote for the last slot.
        let machine =
            Marks { counts: [(1, 2)].into(), included: ahead.number(), ..Marks::default() };
        cluster.start_node(behind, machine).await;
        until("its own log", || applied(&cluster) > Slot::ZERO).await;
        let refused = soon("an answer", cluster.node(behind).snapshot()).await.unwrap_err();
        assert!(refused.to_string().contains("ahead"), "{refused}");
        cluster.network.set_faults(MemoryFaults::default());
        until("the rest", || applied(&cluster) >= ahead).await;
        assert!(soon("a snapshot", cluster.node(behind).snapshot()).await.unwrap().slot >= ahead);
        assert_eq!(marked(&cluster.node(behind).client(), 1).await, 2);
    });
}

/// S5: a persistent machine skips replayed slots, but its node still rebuilds the session table
/// from them.
#[test]
fn sessions_survive_restart_of_persistent_machine() {
    simulate(async {
        let mut cluster = Cluster::with(1, on_demand()).await;
        let kept = Arc::new(Kept::default());
        for request in 1..=2 {
            soon("the node to stop", cluster.nodes[0].take().unwrap().shutdown()).await;
            cluster.start_keeping(&kept).await;
            let client = cluster.node(0).client().with_timeout(PATIENCE);
            client.open_session(SessionId::new(77), Duration::from_secs(3600)).await.unwrap();
            for before in 1..request {
                let again = attempt(&client, before).await;
                assert!(matches!(again, Err(ClientError::ReplyNotKept { .. })), "{again:?}");
            }
            assert_eq!(attempt(&client, request).await, Ok(request));
        }
    });
}

/// In openraft, installing a snapshot raced with applying. Here one peer sends the same slots from
/// its log while another's snapshot is being restored. See r35 in tests/docs/coverage.toml.
#[test]
fn r35_slots_fetched_during_restore_are_not_applied_twice() {
    simulate(async {
        let mut cluster = Cluster::with(3, on_demand()).await;
        soon("the node to stop", cluster.nodes[2].take().unwrap().shutdown()).await;
        // Use no session, since deduplication would hide a second application.
        let client = cluster.node(0).client().with_timeout(PATIENCE);
        for name in 1..=3 {
            let ask = || client.execute_with(Delivery::AtMostOnce, Op::Mark(name));
            soon("a slot", async { while ask().await.is_err() {} }).await;
        }
        let last = soon("a snapshot", cluster.node(0).snapshot()).await.unwrap().slot;
        until("a trimmed log", || trimmed(cluster.node(0)) >= last).await;
        let kept = Arc::new(Kept::default());
        let gate = kept.restore_gate.lock().await;
        cluster.network.cut(id(1), id(2));
        cluster.start_node(2, machine(&kept)).await;
        until("a restore", || kept.restoring.load(Ordering::SeqCst)).await;
        cluster.network.heal();
        let status = || cluster.node(2).status().replica;
        until("the log", || status().slots_being_applied > 1).await;
        drop(gate);
        assert_eq!(mark(&cluster.node(2).client(), 0).await, Ok(1));
        let given = kept.slots.lock().unwrap();
        assert!(given.iter().all(|slot| *slot > last), "{given:?} after a snapshot of {last}");
    });
}
