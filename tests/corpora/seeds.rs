//! The initial fuzzing inputs: one of each kind that a target parses.
//!
//! After a format change, `REGENERATE=1 cargo test -p corpora-tests --test corpora seeds` rewrites the `seed-*`
//! files in verify/fuzz/corpus.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use bytes::Bytes;
use paxos::fuzzing::{cbor, client_frame, host_frame, snapshot_frame};
use paxos::quic::fuzzing as quic_wire;
use paxos::service::fuzzing as control_message;
use paxos_core::codec;
use paxos_core::fuzzing::Seeds;
use paxos_core::sim::Kind;
use resp_wire::resp::Parser;

use crate::replay::{corpus, fuzz_dir};

/// Returns the protocol's messages and values from the golden file.
fn core_codec() -> Seeds {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../paxos-core/tests/golden/codec.txt");
    let text = fs::read_to_string(path).expect("the golden file is there");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let entry = |line: &str| {
        let (name, hex) = line.split_once(' ').expect("a name and its bytes");
        let form = match name {
            "value/noop" => 3,
            name if name.starts_with("value/membership") => 4,
            name if name.starts_with("value/batch") => 5,
            _ => 0,
        };
        (name.replace('/', "-"), input_from_hex(form, hex))
    };
    lines.map(entry).collect()
}

fn input_from_hex(first_byte: u8, hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex digits");
    std::iter::once(first_byte).chain((0..hex.len()).step_by(2).map(byte)).collect()
}

/// Returns each call's newest request, and a batch of each codec, from the golden files.
fn kafka() -> Seeds {
    let requests = include_str!("../../servers/topics/tests/golden/messages.txt");
    let batches = include_str!("../../servers/topics/tests/golden/batches.txt");

    let mut seeds = Seeds::new();
    for (selector, text, hex_column) in [(0, requests, 2), (1, batches, 1)] {
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let columns: Vec<_> = line.split(' ').collect();
            seeds.insert(columns[0].to_owned(), input_from_hex(selector, columns[hex_column]));
        }
    }
    seeds
}

fn resp() -> Seeds {
    let streams: [(&str, &[u8]); 5] = [
        (
            "requests",
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\n\0\r\n*1\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        ),
        ("empty", b"*0\r\n*-1\r\n\r\n*1\r\n$0\r\n\r\n"),
        ("inline", b"  set 'a\\'b' \"\\x41\\n\\\"\" plain \r\nping\n"),
        ("claims", b"*1024\r\n$1000000\r\nabc"),
        ("wrong", b"*2\r\n$3\r\nGET\r\n:1\r\n"),
    ];
    let input = |bytes: &[u8]| [&[6], bytes].concat();
    streams.into_iter().map(|(name, bytes)| (name.to_owned(), input(bytes))).collect()
}

fn log_recovery() -> Seeds {
    let inputs: [(&str, &[u8]); 10] = [
        ("killed", &[0]),
        ("closed", &[1]),
        ("truncated", &[0, 1, 0, 32, 0, 0]),
        ("flipped", &[1, 1, 9, 16, 0, 1, 3]),
        ("set", &[0, 2, 70, 17, 0, 2, 0xff]),
        ("zeroed", &[0, 2, 0, 17, 0, 3, 0, 4]),
        ("misdirected", &[0, 1, 0, 17, 0, 4, 2, 9, 0, 0]),
        ("removed", &[1, 0, 0, 0, 0, 5]),
        // A forged record length and a forged header, both with valid checksums.
        ("forged", &[4, 1, 1, 4, 16, 0, 4, 0xff, 0xff, 0xff, 0xff]),
        ("nothing-but", b"\x06\x01PAXOSWAL\x01\0\x02\0\x02\0\0\0"),
    ];
    inputs.map(|(name, bytes)| (name.to_owned(), bytes.to_vec())).into()
}

fn of(target: &str) -> Seeds {
    match target {
        "cbor" => cbor::seeds(),
        "client_frame" => client_frame::seeds(),
        "control_message" => control_message::seeds(),
        "core_codec" => core_codec(),
        "host_frame" => host_frame::seeds(),
        "kafka" => kafka(),
        "log_recovery" => log_recovery(),
        "quic_wire" => quic_wire::seeds(),
        "resp" => resp(),
        "snapshot_frame" => snapshot_frame::seeds(),
        "tcp_wire" => quic_wire::tcp::seeds(),
        other => panic!("{other} has no seeds"),
    }
}

#[test]
fn the_seeds_are_in_the_corpora() {
    for (target, _) in fuzz_targets::ALL {
        let dir = fuzz_dir().join("corpus").join(target);
        let seeds = of(target);
        if testkit::should_regenerate() {
            fs::create_dir_all(&dir).expect("the corpus can be written");
            for (name, bytes) in &seeds {
                fs::write(dir.join(format!("seed-{name}")), bytes).expect("so can its files");
            }
        }
        let there: BTreeMap<_, _> = corpus(target).into_iter().collect();
        for (name, bytes) in &seeds {
            let found = there.get(&format!("{target}/seed-{name}"));
            assert_eq!(found, Some(bytes), "{target}/seed-{name}: see the head of this file");
        }
        let old = there.keys().filter_map(|name| name.split_once("/seed-"));
        for (_, name) in old {
            assert!(seeds.contains_key(name), "{target}/seed-{name} is no seed");
        }
    }
}

/// A corpus of only invalid inputs would exercise just the first validation check.
#[test]
fn the_corpora_hold_one_of_each_kind() {
    let kinds: BTreeSet<_> = corpus("core_codec")
        .into_iter()
        .filter(|(_, input)| matches!(input.first(), Some(0 | 1)))
        .filter_map(|(_, input)| codec::decode(&Bytes::from(input).slice(1..)).ok())
        .map(|message| Kind::of(&message.body))
        .collect();
    assert_eq!(kinds, Kind::ALL.into(), "every message");
    host_frame::assert_complete(&corpus("host_frame"));
    client_frame::assert_complete(&corpus("client_frame"));
    snapshot_frame::assert_complete(&corpus("snapshot_frame"));
    quic_wire::assert_complete(&corpus("quic_wire"));
    let asks = |(_, input): &(String, Vec<u8>)| {
        let mut parser = Parser::new();
        parser.buffer_mut().extend_from_slice(&input[1..]);
        parser.next(&mut Vec::new()) == Ok(true)
    };
    assert!(corpus("resp").iter().filter(|input| asks(input)).count() > 1, "requests");
}
