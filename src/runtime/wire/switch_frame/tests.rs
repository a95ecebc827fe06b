use paxos_core::ids::Slot;
use paxos_core::value::Level;

use super::*;
use crate::runtime::snapshot::frame::SnapshotFrame;
use crate::runtime::wire::frame::HostFrame;

const GROUP: GroupId = GroupId::new(0x0102_0304_0506_0708);

#[test]
fn frames_round_trip_and_truncated_ones_are_rejected() {
    let origin = Incarnation::from_bits(77);
    let offer = Offer { epoch: 1, sequence: 2, accepted: 3, wants_reply: true };
    let heartbeat =
        HostHeartbeat { sequence: 4, echo: (origin, 5), nonce: 6, stopped: vec![], list: None };
    let first = Stopped { group: GROUP, returned: None };
    let later = Stopped { returned: Some(ReplicaId::new(40_000)), ..first };
    let with_ids = HostHeartbeat { stopped: vec![first, later], ..heartbeat.clone() };
    let stopping = HostHeartbeat { stopped: vec![first], ..heartbeat.clone() };
    let held = Duration::from_micros(1234);
    let time = LinkTime { settled: held * 2, recent: held * 3 };
    let links = [None, Some(time)].map(|round_trip| Link { to: ReplicaId::new(3), round_trip });
    let list = Some(LinkList { held, links: links.into() });
    for frame in [
        SwitchFrame::Heartbeat(HostHeartbeat { list, ..with_ids.clone() }),
        SwitchFrame::Offer(offer),
        SwitchFrame::Absent { epoch: 8, sequence: 9 },
        SwitchFrame::Stretch(12),
        SwitchFrame::Heartbeat(heartbeat),
        SwitchFrame::Heartbeat(stopping),
        SwitchFrame::Heartbeat(with_ids),
    ] {
        let bytes = frame.encode(GROUP, origin).chunks.concat();
        assert_eq!(group_of(Channel::Host, &bytes), Some(GROUP));
        for length in 0..bytes.len() {
            let decoded = SwitchFrame::decode(&bytes[..length]);
            assert_ne!(decoded.map(|(_, frame)| frame).as_ref(), Some(&frame));
        }
        assert_eq!(SwitchFrame::decode(&bytes), Some((origin, frame)));
    }
}

#[test]
fn reads_the_group_and_the_features_of_the_nodes_own_frames() {
    let origin = Incarnation::from_bits(77);
    for (features, expected) in [(MULTI_GROUP | 1, Some(origin)), (15, None)] {
        let announce =
            HostFrame::Announce { origin, features, known: Level::default(), asks: true };
        let bytes = crate::runtime::wire::frame::encode(GROUP, &announce).concat();
        assert_eq!(announced_host(&bytes), expected);
        assert_eq!(group_of(Channel::Host, &bytes), Some(GROUP));
    }

    let ask = SnapshotFrame::Nothing { above: Slot::ZERO };
    let bytes = crate::runtime::snapshot::frame::encode(GROUP, &ask).concat();
    assert_eq!(group_of(Channel::Snapshot, &bytes), Some(GROUP));
    assert_eq!(group_of(Channel::Core, &[0; 31]), None);
}
