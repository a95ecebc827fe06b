//! Runs the conformance suite on every transport, and checks that it catches faulty ones.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use paxos::core::ids::Incarnation;
use paxos::core::port::{Channel, Frame, Lane, Sent, Transport, TransportCounters, TransportEvent};
use paxos::quic::{Carrier, Identity, QuicError, QuicOptions, QuicTransport};
use paxos::sim::suite;
use paxos::{
    ClusterId, Format, GroupId, Member, Membership, MemoryFaults, MemoryNetwork, MemoryTransport,
    ReplicaId,
};
use tokio::runtime::{Builder, Handle};

use crate::support::PATIENCE;

const ONE: ReplicaId = ReplicaId::new(1);
const TWO: ReplicaId = ReplicaId::new(2);

#[tokio::test(start_paused = true)]
async fn memory_transport_passes_suite() {
    let network = MemoryNetwork::new();
    suite::lanes(async |replica| network.transport(replica)).await;
    let silence = |on| if on { network.isolate(TWO) } else { network.heal() };
    suite::half_open(async |replica| network.transport(replica), silence).await;
}

#[tokio::test]
#[should_panic(expected = "expected a refusal")]
async fn unauthenticated_transport_fails_identity_check() {
    let network = MemoryNetwork::new();
    suite::identity(network.transport(ONE), network.transport(TWO)).await;
}

/// Two replicas with pinned keys.
#[derive(Clone)]
struct Sockets {
    carrier: Carrier,
    replicas: BTreeMap<ReplicaId, (String, Identity)>,
}

impl Sockets {
    fn new(carrier: Carrier) -> Self {
        let replicas = [ONE, TWO].map(|id| {
            let address = testkit::free_address();
            (id, (address.to_string(), Identity::generate().unwrap()))
        });
        Self { carrier, replicas: replicas.into() }
    }

    fn format(&self, replica: ReplicaId) -> Format {
        let members = self.replicas.iter().map(|(id, (address, identity))| Member {
            id: *id,
            addresses: vec![address.clone()],
            keys: vec![identity.pin()],
        });
        let membership = Membership::majority(members.collect()).unwrap();
        Format { cluster: ClusterId::new(7), group: GroupId::default(), replica, membership }
    }

    /// Binds a replica's transport, with its tasks on `runtime`.
    async fn end(&self, replica: ReplicaId, runtime: &Handle) -> QuicTransport {
        let format = self.format(replica);
        let begin = Instant::now();
        loop {
            let options =
                QuicOptions::new(&format, self.replicas[&replica].1.clone()).carrier(self.carrier);
            match runtime.spawn(async { QuicTransport::new(options) }).await.unwrap() {
                Ok(transport) => return transport,
                // The previous transport has not released the port yet.
                Err(QuicError::InUse { .. }) if begin.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Runs the whole suite over this carrier.
async fn sockets(carrier: Carrier) {
    let addresses = [(); 4].map(|()| testkit::free_address().to_string());
    let open = async |format, key| {
        QuicTransport::new(QuicOptions::new(&format, key).carrier(carrier))
            .map_err(std::io::Error::other)
    };
    suite::transport_adapter(addresses.each_ref().map(String::as_str), open).await;

    let (pair, here) = (Sockets::new(carrier), Handle::current());
    suite::lanes(async |replica| pair.end(replica, &here).await).await;

    // Replica 2 runs on its own thread, and blocking that thread silences it.
    let apart = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let turn = Arc::new(Barrier::new(2));
    let silence = |on| {
        if on {
            let turn = Arc::clone(&turn);
            apart.spawn(async move { [turn.wait(), turn.wait()] });
        }
        turn.wait();
    };
    let make = async |id| pair.end(id, if id == TWO { apart.handle() } else { &here }).await;
    let passed = AssertUnwindSafe(suite::half_open(make, silence)).catch_unwind().await;
    apart.shutdown_background();
    passed.unwrap();

    if carrier != Carrier::TcpPlain {
        let mut forged = pair.clone();
        forged.replicas.get_mut(&TWO).unwrap().1 = Identity::generate().unwrap();
        suite::identity(pair.end(ONE, &here).await, forged.end(TWO, &here).await).await;
    }
}

/// On a single thread, nothing is written between queueing the frame and closing its link.
#[tokio::test]
async fn frames_queued_on_closed_link_are_counted() {
    let (pair, here) = (Sockets::new(Carrier::Quic), Handle::current());
    let (mut one, mut two) = (pair.end(ONE, &here).await, pair.end(TWO, &here).await);
    one.start(Incarnation::new(1, 1));
    two.start(Incarnation::new(1, 1));
    let up = tokio::time::timeout(PATIENCE, std::future::poll_fn(|cx| one.poll_event(cx))).await;
    assert!(matches!(up, Ok(Some(TransportEvent::Up { .. }))), "{up:?}");
    let frame = Frame { lane: Lane::Log, key: None, channel: Channel::Core, chunks: vec![] };
    assert_eq!(one.send(TWO, frame), Sent::Queued);
    let (address, identity) = pair.replicas[&ONE].clone();
    one.set_members(&[Member { id: ONE, addresses: vec![address], keys: vec![identity.pin()] }]);
    assert_eq!(one.counters().dropped_down, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quic_transport_passes_suite() {
    sockets(Carrier::Quic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn tcp_transport_passes_suite() {
    sockets(Carrier::Tcp).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn plain_tcp_transport_passes_suite() {
    sockets(Carrier::TcpPlain).await;
}

/// The bug injected into a transport.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    AltersFrames,
    TellsAnotherLife,
    TakesFramesOfAnySize,
    SendsToNobody,
    OvertakesWithinALane,
    NeverSaysFull,
    SaysThatAnotherLaneHasRoom,
}

struct Flawed(MemoryTransport, Flaw);

impl Transport for Flawed {
    fn replica(&self) -> ReplicaId {
        self.0.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.0.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, mut frame: Frame) -> Sent {
        if self.1 == Flaw::AltersFrames {
            frame.chunks.push(vec![0].into());
        }
        match (self.0.send(to, frame), self.1) {
            (Sent::TooLarge, Flaw::TakesFramesOfAnySize)
            | (Sent::Down, Flaw::SendsToNobody)
            | (Sent::Full, Flaw::NeverSaysFull) => Sent::Queued,
            (sent, _) => sent,
        }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        let event = self.0.poll_event(cx);
        event.map(|event| match (event, self.1) {
            (Some(TransportEvent::Up { peer, .. }), Flaw::TellsAnotherLife) => {
                Some(TransportEvent::Up { peer, incarnation: Incarnation::new(99, 99) })
            }
            (Some(TransportEvent::Drained { peer, .. }), Flaw::SaysThatAnotherLaneHasRoom) => {
                Some(TransportEvent::Drained { peer, lane: Lane::Bulk })
            }
            (event, _) => event,
        })
    }

    fn counters(&self) -> TransportCounters {
        self.0.counters()
    }

    fn frame_bytes_max(&self) -> usize {
        self.0.frame_bytes_max()
    }
}

/// The suite's panic message names the violated requirement.
#[tokio::test(start_paused = true)]
async fn suite_catches_each_faulty_transport() {
    for (flaw, words) in [
        (Flaw::AltersFrames, "a frame must arrive unaltered"),
        (Flaw::TellsAnotherLife, "Up must name the peer and its incarnation"),
        (Flaw::TakesFramesOfAnySize, "an oversized frame must be rejected"),
        (Flaw::SendsToNobody, "sending before Up must return Down"),
        (Flaw::OvertakesWithinALane, "a lane must preserve frame order"),
        (Flaw::NeverSaysFull, "a lane to a slow reader must be bounded"),
        (Flaw::SaysThatAnotherLaneHasRoom, "Drained must name the peer and lane"),
    ] {
        let network = MemoryNetwork::new();
        let reorder = if flaw == Flaw::OvertakesWithinALane { 50 } else { 0 };
        network.set_faults(MemoryFaults { reorder, ..MemoryFaults::default() });
        let run = suite::lanes(async |replica| Flawed(network.transport(replica), flaw));
        let panic = AssertUnwindSafe(run).catch_unwind().await.expect_err("the suite fails");
        let said = panic.downcast_ref::<String>().cloned();
        let said = said.or_else(|| panic.downcast_ref::<&str>().map(|said| (*said).to_owned()));
        let said = said.unwrap();
        assert!(said.contains(words), "{flaw:?}: {said}");
    }
}
