//! Handovers between three nodes or hosts in memory, on simulated time.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::sync::Arc;

use paxos_core::config::Config;
use paxos_core::ids::{ClusterId, GroupId, Priority, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use paxos_storage::MemoryStorage;
use testkit::eventually;
use tokio::time::sleep;

use crate::low_level::host::Host;
use crate::low_level::memory_transport::MemoryNetwork;
use crate::low_level::node::Node;
use crate::service::tests::simulate;
use crate::types::machine::{Batch, StateMachine};
use crate::types::options::NodeOptions;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a leader takes to notice a problem, or to yield to a higher priority.
const QUIET_TIME: Duration = Duration::from_millis(2500);
const FOREVER: u64 = 1_000_000;

/// Takes this many milliseconds for each batch.
#[derive(Default)]
pub(super) struct Slow(Arc<AtomicU64>);

#[async_trait::async_trait]
impl StateMachine for Slow {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        sleep(Duration::from_millis(self.0.load(Ordering::SeqCst))).await;
        batch.commands
    }

    async fn query(&self, (): ()) {}
}

pub(super) fn id(index: usize) -> ReplicaId {
    ReplicaId::new(index as u16 + 1)
}

pub(super) fn membership() -> Membership {
    Membership::voters_only([0, 1, 2].map(id)).unwrap()
}

pub(super) fn storage(index: usize) -> MemoryStorage {
    let cluster = ClusterId::new(7);
    let group = GroupId::default();
    MemoryStorage::formatted(Format {
        cluster,
        group,
        replica: id(index),
        membership: membership(),
    })
}

pub(super) async fn leads(node: &Node<Slow>) {
    eventually("the leader", async || node.watch().borrow().is_leader.then_some(())).await;
}

fn set_low_disk(node: &Node<Slow>, is_low: bool) {
    node.shared().meters.is_disk_low.store(is_low, Ordering::SeqCst);
}

fn is_stalled(node: &Node<Slow>) -> bool {
    node.shared().published(|published| published.progress.stall.is_some())
}

pub(super) fn is_quiescent(node: &Node<Slow>) -> bool {
    node.shared().published(|published| published.is_quiescent)
}

async fn assert_no_transfer_by(nodes: &[Node<Slow>]) {
    let transfers = || nodes.iter().map(|node| node.metrics().core.transfers_begun).sum::<u64>();
    let before = transfers();
    sleep(QUIET_TIME).await;
    assert_eq!(transfers(), before);
}

/// Three nodes, of which the first is the preferred leader.
struct Trio {
    network: MemoryNetwork,
    nodes: Vec<Node<Slow>>,
    storages: [MemoryStorage; 3],
    delays: [Arc<AtomicU64>; 3],
}

impl Trio {
    async fn start() -> Self {
        let storages = [0, 1, 2].map(storage);
        let delays = core::array::from_fn(|_| Arc::default());
        let mut trio = Self { network: MemoryNetwork::new(), nodes: Vec::new(), storages, delays };
        for index in 0..3 {
            trio.nodes.push(trio.start_node(index).await);
        }

        leads(&trio.nodes[0]).await;
        for node in &trio.nodes {
            eventually("a reply", async || node.client().execute(()).await.ok()).await;
            eventually("readiness", async || node.probes().report().ready.then_some(())).await;
        }
        trio
    }

    async fn start_node(&self, index: usize) -> Node<Slow> {
        let config = Config { priority: Priority::new(3 - index as u8), ..Config::default() };
        let options = NodeOptions { request_timeout: REQUEST_TIMEOUT, ..NodeOptions::default() };
        let builder = Node::builder().config(config).options(options);
        let builder = builder.storage(self.storages[index].clone());
        let machine = Slow(Arc::clone(&self.delays[index]));
        builder.transport(self.network.transport(id(index))).start(machine).await.unwrap()
    }

    /// Sends commands through a node until the test ends.
    fn load(&self, index: usize) {
        let client = self.nodes[index].client();
        tokio::spawn(async move {
            loop {
                drop(client.execute(()).await);
                sleep(Duration::from_millis(50)).await;
            }
        });
    }

    fn set_delays(&self, millis: [u64; 3]) {
        for (delay, millis) in self.delays.iter().zip(millis) {
            delay.store(millis, Ordering::SeqCst);
        }
    }
}

/// **E13** A leader that is not fit transfers leadership to a voter that has just reported a better
/// fitness, and has applied what was committed at the leader's previous question.
#[test]
fn e13_stuck_or_lagging_leader_hands_over_to_the_fittest_voter() {
    simulate(async {
        let hands_over = async |delay| {
            let trio = Trio::start().await;
            set_low_disk(&trio.nodes[2], true);
            trio.set_delays([delay, delay, 0]);
            trio.load(2);
            leads(&trio.nodes[2]).await;
        };
        futures::join!(hands_over(FOREVER), hands_over(400));
    });
}

#[test]
fn command_that_blocks_every_replica_moves_no_leader_and_is_no_stall() {
    simulate(async {
        let trio = Trio::start().await;
        // The followers reach it later, and so still look fit when the leader asks.
        trio.set_delays([0, 800, 800]);
        drop(trio.nodes[0].client().execute(()).await);
        sleep(Duration::from_millis(100)).await;
        trio.set_delays([FOREVER; 3]);
        trio.load(0);

        assert_no_transfer_by(&trio.nodes).await;
        assert!(!is_stalled(&trio.nodes[0]));
    });
}

/// **E14** A follower that is not fit announces the lowest priority. After it recovers, it keeps that
/// priority and reports its earlier fitness for a hold-down, which doubles with each relapse.
#[test]
fn e14_priority_returns_leadership_only_once_the_disk_has_space() {
    simulate(async {
        let trio = Trio::start().await;
        trio.nodes[..2].iter().for_each(|node| set_low_disk(node, true));
        leads(&trio.nodes[2]).await;
        assert_no_transfer_by(&trio.nodes[2..]).await;

        set_low_disk(&trio.nodes[0], false);
        leads(&trio.nodes[0]).await;
    });
}

#[test]
fn leader_stays_if_every_disk_is_low() {
    simulate(async {
        let trio = Trio::start().await;
        trio.nodes.iter().for_each(|node| set_low_disk(node, true));
        assert_no_transfer_by(&trio.nodes).await;
    });
}

#[test]
fn stuck_follower_stalls_unless_it_replays_its_log() {
    simulate(async {
        let mut trio = Trio::start().await;
        trio.nodes.remove(1).shutdown().await;
        trio.set_delays([0, FOREVER, FOREVER]);
        trio.nodes.insert(1, trio.start_node(1).await);
        trio.load(0);

        eventually("the stall", async || is_stalled(&trio.nodes[2]).then_some(())).await;
        sleep(REQUEST_TIMEOUT).await;
        assert!(!is_stalled(&trio.nodes[1]));
    });
}

/// Starts three hosts that all run `groups`. The nodes are ordered by host, then by group.
async fn start_hosts(network: &MemoryNetwork, groups: &[GroupId]) -> (Vec<Host>, Vec<Node<Slow>>) {
    let mut hosts = Vec::new();
    let mut nodes = Vec::new();
    for index in 0..3 {
        let builder = Host::builder().storage(storage(index));
        let host = builder.transport(network.transport(id(index))).open().await.unwrap();
        for &group in groups {
            host.create(group, membership()).await.unwrap();
            nodes.push(host.group(group).start(Slow::default()).await.unwrap());
        }
        hosts.push(host);
    }
    (hosts, nodes)
}

#[test]
fn low_disk_moves_the_leaders_of_quiescent_groups_too() {
    simulate(async {
        let network = MemoryNetwork::new();
        // Balancing gives both groups to the first host.
        let (_hosts, nodes) = start_hosts(&network, &[0, 3].map(GroupId::new)).await;

        let [busy, idle, ..] = &nodes[..] else { unreachable!() };
        for is_low in [false, true, false] {
            set_low_disk(busy, is_low);
            drop(busy.client().execute(()).await);

            let is_settled = async || {
                (is_quiescent(idle) && idle.watch().borrow().is_leader != is_low).then_some(())
            };
            eventually("the idle group's leader", is_settled).await;
        }
    });
}

#[test]
fn quiescent_group_moves_to_its_preferred_leader_without_a_request() {
    simulate(async {
        let network = MemoryNetwork::new();
        let (_hosts, nodes) = start_hosts(&network, &[0, 3].map(GroupId::new)).await;
        let replicas = [&nodes[1], &nodes[3], &nodes[5]];

        for index in [0, 2, 1] {
            for node in replicas {
                node.prefer_leader(Some(id(index)));
            }
            leads(replicas[index]).await;

            let is_settled = async || replicas.into_iter().all(is_quiescent).then_some(());
            eventually("quiescence", is_settled).await;
            // The next choice then arrives in a step in which a heartbeat is due.
            sleep(QUIET_TIME).await;
        }
    });
}
