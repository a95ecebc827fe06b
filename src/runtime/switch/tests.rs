//! What reaches a group's port: the changes of links, but nothing of the earlier replicas on a host.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::task::Waker;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::{Channel, Frame, Lane, Sent, TransportEvent};

use super::*;
use crate::base::clock::CoarseClock;
use crate::low_level::memory_transport::MemoryNetwork;
use crate::runtime::pipeline::reply::tests::counting_waker;
use crate::runtime::wire::switch_frame::{HostHeartbeat, Stopped, SwitchFrame};
use crate::types::cluster::replica_ids::{RETURNED_ID_MIN, member_on};

const GROUP: GroupId = GroupId::new(7);
const ONE: ReplicaId = ReplicaId::new(1);
const TWO: ReplicaId = ReplicaId::new(2);
const RETURNED: ReplicaId = RETURNED_ID_MIN;
const INCARNATION: Incarnation = Incarnation::new(1, 1);

fn linked_hosts() -> [Switch; 2] {
    hosts_on(&MemoryNetwork::new())
}

fn hosts_on(network: &MemoryNetwork) -> [Switch; 2] {
    let options = SwitchOptions {
        is_timeout_fixed: true,
        heartbeat_interval: Duration::from_secs(1),
        election_timeout: Duration::from_secs(10),
        waking_max: 1,
        groups_per_stretch: 1,
        memory_bytes: 1,
    };
    let hosts = [ONE, TWO].map(|host| {
        let transport = Box::new(network.transport(host));
        Switch::new(transport, INCARNATION, Arc::new(CoarseClock::start()), options)
    });

    hosts.iter().for_each(Switch::start_transport);
    for host in &hosts {
        host.lock().pump();
    }
    hosts
}

/// Connects a replica that knows `second` as the replica on host 2.
fn connect(host: &Switch, replica: ReplicaId, second: ReplicaId) -> GroupPort {
    let membership = Membership::majority(vec![Member::new(ONE), member_on(TWO, second)]).unwrap();
    host.connect(&Format { cluster: ClusterId::new(1), group: GROUP, replica, membership }).0
}

fn send(port: &mut GroupPort, to: ReplicaId) {
    let chunks = vec![GROUP.number().to_le_bytes().repeat(4).into()];
    let frame = Frame { lane: Lane::Log, key: None, channel: Channel::Core, chunks };
    assert_eq!(port.send(to, frame), Sent::Queued);
}

/// Returns the senders of the frames that have arrived.
fn senders(host: &Switch, port: &mut GroupPort) -> Vec<ReplicaId> {
    host.lock().pump();

    let mut senders = Vec::new();
    while let Poll::Ready(Some(event)) = port.poll_event(&mut Context::from_waker(Waker::noop())) {
        if let TransportEvent::Frame { from, .. } = event {
            senders.push(from);
        }
    }
    senders
}

/// **Z12** Every frame and stop notice identifies its replicas. A host drops a frame for a replica
/// that it does not run.
#[tokio::test]
async fn frame_for_an_earlier_replica_does_not_reach_a_later_one() {
    let [first, second] = linked_hosts();
    let mut stayed = connect(&first, ONE, TWO);
    send(&mut stayed, TWO);
    let mut returned = connect(&second, RETURNED, RETURNED);
    assert_eq!(senders(&second, &mut returned), []);

    // The replica that stayed can answer before it learns the new membership.
    send(&mut returned, ONE);
    assert_eq!(senders(&first, &mut stayed), [RETURNED]);
    send(&mut stayed, RETURNED);
    assert_eq!(senders(&second, &mut returned), [ONE]);

    send(&mut stayed, RETURNED);
    drop(returned);
    let next = ReplicaId::new(RETURNED.number() + 1);
    assert_eq!(senders(&second, &mut connect(&second, next, next)), []);
}

#[tokio::test]
async fn frame_or_stop_notice_of_an_earlier_replica_does_not_count_for_a_later_one() {
    let [first, second] = linked_hosts();
    let mut stayed = connect(&first, ONE, RETURNED);
    let mut earlier = connect(&second, TWO, TWO);
    send(&mut earlier, ONE);
    assert_eq!(senders(&first, &mut stayed), []);

    for (returned, expected) in [(None, None), (Some(RETURNED), Some(INCARNATION))] {
        let stopped = vec![Stopped { group: GROUP, returned }];
        let heartbeat =
            HostHeartbeat { sequence: 1, echo: (INCARNATION, 0), nonce: 1, stopped, list: None };
        let frame = SwitchFrame::Heartbeat(heartbeat).encode(GroupId::default(), INCARNATION);
        assert_eq!(earlier.send(ONE, frame), Sent::Queued);

        let mut state = first.lock();
        state.pump();
        assert_eq!(state.routes[&GROUP].peer(RETURNED).unwrap().stopped_in, expected);
    }
}

#[tokio::test]
async fn quiescent_groups_see_a_lost_link_and_the_end_before_the_pacer_wakes_them() {
    let network = MemoryNetwork::new();
    let [host, _peer] = hosts_on(&network);
    let membership = Membership::voters_only([ONE, TWO]).unwrap();
    let mut groups = [1, 2, 3].map(|group| {
        let group = GroupId::new(group);
        let membership = membership.clone();
        host.connect(&Format { cluster: ClusterId::new(1), group, replica: ONE, membership })
    });
    // Unlike the waker that does nothing, this one is recognised as the same in each poll.
    let (waker, _) = counting_waker();
    let mut cx = Context::from_waker(&waker);

    for (port, link) in &mut groups {
        assert!(matches!(port.poll_event(&mut cx), Poll::Ready(Some(TransportEvent::Up { .. }))));
        assert!(port.poll_event(&mut cx).is_pending());
        link.quiesce(Some(ONE));
    }

    network.cut(ONE, TWO);
    host.lock().pump();
    assert!(groups.iter().any(|(_, link)| !link.has_notice()), "the pacer has woken all");
    for (port, _) in &mut groups {
        assert!(matches!(port.poll_event(&mut cx), Poll::Ready(Some(TransportEvent::Down { .. }))));
        assert!(port.poll_event(&mut cx).is_pending());
    }

    drop(host.lock().close());
    for _ in 0..2 {
        assert!(matches!(groups[0].0.poll_event(&mut cx), Poll::Ready(None)));
    }
}
