//! Tests a leader against a member that breaks the forwarding rules. The test plays that member.

use std::future::poll_fn;

use paxos::core::ids::{ClientId, RequestNumber};
use paxos::core::port::{Channel, Frame, Lane, Sent, Transport as _, TransportEvent};
use paxos::core::value::{Batch, Command};
use paxos::{Bytes, CommandCodec as _, Incarnation, LogClock, MemoryTransport, Postcard};

use crate::support::{Cluster, Op, id, marked, simulate, soon};

/// The test acting as replica 3, and the leader that it talks to.
struct FakeMember {
    cluster: Cluster,
    leader: usize,
    /// The leader's incarnation.
    target: Incarnation,
    transport: MemoryTransport,
    own: Incarnation,
}

/// The fields of a forward frame.
#[derive(Clone, Copy)]
struct Forward {
    target: Incarnation,
    origin: Incarnation,
    sequence: u64,
    client: ClientId,
    name: u64,
}

impl FakeMember {
    async fn new() -> Self {
        let mut cluster = Cluster::start(3).await;
        cluster.nodes[2].take().unwrap().shutdown().await;
        let leader = cluster.leader_among(&[0, 1]).await;
        let own = Incarnation::new(9, 5);
        let mut transport = cluster.network.transport(id(2));
        transport.start(own);
        let target = soon("the link to the leader", async {
            loop {
                match poll_fn(|cx| transport.poll_event(cx)).await {
                    Some(TransportEvent::Up { peer, incarnation }) if peer == id(leader) => {
                        break incarnation;
                    }
                    Some(_) => {}
                    None => panic!("the network closed unexpectedly"),
                }
            }
        })
        .await;
        Self { cluster, leader, target, transport, own }
    }

    /// Builds a valid forwarded command. The client id derives from the replica and incarnation.
    fn honest(&self, sequence: u64, name: u64) -> Forward {
        let (boot, nonce) = (u64::from(self.own.boot()), u64::from(self.own.nonce()));
        let client = ClientId::new(3 << 48 | nonce << 16 | boot);
        Forward { target: self.target, origin: self.own, sequence, client, name }
    }

    /// Encodes and sends a frame, independently of the library's encoder.
    fn send(&mut self, forward: Forward) {
        let Forward { target, origin, sequence, client, name } = forward;
        let payload = Postcard.encode(&Op::Mark(name)).unwrap();
        let command = Command::apply(client, RequestNumber::new(sequence), payload);
        let batch = Batch::new(LogClock::default(), vec![command]);
        let mut bytes = vec![2, 1, 0, 0, 0, 0, 0, 0];
        for number in [0, origin.bits(), sequence, target.bits()] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend_from_slice(batch.encoded());
        let chunks = vec![Bytes::from(bytes)];
        let frame = Frame { lane: Lane::Log, key: None, channel: Channel::Host, chunks };
        assert_eq!(self.transport.send(id(self.leader), frame), Sent::Queued);
    }
}

#[test]
fn rejects_duplicate_stale_and_impersonating_forwards() {
    simulate(async {
        let mut member = FakeMember::new().await;
        let honest = member.honest(1, 10);
        member.send(honest);
        // Send a duplicate, one for the leader's previous incarnation, and one with the leader's client
        // id.
        member.send(honest);
        let earlier = Incarnation::new(member.target.boot() - 1, 0);
        member.send(Forward { target: earlier, ..member.honest(2, 11) });
        let client = ClientId::new((member.leader as u64 + 1) << 48);
        member.send(Forward { client, ..member.honest(3, 12) });
        // Frames are handled in order, so once this one is applied the others have been handled.
        member.send(member.honest(4, 13));
        let node = member.cluster.node(member.leader);
        let client = node.client();
        soon("the last to be applied", async { while marked(&client, 13).await == 0 {} }).await;
        for (name, times) in [(10, 1), (11, 0), (12, 0), (13, 1)] {
            assert_eq!(marked(&client, name).await, times, "{name}");
        }
        assert_eq!(node.metrics().forwards_ignored, 3);
    });
}

#[test]
fn rejects_duplicate_forward_older_than_replay_window() {
    simulate(async {
        let mut member = FakeMember::new().await;
        for (sequence, name) in [(1, 10), (1_000_000, 11), (1, 10), (1_000_001, 12)] {
            member.send(member.honest(sequence, name));
        }
        let client = member.cluster.node(member.leader).client();
        soon("the last to be applied", async { while marked(&client, 12).await == 0 {} }).await;
        assert_eq!((marked(&client, 10).await, marked(&client, 11).await), (1, 1));
    });
}
