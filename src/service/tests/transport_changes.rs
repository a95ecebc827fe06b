//! Running clusters that switch to and from a carrier or a transport adapter.

use core::task::Poll;
use std::io;
use std::net::UdpSocket;

use futures::future::join_all;
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::membership::{Change, Member};
use paxos_core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos_transport_quic::Carrier::Tcp;
use paxos_transport_quic::StreamCarrier;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use super::transports::Pipes;
use super::*;
use crate::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use crate::service::error::ServiceError;

/// The kind of adapter that refuses large frames.
const NARROW: u8 = 9;

/// Sends only to members, and so gives no removal notice. Each `KIND` is another adapter.
struct MembersOnly<const KIND: u8> {
    links: MemoryTransport,
    members: Vec<ReplicaId>,
}

impl<const KIND: u8> Transport for MembersOnly<KIND> {
    fn replica(&self) -> ReplicaId {
        self.links.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.links.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        if KIND == NARROW && frame.len() > 100_000 {
            return Sent::TooLarge;
        }
        if self.members.contains(&to) { self.links.send(to, frame) } else { Sent::Down }
    }

    fn poll_event(&mut self, cx: &mut core::task::Context<'_>) -> Poll<Option<TransportEvent>> {
        self.links.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.links.counters()
    }

    fn set_members(&mut self, members: &[Member]) {
        self.members = members.iter().map(|member| member.id).collect();
    }
}

fn over<const KIND: u8>(network: &MemoryNetwork, settings: Settings) -> Settings {
    let network = network.clone();
    settings.transport_adapter(move |format, _| {
        let links = network.transport(format.replica);
        async { Ok(MembersOnly::<KIND> { links, members: Vec::new() }) }
    })
}

/// Returns settings under which a node that has missed some commands needs a snapshot.
fn trimming(site: &Site, node: usize) -> Settings {
    let mut settings = site.settings(node);
    settings.node.snapshot_slots = 5;
    settings.node.trim_reserve_bytes = 1;
    settings
}

/// Restarts one of three nodes, and checks that it gets what the others have committed meanwhile.
pub(super) async fn restart(nodes: &mut [AppNode<Words>], index: usize, settings: Settings) {
    nodes[index].shutdown().await.unwrap();
    let other = &nodes[(index + 1) % 3];
    let mut said = 0;
    for _ in 0..20 {
        said = eventually("a reply", async || other.execute("word".to_owned()).await.ok()).await;
    }

    nodes[index] = Box::pin(start_ready(settings)).await;
    assert!(count(&nodes[index], "word").await >= said);
}

pub(super) fn mismatch(node: &AppNode<Words>) -> Option<String> {
    let mut problems = node.problems().list().into_iter();
    problems.find(|problem| problem.name == "transport_mismatch").map(|problem| problem.cause)
}

pub(super) async fn names(node: &AppNode<Words>, expected: &str) {
    eventually(expected, async || mismatch(node).filter(|cause| cause.contains(expected))).await;
}

async fn change_ends(site: &Site, nodes: &[AppNode<Words>]) {
    for (index, node) in nodes.iter().enumerate() {
        let path = site.dir(index).join("replica/node.json");
        let has_ended = async || {
            let record = paxos_env::fs::read_to_string(&path).unwrap();
            (!record.contains("\"transport_change\"") && mismatch(node).is_none()).then_some(())
        };
        eventually("the end of the change", has_ended).await;
    }
}

#[test]
#[ignore = "slow"]
fn commands_that_exceed_the_new_adapters_frames_are_named_until_they_are_trimmed() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        old[2].shutdown().await.unwrap();
        eventually("a reply", async || old[0].execute("x".repeat(200_000)).await.ok()).await;
        // Both must know that it is committed, because the adapter cannot carry it.
        join_all(old[..2].iter().map(|node| node.read(|_| ()))).await;
        old[1].shutdown().await.unwrap();
        old[0].shutdown().await.unwrap();

        let network = MemoryNetwork::new();
        let narrow = |node| over::<NARROW>(&network, site.settings(node));
        let nodes = join_all((0..2).map(|node| start_ready(narrow(node)))).await;
        let is_named = || {
            let mut problems = nodes.iter().flat_map(|node| node.probes().report().problems);
            problems.any(|problem| problem.name == "log_exceeds_frames")
        };
        assert!(!is_named());

        let _behind = Box::pin(start(narrow(2))).await;
        eventually("the warning", async || is_named().then_some(())).await;
        for node in &nodes {
            node.node().unwrap().snapshot().await.unwrap();
            node.node().unwrap().trim(None).await.unwrap();
        }
        eventually("its end", async || (!is_named()).then_some(())).await;
    });
}

#[test]
#[ignore = "slow"]
fn cluster_switches_to_an_adapter_to_another_and_back() {
    simulate(async {
        let site = Site::new().await;
        let first = MemoryNetwork::new();
        let second = MemoryNetwork::new();
        let mut nodes = join_all((0..3).map(|node| start_ready(trimming(&site, node)))).await;

        for (round, old) in ["built-in", "adapter", "adapter"].into_iter().enumerate() {
            for index in 0..3 {
                let settings = match round {
                    0 => over::<1>(&first, trimming(&site, index)),
                    1 => over::<2>(&second, trimming(&site, index)),
                    _ => trimming(&site, index),
                };
                restart(&mut nodes, index, settings).await;
                if index == 0 {
                    names(&nodes[0], &format!("{} uses the {old}", nodes[2].id().unwrap())).await;
                }
            }
            change_ends(&site, &nodes).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn failed_adapter_is_named_and_not_bypassed_but_a_member_that_is_down_is_no_mismatch() {
    simulate(async {
        let site = Site::new().await;
        let network = MemoryNetwork::new();
        let settings = |node| over::<1>(&network, site.settings(node));
        let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;

        network.isolate(nodes[0].id().unwrap());
        names(&nodes[0], "is not linked, although it answers").await;
        sleep(Duration::from_secs(7)).await;
        assert_eq!(nodes[0].leader(), None);

        nodes[0].shutdown().await.unwrap();
        sleep(Duration::from_secs(7)).await;
        assert_eq!(mismatch(&nodes[1]), None);
    });
}

#[test]
#[ignore = "slow"]
fn only_a_change_with_a_second_listener_waits_for_a_member_that_is_down() {
    simulate(async {
        let site = Site::new().await;
        let network = MemoryNetwork::new();
        let settings = |node| over::<1>(&network, site.settings(node));
        let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
        nodes[2].shutdown().await.unwrap();
        let record_last_start = |transports: Value| {
            let path = site.dir(0).join("replica/node.json");
            let text = paxos_env::fs::read_to_string(&path).unwrap();
            let mut record: Value = serde_json::from_str(&text).unwrap();
            record["transports"] = transports;
            paxos_env::fs::write(&path, record.to_string()).unwrap();
        };

        // Release 0.1.5 recorded none.
        nodes[0].shutdown().await.unwrap();
        record_last_start(Value::Null);
        let upgraded = [start_ready(settings(0)).await];
        change_ends(&site, &upgraded).await;

        upgraded[0].shutdown().await.unwrap();
        record_last_start(json!({ "carrier": "Tunnel" }));
        let switched = start_ready(settings(0)).await;
        sleep(Duration::from_secs(7)).await;
        names(&switched, "is down or has another transport").await;
    });
}

#[test]
fn node_that_was_removed_while_down_learns_of_it_beside_an_adapter() {
    simulate(async {
        let site = Site::new().await;
        let network = MemoryNetwork::new();
        let settings = |node| over::<1>(&network, site.settings(node));
        let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;

        let id = nodes[2].id().unwrap();
        nodes[2].shutdown().await.unwrap();
        sleep(Duration::from_secs(3)).await;
        nodes[0].reconfigure(Change::Remove(id)).await.unwrap();
        sleep(Duration::from_secs(3)).await;

        let returned = start(settings(2)).await;
        let error = timeout(PATIENCE, returned.stopped()).await.expect("the node stops");
        assert!(matches!(error, ServiceError::Stopped(_)), "{error}");
        assert!(error.to_string().contains("removed"), "{error}");
        assert_eq!(say(&nodes[0], "word").await, 1);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cluster_switches_from_a_carrier_to_quic_and_back() {
    let site = Site::new().await;
    let pipes = Pipes::default();
    let carried = |node| trimming(&site, node).carrier(pipes.clone());
    let mut nodes = join_all((0..3).map(|node| start_ready(carried(node)))).await;
    drop(UdpSocket::bind(&site.addresses[0]).expect("a carrier alone opens no UDP socket"));

    for index in 0..3 {
        restart(&mut nodes, index, trimming(&site, index)).await;
    }
    for index in [0, 0, 1, 2] {
        restart(&mut nodes, index, carried(index)).await;
        UdpSocket::bind(&site.addresses[index]).expect_err("it keeps QUIC during the change");
    }

    change_ends(&site, &nodes).await;
    restart(&mut nodes, 0, carried(0)).await;
    drop(UdpSocket::bind(&site.addresses[0]).expect("QUIC ends with the change"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats the switch of a carrier, with TCP"]
async fn cluster_switches_from_tcp_to_a_carrier_and_back() {
    let site = Site::new().await;
    let pipes = Pipes::default();
    let plain = |node| trimming(&site, node).transport([Tcp]);
    let mut nodes = join_all((0..3).map(|node| start_ready(plain(node)))).await;

    for (index, address) in site.addresses[..3].iter().enumerate() {
        restart(&mut nodes, index, plain(index).carrier(pipes.clone())).await;
        drop(UdpSocket::bind(address).expect("no UDP socket is opened"));
    }
    for index in 0..3 {
        restart(&mut nodes, index, plain(index)).await;
    }
    change_ends(&site, &nodes).await;
}

/// Dials through a proxy that is down, and listens on TCP at `listen`.
struct DeadProxy {
    listen: String,
    allows_fallback: bool,
}

impl StreamCarrier for DeadProxy {
    type Stream = TcpStream;
    type Listener = TcpListener;

    fn listen(&self, _: &str) -> io::Result<TcpListener> {
        let listener = std::net::TcpListener::bind(&self.listen)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    async fn accept(&self, listener: &mut TcpListener) -> io::Result<TcpStream> {
        Ok(listener.accept().await?.0)
    }

    fn connect(&self, _: &str) -> impl Future<Output = io::Result<TcpStream>> + Send {
        core::future::ready(Err(io::Error::other("the proxy is down")))
    }

    fn allows_tcp_fallback(&self, _: &str) -> bool {
        self.allows_fallback
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats the report of a mismatch, for carriers"]
async fn fallback_links_neither_a_carrier_that_forbids_it_nor_two_carriers() {
    let site = Site::new().await;
    let plain = |node| site.listing(node, &[0, 1]).transport([Tcp]);
    let proxied = |node, at: usize, allows_fallback| {
        plain(node).carrier(DeadProxy { listen: site.addresses[at].clone(), allows_fallback })
    };
    let nodes = join_all((0..2).map(|node| start_ready(plain(node)))).await;

    nodes[0].shutdown().await.unwrap();
    let forbidding = start(proxied(0, 3, false)).await;
    names(&forbidding, "is down or has another transport").await;
    assert_eq!(forbidding.leader(), None);

    forbidding.shutdown().await.unwrap();
    let allowing = start(proxied(0, 3, true)).await;
    names(&allowing, "is linked only over another transport").await;

    nodes[1].shutdown().await.unwrap();
    let second = start(proxied(1, 1, true)).await;
    names(&second, "is down or has another transport").await;
    assert_eq!(second.leader(), None);
}
