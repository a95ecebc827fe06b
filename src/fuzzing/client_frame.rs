//! Fuzzes the client protocol's frames (`src/low_level/remote/wire.rs`).
//!
//! The first input bytes choose the frame size limit and how the stream is split. Every split must
//! yield the same frames, and each frame must round-trip. Re-encoding must give the same bytes,
//! except for handshake frames, which later versions may extend.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use paxos_core::fuzzing::{Input, Seeds};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, RequestNumber, SessionId, SessionTtl, Slot};

use crate::low_level::remote::wire::{
    self, Answer, Assembler, Done, Frame, LENGTH_BYTES, Operation, ProtocolError, Request,
};
use crate::runtime::wire::payload::Payload;
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::request::{Consistency, SessionRequest};

type Bodies = (Vec<Bytes>, Option<ProtocolError>);

/// Runs the target on one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let frame_max = usize::from(input.u16());
    let step = 1 + input.below(64);
    let stream = input.rest();
    let expected = reading(stream, frame_max);
    assert_eq!(assembled([stream], frame_max), expected, "in one piece");
    assert_eq!(assembled(stream.chunks(step), frame_max), expected, "in pieces of {step}");

    for body in expected.0 {
        let Ok(frame) = wire::decode(body.clone()) else {
            continue;
        };
        let mut again = BytesMut::new();
        wire::encode(&mut again, &frame);

        let encoded = again.freeze().slice(LENGTH_BYTES..);
        assert_eq!(wire::decode(encoded.clone()).as_ref(), Ok(&frame), "round trip");
        let shorter = wire::decode(encoded.slice(..encoded.len() - 1));
        assert_ne!(shorter.as_ref(), Ok(&frame), "a truncated frame must decode differently");

        let longer = wire::decode(Bytes::from([&encoded[..], &[0]].concat()));
        if matches!(frame, Frame::Hello(_) | Frame::Welcome(_)) {
            assert_eq!(longer, Ok(frame), "a later version may extend a handshake frame");
        } else {
            assert_eq!(encoded, body, "the encoding is canonical");
            assert_ne!(longer.as_ref(), Ok(&frame), "an extended frame must decode differently");
        }
    }
}

fn assembled<'a>(pieces: impl IntoIterator<Item = &'a [u8]>, frame_max: usize) -> Bodies {
    let mut assembler = Assembler::new(frame_max);
    let mut bodies = Vec::new();
    for mut piece in pieces {
        loop {
            match assembler.next(&mut piece) {
                Ok(Some(body)) => bodies.push(body),
                Ok(None) => break,
                Err(error) => return (bodies, Some(error)),
            }
        }
    }
    (bodies, None)
}

/// Reference parser: returns the complete frame bodies and the error that follows them, if any.
fn reading(mut rest: &[u8], bytes_max: usize) -> Bodies {
    let mut bodies = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<LENGTH_BYTES>() {
        let bytes = u32::from_le_bytes(*length) as usize;
        if bytes > bytes_max {
            return (bodies, Some(ProtocolError::TooLarge { bytes, bytes_max }));
        }
        let Some((body, after)) = after.split_at_checked(bytes) else {
            break;
        };
        bodies.push(Bytes::copy_from_slice(body));
        rest = after;
    }
    (bodies, None)
}

/// Returns one stream per frame and one with all frames, each split into 8-byte pieces.
pub fn seeds() -> Seeds {
    let request = |number, operation| {
        let timeout = Duration::from_millis(1500);
        Frame::Request(Request { number, timeout, patience: None, group: None, operation })
    };

    let name = SessionRequest {
        session: SessionId::new(0x5e55),
        request: RequestNumber::new(9),
        acknowledged_below: RequestNumber::new(4),
    };

    let cluster = ClusterId::new(0xc1);
    let group = GroupId::new(0);
    let payload = Bytes::from_static(b"payload");
    let both = Payload::new(Bytes::from_static(b"\x01\0\0\0a\0\0\0\0"), true);
    let slot = Slot::new(12);
    let lag_max = Duration::from_millis(250);
    let read = |number, how| request(number, Operation::Read(how, payload.clone()));
    let answer = |number, outcome| Frame::Answer(Answer { number, outcome });

    let welcome = wire::Welcome {
        cluster,
        group,
        frame_max: 1 << 20,
        requests_max: 64,
        replica: ReplicaId::new(2),
        leader: Some(ReplicaId::new(3)),
        can_route: false,
        has_feeds: false,
        is_outdated: true,
    };

    let words = Rejection::Answer("no such key".into());
    let level = Rejection::Level { needed: 7, raised: 6 };
    let frames = [
        (
            "hello",
            Frame::Hello(wire::Hello {
                cluster,
                group,
                frame_max: 1 << 20,
                removes_defaults: false,
            }),
        ),
        ("welcome", Frame::Welcome(welcome)),
        ("command", request(1, Operation::Command(None, Payload::one(payload.clone())))),
        ("named", request(2, Operation::Command(Some(name), Payload::one(payload.clone())))),
        ("group", request(8, Operation::Command(Some(name), both))),
        ("open", request(3, Operation::Open(name.session, SessionTtl::from_millis(60_000)))),
        ("read", read(4, Consistency::Linearizable)),
        ("read-quorum", read(5, Consistency::Quorum)),
        ("read-at-least", read(6, Consistency::AtLeast(slot))),
        ("read-stale", read(7, Consistency::Stale { lag_max })),
        ("done", answer(1, Ok(Done { slot, payload }))),
        ("rejected", answer(2, Err(ClientError::Rejected(words)))),
        ("level", answer(5, Err(ClientError::Rejected(level)))),
        ("unknown", answer(3, Err(ClientError::Unknown(Uncertainty::LinkLost)))),
        ("not-kept", answer(4, Err(ClientError::ReplyNotKept { slot }))),
        ("goodbye", Frame::Goodbye),
        ("close", request(9, Operation::Close(name.session))),
    ];

    let stream = |frames: &[Frame]| {
        let mut out = BytesMut::from(&[0, 8, 7][..]);
        for frame in frames {
            wire::encode(&mut out, frame);
        }
        out.to_vec()
    };

    let all: Vec<_> = frames.iter().map(|(_, frame)| frame.clone()).collect();
    let one = |(name, frame): (&str, Frame)| (name.to_owned(), stream(&[frame]));
    frames.into_iter().map(one).chain([("stream".to_owned(), stream(&all))]).collect()
}

/// Panics unless the corpus holds a frame of each kind.
pub fn assert_complete(corpus: &[(String, Vec<u8>)]) {
    let bodies = corpus.iter().cloned().flat_map(|(_, input)| {
        let mut assembler = Assembler::new(1 << 16);
        let mut rest = &input[3..];
        std::iter::from_fn(|| assembler.next(&mut rest).ok().flatten()).collect::<Vec<_>>()
    });
    let kinds: BTreeSet<_> = bodies
        .filter_map(|body| {
            let kind = body.first().copied();
            wire::decode(body).ok().and(kind)
        })
        .collect();
    assert_eq!(kinds, (1..=7).collect(), "the corpus must cover every client frame");
}
