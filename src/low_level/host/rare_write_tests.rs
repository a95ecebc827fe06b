//! A write to a quiescent group of three hosts in memory, with chosen frames lost.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::config::Config;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::message::Body;
use paxos_core::port::{Channel, Frame, Sent, Transport, TransportCounters, TransportEvent};
use testkit::eventually;
use tokio::time::{sleep, timeout};

use super::handover_tests::{Slow, id, is_quiescent, leads, membership, storage};
use crate::low_level::host::Host;
use crate::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use crate::low_level::node::Node;
use crate::runtime::wire::switch_frame::{SwitchFrame, announced_host};
use crate::service::tests::simulate;

const INTERVAL: Duration = Duration::from_millis(100);

/// Says whether a message from one replica to another is lost.
type Loss = Box<dyn FnMut([ReplicaId; 2], &Body) -> bool + Send>;

/// What happens to the frames of all hosts.
#[derive(Default)]
struct Wire {
    loss: Option<Loss>,
    /// The host that announces the features of release 0.1.9, and hears only those.
    old: Option<ReplicaId>,
    heartbeats: usize,
    offers: usize,
    /// The durable prefix in the last heartbeat that arrived, by sender and receiver.
    held: BTreeMap<[ReplicaId; 2], Slot>,
}

struct Tapped(MemoryTransport, Arc<Mutex<Wire>>);

impl Transport for Tapped {
    fn replica(&self) -> ReplicaId {
        self.0.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.0.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, mut frame: Frame) -> Sent {
        let mut wire = self.1.lock();
        let ends = [self.0.replica(), to];
        let mut bytes = frame.chunks.concat();
        if frame.channel == Channel::Core {
            let body = paxos_core::codec::decode(&Bytes::from(bytes)).unwrap().body;
            if wire.loss.as_mut().is_some_and(|is_lost| is_lost(ends, &body)) {
                return Sent::Queued;
            }
            if let Body::Heartbeat(heartbeat) = body {
                wire.heartbeats += 1;
                wire.held.insert(ends, heartbeat.held);
            }
        } else if let Some((_, SwitchFrame::Offer(_))) = SwitchFrame::decode(&bytes) {
            wire.offers += 1;
        } else if announced_host(&bytes).is_some() && wire.old.is_some_and(|id| ends.contains(&id))
        {
            // Feature bit 22.
            bytes[26] &= !(1 << 6);
            frame.chunks = vec![bytes.into()];
        }
        self.0.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.0.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.0.counters()
    }
}

/// A group whose leader is on the first host.
struct Quiet {
    network: MemoryNetwork,
    wire: Arc<Mutex<Wire>>,
    nodes: Vec<Node<Slow>>,
    _hosts: Vec<Host>,
}

impl Quiet {
    async fn start(old: Option<ReplicaId>) -> Self {
        let network = MemoryNetwork::new();
        let wire = Arc::new(Mutex::new(Wire { old, ..Wire::default() }));
        // So that the time of an election does not depend on the seed.
        let config = Config { election_jitter: INTERVAL / 10, ..Config::default() };
        let mut hosts = Vec::new();
        let mut nodes = Vec::new();
        for index in 0..3 {
            let transport = Tapped(network.transport(id(index)), Arc::clone(&wire));
            let builder = Host::builder().config(config.clone()).storage(storage(index));
            let host = builder.transport(transport).open().await.unwrap();
            host.create(GroupId::default(), membership()).await.unwrap();
            nodes.push(host.group(GroupId::default()).start(Slow::default()).await.unwrap());
            hosts.push(host);
        }

        let group = Self { network, wire, nodes, _hosts: hosts };
        leads(&group.nodes[0]).await;
        eventually("a reply", async || group.nodes[0].client().execute(()).await.ok()).await;
        group.settle().await;
        group
    }

    /// Checks that the group falls silent once each replica knows that the others hold every slot.
    /// Returns the heartbeats and offers since the last call.
    async fn settle(&self) -> [usize; 2] {
        sleep(INTERVAL * 40).await;
        assert!(self.nodes.iter().all(is_quiescent));
        let applied = self.nodes[0].shared().applied();
        assert!(self.nodes.iter().all(|node| node.shared().applied() == applied));

        let wire = &mut *self.wire.lock();
        assert!(wire.held.values().all(|held| *held == applied), "{:?}", wire.held);
        [&mut wire.heartbeats, &mut wire.offers].map(core::mem::take)
    }

    async fn write(&self) -> Slot {
        self.nodes[0].client().execute(()).await.unwrap();
        self.nodes[0].shared().applied()
    }

    fn lose(&self, loss: impl FnMut([ReplicaId; 2], &Body) -> bool + Send + 'static) {
        self.wire.lock().loss = Some(Box::new(loss));
    }

    fn campaigns(&self) -> u64 {
        self.nodes.iter().map(|node| node.metrics().core.campaigns).sum()
    }
}

/// **Z15** A steady replica whose heartbeats all stand *rests* after a few slots: it delays its
/// timers until it has recorded its committed prefix, for which it waits up to two election
/// timeouts, and again while its peers may be doing the same. Work in progress ends the rest within
/// a heartbeat interval, and anything that ends a delay of Z8 ends it at once.
#[test]
fn z15_writes_of_one_second_cost_each_replica_one_heartbeat() {
    simulate(async {
        let group = Quiet::start(None).await;
        for count in [1, 4] {
            for _ in 0..count {
                let slot = group.write().await;
                sleep(INTERVAL * 5 / 4).await;
                assert!(group.nodes.iter().all(|node| node.status().replica.committed == slot));
            }
            assert_eq!(group.settle().await, [6, 0]);
        }
    });
}

#[test]
fn lost_commit_or_accept_is_replaced_within_three_intervals_also_during_a_rest() {
    let losses: [fn([ReplicaId; 2], &Body) -> bool; 3] = [
        |[_, to], body| to == id(2) && matches!(body, Body::Commit(_)),
        |[_, to], body| to == id(2) && matches!(body, Body::Accept(_)),
        |_, body| matches!(body, Body::Accept(_)),
    ];
    simulate(async {
        let group = Quiet::start(None).await;
        for (loss, is_resting) in losses.into_iter().flat_map(|loss| [(loss, false), (loss, true)])
        {
            if is_resting {
                group.write().await;
                sleep(INTERVAL * 2).await;
            }

            let slot = group.nodes[0].shared().applied().next();
            group.lose(loss);
            let heal = async {
                sleep(INTERVAL / 2).await;
                group.lose(|_, _| false);
                sleep(INTERVAL * 5 / 2).await;
                assert!(group.nodes.iter().all(|node| node.shared().applied() == slot));
            };
            futures::join!(group.write(), heal);
            group.settle().await;
        }
    });
}

#[test]
fn replica_that_misses_every_frame_of_a_peer_about_a_write_gets_them_later() {
    simulate(async {
        let group = Quiet::start(None).await;
        let campaigns = group.campaigns();
        for pair in [[0, 1], [1, 0], [1, 2]] {
            group.lose(move |ends, _| ends == pair.map(id));
            group.write().await;
            sleep(INTERVAL * 15).await;
            group.lose(|_, _| false);
            group.settle().await;
        }
        assert_eq!(group.campaigns(), campaigns);
    });
}

#[test]
fn replica_that_is_cut_off_from_the_leader_learns_a_write_within_three_intervals() {
    simulate(async {
        let group = Quiet::start(None).await;
        group.network.cut(id(0), id(2));
        sleep(INTERVAL * 100).await;

        let slot = group.write().await;
        sleep(INTERVAL * 3).await;
        assert!(group.nodes.iter().all(|node| node.shared().applied() >= slot));
    });
}

#[test]
fn leader_that_fails_after_a_write_is_replaced_as_fast_as_a_quiescent_one() {
    simulate(async {
        // The rest begins, lasts and ends, and the group is quiescent.
        for intervals in [0, 2, 10, 40] {
            let group = Quiet::start(None).await;
            let slot = group.write().await;
            sleep(INTERVAL * intervals).await;
            group.network.isolate(id(0));

            let others = &group.nodes[1..];
            let elected = async {
                while !others.iter().any(|node| node.watch().borrow().is_leader) {
                    sleep(INTERVAL / 10).await;
                }
            };
            timeout(INTERVAL * 8, elected).await.unwrap_or_else(|_| panic!("after {intervals}"));
            eventually("a reply", async || others[0].client().execute(()).await.ok()).await;
            assert!(others[0].shared().applied() > slot);
        }
    });
}

#[test]
fn group_with_a_peer_of_an_earlier_release_offers_its_heartbeats_again() {
    simulate(async {
        for old in [0, 2] {
            let group = Quiet::start(Some(id(old))).await;
            let campaigns = group.campaigns();
            group.write().await;
            let [heartbeats, offers] = group.settle().await;
            assert!(heartbeats >= 18 && offers >= 6, "{heartbeats} heartbeats, {offers} offers");
            assert_eq!(group.campaigns(), campaigns);
        }
    });
}
