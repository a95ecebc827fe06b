//! Runs the conformance suite on every transport.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use paxos::core::ids::Incarnation;
use paxos::core::port::{Channel, Frame, Lane, Sent, Transport as _, TransportEvent};
use paxos::quic::{Carrier, Identity, QuicError, QuicOptions, QuicTransport};
use paxos::sim::suite;
use paxos::{
    ClusterId, Format, GroupId, Member, Membership, MemoryFaults, MemoryNetwork, ReplicaId,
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

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a lane must preserve frame order")]
async fn network_that_reorders_fails_the_check_of_lanes() {
    let network = MemoryNetwork::new();
    network.set_faults(MemoryFaults { reorder: 50, ..MemoryFaults::default() });
    suite::lanes(async |replica| network.transport(replica)).await;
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
