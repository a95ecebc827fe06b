//! Fuzzes snapshot frames (src/runtime/snapshot/frame.rs).
//!
//! The first input byte selects whether to fix up a chunk's length and checksum, which a fuzzer
//! would not guess. A decoded frame must re-encode to the same bytes and be rejected by any other
//! group.

use std::collections::BTreeSet;

use bytes::Bytes;
use paxos_core::fuzzing::Seeds;
use paxos_core::ids::{GroupId, LogClock, ReplicaId, Slot};
use paxos_core::membership::Membership;
use paxos_core::snapshot::{EffectiveMembership, ImageDigest, SnapshotMeta};

use crate::runtime::snapshot::frame::{self, CHUNK_HEAD_LEN, Name, SnapshotFrame};

const GROUP: GroupId = GroupId::new(0);

/// Runs the target on one input.
pub fn run(data: &[u8]) {
    let Some((form, rest)) = data.split_first() else {
        return;
    };

    let mut frame = rest.to_vec();
    if form % 2 == 1 {
        sign(&mut frame);
    }

    let bytes = Bytes::from(frame);
    let Some(decoded) = frame::decode(GROUP, bytes.clone()) else {
        return;
    };

    if let SnapshotFrame::Chunk { bytes: image, .. } = &decoded {
        assert_eq!(
            image.len(),
            bytes.len() - CHUNK_HEAD_LEN,
            "a chunk's data is everything after its header"
        );
    }

    assert_eq!(frame::encode(GROUP, &decoded).concat(), bytes, "the encoding is canonical");
    assert_eq!(
        frame::decode(GroupId::new(1), bytes.clone()),
        None,
        "another group must reject the frame"
    );
    assert_eq!(frame::decode(GROUP, bytes.slice(1..)), None, "a truncated frame must be rejected");

    let longer = Bytes::from([&bytes[..], &[0]].concat());
    assert_eq!(frame::decode(GROUP, longer), None, "trailing bytes must be rejected");
}

/// Sets a chunk's length and checksum to match its data.
fn sign(frame: &mut [u8]) {
    let Some((head, image)) = frame.split_at_mut_checked(CHUNK_HEAD_LEN) else {
        return;
    };
    let fields = [image.len() as u32, crc32c::crc32c(image)].map(u32::to_le_bytes);
    head[CHUNK_HEAD_LEN - 8..].copy_from_slice(fields.as_flattened());
}

/// Returns a frame of each kind, plus a chunk whose checksum the target fixes up.
pub fn seeds() -> Seeds {
    let name = Name { slot: Slot::new(7), digest: ImageDigest(1 << 90) };
    let voters = [1, 2, 3].map(ReplicaId::new);
    let membership = Membership::voters_only(voters).expect("three voters are a membership");
    let meta = SnapshotMeta {
        group: GroupId::new(0),
        slot: Slot::new(7),
        clock: LogClock::from_millis(3),
        governs: vec![EffectiveMembership { from: Slot::FIRST, membership }],
        bytes: 11,
        digest: ImageDigest(4),
    };

    let above = Slot::new(3);
    let chunk = SnapshotFrame::Chunk { name, offset: 5, bytes: Bytes::from_static(b"image") };
    let frames = [
        ("ask", 0, SnapshotFrame::Ask { above, wanted: None }),
        ("ask-for", 0, SnapshotFrame::Ask { above, wanted: Some(name) }),
        ("offer", 0, SnapshotFrame::Offer(meta)),
        ("nothing", 0, SnapshotFrame::Nothing { above }),
        ("read", 0, SnapshotFrame::Read { name, offset: 5, len: 9 }),
        ("chunk", 0, chunk.clone()),
        ("chunk-signed", 1, chunk),
        ("gone", 0, SnapshotFrame::Gone { name }),
        ("preparing", 0, SnapshotFrame::Preparing { bytes: 9 }),
    ];

    let encode =
        |form: u8, frame| [&[form], &frame::encode(GroupId::new(0), frame).concat()[..]].concat();
    frames.iter().map(|(name, form, frame)| ((*name).to_owned(), encode(*form, frame))).collect()
}

/// Panics unless the corpus holds a frame of each kind.
pub fn assert_complete(corpus: &[(String, Vec<u8>)]) {
    let kinds: BTreeSet<_> = corpus
        .iter()
        .cloned()
        .filter_map(|(_, input)| {
            let kind = input.get(2).copied();
            let frame = Bytes::from(input).slice(1..);
            frame::decode(GroupId::new(0), frame).and(kind)
        })
        .collect();
    assert_eq!(kinds, (1..=7).collect(), "the corpus must cover every snapshot frame");
}
