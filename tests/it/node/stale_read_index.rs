//! Tests reads over a network that replaces new read index replies with an old one.

use core::task::{Context, Poll};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos::core::port::{Channel, Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos::{Bytes, Config, Incarnation, MemoryTransport, Node, NodeOptions, ReplicaId};

use crate::support::{Cluster, Marks, PATIENCE, config, id, mark, marked, simulate, until};

/// The kind byte (offset 1) of a host frame that carries a read index.
const POINT: u8 = 5;

#[derive(Default)]
struct Replay {
    /// The last read index reply delivered unchanged.
    last: Bytes,
    /// Number of further replies to replace with `last`.
    left: u32,
}

struct Replaying(MemoryTransport, Arc<Mutex<Replay>>);

impl Transport for Replaying {
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        let mut event = self.0.poll_event(cx);
        if let Poll::Ready(Some(TransportEvent::Frame { channel: Channel::Host, bytes, .. })) =
            &mut event
            && bytes[1] == POINT
        {
            let mut replay = self.1.lock().unwrap();
            if replay.left == 0 {
                replay.last = bytes.clone();
            } else {
                replay.left -= 1;
                *bytes = replay.last.clone();
            }
        }
        event
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        self.0.send(to, frame)
    }

    fn replica(&self) -> ReplicaId {
        self.0.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.0.start(incarnation);
    }

    fn counters(&self) -> TransportCounters {
        self.0.counters()
    }
}

/// In etcd, a retried read accepted the reply from an older round. See p14 in
/// tests/docs/coverage.toml.
#[test]
fn p14_read_ignores_stale_read_index_reply() {
    simulate(async {
        // Keep the leader stable on a busy machine: a node that became leader would not ask a peer.
        let patient = Config { election_timeout: Duration::from_secs(2), ..config() };
        let mut cluster = Cluster::tuned(3, patient.clone(), NodeOptions::default()).await;
        cluster.nodes[2].take().unwrap().shutdown().await;
        let leader = cluster.leader_among(&[0, 1]).await;
        let replay = Arc::new(Mutex::new(Replay::default()));
        let transport = Replaying(cluster.network.transport(id(2)), Arc::clone(&replay));
        let builder = Node::builder().storage(cluster.storages[2].clone()).transport(transport);
        let node = builder.config(patient).start(Marks::default()).await.unwrap();
        until("a leader", || node.status().replica.leader.is_some()).await;
        let client = node.client().with_timeout(PATIENCE);
        assert_eq!(marked(&client, 1).await, 0);
        assert_eq!(mark(&cluster.node(leader).client(), 1).await, Ok(1));
        replay.lock().unwrap().left = 2;
        assert_eq!(marked(&client, 1).await, 1);
        assert_eq!(replay.lock().unwrap().left, 0, "each stale reply caused a retry");
    });
}
