//! The frames of a link that moves.

use core::future::poll_fn;
use std::collections::BTreeSet;

use paxos_core::ids::{ClusterId, Epoch, GroupId, Incarnation, ReplicaId};
use paxos_core::membership::{Member, Membership, WINDOW_DEFAULT};
use paxos_core::port::{Channel, Format, Frame, Lane, Sent, Transport as _, TransportEvent};
use paxos_core::quorum::QuorumRule;
use paxos_transport_quic::Carrier::{Quic, Tcp};
use paxos_transport_quic::{ControlEndpoint, Identity, LinkPath, QuicOptions, QuicTransport};

use super::*;
use crate::service::control::network::options;
use crate::service::directory::credentials;

/// The frames of one lane before the move, and again after it. All fit into the lane's queue.
const FRAMES: u32 = 1500;

/// Starts two transports with the carrier, and QUIC as the spare path.
fn start_pair(network: &Network) -> [QuicTransport; 2] {
    let keys = [(); 2].map(|()| Identity::generate().unwrap());
    let member = |node: usize| {
        let mut member = Member::new(ReplicaId::new(node as u16 + 1));
        member.addresses.push(network.site.addresses[node].clone());
        member.keys.push(keys[node].pin());
        member
    };
    let voters = vec![member(0), member(1)];
    let membership =
        Membership::new(Epoch::FIRST, voters, Vec::new(), QuorumRule::Majority, WINDOW_DEFAULT)
            .unwrap();

    [0, 1].map(|node| {
        let settings = network.settings(node, Way::Carrier);
        let mut options = options(&settings);
        options.carriers = vec![Tcp, Quic];
        options.spare = Some(Quic);
        // Frames that nobody takes then wait in the old connection, which stays open for long enough.
        options.limits.receive_bytes_max = 64 << 10;
        options.limits.handshake_timeout = PATIENCE;

        let key = &keys[node];
        let (credentials, _) = credentials::resolve(&settings, None, key).unwrap();
        let listen = settings.listen.unwrap();
        let (endpoint, _) =
            ControlEndpoint::bind_with(&listen, &[], key, credentials, options).unwrap();
        let format = Format {
            cluster: ClusterId::new(1),
            group: GroupId::new(0),
            replica: member(node).id,
            membership: membership.clone(),
        };

        let mut transport =
            QuicTransport::new(QuicOptions::new(&format, key.clone()).control(&endpoint)).unwrap();
        transport.start(Incarnation::new(1, 0));
        transport
    })
}

fn send(transport: &mut QuicTransport, to: ReplicaId, numbers: core::ops::Range<u32>) {
    for number in numbers {
        for lane in [Lane::Log, Lane::Bulk] {
            let mut bytes = vec![u8::from(lane == Lane::Log); 1000];
            bytes[..4].copy_from_slice(&number.to_le_bytes());
            let frame =
                Frame { lane, key: None, channel: Channel::Core, chunks: vec![bytes.into()] };
            assert_eq!(transport.send(to, frame), Sent::Queued);
        }
    }
}

async fn next_event(transport: &mut QuicTransport) -> TransportEvent {
    let event = timeout(PATIENCE, poll_fn(|cx| transport.poll_event(cx))).await;
    event.expect("a frame was lost").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_that_both_sides_move_at_once_stays_up_and_loses_no_frame() {
    let network = Network::new().await;
    let carrier = network.way(Way::Carrier);
    carrier.is_blocked.store(true, Ordering::Relaxed);
    let mut transports = start_pair(&network);
    let handles = transports.each_ref().map(QuicTransport::handle);
    let peers = [ReplicaId::new(2), ReplicaId::new(1)];

    for (transport, peer) in transports.iter_mut().zip(peers) {
        assert!(matches!(next_event(transport).await, TransportEvent::Up { .. }));
        assert_eq!(transport.handle().links()[0].foreign_path, Some(LinkPath::Quic));
        send(transport, peer, 0..FRAMES);
    }
    let is_sent = |transport: &QuicTransport| transport.counters().frames_sent > FRAMES.into();
    eventually("frames in flight", async || transports.iter().all(is_sent).then_some(())).await;

    carrier.is_blocked.store(false, Ordering::Relaxed);
    carrier.is_slow.store(true, Ordering::Relaxed);
    let (_, greater) = tokio::join!(handles[0].move_link(peers[0]), handles[1].move_link(peers[1]));
    assert_eq!(greater, Ok(()));
    for (transport, peer) in transports.iter_mut().zip(peers) {
        assert_eq!(transport.handle().move_link(peer).await, Ok(()));
        assert_eq!(transport.handle().links()[0].path, LinkPath::Carrier);
        send(transport, peer, FRAMES..2 * FRAMES);
    }

    for transport in &mut transports {
        let mut received = BTreeSet::new();
        while received.len() < 4 * FRAMES as usize {
            let event = next_event(transport).await;
            let TransportEvent::Frame { bytes, .. } = event else { panic!("{event:?}") };
            assert!(received.insert(bytes[..5].to_vec()));
        }
    }
    let later_bytes = 4 * FRAMES as usize * 1000;
    assert!(carrier.bytes.load(Ordering::Relaxed) > later_bytes, "both lanes have moved");
}
