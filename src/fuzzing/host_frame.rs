//! Fuzzes host frames (`src/runtime/wire/frame.rs` and `switch_frame.rs`).
//!
//! A decoded frame must re-encode to the same bytes and be rejected by any other group.

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::fuzzing::Seeds;
use paxos_core::ids::{ClientId, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot};
use paxos_core::port::Channel;
use paxos_core::value::{Batch, Command, Level};

use crate::runtime::wire::frame::{self, HostFrame, Refusal};
use crate::runtime::wire::switch_frame::{SwitchFrame, group_of};
use crate::types::machine::StateDigest;

const GROUP: GroupId = GroupId::new(0);

/// Runs the target on one input.
pub fn run(data: &[u8]) {
    if let Some((origin, decoded)) = SwitchFrame::decode(data) {
        let group = group_of(Channel::Host, data).expect("the header has a group");
        let chunks = decoded.encode(group, origin).chunks;
        assert_eq!(chunks.concat(), data, "the encoding is canonical");
    }

    let bytes = Bytes::copy_from_slice(data);
    let Some(decoded) = frame::decode(GROUP, bytes.clone()) else {
        return;
    };

    assert_eq!(frame::encode(GROUP, &decoded).concat(), data, "the encoding is canonical");
    assert_eq!(
        frame::decode(GroupId::new(1), bytes.clone()),
        None,
        "another group must reject the frame"
    );
    assert_eq!(frame::decode(GROUP, bytes.slice(1..)), None, "a truncated frame must be rejected");

    let longer = Bytes::from([data, &[0]].concat());
    assert_eq!(frame::decode(GROUP, longer), None, "trailing bytes must be rejected");
}

/// Returns the initial corpus.
pub fn seeds() -> Seeds {
    let origin = Incarnation::new(3, 0xdead_beef);
    let command =
        |len| Command::apply(ClientId::new(9), RequestNumber::new(4), Bytes::from(vec![7; len]));
    let batch = Batch::new(LogClock::default(), vec![command(9), command(0)]);
    let target = Incarnation::new(1, 2);
    let slot = Slot::new(12);
    let ballot = Ballot::new(5, ReplicaId::new(2));
    let known = Level { library: 3, machine: 1 << 20 };

    let frames = [
        ("forward", HostFrame::Forward { origin, target, sequence: 77, batch }),
        ("taken", HostFrame::Taken { origin, sequence: u64::MAX, slot, ballot }),
        ("refused", HostFrame::Refused { origin, sequence: 1, reason: Refusal::StorageFull }),
        ("ask-point", HostFrame::AskPoint { origin, sequence: 5 }),
        ("point", HostFrame::Point { origin, sequence: 5, slot }),
        ("no-point", HostFrame::NoPoint { origin, sequence: 6 }),
        ("mark", HostFrame::Mark { origin, slot, digest: StateDigest(1 << 99), asks: true }),
        ("announce", HostFrame::Announce { origin, features: 1, known, asks: true }),
    ];
    let encode = |frame| frame::encode(GroupId::new(0), frame).concat();
    frames.iter().map(|(name, frame)| ((*name).to_owned(), encode(frame))).collect()
}

/// Panics unless the corpus holds a frame of each kind.
pub fn assert_complete(corpus: &[(String, Vec<u8>)]) {
    let frames: Vec<_> = corpus
        .iter()
        .cloned()
        .filter_map(|(_, input)| frame::decode(GroupId::new(0), input.into()))
        .collect();
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Forward { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Taken { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Refused { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::AskPoint { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Point { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::NoPoint { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Mark { .. })));
    assert!(frames.iter().any(|frame| matches!(frame, HostFrame::Announce { .. })));
}
