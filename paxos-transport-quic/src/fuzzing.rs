//! The fuzz target for the QUIC handshake, close reasons and framing.
//!
//! The first input byte selects a Hello, its acknowledgement, a stream of frames or a close.
//! However a stream is split, it must yield the same frames as a simple reference parser.

use bytes::Bytes;
use paxos_core::fuzzing::{Input, Seeds};
use paxos_core::ids::{ClusterId, Incarnation, ReplicaId};
use paxos_core::port::{Channel, Lane};
use quinn::{ApplicationClose, ConnectionClose, ConnectionError, TransportErrorCode, VarInt};

use crate::close::Close;
use crate::frames::Assembler;
pub use crate::tcp::fuzzing as tcp;
use crate::wire::{self, Code, Greeting, HEADER_LEN, Hello, PRELUDE_LEN, WireError};

type Frames = Vec<(Channel, Vec<u8>)>;

/// Runs the target on one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    match input.byte() % 4 {
        0 => handshake(input.rest(), Greeting::Hello),
        1 => handshake(input.rest(), Greeting::Ack),
        2 => stream(&mut input),
        _ => close(input.rest()),
    }
}

/// Parses a connection's first stream as the transport does.
fn handshake(data: &[u8], greeting: Greeting) {
    let Some((first, rest)) = data.split_first_chunk::<PRELUDE_LEN>() else {
        return;
    };
    let Ok(lane) = wire::parse_prelude(*first) else {
        return;
    };
    assert_eq!(wire::prelude(lane), *first, "a lane has one prelude");

    let Some((header, rest)) = rest.split_first_chunk::<HEADER_LEN>() else {
        return;
    };
    let Ok(len) = Hello::body_len(*header, greeting) else {
        return;
    };
    assert!(len <= wire::HELLO_BYTES_MAX, "the length of a Hello is limited");

    let other = match greeting {
        Greeting::Hello => Greeting::Ack,
        Greeting::Ack => Greeting::Hello,
    };
    assert_eq!(
        Hello::body_len(*header, other),
        Err(WireError::Hello),
        "Hello and Ack are distinct"
    );

    let Some(body) = rest.get(..len) else {
        return;
    };

    let hello = Hello::decode(body).expect("a body of an accepted length is read");
    let encoded = hello.encode(greeting);
    let again = Hello::decode(&encoded[HEADER_LEN..]);
    assert_eq!(again, Ok(hello), "a Hello round-trips");

    // The last eight bytes need not round-trip: two hold the oldest version, which is zero if it
    // equals the newest, and six are reserved.
    let fields = encoded.len() - HEADER_LEN - 8;
    assert_eq!(encoded[HEADER_LEN..][..fields], body[..fields], "in the same bytes");
}

fn stream(input: &mut Input<'_>) {
    let frame_max = u32::from(input.u16());
    let step = 1 + input.below(64);
    let data = input.rest();
    let expected = reading(data, frame_max);
    let whole = assembled([data], frame_max);
    assert_eq!(whole, expected, "in one piece");

    let pieces = data.chunks(step);
    assert_eq!(assembled(pieces, frame_max), expected, "in pieces of {step}");
    let (front, back) = data.split_at(step.min(data.len()));
    assert_eq!(assembled([front, back], frame_max), expected, "cut at {step}");
}

fn assembled<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    frame_max: u32,
) -> (Frames, Option<WireError>) {
    let mut assembler = Assembler::new(frame_max);
    let mut frames = Frames::new();
    for piece in pieces {
        let fed = assembler.feed(piece);
        frames.extend(assembler.take().into_iter().map(|(channel, bytes)| (channel, bytes.into())));
        if let Err(error) = fed {
            return (frames, Some(error));
        }
    }
    (frames, None)
}

/// The reference parser: returns a stream's complete frames and the error after them.
fn reading(mut rest: &[u8], frame_max: u32) -> (Frames, Option<WireError>) {
    let mut frames = Frames::new();
    while let Some((header, after)) = rest.split_first_chunk::<HEADER_LEN>() {
        let header = match wire::parse_header(*header, frame_max) {
            Ok(header) => header,
            Err(error) => return (frames, Some(error)),
        };
        assert!(header.len <= frame_max, "an oversized frame is refused");

        let Some((body, after)) = after.split_at_checked(header.len as usize) else {
            break;
        };

        if let Some(channel) = header.channel {
            let again = wire::parse_header(wire::header(header.len, channel), frame_max);
            assert_eq!(again, Ok(header), "a header round-trips");
            frames.push((channel, body.to_vec()));
        }
        rest = after;
    }
    (frames, None)
}

/// Converts a close code and reason as if sent by the peer's application, QUIC or TLS layer.
fn close(data: &[u8]) {
    let Some((bytes, reason)) = data.split_first_chunk::<4>() else {
        return;
    };

    let number = VarInt::from_u32(u32::from_le_bytes(*bytes));
    let reason = Bytes::copy_from_slice(reason);
    if let Some(code) = Code::parse(number) {
        assert_eq!(code.number(), number, "a code has one number");
    }

    let closed = |error_code| {
        let reason = reason.clone();
        ConnectionError::ConnectionClosed(ConnectionClose { error_code, frame_type: None, reason })
    };

    let of_program = ApplicationClose { error_code: number, reason: reason.clone() };
    for error in [
        ConnectionError::ApplicationClosed(of_program),
        closed(TransportErrorCode::CONNECTION_REFUSED),
        closed(TransportErrorCode::crypto(bytes[0])),
    ] {
        let close = Close::from(error);
        assert!(close.by_peer && close.text.len() < 2000, "a peer's reason is short");
        assert!(!close.text.contains(char::is_control), "a peer cannot forge log lines");
        // The transport calls this on every close.
        let _is_for_people = close.is_refusal();
    }
}

/// Returns the initial corpus.
pub fn seeds() -> Seeds {
    let hello = Hello {
        versions: wire::SPOKEN,
        replica: ReplicaId::new(2),
        frame_max: 1 << 20,
        features: 5,
        cluster: ClusterId::new(0xc1),
        incarnation: Incarnation::new(4, 9),
    };

    let greet = |form: u8, lane, greeting| {
        [&[form][..], &wire::prelude(lane), &hello.encode(greeting)].concat()
    };
    // A 2 KiB frame limit and 8-byte pieces. Then a frame on each channel (small, large, empty),
    // one on an ignorable channel, and an incomplete one.
    let mut stream = vec![2, 0, 8, 7];
    let mut put = |header: &[u8], len| {
        stream.extend_from_slice(header);
        stream.extend_from_slice(&vec![b'x'; len]);
    };

    let lens = [(Channel::Core, 5), (Channel::Host, 1100), (Channel::Snapshot, 0)];
    for (channel, len) in lens {
        put(&wire::header(len, channel), len as usize);
    }

    put(&[3, 0, 0, 0, 0x7f, 1, 1, 0], 3);
    put(&wire::header(9, Channel::Core), 4);
    [
        ("hello", greet(0, Lane::Control, Greeting::Hello)),
        ("hello-ack", greet(1, Lane::Bulk, Greeting::Ack)),
        ("frames", stream),
        ("close", vec![3, 8, 0, 0, 0]),
        (
            "close-for-a-key",
            [&[3, 46, 0, 0, 0][..], b"Other(PinRefused(\"not\npinned\"))"].concat(),
        ),
    ]
    .map(|(name, bytes)| (name.to_owned(), bytes))
    .into()
}

/// Panics unless the corpus holds a Hello and its acknowledgement.
pub fn assert_complete(corpus: &[(String, Vec<u8>)]) {
    for (form, greeting) in [(0, Greeting::Hello), (1, Greeting::Ack)] {
        let at = 1 + PRELUDE_LEN;
        let greets = |(_, input): &(String, Vec<u8>)| {
            let header = input.get(at..).and_then(|rest| rest.first_chunk());
            input[0] % 4 == form
                && header.is_some_and(|header| Hello::body_len(*header, greeting).is_ok())
        };
        assert!(corpus.iter().any(greets), "{greeting:?}");
    }
}
