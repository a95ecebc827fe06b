//! A client whose node is gone or slow, on simulated time.

use core::task::{Context, Poll, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::{ClientConnector, ClientLink, Connecting};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{CLUSTER, GROUP, Harness, WELCOME, answer, bytes_of};
use crate::low_level::remote::RemoteOptions;
use crate::low_level::remote::client::call::CallKind;
use crate::low_level::remote::client::calls::{Calls, Timeouts};
use crate::low_level::remote::client::channel::{Channel as _, Connection};
use crate::low_level::remote::wire::{self, Assembler, Frame, Welcome};
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::wire::payload::Payload;
use crate::sim::run_script;
use crate::types::error::{ClientError, Rejection};

const SECOND: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(3600);
const FIRST: ReplicaId = ReplicaId::new(1);

/// What happens to the first of three nodes, which leads, when the client sends its command.
#[derive(Clone, Copy)]
struct Fault {
    greets_in: Duration,
    answers_in: Duration,
    replaced_after: Duration,
}

#[derive(Clone)]
struct Nodes {
    fault: Fault,
    fault_at: Instant,
    round_trip: Duration,
    links: Arc<AtomicUsize>,
}

impl ClientConnector for Nodes {
    fn replicas(&self) -> Vec<ReplicaId> {
        (1..=3).map(ReplicaId::new).collect()
    }

    fn connect(&self, replica: ReplicaId) -> Connecting {
        self.links.fetch_add(1, Ordering::Relaxed);
        let nodes = self.clone();
        Box::pin(async move {
            sleep(nodes.round_trip).await;
            let (sender, receiver) = mpsc::unbounded_channel();
            let link: Box<dyn ClientLink> = Box::new(Link { nodes, replica, sender, receiver });
            Ok(link)
        })
    }
}

struct Link {
    nodes: Nodes,
    replica: ReplicaId,
    sender: mpsc::UnboundedSender<Bytes>,
    receiver: mpsc::UnboundedReceiver<Bytes>,
}

impl Link {
    fn respond(&self, frame: &Frame) {
        let Nodes { fault, fault_at, round_trip, .. } = self.nodes;
        let replica = self.replica;
        let (response, delay) = if let Frame::Request(request) = frame {
            let reply: &[u8] = if replica == FIRST { b"first" } else { b"other" };
            (answer(request.number, Ok(reply)), fault.answers_in)
        } else {
            let is_replaced = Instant::now() >= fault_at + fault.replaced_after;
            let leader = Some(if is_replaced { ReplicaId::new(3) } else { FIRST });
            (Frame::Welcome(Welcome { replica, leader, ..WELCOME }), fault.greets_in)
        };

        let is_faulty = replica == FIRST && Instant::now() >= fault_at;
        let sender = self.sender.clone();
        tokio::spawn(async move {
            sleep(if is_faulty { delay } else { round_trip }).await;
            // The link may be closed.
            let _ = sender.send(bytes_of(&response));
        });
    }
}

impl ClientLink for Link {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let bytes = ready!(self.receiver.poll_recv(cx)).unwrap();
        into[..bytes.len()].copy_from_slice(&bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut assembler = Assembler::new(1 << 20);
        let mut rest = bytes;
        while let Some(body) = assembler.next(&mut rest).unwrap() {
            self.respond(&wire::decode(body).unwrap());
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn close(&mut self, _: &str) {}

    fn key(&self) -> Option<KeyPin> {
        None
    }

    fn remote(&self) -> String {
        self.replica.to_string()
    }
}

struct Served {
    by: Bytes,
    took: Duration,
    /// The number of links that were opened after the fault.
    links: usize,
}

async fn send(kind: fn(Payload) -> CallKind, round_trip: Duration, fault: Fault) -> Served {
    let fault_at = Instant::now() + 10 * SECOND;
    let nodes = Nodes { fault, fault_at, round_trip, links: Arc::default() };
    let options = RemoteOptions { group: GROUP, ..RemoteOptions::new(CLUSTER) };
    let connection = Connection::open(Arc::new(nodes.clone()), options).await.unwrap();
    let timeline = Timeline::default();
    let call =
        || connection.call(kind(Payload::one(Bytes::from_static(b"c"))), 5 * SECOND, &timeline);
    call().await.unwrap();

    tokio::time::sleep_until(fault_at).await;
    nodes.links.store(0, Ordering::Relaxed);
    let by = call().await.unwrap().payload;
    Served { by, took: fault_at.elapsed(), links: nodes.links.load(Ordering::Relaxed) }
}

fn simulate(test: impl Future<Output = ()>) {
    run_script(0, None, Box::pin(test));
}

#[test]
fn client_leaves_a_killed_leader_soon_after_the_election() {
    simulate(async {
        for replaced_after in [SECOND / 2, SECOND, SECOND * 3 / 2] {
            let fault = Fault { greets_in: NEVER, answers_in: NEVER, replaced_after };
            let served = send(CallKind::ExactlyOnce, SECOND / 500, fault).await;
            assert_eq!(served.by, "other");
            assert!(served.took < replaced_after + SECOND / 3, "{:?}", served.took);
        }
    });
}

#[test]
fn client_stays_with_a_follower_whose_disk_or_network_is_slow() {
    simulate(async {
        for (round_trip, links) in [(SECOND / 500, 1), (SECOND * 3 / 5, 0)] {
            let fault = Fault {
                greets_in: round_trip,
                answers_in: 2 * SECOND,
                replaced_after: Duration::ZERO,
            };
            let served = send(CallKind::ExactlyOnce, round_trip, fault).await;
            assert_eq!(served.by, "first");
            assert_eq!(served.links, links, "{round_trip:?}");
        }
    });
}

#[test]
fn client_stays_with_a_silent_node_that_still_leads() {
    simulate(async {
        let fault = Fault { greets_in: NEVER, answers_in: 2 * SECOND, replaced_after: NEVER };
        assert_eq!(send(CallKind::ExactlyOnce, SECOND / 500, fault).await.by, "first");
    });
}

#[test]
fn command_that_cannot_be_retried_waits_for_a_paused_node() {
    simulate(async {
        let fault = Fault { greets_in: 3 * SECOND, answers_in: 3 * SECOND, replaced_after: SECOND };
        assert_eq!(send(CallKind::AtMostOnce, SECOND / 500, fault).await.by, "first");
    });
}

/// Returns the limit of an attempt, `idle` after an answer that took 2 s.
fn limit_after(outcome: Result<&'static [u8], ClientError>, idle: Duration) -> Duration {
    let mut client = Harness::new();
    client.calls = Calls::new(Timeouts::of(&RemoteOptions::new(CLUSTER)));
    client.link();
    let _command = client.command();
    let number = client.sent()[0].number;
    client.now += 2 * SECOND;
    client.receive(&answer(number, outcome)).unwrap();

    client.now += idle;
    let _read = client.read();
    client.sent()[0].patience.unwrap()
}

#[test]
fn idle_client_forgets_an_outage_but_not_that_its_cluster_is_slow() {
    let timed_out = || Err(ClientError::Rejected(Rejection::TimedOut));
    assert_eq!(limit_after(timed_out(), SECOND), 4 * SECOND);
    assert_eq!(limit_after(timed_out(), 35 * SECOND), 2 * SECOND);
    assert_eq!(limit_after(Ok(b""), 35 * SECOND), 4 * SECOND);
}
