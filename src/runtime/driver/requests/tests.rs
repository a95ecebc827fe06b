use bytes::Bytes;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::ids::{LogClock, RequestNumber};
use paxos_core::value::{Batch, Command};

use super::*;
use crate::runtime::driver::tests::{Fixture, NOW, PEER, incarnation};
use crate::runtime::pipeline::queue::Forwarded;
use crate::runtime::wire::frame::{HostFrame, Refusal};

/// Passes the peer's first batch to the part twice, and proposes what it has queued.
fn forward_twice(node: &mut Fixture) -> Vec<(ReplicaId, HostFrame)> {
    let origin = incarnation(1);
    let command = Command::apply(client_id(PEER, origin), RequestNumber::new(1), Bytes::new());
    let batch = Batch::new(LogClock::default(), vec![command]);
    let bytes = batch.encoded_len() - BATCH_HEADER_LEN;
    let forwarded = Forwarded { from: PEER, origin, sequence: 1, bytes };
    let deps = &mut Deps {
        env: &node.env,
        replica: &mut node.replica,
        links: &mut node.links,
        timing: &mut node.timing,
        clocks: &mut node.clocks,
        log: &node.log,
    };

    let mut requests = Requests::new(deps.env);
    for _ in 0..2 {
        requests.on_forward(deps, forwarded, node.env.incarnation, batch.clone(), NOW);
        assert_eq!(requests.propose_all(deps, None, NOW), Proposing::Done);
    }
    node.take_frames()
}

#[test]
fn leader_proposes_a_repeated_batch_once() {
    let mut node = Fixture::leader();
    let next = node.replica.next_slot();
    let frames = forward_twice(&mut node);
    assert!(matches!(frames[..], [(PEER, HostFrame::Taken { slot, .. })] if Some(slot) == next));
    assert_eq!(node.replica.next_slot(), next.map(Slot::next));
}

/// A second refusal would have the sender retry commands that it has retried already.
#[test]
fn follower_refuses_a_repeated_batch_once() {
    let frames = forward_twice(&mut Fixture::follower());
    assert!(matches!(frames[..], [(PEER, HostFrame::Refused { reason: Refusal::NotLeader, .. })]));
}
