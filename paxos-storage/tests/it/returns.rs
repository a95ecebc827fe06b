//! Groups that return to a storage with a new, empty replica.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;

use paxos_core::durable::Write;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::port::{Format, Storage, StorageError};
use paxos_storage::sim::{SimFs, SimOp, SimWal};
use paxos_storage::{MemoryStorage, Wal, report};
use testkit::few_or_all;

use crate::lifecycle::{Running, format_of, id, meta_version, open, refusal};
use crate::support::{DIR, accepted, ballot, value};

const RETURNED: u16 = 32_768;

/// Creates a replica of group 1.
fn come_back(log: &mut Running<impl Storage>, replica: u16) -> Result<(), StorageError> {
    let format = Format { replica: ReplicaId::new(replica), ..format_of(1) };
    log.storage.create_groups(&[format]).map(|groups| log.add(groups))
}

/// Gives group 1's replica a promise, votes, a snapshot and a note.
fn fill(log: &mut Running<impl Storage>) {
    log.snapshot(1);
    log.write(&[1], &[accepted(1, 9, value(9, 10)), accepted(2, 9, value(9, 10))]).unwrap();
}

/// Returns a log whose segments and checkpoints hold group 1's first replica. Group 0 needs them.
fn used(fs: &SimFs) -> Running<Wal<SimFs>> {
    let mut log = open(fs).unwrap();
    log.create(&[1]).unwrap();
    log.write(&[0, 1], &[accepted(1, 8, value(8, 10))]).unwrap();
    fs.kill();

    let mut log = open(fs).unwrap();
    fill(&mut log);
    log
}

fn assert_empty(log: &mut Running<impl Storage>) {
    let recovered = &log.recovered[&1];
    assert_eq!(recovered.promised, None);
    assert!(recovered.votes.is_empty() && recovered.lost.is_empty());
    assert_eq!(recovered.snapshot, None);
    assert_eq!(log.storage.snapshots().unwrap().load_note(id(1)).unwrap(), None);
}

fn check_ids<S: Storage>(storage: S, crash: impl Fn(&S)) {
    let restart = |log: Running<S>| {
        crash(&log.storage);
        Running::recover(log.storage).unwrap()
    };
    let mut log = Running::recover(storage).unwrap();
    log.write(&[0], &[accepted(1, 1, value(1, 10))]).unwrap();
    log.create(&[1]).unwrap();

    for replica in RETURNED..RETURNED + 3 {
        fill(&mut log);
        assert!(refusal(come_back(&mut log, replica)).contains("already exists"));
        log.retire(&[1]).unwrap();
        log = restart(log);
        assert!(refusal(log.create(&[1])).contains("is retired"));
        for earlier in RETURNED..replica {
            assert!(refusal(come_back(&mut log, earlier)).contains("is retired"));
        }

        come_back(&mut log, replica).unwrap();
        log = restart(log);
        assert_eq!(log.recovered[&1].format.replica, ReplicaId::new(replica));
        assert_empty(&mut log);
    }
}

/// **Z13** A storage creates a replica only with a higher id than any of that group that it has
/// held. The new replica sees no record, snapshot or note of an earlier one, also after a crash.
#[test]
fn returned_replica_is_empty_and_no_id_is_created_twice() {
    check_ids(SimWal::new(format_of(0)), |wal| wal.disk().crash(1));
    check_ids(MemoryStorage::formatted(format_of(0)), MemoryStorage::crash);
}

#[test]
fn crash_at_any_write_of_a_return_leaves_the_old_replica_none_or_an_empty_one() {
    for changes in (0..).step_by(few_or_all(3, 1)) {
        assert!(changes < 100);
        let fs = SimFs::new();
        let mut log = used(&fs);
        fs.cut_power_after(changes);
        let is_retired = log.retire(&[1]).is_ok();
        let is_back = is_retired && come_back(&mut log, RETURNED).is_ok();

        let unsynced = fs.unsynced();
        for subset in (0..1 << unsynced.min(5)).step_by(few_or_all(15, 1)) {
            let fs = fs.fork();
            fs.crash_keeping(|at| subset >> ((unsynced - 1 - at) % 5) & 1 == 1);
            assert!(report::verify_on(fs.fork(), DIR).unwrap().start.is_ok());

            let mut log = open(&fs).unwrap();
            match log.recovered.get(&1).map(|group| group.format.replica.number()) {
                Some(RETURNED) => assert_empty(&mut log),
                Some(_) => assert!(!is_retired && log.values(1).len() == 2),
                None => assert!(!is_back),
            }
            assert_eq!(log.values(0), [value(8, 10)]);
        }
        if is_back {
            assert_eq!(meta_version(&fs), 9);
            break;
        }
    }
}

#[test]
fn vote_survives_although_recovery_reuses_the_numbers_of_the_last_write() {
    let fs = SimFs::new();
    let mut log = used(&fs);
    log.retire(&[1]).unwrap();
    let promises: Vec<_> = (10..40).map(ballot).map(Write::Promised).collect();
    log.write(&[0], &promises).unwrap();
    come_back(&mut log, RETURNED).unwrap();
    fs.crash(0);

    let mut log = open(&fs).unwrap();
    log.write(&[1], &[accepted(1, 1, value(1, 10))]).unwrap();
    fs.crash(0);
    assert_eq!(open(&fs).unwrap().values(1), [value(1, 10)]);
}

#[test]
fn return_waits_for_snapshots_that_could_not_be_removed() {
    let fs = SimFs::new();
    let mut log = used(&fs);
    fs.fail(SimOp::Remove, 0, ErrorKind::Other);
    log.retire(&[1]).unwrap();
    fs.fail(SimOp::Remove, 0, ErrorKind::Other);
    assert!(refusal(come_back(&mut log, RETURNED)).contains("earlier replica has snapshots"));

    come_back(&mut log, RETURNED).unwrap();
    fs.crash_keeping(|_| false);
    assert_empty(&mut open(&fs).unwrap());
}

#[test]
fn batch_of_an_earlier_replica_is_refused() {
    let mut log = used(&SimFs::new());
    log.retire(&[1]).unwrap();
    let format = Format { replica: ReplicaId::new(RETURNED), ..format_of(1) };
    log.storage.create_groups(&[format]).unwrap();
    assert!(refusal(log.write(&[1], &[Write::Promised(ballot(10))])).contains("a write batch"));
}

#[test]
fn any_damaged_record_costs_a_returned_replica_at_most_its_slot() {
    let fs = SimFs::new();
    let mut log = used(&fs);
    for (replica, round) in [(RETURNED, 5), (RETURNED + 1, 1)] {
        log.retire(&[1]).unwrap();
        come_back(&mut log, replica).unwrap();
        log.write(&[1], &[accepted(1, round, value(round, 10))]).unwrap();
    }
    drop(log);

    let mut damaged = 0;
    for path in fs.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal")) {
        let bytes = fs.contents(path).unwrap();
        let mut at = 4096;
        while bytes.get(at + 8).is_some_and(|kind| *kind != 0) {
            let copy = fs.fork();
            copy.rot(path, at + 40, 0);
            for _ in 0..2 {
                let mut log = open(&copy).unwrap();
                let is_lost = log.recovered[&1].lost == [Slot::FIRST];
                assert!(is_lost || log.values(1) == [value(1, 10)], "{at}");
                assert_eq!(log.recovered[&1].promised, Some(ballot(1)), "{at}");
            }

            let len = u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap());
            at += (104 + len as usize).next_multiple_of(8);
            damaged += 1;
        }
    }
    assert!(damaged > 12, "{damaged}");
}

#[test]
fn layout_of_a_return_in_meta_is_pinned() {
    let fs = SimFs::new();
    come_back(&mut open(&fs).unwrap(), RETURNED).unwrap();

    // No retired range, and one return: group 1, its replica and segment 2. The record number and
    // the checksum follow.
    let counts = [0_u32, 1].map(u32::to_le_bytes).concat();
    let [group, segment] = [1_u64, 2].map(u64::to_le_bytes);
    let expected = [&counts[..], &group, &[0, 0x80], &segment].concat();
    let meta = fs.contents("/data/META").unwrap();
    assert!(meta[..meta.len() - 12].ends_with(&expected));
}
