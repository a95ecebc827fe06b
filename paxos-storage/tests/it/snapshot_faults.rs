//! Failing devices and full disks while a snapshot is written. Only that snapshot fails: it leaves
//! no files behind and does not affect the log.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;

use paxos_core::ids::Slot;
use paxos_core::port::{Storage, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_storage::sim::{SimFs, SimOp};
use testkit::few_or_all;

use crate::support::images::{
    CAPACITY, Store, files, fill, image, list, make, meta, read, store_of,
};
use crate::support::{GROUP, OPS, accepted, open, value};

type Act = fn(&mut Store, &SnapshotMeta, &[u8]) -> Result<(), StorageError>;

/// The ways to get a snapshot: create it, receive it in one go, or resume receiving it.
const ACTS: [(&str, Act); 3] = [
    ("make", |store, meta, bytes| fill(store.create(GROUP)?, meta, bytes)),
    ("receive", |store, meta, bytes| fill(store.receive(meta)?, meta, bytes)),
    ("go on", |store, meta, bytes| {
        store.receive(meta)?.write(&bytes[..3 * CAPACITY])?;
        fill(store.receive(meta)?, meta, bytes)
    }),
];

/// Fails each file system call in turn, with each error kind.
#[test]
fn failed_snapshot_write_affects_only_that_snapshot() {
    let bytes = image(2, 20 * CAPACITY + 9);
    let facts = meta(9, &bytes);
    let mut failures = 0;
    for (name, act) in ACTS {
        for op in OPS {
            for kind in [ErrorKind::Other, ErrorKind::StorageFull] {
                for skip in (0..).step_by(few_or_all(7, 1)) {
                    let case = format!("{name}: {op:?} {skip} fails with {kind}");
                    let fs = SimFs::new();
                    let mut log = open(&fs).unwrap();
                    let mut store = store_of(&mut log);
                    let older = make(&mut store, 5, &image(1, 600)).unwrap();
                    let before = files(&fs);
                    fs.fail(op, skip, kind);
                    let done = act(&mut store, &facts, &bytes);
                    let struck = fs.faults_left() == 0;
                    fs.clear_faults();
                    match &done {
                        Ok(()) => assert_eq!(list(&mut store), [5, 9], "{case}"),
                        Err(StorageError::Io { source, .. }) => {
                            failures += 1;
                            assert_eq!(source.kind(), kind, "{case}");
                            assert_eq!(list(&mut store), [5], "{case}");
                            assert_eq!(files(&fs), before, "{case}: leftover files");
                        }
                        Err(error) => panic!("{case}: {error}"),
                    }
                    assert_eq!(read(&mut store, &older).unwrap().unwrap(), image(1, 600));
                    // The log and later snapshots still work.
                    log.write(vec![accepted(1, 1, value(1, 10))]).unwrap();
                    fill(store.receive(&facts).unwrap(), &facts, &bytes).unwrap();
                    assert_eq!(list(&mut store), [5, 9], "{case}");
                    drop((store, log));
                    fs.crash_keeping(|_| false);
                    let mut log = open(&fs).unwrap();
                    assert_eq!(log.recovered.snapshot.as_ref(), Some(&facts), "{case}");
                    assert_eq!(log.recovered.votes.len(), 1, "{case}");
                    let mut store = store_of(&mut log);
                    assert_eq!(read(&mut store, &facts).unwrap().unwrap(), bytes, "{case}");
                    assert_eq!(files(&fs).len(), 4, "{case}: leftover files");
                    if !struck {
                        assert!(done.is_ok(), "{case}");
                        break;
                    }
                }
            }
        }
    }
    assert!(failures > few_or_all(8, 60), "{failures}");
}

/// If an image does not fit, its disk space is freed and the log is unaffected.
#[test]
fn t19_full_disk_fails_the_snapshot_but_not_the_log() {
    let bytes = image(2, 40 * CAPACITY);
    let facts = meta(9, &bytes);
    let mut full = 0;
    for room in (0..50 * 512).step_by(few_or_all(2100, 300)) {
        for (name, act) in ACTS {
            let fs = SimFs::new();
            let mut log = open(&fs).unwrap();
            log.write(vec![accepted(1, 1, value(1, 10))]).unwrap();
            let mut store = store_of(&mut log);
            let used = fs.used();
            fs.set_capacity(Some(used + room));
            match act(&mut store, &facts, &bytes) {
                Ok(()) => {}
                Err(StorageError::Io { what, source }) => {
                    full += 1;
                    assert_eq!(source.kind(), ErrorKind::StorageFull, "{name} {room}");
                    assert!(what.contains("free some space"), "{what}");
                    assert_eq!(fs.used(), used, "{name} {room}: space is freed");
                    assert_eq!(files(&fs), Vec::<String>::new(), "{name} {room}");
                }
                Err(error) => panic!("{name} {room}: {error}"),
            }
            for slot in 2..20 {
                log.write(vec![accepted(slot, 1, value(slot, 10))]).unwrap();
            }
            fs.set_capacity(None);
            fill(store.receive(&facts).unwrap(), &facts, &bytes).unwrap();
            assert_eq!(list(&mut store), [9]);
        }
    }
    assert!(full > few_or_all(14, 100), "{full}");
}

/// The next call retries a failed removal, and the snapshot is not listed in the meantime.
#[test]
fn a_removal_that_fails_is_tried_again() {
    for op in [SimOp::Remove, SimOp::SyncDir] {
        for skip in 0..2 {
            let fs = SimFs::new();
            let mut log = open(&fs).unwrap();
            let mut store = store_of(&mut log);
            for slot in [5, 7, 9] {
                make(&mut store, slot, &image(slot, 700)).unwrap();
            }
            fs.fail(op, skip, ErrorKind::Other);
            let removed = store.remove_below(GROUP, Slot::new(9));
            assert_eq!(removed.is_err(), op == SimOp::Remove || skip == 0, "{op:?} {skip}");
            fs.clear_faults();
            assert_eq!(list(&mut store), [9]);
            let again = fs.fork();
            again.crash(skip);
            let mut later = open(&again).unwrap();
            let newest = later.recovered.snapshot.clone().unwrap();
            assert_eq!(newest.slot, Slot::new(9));
            for facts in store_of(&mut later).list(GROUP).unwrap() {
                assert!(read(&mut store_of(&mut later), &facts).unwrap().is_some());
            }
            store.remove_below(GROUP, Slot::new(9)).unwrap();
            assert_eq!(files(&fs).len(), 2, "{op:?} {skip}: {:?}", files(&fs));
        }
    }
}

/// The snapshot store still works after the log is poisoned, so the next incarnation can use its
/// snapshots.
#[test]
fn snapshot_store_works_after_the_log_is_poisoned() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let mut store = store_of(&mut log);
    fs.fail(SimOp::Sync, 0, ErrorKind::Other);
    log.write(vec![accepted(1, 1, value(1, 10))]).unwrap_err();
    let bytes = image(1, 900);
    make(&mut store, 5, &bytes).unwrap();
    assert!(log.storage.snapshots().is_none());
    drop((store, log));
    fs.crash(1);
    assert_eq!(open(&fs).unwrap().recovered.snapshot.unwrap().slot, Slot::new(5));
}
