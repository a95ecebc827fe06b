//! Tests of the encoding of frames.

use core::fmt::Write as _;

use super::*;

pub(super) fn errors() -> Vec<ClientError> {
    let rejections = [
        Rejection::NoLeader,
        Rejection::Busy,
        Rejection::TooLarge { bytes: 7 << 33, bytes_max: 9 },
        Rejection::StorageFull,
        Rejection::Superseded,
        Rejection::TimedOut,
        Rejection::Stopped,
        Rejection::Codec("no".to_owned()),
        Rejection::Answer(String::new()),
        Rejection::Unreachable,
        Rejection::SessionUnknown,
        Rejection::StaleRequest,
        Rejection::NoQuorum,
        Rejection::Unsettled { slot: Slot::new(9) },
        Rejection::Level { needed: 7, raised: 1 << 31 },
    ];

    let uncertainties = [
        Uncertainty::Timeout,
        Uncertainty::Stopped,
        Uncertainty::LeaderChanged,
        Uncertainty::LinkLost,
        Uncertainty::SessionLost,
        Uncertainty::Skipped,
    ];

    let rejections = rejections.into_iter().map(ClientError::Rejected);
    let kept = [ClientError::ReplyNotKept { slot: Slot::new(8) }];
    rejections.chain(uncertainties.map(ClientError::Unknown)).chain(kept).collect()
}

pub(super) fn frames() -> Vec<Frame> {
    let leaderless = Welcome { leader: None, ..WELCOME };
    let mut frames = vec![Frame::Hello(HELLO), Frame::Welcome(WELCOME), Frame::Welcome(leaderless)];
    frames.extend([request(1, b"set"), request(u64::MAX, b"")].map(Frame::Request));

    let session = SessionId::new(0xabcd);
    let name = SessionRequest {
        session,
        request: RequestNumber::new(5),
        acknowledged_below: RequestNumber::new(4),
    };
    for operation in [
        Operation::Command(Some(name), Payload::one(Bytes::from_static(b"set"))),
        Operation::Command(Some(name), Payload::new(Bytes::from_static(b"set"), true)),
        Operation::Open(session, SessionTtl::from_millis(1000)),
    ] {
        let timeout = Duration::from_millis(1500);
        frames.push(Frame::Request(Request {
            number: 1,
            timeout,
            patience: None,
            group: None,
            operation,
        }));
    }

    let levels = [
        Consistency::Linearizable,
        Consistency::AtLeast(Slot::new(12)),
        Consistency::Stale { lag_max: Duration::from_millis(250) },
        Consistency::Quorum,
    ];

    frames.extend(levels.map(|level| Frame::Request(read(2, level))));
    frames.extend([answer(1, Ok(b"done")), answer(2, Ok(b""))]);
    frames.push(Frame::Goodbye);
    frames.extend(errors().into_iter().map(|error| answer(3, Err(error))));
    frames
}

/// Pins the bytes of docs/formats/client.md, which must stay compatible across releases. For errors
/// it checks every code, and one full frame with numeric fields.
#[test]
fn golden_frames() {
    let golden = [
        "2800000001505843030000000000100000000000c10000000000000000000000000000000300000000000000",
        "3000000002505843030002000010000011000000c1000000000000000000000000000000030000000000000002\
         00000001000100",
        "3000000002505843030002000010000011000000c1000000000000000000000000000000030000000000000002\
         00000000000000",
        "1300000003000000dc0500000100000000000000736574",
        "1000000003000000dc050000ffffffffffffffff",
        "3300000003010000dc0500000100000000000000cdab0000000000000000000000000000\
         05000000000000000400000000000000736574",
        "3300000003010100dc0500000100000000000000cdab0000000000000000000000000000\
         05000000000000000400000000000000736574",
        "2800000003020000dc0500000100000000000000cdab0000000000000000000000000000\
         e803000000000000",
        "19000000040000008813000002000000000000000000000000000000\
         71",
        "1900000004010000881300000200000000000000\
         0c0000000000000071",
        "1900000004020000881300000200000000000000\
         fa0000000000000071",
        "1900000004030000881300000200000000000000\
         000000000000000071",
        "1c000000050000000000000001000000000000000600000000000000646f6e65",
        "1800000005000000000000000200000000000000\
         0600000000000000",
        "1000000007000000000000000000000000000000",
    ];

    let hex = |frame: &Frame| {
        bytes_of(frame).iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    };
    for (frame, golden) in frames().iter().zip(golden) {
        assert_eq!(hex(frame), golden, "{frame:?}");
    }

    let details =
        frames()[golden.len()..].iter().map(|frame| bytes_of(frame)[5]).collect::<Vec<_>>();
    let codes = [
        1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 0x81, 0x82, 0x83, 0x84, 0x85, 0x86, 0x40,
    ];
    assert_eq!(details, codes);

    let sized = "2000000006030000000000000300000000000000000000000e0000000900000000000000";
    assert_eq!(hex(&frames()[golden.len() + 2]), sized);
}

#[test]
fn frames_round_trip_and_truncation_never_panics() {
    for frame in frames() {
        let body = bytes_of(&frame).slice(LENGTH_BYTES..);
        assert_eq!(wire::decode(body.clone()), Ok(frame.clone()));
        for len in 0..body.len() {
            if let Ok(other) = wire::decode(body.slice(..len)) {
                assert_ne!(other, frame, "cut at {len}");
            }
        }
    }

    let message = "\u{e9}".repeat(2000);
    let long = answer(1, Err(ClientError::Rejected(Rejection::Codec(message))));
    let body = bytes_of(&long).slice(LENGTH_BYTES..);
    let Ok(Frame::Answer(Answer { outcome: Err(error), .. })) = wire::decode(body) else {
        panic!("a truncated message must decode");
    };
    let cut = ClientError::Rejected(Rejection::Codec("\u{e9}".repeat(512)));
    assert_eq!(error, cut);
}

#[test]
fn mutated_frames_never_panic_and_reencode_identically() {
    let goods: Vec<Bytes> =
        frames().iter().map(|frame| bytes_of(frame).slice(LENGTH_BYTES..)).collect();
    let mut state = 1_u64;
    let mut decoded = 0;

    for round in 0..60_000 {
        let mut bytes = goods[round % goods.len()].to_vec();
        for _ in 0..=round % 3 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let place = (state >> 33) as usize % bytes.len();
            bytes[place] = (state >> 24) as u8;
        }

        if let Ok(frame @ (Frame::Request(_) | Frame::Answer(_))) =
            wire::decode(bytes.clone().into())
        {
            decoded += 1;
            assert_eq!(bytes_of(&frame)[LENGTH_BYTES..], bytes[..], "{frame:?}");
        }
    }
    assert!(decoded > 10_000, "{decoded}");
}

#[test]
fn assembles_frames_split_anywhere_and_refuses_oversized_ones() {
    let stream: Vec<u8> = frames().iter().flat_map(|frame| bytes_of(frame).to_vec()).collect();
    for piece in [1, 2, 3, 7, 64, stream.len()] {
        let mut assembler = Assembler::new(64);
        let mut found = Vec::new();
        for mut bytes in stream.chunks(piece) {
            while let Some(body) = assembler.next(&mut bytes).unwrap() {
                found.push(wire::decode(body).unwrap());
            }
            assert!(bytes.is_empty());
        }
        assert_eq!(found, frames());
    }

    let mut assembler = Assembler::new(64);
    let refused = assembler.next(&mut &[65, 0, 0, 0][..]);
    assert_eq!(refused, Err(ProtocolError::TooLarge { bytes: 65, bytes_max: 64 }));

    let mut assembler = Assembler::new(64);
    assert_eq!(assembler.next(&mut &[0, 0, 0, 0][..]), Ok(Some(Bytes::new())));
}

#[test]
fn small_frames_of_one_kind_share_a_buffer() {
    let body = |(kind, len): (u8, usize)| [vec![kind], vec![0; len - 1]].concat();
    let sent = [(3, 20), (3, 30), (4, 20), (3, 3000), (3, 3000)].map(body);
    let mut stream: Vec<u8> = Vec::new();
    for body in &sent {
        stream.extend_from_slice(&(body.len() as u32).to_le_bytes());
        stream.extend_from_slice(body);
    }

    let mut assembler = Assembler::new(3000);
    let mut rest = &stream[..];
    let bodies: Vec<_> = core::iter::from_fn(|| assembler.next(&mut rest).unwrap()).collect();

    assert_eq!(bodies, sent);
    let is_alone: Vec<_> = bodies.iter().map(Bytes::is_unique).collect();
    assert_eq!(is_alone, [false, false, true, true, true]);
}

#[test]
fn requests_of_different_groups_share_no_buffer() {
    let mut stream: Vec<u8> = Vec::new();
    for (number, group) in [(1_u64, 7_u64), (2, 7), (3, 8), (4, 7)] {
        stream.extend([24, 0, 0, 0, 4, 4, 0, 1, 0, 0, 0, 0]);
        stream.extend(number.to_le_bytes());
        stream.extend(group.to_le_bytes());
    }

    let mut assembler = Assembler::new(64);
    let mut rest = &stream[..];
    let bodies: Vec<_> = core::iter::from_fn(|| assembler.next(&mut rest).unwrap()).collect();

    let is_alone: Vec<_> = bodies.iter().map(Bytes::is_unique).collect();
    assert_eq!(is_alone, [false, false, true, true]);
    assert!(bodies.into_iter().all(|body| wire::decode(body).is_ok()));
}
