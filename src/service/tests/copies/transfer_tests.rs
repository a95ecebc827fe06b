//! Three simulated machines, each with a disk of its own and a node whose main group is a [`Ring`].

use core::time::Duration;
use std::path::Path;
use std::sync::{Arc, Weak};

use paxos_core::membership::Change;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::ring::{BLOCKS, Ring, Shape};
use crate::operations::admin::{Answer, Request, Target as _};
use crate::operations::backup::{Progress, survey};
use crate::operations::backup_store::{BackupOptions, SimBucket, StoredBackup};
use crate::service::restore_stored;
use crate::sim::cluster::world::{Machine, Process, SimCarrier, World, WorldOptions};
use crate::{
    ClientError, Consistency, Metrics, Opener, Rejection, Secret, Service, Settings, Slot,
};

const TICK: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_secs(120);

struct Site {
    machines: [Machine; 3],
    settings: Settings,
    shape: Shape,
    /// The nodes' handles live in their processes, and end with them.
    nodes: [Option<(Process, Weak<Service<Ring>>)>; 3],
    written: u8,
}

/// Runs a test on a cluster whose state takes `percent` of each disk, and two seconds to copy.
fn simulate(block_bytes: usize, percent: u64, test: impl AsyncFnOnce(&mut Site)) {
    let seed = std::env::var("SEED").map_or(0, |seed| seed.parse().unwrap());
    let log = std::env::var("LOG").ok().map(|level| level.parse().unwrap());
    let world = World::with_options(seed, WorldOptions { log, ..WorldOptions::default() });
    let machines = ["a", "b", "c"].map(|name| world.add_machine(name));
    let state_bytes = block_bytes as u64 * u64::from(BLOCKS);
    for machine in &machines {
        machine.disk().set_total_bytes(state_bytes * 100 / percent);
    }

    let secret: Secret = "the secret of a cluster that is only simulated".parse().unwrap();
    let settings = Settings::new("/data", ["a:7000", "b:7000", "c:7000"], secret);
    let mut settings = settings.listen("0.0.0.0:7000").carrier(SimCarrier);
    settings.wal.segment_bytes = 64 << 10;
    settings.node.snapshot_receive_bytes_per_second = state_bytes / 2;

    let shape = Shape { block_bytes, streams: true, has_holdings: true };
    let mut site = Site { machines, settings, shape, nodes: [None, None, None], written: 0 };
    let script = Box::pin(async {
        site.start_all().await;
        site.write(BLOCKS).await;
        site.check(2).await;
        test(&mut site).await;
    });
    world.block_on(script).unwrap();
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(TICK).await;
        }
    };
    timeout(PATIENCE, waiting).await.expect(what);
}

impl Site {
    async fn start(&mut self, index: usize) {
        let machine = &self.machines[index];
        let settings = self.settings.clone().advertise(format!("{}:7000", machine.name()));
        let shape = self.shape;
        let process = machine.start("node");

        let (node_tx, node_rx) = oneshot::channel();
        let running = async move {
            let node = Opener::new(settings).on_disk(move |dir| Ring::open(dir, shape)).await;
            let node = Arc::new(node.unwrap());
            node_tx.send(Arc::downgrade(&node)).unwrap();
            core::future::pending::<()>().await;
        };
        drop(process.enter(|| tokio::spawn(running)));
        self.nodes[index] = Some((process, node_rx.await.unwrap()));
    }

    async fn start_all(&mut self) {
        for index in 0..3 {
            self.start(index).await;
        }
        for index in 0..3 {
            self.check(index).await;
        }
    }

    fn wipe(&self, index: usize) {
        self.machines[index].cut_power();
        self.machines[index].disk().remove_tree("/data");
    }

    async fn on<T>(&self, index: usize, call: impl AsyncFnOnce(&Service<Ring>) -> T) -> T {
        let (process, node) = self.nodes[index].as_ref().unwrap();
        let node = node.upgrade().unwrap();
        timeout(PATIENCE, process.scope(call(&node))).await.unwrap().unwrap()
    }

    fn look<T>(&self, index: usize, look: impl FnOnce(&Service<Ring>) -> T) -> T {
        let (process, node) = self.nodes[index].as_ref().unwrap();
        process.enter(|| look(&node.upgrade().unwrap()))
    }

    fn metric(&self, index: usize, pick: fn(Metrics) -> u64) -> u64 {
        self.look(index, |service| service.node().map_or(0, |node| pick(node.metrics())))
    }

    /// Sums a metric of the first two nodes.
    fn senders(&self, pick: fn(Metrics) -> u64) -> u64 {
        self.metric(0, pick) + self.metric(1, pick)
    }

    fn received_blocks(&self) -> u64 {
        self.metric(2, |metrics| metrics.snapshot_bytes_received) / self.shape.block_bytes as u64
    }

    fn has_problem(&self, index: usize, name: &str) -> bool {
        let report = self.look(index, |node| node.probes().report());
        report.problems.iter().any(|problem| problem.name == name)
    }

    async fn write(&mut self, blocks: u8) {
        for _ in 0..blocks {
            self.on(0, async |node| node.group().execute(()).await.unwrap()).await;
            self.written += 1;
            sleep(TICK).await;
        }
    }

    /// Stops the last node, and lets the others write and trim what it would need.
    async fn leave_behind(&mut self, blocks: u8) {
        self.machines[2].cut_power();
        self.write(blocks).await;

        for index in 0..2 {
            self.check(index).await;
            self.on(index, async |service| {
                let node = service.node().unwrap();
                node.snapshot().await.unwrap();
                node.trim(None).await.unwrap();
            })
            .await;
        }
        // Lets the trims become durable.
        sleep(TICK * 10).await;
    }

    /// Waits until a node is ready, and checks that its own files hold every write.
    async fn check(&self, index: usize) {
        let read = self.on(index, async |node| {
            node.ready().await.unwrap();
            node.client().await.unwrap().query(()).await.unwrap()
        });
        assert_eq!(read.await, Some(self.written));
    }
}

/// Large enough for 30 % of a disk to exceed the fixed margins.
const LARGE: usize = 512 << 10;
const SMALL: usize = 8 << 10;

/// Leaves the last node without power, with half of a copy in place of its old state.
async fn interrupt_copy(site: &mut Site) {
    site.leave_behind(32).await;
    site.start(2).await;
    until("half a copy", || site.received_blocks() >= 16).await;
    site.machines[2].cut_power();
}

#[test]
#[ignore = "slow"]
fn wiped_node_recovers_under_load_with_the_state_at_70_percent() {
    simulate(LARGE, 70, async |site| {
        site.leave_behind(1).await;
        site.wipe(2);
        site.start(2).await;
        until("a copy", || site.received_blocks() > 0).await;
        for _ in 0..8 {
            site.write(1).await;
            sleep(TICK * 10).await;
        }

        site.check(2).await;
        assert_eq!(site.senders(|metrics| metrics.copies_streamed), 1);
        assert_eq!(site.senders(|metrics| metrics.full_images_made), 0);
    });
}

#[test]
fn returning_node_fetches_only_what_it_lacks() {
    simulate(SMALL, 1, async |site| {
        site.leave_behind(5).await;
        site.start(2).await;
        site.check(2).await;
        assert_eq!(site.received_blocks(), 5);
    });
}

/// **N13** A replica durably marks its state as incomplete before a copy changes it. While the mark
/// holds, it applies nothing to that state, and serves no read, digest, snapshot or copy from it.
#[test]
#[ignore = "slow"]
fn n13_incomplete_state_serves_nothing_and_its_copy_resumes() {
    simulate(SMALL, 1, async |site| {
        let id = site.look(2, Service::id);
        site.on(2, async |node| node.node().unwrap().snapshot().await.unwrap()).await;
        interrupt_copy(site).await;

        let recover = || survey("/data/replica/data")?.recover(site.settings.wal.clone());
        let refusal = site.machines[2].start("tool").enter(recover).unwrap_err().to_string();
        assert!(refusal.contains("half copied"), "{refusal}");

        site.start(2).await;
        until("a report", || site.has_problem(2, "state_incomplete")).await;
        site.on(2, async |service| {
            let node = service.node().unwrap();
            let read = node.client().read(Consistency::AtLeast(Slot::ZERO), ()).await;
            assert_eq!(read, Err(ClientError::Rejected(Rejection::Diverged)));
            assert!(node.export("/backup").await.is_err());
            assert!(node.export_as_is("/backup").await.is_err());
        })
        .await;

        site.check(2).await;
        assert!(site.received_blocks() <= 18, "{}", site.received_blocks());
        assert_eq!(site.look(2, Service::id), id, "it has kept its log");
    });
}

/// **N14** A replica stores the head of a streamed copy as a shallow snapshot only after it has
/// verified the whole copy and synced the state. Only a durable snapshot above the mark ends the mark.
#[test]
#[ignore = "slow"]
fn n14_copy_survives_a_power_loss_at_each_step() {
    simulate(SMALL, 1, async |site| {
        let id = site.look(2, Service::id);
        // Each file takes at least four changes to replace.
        for changes in (0..60).step_by(4) {
            site.leave_behind(2).await;
            site.start(2).await;
            sleep(TICK * 5).await;
            assert_eq!(site.received_blocks(), 0);

            site.machines[2].cut_power_after(changes);
            let is_off = || !site.machines[2].is_on();
            let is_installed = || site.metric(2, |metrics| metrics.snapshots_restored) > 0;
            until("a power loss", || is_off() || is_installed()).await;
            if !is_off() {
                return assert!(changes > 20, "a copy took only {changes} changes");
            }

            site.start(2).await;
            site.check(2).await;
            assert_eq!(site.look(2, Service::id), id, "it has kept its log");
        }
        panic!("the last writes of a copy were not tried");
    });
}

/// Leaves the first node and the last, which is behind, and waits until the last cannot get a copy.
async fn wait_for_quorum(site: &mut Site) {
    site.shape.has_holdings = false;
    site.leave_behind(3).await;
    site.machines[1].cut_power();
    site.start(2).await;
    until("a warning", || site.has_problem(0, "copy_needs_quorum")).await;
    sleep(TICK * 500).await;
    assert_eq!(site.received_blocks(), 0);
    assert!(!site.has_problem(2, "state_incomplete"));
}

/// **N15** A replica discards a complete state only on an operator's order, or if, in each membership
/// of the sender, a quorum of the other voters has just reported complete states of higher slots. One
/// that keeps its holdings counts toward that quorum, unless another voter last reported no state.
#[test]
#[ignore = "slow"]
fn n15_old_state_is_kept_until_a_quorum_of_others_is_intact() {
    simulate(LARGE, 70, async |site| {
        wait_for_quorum(site).await;

        site.start(1).await;
        site.check(2).await;
        until("its end", || !site.has_problem(0, "copy_needs_quorum")).await;
    });
}

#[test]
#[ignore = "slow"]
fn printed_order_lets_a_replica_that_is_needed_overwrite_its_state() {
    simulate(LARGE, 70, async |site| {
        wait_for_quorum(site).await;
        let health = site.look(0, |node| format!("{:?}", node.probes().report()));
        assert!(health.contains("MiB there") && health.contains("allow-copy"), "{health}");

        let allow = async |node: &Service<Ring>| {
            node.probes().0.handler().unwrap().answer(Request::AllowCopy).await
        };
        assert!(matches!(site.on(2, allow).await, Answer::Error(_)));
        assert!(matches!(site.on(0, allow).await, Answer::CopiesAllowed(_)));
        site.check(2).await;
        site.write(1).await;
    });
}

#[test]
#[ignore = "slow"]
fn replica_that_is_needed_for_the_quorum_fetches_only_what_it_lacks() {
    simulate(LARGE, 70, async |site| {
        site.leave_behind(3).await;
        site.machines[1].cut_power();
        site.start(2).await;

        site.check(2).await;
        assert_eq!(site.received_blocks(), 3);
        site.write(1).await;
    });
}

/// **N16** A leader proposes to drop a voter of a state on disk only if an accept quorum of the
/// remaining voters has just reported complete states.
#[test]
fn n16_voter_stays_while_its_state_is_needed() {
    simulate(SMALL, 1, async |site| {
        site.settings.node.snapshot_receive_bytes_per_second = SMALL as u64 * 4;
        site.leave_behind(32).await;
        site.start(2).await;
        until("a copy", || site.has_problem(2, "state_incomplete")).await;

        let leader = usize::from(site.look(1, |node| node.leader() == node.id()));
        let change = Change::Remove(site.look(1 - leader, Service::id).unwrap());
        let remove = async |node: &Service<Ring>| node.node().unwrap().reconfigure(change).await;
        let refusal = site.on(leader, remove).await.unwrap_err().to_string();
        assert!(refusal.contains("an intact state"), "{refusal}");
    });
}

#[test]
#[ignore = "slow"]
fn replaced_voter_stays_until_its_successor_has_the_state() {
    simulate(SMALL, 1, async |site| {
        site.settings.node.snapshot_receive_bytes_per_second = SMALL as u64 * 4;
        site.leave_behind(32).await;
        site.start(2).await;
        until("a copy", || site.has_problem(2, "state_incomplete")).await;

        let leader = usize::from(site.look(1, |node| node.leader() == node.id()));
        let old = site.look(1 - leader, Service::id).unwrap();
        let successor = site.look(2, Service::id).unwrap();
        let replace = async |service: &Service<Ring>| {
            let node = service.node().unwrap();
            let membership = node.membership();
            let mut voters = membership.voters().to_vec();
            let new = voters.remove(membership.voter_index(successor).unwrap());
            let observers = vec![new.clone()];
            let rule = membership.quorums().rule().clone();
            node.reconfigure(Change::Set { voters, observers, rule }).await.unwrap();
            node.reconfigure(Change::Replace { old, new }).await.unwrap();
        };
        site.on(leader, replace).await;

        let is_member = || site.look(leader, Service::membership).unwrap().contains(old);
        sleep(TICK * 50).await;
        assert!(site.has_problem(2, "state_incomplete") && is_member());
        until("the promotion", || !is_member()).await;
    });
}

#[test]
#[ignore = "slow"]
fn copy_stops_before_it_fills_the_receivers_disk() {
    simulate(LARGE, 70, async |site| {
        interrupt_copy(site).await;
        site.machines[2].disk().set_total_bytes(14 << 20);
        site.start(2).await;
        until("a warning", || site.has_problem(2, "image_failed")).await;
        sleep(TICK * 200).await;

        site.machines[2].disk().set_total_bytes(24 << 20);
        site.check(2).await;
    });
}

#[test]
#[ignore = "slow"]
fn staged_image_restores_the_quorum_if_there_is_room() {
    simulate(SMALL, 1, async |site| {
        site.shape.has_holdings = false;
        site.leave_behind(3).await;
        site.machines[1].cut_power();
        site.start(2).await;
        site.check(2).await;
        assert_eq!(site.metric(0, |metrics| metrics.copies_streamed), 0);
    });
}

#[test]
#[ignore = "slow"]
fn peers_that_do_not_stream_complete_an_interrupted_copy() {
    simulate(SMALL, 1, async |site| {
        interrupt_copy(site).await;
        site.shape.streams = false;
        for index in 0..2 {
            site.machines[index].cut_power();
            site.start(index).await;
        }

        site.shape.streams = true;
        site.start(2).await;
        site.check(2).await;
        assert_eq!(site.senders(|metrics| metrics.copies_streamed), 0);
    });
}

#[test]
#[ignore = "slow"]
fn another_peer_continues_the_copy_of_a_lost_sender() {
    simulate(SMALL, 1, async |site| {
        site.leave_behind(32).await;
        site.start(2).await;
        until("half a copy", || site.received_blocks() >= 16).await;
        let sender = usize::from(site.metric(1, |metrics| metrics.snapshot_bytes_sent) > 0);
        site.machines[sender].cut_power();

        site.check(2).await;
        assert!(site.received_blocks() <= 34, "{}", site.received_blocks());
    });
}

#[test]
#[ignore = "slow"]
fn view_is_abandoned_before_it_fills_the_disk() {
    simulate(LARGE, 70, async |site| {
        site.leave_behind(32).await;
        site.settings.node.snapshot_receive_bytes_per_second = LARGE as u64 * 2;
        site.start(2).await;
        until("a copy", || site.received_blocks() > 0).await;

        // The view would keep twice the free space, and a write to a full disk panics.
        site.write(32).await;
        assert!(site.senders(|metrics| metrics.views_abandoned) > 0);
        site.check(2).await;
    });
}

#[test]
#[ignore = "slow"]
fn backup_at_70_percent_restores_onto_disks_of_the_same_size() {
    simulate(LARGE, 70, async |site| {
        let bucket = SimBucket::new("copies", paxos_env::time::system_now);
        let request = Request::Backup { url: Some(bucket.url()) };
        let answer = site
            .on(0, async |node| {
                Arc::clone(&node.parts).run_long(request, Progress::default()).await
            })
            .await;
        assert!(matches!(answer, Answer::BackedUp(_)), "{answer:?}");
        (0..3).for_each(|index| site.wipe(index));

        let restore = async || {
            let backup =
                StoredBackup::find(&bucket.url(), &BackupOptions::default()).await.unwrap();
            restore_stored(&backup, Path::new("/data"), "a:7000", &Progress::default()).await
        };
        let machine = &site.machines[0];
        let tool = machine.start("tool");
        machine.disk().set_total_bytes(15 << 20);
        let refusal = tool.scope(restore()).await.unwrap().unwrap_err().to_string();
        assert!(refusal.contains("enlarge the volume"), "{refusal}");

        machine.disk().set_total_bytes((16 << 20) * 100 / 70);
        tool.scope(restore()).await.unwrap().unwrap();
        machine.cut_power();
        site.start_all().await;
    });
}
