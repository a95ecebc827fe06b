//! Detects accidental changes to the on-disk format, which docs/formats/log.md specifies.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fmt::Write as _;

use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::port::StorageError;
use paxos_core::value::Value;
use paxos_storage::sim::SimFs;

use crate::support::images::{image, make, meta, paths, store_of};
use crate::support::{accepted, ballot, newest_segment, open, second, value};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/");

/// Returns a hex dump with sixteen bytes per line, omitting lines of zeros.
fn dump(name: &str, bytes: &[u8]) -> String {
    let mut out = format!("{name} {} bytes\n", bytes.len());
    for (line, chunk) in bytes.chunks(16).enumerate() {
        if chunk.iter().any(|byte| *byte != 0) {
            write!(out, "{:06x}:", line * 16).unwrap();
            for byte in chunk {
                write!(out, " {byte:02x}").unwrap();
            }
            out.push('\n');
        }
    }
    out
}

/// A difference means that logs of the last release cannot be read, and requires a new format
/// version. `REGENERATE=1` regenerates the file.
#[test]
fn the_bytes_of_a_small_log_are_pinned() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![
        Write::Promised(ballot(2)),
        accepted(1, 2, value(5, 3)),
        Write::Chosen { slot: Slot::new(2), value: Value::Noop },
        Write::Committed(Slot::new(2)),
        Write::Peer { peer: ReplicaId::new(3), incarnation: Incarnation::new(1, 2) },
        Write::Governs { from: Slot::new(258), membership: second().into() },
        Write::Refused { by: ReplicaId::new(1), remembered: Incarnation::new(5, 6) },
    ])
    .unwrap();
    log.write(vec![Write::Trimmed(Slot::FIRST)]).unwrap();
    drop(log);
    let first = fs.files().into_iter().find(|path| path.ends_with("0000000000000001.wal"));
    // The first segment holds no live records after the trim, so the trim freed it.
    assert_eq!(first, None);
    let mut found = dump("META", &fs.contents("/data/META").unwrap());
    found += &dump("segment", &fs.contents(newest_segment(&fs)).unwrap());
    pin("log.hex", &found);
}

#[test]
fn the_bytes_of_meta_with_retired_ids_are_pinned() {
    let fs = SimFs::new();
    let mut log = crate::lifecycle::open(&fs).unwrap();
    log.create(&[1, 2]).unwrap();
    log.retire(&[1, 0, 9]).unwrap();
    pin("retired.hex", &dump("META", &fs.contents("/data/META").unwrap()));
}

/// Increments the byte at `at` and recomputes the header's checksum.
fn resealed(mut bytes: Vec<u8>, at: usize, checksum: usize) -> Vec<u8> {
    bytes[at] += 1;
    let crc = crc32c::crc32c(&bytes[..checksum]);
    bytes[checksum..checksum + 4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// A file from a later format version is refused, and the error names that version. Snapshot
/// manifests have a separate test.
#[test]
fn a_newer_version_in_any_header_is_refused() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 2, value(5, 3))]).unwrap();
    log.write(vec![accepted(2, 2, value(6, 3))]).unwrap();
    drop(log);
    let refusal = |path: &std::path::Path, bytes: Vec<u8>| {
        let copy = fs.fork();
        copy.replace(path, bytes);
        open(&copy).map(|log| log.recovered).unwrap_err()
    };

    let meta = fs.contents("/data/META").unwrap();
    let end = meta.len() - 4;
    let own = u16::from_le_bytes([meta[8], meta[9]]);
    let said = format!("format version {}, and this release reads {own}", own + 1);
    // META has two versions more than the segments.
    let error = refusal("/data/META".as_ref(), (0..3).fold(meta, |meta, _| resealed(meta, 8, end)));
    assert!(matches!(error, StorageError::Mismatch { .. }), "{error}");
    assert!(error.to_string().contains("version 10, and this release reads 7 to 9"), "{error}");

    let path = newest_segment(&fs);
    let segment = fs.contents(&path).unwrap();
    // A segment stores its header twice.
    let copy = resealed(segment[..2048].to_vec(), 8, 2044);
    let newer = [&copy, &copy, &segment[4096..]].concat();
    let error = refusal(&path, newer);
    assert!(matches!(error, StorageError::Mismatch { .. }), "{error}");
    assert!(error.to_string().contains(&said), "{error}");

    // Find the first vote. A record starts with its checksum, which is salted with the cluster,
    // replica, sequence, boot and nonce.
    let parts = [&segment[16..32], &segment[12..14], &segment[32..44], &segment[104..108]];
    let salt = crc32c::crc32c(&parts.concat());
    let len_at = |at: usize| u32::from_le_bytes(segment[at + 4..at + 8].try_into().unwrap());
    let mut at = 4096;
    while segment[at + 8] != 2 {
        at += (104 + len_at(at) as usize).next_multiple_of(8);
    }
    let end = at + (104 + len_at(at) as usize).next_multiple_of(8);
    let sealed = |bytes: &[u8]| crc32c::crc32c_append(salt, &bytes[at + 4..end]).to_le_bytes();
    assert_eq!(sealed(&segment), segment[at..at + 4], "checksum per docs/formats/log.md");
    let mut newer = segment.clone();
    newer[at + 10] += 1;
    let crc = sealed(&newer);
    newer[at..at + 4].copy_from_slice(&crc);
    let error = refusal(&path, newer);
    assert!(matches!(error, StorageError::Mismatch { .. }), "{error}");
    assert!(error.to_string().contains(&format!("offset {at}")), "{error}");
    assert!(error.to_string().contains(&said), "{error}");
}

fn pin(file: &str, found: &str) {
    let path = format!("{GOLDEN}{file}");
    if testkit::should_regenerate() {
        std::fs::write(&path, found).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    assert!(found == expected, "the format changed:\n{found}");
}

/// Pins a finished snapshot of two blocks and a partly received one.
#[test]
fn the_bytes_of_a_small_snapshot_are_pinned() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let mut store = store_of(&mut log);
    make(&mut store, 5, &image(1, 520)).unwrap();
    let bytes = image(2, 1000);
    store.receive(&meta(9, &bytes)).unwrap().write(&bytes[..600]).unwrap();
    let mut found = String::new();
    for path in paths(&fs) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        found += &dump(&name, &fs.contents(&path).unwrap());
    }
    pin("snapshots.hex", &found);
}
