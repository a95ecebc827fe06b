//! Verification reports every damaged location in a stopped replica's directory, and nothing else.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::StorageError;
use paxos_core::value::Value;
use paxos_storage::report::{Entry, Loss, Verification, list_on, verify_on};
use paxos_storage::sim::SimFs;
use testkit::few_or_all;

use crate::support::images::{self, image, store_of};
use crate::support::{DIR, accepted, ballot, open, open_wal, value, with_slashes};

fn verify(fs: &SimFs) -> Verification {
    verify_on(fs.clone(), DIR).unwrap()
}

/// Returns the disk of a killed process, with a few records in two segments and two snapshots.
fn small() -> SimFs {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![Write::Promised(ballot(1)), accepted(1, 1, value(1, 5))]).unwrap();
    log.write(vec![accepted(2, 1, value(2, 70))]).unwrap();
    fs.kill();
    let mut log = open(&fs).unwrap();
    log.write(vec![Write::Committed(Slot::new(2))]).unwrap();
    let mut store = store_of(&mut log);
    images::make(&mut store, 1, &image(1, 600)).unwrap();
    images::make(&mut store, 2, &image(2, 700)).unwrap();
    log.write(vec![accepted(3, 7, Value::Noop)]).unwrap();
    fs.kill();
    fs
}

/// Returns the length of a file, excluding anything after a segment's last record.
fn used(path: &Path, bytes: &[u8]) -> usize {
    let is_segment = path.extension().is_some_and(|extension| extension == "wal");
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    if is_segment { (last + 1).next_multiple_of(8) } else { bytes.len() }
}

/// A start tolerates most flips and reports the lost slots, and it treats a flip in the last record
/// as a torn write. Verification reports every flip, with its file, byte and bit.
#[test]
fn p20_every_flipped_bit_is_reported_with_its_location() {
    let fs = small();
    let whole = verify(&fs);
    assert!(whole.is_whole(), "{whole}");
    let ends = ["META", "wal", "manifest", "image"];
    let counts = |path: &&PathBuf| ends.iter().any(|end| path.to_string_lossy().ends_with(end));
    let (mut flips, mut lost) = (0, 0);
    for path in fs.files().iter().filter(counts) {
        let bytes = fs.contents(path).unwrap();
        let end = used(path, &bytes);
        // Sample the segment header's padding, which is under one checksum, and the uniform image
        // data.
        let padding = if end > 4096 { 100..4080 } else { 0..0 };
        let step = if path.to_string_lossy().ends_with("image") { 13 } else { 1 };
        for byte in
            (0..end).step_by(few_or_all(29, 1) * step).filter(|byte| !padding.contains(byte))
        {
            let bit = (byte * 5 % 8) as u8;
            let copy = fs.fork();
            copy.rot(path, byte, bit);
            let found = verify(&copy);
            let [damage] = &found.damage[..] else {
                panic!("{}, byte {byte}: {found}", path.display());
            };
            let wrong = damage.bit.unwrap_or_else(|| panic!("byte {byte}: {found}"));
            assert_eq!((&damage.path, wrong.offset), (path, byte as u64), "{found}");
            assert_eq!((wrong.is, wrong.was), (bytes[byte] ^ (1 << bit), bytes[byte]));
            assert!(!found.is_whole());
            flips += 1;
            if byte % 4 == 0 {
                let started = open(&copy);
                assert_eq!(found.start.is_err(), started.is_err(), "byte {byte}: {found}");
                lost += started.map_or(0, |log| {
                    assert_eq!(found.lost, log.recovered.lost, "byte {byte}: {found}");
                    log.recovered.lost.len()
                });
            }
        }
    }
    assert!(
        flips > few_or_all(34, 1000) && lost > few_or_all(1, 50),
        "{flips} flips, {lost} slots lost"
    );
}

/// A torn write after a power failure is not reported as damage.
#[test]
fn p20_torn_write_is_not_reported_as_damage() {
    let mut torn = 0;
    for seed in (0..120).step_by(few_or_all(7, 1)) {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        for slot in 1..40 {
            log.write(vec![accepted(slot, 1, value(slot, 900))]).unwrap();
        }
        fs.cut_power_after(1 + seed % 40);
        for slot in 40..90 {
            let some = [slot, slot + 1].map(|slot| accepted(slot, 2, value(slot, 2000)));
            if log.write(some.to_vec()).is_err() {
                break;
            }
        }
        fs.crash(seed);
        drop(log);
        let found = verify(&fs);
        assert!(found.is_whole(), "seed {seed}: {found}");
        let inspection = paxos_storage::inspect::Inspection::open_on(fs.clone(), DIR).unwrap();
        torn += u32::from(inspection.torn_bytes() > 0);
    }
    assert!(torn > few_or_all(0, 10), "too few torn writes: {torn}");
}

/// Covers a zeroed sector, a truncated file and missing files.
#[test]
fn zeroed_truncated_and_missing_files_are_reported() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for slot in 1..200 {
        log.write(vec![accepted(slot, 1, value(slot, 2000))]).unwrap();
    }
    drop(log);
    let segment = PathBuf::from("/data/wal/0000000000000003.wal");
    let told = |starts: bool, harm: &dyn Fn(&SimFs)| {
        let copy = fs.fork();
        harm(&copy);
        let found = verify(&copy);
        assert!(!found.is_whole());
        let refused = matches!(found.start, Err(StorageError::Corrupt { .. }));
        assert_eq!((found.start.is_ok(), refused), (starts, !starts), "{found}");
        assert_eq!(found.lost.is_empty(), !starts, "{found}");
        found.to_string()
    };
    let zeros = told(true, &|fs| fs.overwrite(&segment, 8192, &[0; 512]));
    assert!(zeros.contains("003.wal, offset 6"), "{zeros}");
    assert!(zeros.contains("; overwritten with other data"), "{zeros}");
    assert!(zeros.contains("is lost here. A start repairs it."), "{zeros}");
    let mut cut = fs.contents(&segment).unwrap();
    cut.truncate(6000);
    let cut = told(true, &|fs| fs.replace(&segment, cut.clone()));
    assert!(cut.contains("records "), "{cut}");
    let gone = told(false, &|fs| {
        paxos_storage::fs::FileSystem::remove(fs, &segment).unwrap();
    });
    assert!(gone.contains("0000000000000003.wal is missing"), "{gone}");
    assert!(gone.contains("paxosctl replace --old 2 "), "{gone}");
    let gone = told(false, &|fs| {
        paxos_storage::fs::FileSystem::remove(fs, "/data/META".as_ref()).unwrap();
    });
    assert!(with_slashes(&gone).contains("/data/META, offset 0: the file is missing"), "{gone}");
}

#[test]
fn verify_refuses_open_and_unformatted_directories() {
    let fs = SimFs::new();
    assert!(matches!(verify_on(fs.clone(), DIR), Err(StorageError::NotFormatted { .. })));
    let wal = open_wal(&fs).unwrap();
    assert!(matches!(verify_on(fs.clone(), DIR), Err(StorageError::AlreadyOpen { .. })));
    drop(wal);
    assert!(verify(&fs).is_whole());
}

#[test]
fn listing_shows_every_record_and_marks_damaged_ones() {
    let fs = small();
    let list = |fs: &SimFs, slots: Option<RangeInclusive<Slot>>| {
        let mut entries = Vec::new();
        let listing = list_on(fs, DIR, slots.as_ref(), |entry: &Entry| {
            entries.push((entry.to_string(), entry.as_json()));
            ControlFlow::Continue(())
        });
        assert_eq!(listing.unwrap().shown, entries.len() as u64);
        entries
    };
    let all = list(&fs, None);
    let kinds: Vec<_> = all.iter().map(|(_, json)| json["kind"].as_str().unwrap()).collect();
    for kind in ["checkpoint", "promised", "accepted", "committed"] {
        assert!(kinds.contains(&kind), "{kinds:?}");
    }
    let some = list(&fs, Some(Slot::new(2)..=Slot::new(3)));
    let (text, json) = &some[0];
    assert_eq!((&json["slot"], &json["ballot"]), (&2.into(), &"1.1".into()));
    assert_eq!(json["content"]["commands"][0]["payload"], "02".repeat(70));
    assert!(text.contains("1 command: \"\\x02"), "{text}");
    let (path, offset) = (json["file"].as_str().unwrap(), json["offset"].as_u64().unwrap());
    // The record is still listed with its original content, and marked as damaged.
    fs.rot(path, offset as usize + 100, 3);
    let again = list(&fs, Some(Slot::new(2)..=Slot::new(2)));
    assert_eq!(again[0].1["content"], json["content"]);
    assert_eq!(again[0].1["damaged"], true);
    assert!(again[0].0.starts_with('!'), "{}", again[0].0);
}

/// Snapshot damage that does not prevent a start is still reported.
#[test]
fn damaged_snapshot_is_reported_but_allows_a_start() {
    let fs = small();
    let images: Vec<_> = fs
        .files()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| e == "image"))
        .collect();
    fs.rot(&images[1], 40, 1);
    let found = verify(&fs);
    assert!(found.start.is_ok());
    assert_eq!(found.damage[0].loss, Loss::Snapshot);
    assert!(found.to_string().contains("it can start here"), "{found}");
}
