//! The fuzz target for the TCP transport's openings and records.
//!
//! The first input byte selects an opening, raw records, or records with valid checksums, as a
//! hostile peer would send. The `quic_wire` target covers their contents.

use paxos_core::fuzzing::{Input, Seeds};
use paxos_core::ids::ReplicaId;
use paxos_core::port::Lane;

use super::record::{self, BODY_MAX, HEADER_LEN, Kind, Opening};
use crate::wire;

/// Runs the target on one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    match input.byte() % 3 {
        0 => opening(input.rest()),
        1 => records(input.rest()),
        _ => records(&signed(&mut input)),
    }
}

fn opening(data: &[u8]) {
    let Some(opening) = data.first_chunk().and_then(Opening::decode) else { return };
    let mut again = opening.encode();
    // Reserved bytes are ignored.
    again[6..8].copy_from_slice(&data[6..8]);
    assert!(data.starts_with(&again), "an opening has one form");
}

fn signed(input: &mut Input<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    while !input.is_empty() {
        let len = input.u16();
        let head = [len.to_le_bytes(), input.u16().to_le_bytes()].concat();
        let body = input.take(len.into());
        let sum = crc32c::crc32c_append(crc32c::crc32c(&head), body);
        stream.extend([&head[..], &sum.to_le_bytes(), body].concat());
    }
    stream
}

fn records(mut rest: &[u8]) {
    while let Ok(found) = record::parse(rest) {
        let Some((kind, body)) = found else {
            let claimed =
                rest.first_chunk::<HEADER_LEN>().map_or(0, |header| Input::new(header).u16());
            assert!(usize::from(claimed) <= BODY_MAX, "an incomplete record fits the buffer");
            return;
        };

        let (whole, after) = rest.split_at(body.end);
        assert_eq!(
            record::parse(&whole[..body.end - 1]),
            Ok(None),
            "a truncated record is not parsed"
        );

        match kind {
            Kind::Data => assert_eq!(record::data(&whole[body]), whole, "a record has one form"),
            Kind::Alive => {}
            Kind::Close => {
                let text = record::parse_close(&whole[body]).text;
                assert!((1..2000).contains(&text.len()), "the reason is short and not empty");
                assert!(!text.contains(char::is_control), "a peer cannot forge log lines");
            }
        }
        rest = after;
    }
}

/// Returns the initial corpus.
pub fn seeds() -> Seeds {
    let opening = Opening { lane: Lane::Log, sought: ReplicaId::new(2), token: 1 << 100 };
    let close = record::close(wire::Code::Cluster, "of another\ncluster");
    [
        ("opening", [&[0][..], &opening.encode()].concat()),
        ("records", [vec![1], record::data(b"a vote"), record::alive(), close].concat()),
        ("signed", b"\x02\x01\0\0\0x\x06\0\x02\0\x08\0\0\0\xff\n".to_vec()),
    ]
    .map(|(name, bytes)| (name.to_owned(), bytes))
    .into()
}
