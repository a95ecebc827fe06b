//! Three simulated machines, each with a disk of its own and a node whose main group is a [`Ring`].

use core::time::Duration;
use std::sync::{Arc, Weak};

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::ring::{BLOCKS, Ring, Shape};
use crate::sim::cluster::world::{Machine, Process, SimCarrier, World, WorldOptions};
use crate::{Metrics, Opener, Secret, Service, Settings};

pub(super) const TICK: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Site {
    pub(super) machines: [Machine; 3],
    pub(super) settings: Settings,
    pub(super) shape: Shape,
    /// The nodes' handles live in their processes, and end with them.
    nodes: [Option<(Process, Weak<Service<Ring>>)>; 3],
    written: u8,
}

/// Runs a test on a cluster whose state takes `percent` of each disk, and two seconds to copy.
pub(super) fn simulate(block_bytes: usize, percent: u64, test: impl AsyncFnOnce(&mut Site)) {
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

    let shape = Shape { block_bytes, streams: true };
    let mut site = Site { machines, settings, shape, nodes: [None, None, None], written: 0 };
    let script = Box::pin(async {
        site.start_all().await;
        site.write(BLOCKS).await;
        site.check(2).await;
        test(&mut site).await;
    });
    world.block_on(script).unwrap();
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(TICK).await;
        }
    };
    timeout(PATIENCE, waiting).await.expect(what);
}

impl Site {
    pub(super) async fn start(&mut self, index: usize) {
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

    pub(super) async fn start_all(&mut self) {
        for index in 0..3 {
            self.start(index).await;
        }
        for index in 0..3 {
            self.check(index).await;
        }
    }

    pub(super) fn wipe(&self, index: usize) {
        self.machines[index].cut_power();
        self.machines[index].disk().remove_tree("/data");
    }

    pub(super) async fn on<T>(
        &self,
        index: usize,
        call: impl AsyncFnOnce(&Service<Ring>) -> T,
    ) -> T {
        let (process, node) = self.nodes[index].as_ref().unwrap();
        let node = node.upgrade().unwrap();
        timeout(PATIENCE, process.scope(call(&node))).await.unwrap().unwrap()
    }

    pub(super) fn look<T>(&self, index: usize, look: impl FnOnce(&Service<Ring>) -> T) -> T {
        let (process, node) = self.nodes[index].as_ref().unwrap();
        process.enter(|| look(&node.upgrade().unwrap()))
    }

    pub(super) fn metric(&self, index: usize, pick: fn(Metrics) -> u64) -> u64 {
        self.look(index, |service| service.node().map_or(0, |node| pick(node.metrics())))
    }

    /// Sums a metric of the first two nodes.
    pub(super) fn senders(&self, pick: fn(Metrics) -> u64) -> u64 {
        self.metric(0, pick) + self.metric(1, pick)
    }

    pub(super) fn received_blocks(&self) -> u64 {
        self.metric(2, |metrics| metrics.snapshot_bytes_received) / self.shape.block_bytes as u64
    }

    pub(super) fn has_problem(&self, index: usize, name: &str) -> bool {
        let report = self.look(index, |node| node.probes().report());
        report.problems.iter().any(|problem| problem.name == name)
    }

    pub(super) async fn write(&mut self, blocks: u8) {
        for _ in 0..blocks {
            self.on(0, async |node| node.group().execute(()).await.unwrap()).await;
            self.written += 1;
            sleep(TICK).await;
        }
    }

    /// Stops the last node, and lets the others write and trim what it would need.
    pub(super) async fn leave_behind(&mut self, blocks: u8) {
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
    pub(super) async fn check(&self, index: usize) {
        let read = self.on(index, async |node| {
            node.ready().await.unwrap();
            node.client().await.unwrap().query(()).await.unwrap()
        });
        assert_eq!(read.await, Some(self.written));
    }
}
