//! Failing devices, full disks, killed processes and concurrent opens.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::{DiskSpace, Storage, StorageError};
use paxos_storage::sim::{SimFs, SimOp};
use paxos_storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};
use testkit::few_or_all;

use crate::support::{
    DIR, OPS, Open, accepted, ballot, format, newest_segment, open, open_wal, small, value,
    with_slashes,
};

/// `PostgreSQL` retried a failed fsync. The kernel had marked the pages clean, so the retry
/// succeeded although the data was lost (<https://wiki.postgresql.org/wiki/Fsync_Errors>).
#[test]
fn t17_wal_3_failed_fsync_or_write_poisons_the_log() {
    for op in [SimOp::Sync, SimOp::Write] {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        log.write(vec![accepted(1, 1, value(1, 3000))]).unwrap();
        fs.fail(op, 0, ErrorKind::Other);
        let error = log.write(vec![accepted(2, 1, value(2, 3000))]).unwrap_err();
        let StorageError::Io { what, .. } = &error else { panic!("{error}") };
        assert!(with_slashes(what).contains("/data/wal/"), "no file name in: {what}");
        let _ = fs.trace();
        for _ in 0..3 {
            let later = log.write(vec![accepted(3, 1, value(3, 10))]);
            assert!(matches!(later, Err(StorageError::Poisoned)));
            assert!(matches!(log.try_load(1, 1), Err(StorageError::Poisoned)));
        }
        let again = log.storage.recover(1);
        assert!(matches!(again, Err(StorageError::Poisoned)));
        drop(log);
        assert_eq!(fs.trace(), [], "nothing is retried");
        fs.crash(3);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.load(1, 1).values, [value(1, 3000)]);
    }
}

/// After a failed fsync the page cache holds data that the disk lacks, so the next incarnation must
/// not trust it ("Can Applications Recover from fsync Failures?", 2020).
#[test]
fn t17_data_cached_after_a_failed_fsync_is_rewritten() {
    for seed in 0..50 {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        log.write(vec![accepted(1, 1, value(1, 100))]).unwrap();
        fs.fail(SimOp::Sync, 0, ErrorKind::Other);
        let write = vec![Write::Promised(ballot(9)), accepted(2, 9, value(2, 2000))];
        assert!(log.write(write).is_err());
        drop(log);
        // The process restarts on the same page cache and reports what it found. Then the power
        // fails.
        let told = open(&fs).unwrap().recovered;
        assert_eq!(told.promised, Some(ballot(9)));
        fs.crash(seed);
        let recovered = open(&fs).unwrap().recovered;
        assert_eq!(recovered.promised, told.promised);
        assert_eq!(recovered.votes, told.votes);
    }
}

/// A killed process leaves its last writes in the page cache. A successor that replies from them
/// and then loses power would forget a promise.
#[test]
fn t18_cached_tail_is_durable_before_recovery_returns() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(1, 100))]).unwrap();
    // Killed between the write and the fsync.
    let old = newest_segment(&fs);
    fs.cut_power_after(1);
    assert!(log.write(vec![Write::Promised(ballot(5))]).is_err());
    fs.kill();
    assert!(!fs.is_durable(&old), "the tail is only in the cache");
    let mut wal = open_wal(&fs).unwrap();
    let _ = fs.trace();
    let recovered = wal.recover(1).unwrap();
    let calls = fs.trace();
    assert_eq!(recovered[0].promised, Some(ballot(5)));
    let newest = newest_segment(&fs);
    assert!(fs.is_durable(&newest));
    let named =
        calls.iter().position(|(op, path)| *op == SimOp::Rename && *path == newest).unwrap();
    let before = &calls[..named];
    assert_eq!(before.last().unwrap().0, SimOp::Sync, "fsync precedes the rename");
    assert_eq!(calls[named + 1].0, SimOp::SyncDir, "the directory is fsynced too");
    // The boot counter in META is updated first.
    let meta = before.iter().position(|(op, path)| {
        *op == SimOp::Rename && path.file_name().is_some_and(|name| name == "META")
    });
    assert!(meta.is_some());
    fs.crash(0);
    assert_eq!(open(&fs).unwrap().recovered.promised, Some(ballot(5)));
}

/// A killed start leaves directory entries only in the cache. The next start must make them durable
/// before META refers to them, or a power failure would lose files that META lists.
#[test]
fn t18_files_of_a_killed_start_are_durable_before_meta_lists_them() {
    for killed in (0..30).step_by(few_or_all(4, 1)) {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        log.write(vec![Write::Promised(ballot(5))]).unwrap();
        fs.crash_keeping(|_| true);
        fs.cut_power_after(killed);
        drop(open(&fs));
        fs.kill();
        for cut in (0..30).step_by(few_or_all(5, 1)) {
            let fs = fs.fork();
            fs.cut_power_after(cut);
            drop(open(&fs));
            fs.crash_keeping(|_| false);
            let found = open(&fs).map(|log| log.recovered.promised);
            let case = format!("killed after {killed}, cut after {cut}");
            assert_eq!(found.expect(&case), Some(ballot(5)), "{case}");
        }
    }
}

/// etcd clusters got stuck, or could not be repaired, once a disk was full.
///
/// - <https://github.com/etcd-io/etcd/issues/3068>
/// - <https://github.com/etcd-io/etcd/issues/4744>
/// - <https://github.com/etcd-io/etcd/issues/2819>
#[test]
fn t19_a_full_disk_refuses_commands_and_takes_promises_and_recovers_after_a_trim() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(1, 100))]).unwrap();
    assert_eq!(log.storage.room(), DiskSpace::Ample);
    // The free space is less than a segment, but enough for META.
    fs.set_capacity(Some(fs.used() + 4096));
    let mut slot = 1;
    while log.storage.room() == DiskSpace::Ample {
        slot += 1;
        log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
        assert!(slot < 200, "creating a spare must detect the full disk");
    }
    // Promises and votes still fit.
    log.write(vec![Write::Promised(ballot(8))]).unwrap();
    for _ in 0..10 {
        slot += 1;
        log.write(vec![accepted(slot, 8, value(slot, 1000))]).unwrap();
    }
    assert_eq!(log.storage.room(), DiskSpace::Full);
    let through = Slot::new(slot);
    log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
    assert_eq!(log.storage.room(), DiskSpace::Ample, "the freed segment is a spare");
    drop(log);
    let log = open(&fs).unwrap();
    assert_eq!(log.recovered.promised, Some(ballot(8)));
    assert_eq!(log.recovered.trimmed, through);
}

/// p31: a replica with a full disk could not restart, which cost the cluster its vote. A running
/// log had space reserved for promises, but a starting one had none for its new incarnation.
#[test]
fn t19_p31_log_starts_on_a_full_disk_and_accepts_promises() {
    for spares in 0..few_or_all(1, 3) {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut slot = 0;
        fs.set_capacity(Some(fs.used() + spares * SEGMENT_BYTES_MIN));
        while log.storage.room() == DiskSpace::Ample {
            slot += 1;
            log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
        }
        log.write(vec![Write::Promised(ballot(8))]).unwrap();
        drop(log);
        // Other programs use up all remaining space.
        fs.set_capacity(Some(fs.used()));
        // Each start leaves a small segment behind, so the number of starts is limited. This loop
        // makes 65.
        for life in 0..5 {
            for changes in 0..12 {
                // A power failure in the middle of a start loses nothing.
                let copy = fs.fork();
                copy.cut_power_after(changes);
                let _died = open(&copy).map(drop);
                copy.crash(life * 100 + changes);
                copy.set_capacity(None);
                let log = open(&copy).unwrap();
                assert_eq!(log.recovered.votes.len() as u64, slot);
                assert_eq!(log.recovered.promised, Some(ballot(8 + life)));
                // If only the process is killed, the next start still has space.
                fs.cut_power_after(changes);
                let _died = open(&fs).map(drop);
                fs.kill();
            }
            let mut log = open(&fs).unwrap_or_else(|error| panic!("run {life}: {error}"));
            assert_eq!(log.recovered.votes.len() as u64, slot);
            assert_eq!(log.recovered.promised, Some(ballot(8 + life)));
            log.write(vec![Write::Promised(ballot(9 + life))]).unwrap();
            assert_eq!(log.storage.room(), DiskSpace::Full);
            drop(log);
            if life % 3 == 0 {
                fs.kill();
            }
        }
        fs.set_capacity(None);
        let mut log = open(&fs).unwrap();
        log.write(vec![accepted(slot + 1, 40, value(slot, 1000))]).unwrap();
        log.storage.persist(Vec::new()).unwrap();
        assert_eq!(log.storage.room(), DiskSpace::Ample);
    }
}

/// Regression: batches from many callers were merged into one write longer than any preallocated
/// segment, which was fatal on a full disk.
#[test]
fn t19_many_batches_fit_the_spares_of_a_full_disk() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    fs.set_capacity(Some(fs.used()));
    let writes = (1..=60).map(|slot| vec![accepted(slot, 1, value(slot, 1000))]);
    let batches: Vec<_> = writes.map(|writes| log.batches.batch(writes)).collect();
    let proofs = log.storage.persist(batches).unwrap();
    assert_eq!(proofs.len(), 60);
    assert_eq!(log.storage.room(), DiskSpace::Full);
    drop(log);
    fs.crash_keeping(|_| false);
    assert_eq!(open(&fs).unwrap().recovered.votes.len(), 60);
}

/// Once its spares are used up, the log continues in small segments, and returns to normal ones
/// when there is space.
#[test]
fn t19_nearly_full_disk_continues_with_small_segments() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    fs.set_capacity(Some(fs.used() + 40_000));
    let newest = |fs: &SimFs| fs.contents(newest_segment(fs)).unwrap().len() as u64;
    let mut slot = 0;
    let mut write = |log: &mut Open<Wal<SimFs>>| {
        slot += 1;
        log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
        assert!(slot < 500, "the segment size never changed");
    };
    while newest(&fs) == SEGMENT_BYTES_MIN {
        write(&mut log);
    }
    assert_eq!(log.storage.room(), DiskSpace::Full);
    write(&mut log);
    fs.set_capacity(None);
    while newest(&fs) < SEGMENT_BYTES_MIN {
        write(&mut log);
    }
    assert_eq!(log.storage.room(), DiskSpace::Ample);
    drop(log);
    assert_eq!(open(&fs).unwrap().recovered.votes.len() as u64, slot);
}

/// A `persist` call without batches detects space freed by other programs.
#[test]
fn t19_space_freed_by_others_is_noticed() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    fs.set_capacity(Some(fs.used()));
    let mut slot = 0;
    while log.storage.room() == DiskSpace::Ample {
        slot += 1;
        log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
    }
    log.storage.persist(Vec::new()).unwrap();
    assert_eq!(log.storage.room(), DiskSpace::Full);
    fs.set_capacity(None);
    log.storage.persist(Vec::new()).unwrap();
    assert_eq!(log.storage.room(), DiskSpace::Ample);
}

/// When the reserve is used up too, the write fails permanently, but no acknowledged write is lost.
#[test]
fn t19_exhausted_reserve_is_an_error_and_loses_nothing() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    fs.set_capacity(Some(fs.used()));
    let mut slot = 0;
    let error = loop {
        slot += 1;
        assert!(slot < 1000, "the disk never filled up");
        match log.write(vec![accepted(slot, 1, value(slot, 1000))]) {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    assert!(
        matches!(&error, StorageError::Io { source, .. } if source.kind() == ErrorKind::StorageFull)
    );
    drop(log);
    fs.crash(1);
    fs.set_capacity(None);
    assert_eq!(open(&fs).unwrap().recovered.votes.len() as u64, slot - 1);
}

/// Two openers of one directory would both vote, whether or not they are in the same process.
#[test]
fn t20_second_open_of_a_directory_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("data");
    let held = Wal::open_or_format(&dir, &format(), small()).unwrap();
    let second = Wal::open(&dir, &format(), small()).unwrap_err();
    assert!(matches!(&second, StorageError::AlreadyOpen { path, .. } if *path == dir));
    if cfg!(unix)
        && std::fs::read_to_string("/proc/locks").is_ok_and(|locks| locks.contains("FLOCK"))
    {
        assert!(second.to_string().contains(&format!("(pid {})", std::process::id())), "{second}");
    }
    assert!(second.to_string().contains("data"), "{second}");
    drop(held);
    let again = Wal::open(&dir, &format(), small()).unwrap();
    drop(again);
}

/// Interrupted and short system calls do not affect the result.
#[test]
fn interrupted_and_short_writes_are_retried() {
    let fs = SimFs::new();
    fs.disturb();
    let mut log = open(&fs).unwrap();
    for slot in 1..50 {
        log.write(vec![accepted(slot, 1, value(slot, 3000))]).unwrap();
    }
    fs.crash(5);
    let mut log = open(&fs).unwrap();
    let expected: Vec<_> = (1..50).map(|slot| value(slot, 3000)).collect();
    assert_eq!(log.load(1, 100).values, expected);
}

#[test]
fn a_record_damaged_while_the_log_runs_is_corrupt_when_it_is_read() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(0x77, 500))]).unwrap();
    let path = newest_segment(&fs);
    let mut bytes = fs.contents(&path).unwrap();
    let at = bytes.windows(9).position(|w| w == [0x77; 9]).unwrap();
    bytes[at] ^= 4;
    fs.replace(&path, bytes);
    let error = log.try_load(1, 1).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains("slot 1"), "{error}");
}

/// The log works the same without prewriting, except that a full disk is first noticed when writing
/// a record.
#[test]
fn log_without_prewriting_recovers_every_write() {
    let fs = SimFs::new();
    let options = WalOptions { prewrite: false, ..small() };
    let open = || {
        Open::recover(Wal::open_or_format_on(fs.clone(), "/d", &format(), options.clone()).unwrap())
    };
    let mut log = open().unwrap();
    for slot in 1..200 {
        log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
    }
    fs.crash(9);
    assert_eq!(open().unwrap().load(1, 999).values.len(), 199);
}

/// Starts the log and votes through several segments, with occasional trims, until something fails.
/// Returns the last acknowledged slot.
fn vote_until_it_fails(fs: &SimFs) -> u64 {
    const SLOTS: u64 = 60;
    let Ok(mut log) = open(fs) else { return 1 };
    for slot in 2..=SLOTS {
        let mut writes = vec![accepted(slot, slot, value(slot, 8000))];
        if slot % 50 == 0 || slot == 10 {
            let behind = Slot::new(slot - 2);
            writes.extend([Write::Committed(behind), Write::Trimmed(behind)]);
        }
        if log.write(writes).is_err() {
            let later = log.write(vec![Write::Promised(ballot(SLOTS + 1))]);
            assert!(
                matches!(later, Err(StorageError::Poisoned)),
                "nothing is acknowledged after it"
            );
            return slot - 1;
        }
    }
    SLOTS
}

/// Fails each file system call in turn, and then cuts the power, dropping all unsynced data.
#[test]
fn t17_acknowledged_writes_survive_any_failed_call() {
    for op in OPS {
        for skip in (0..).step_by(few_or_all(13, 1)) {
            let fs = SimFs::new();
            open(&fs).unwrap().write(vec![accepted(1, 1, value(1, 8000))]).unwrap();
            fs.fail(op, skip, ErrorKind::Other);
            let acknowledged = vote_until_it_fails(&fs);
            if fs.faults_left() > 0 {
                assert!(skip > 0, "{op:?} is never called");
                break;
            }
            fs.crash_keeping(|_| false);
            let mut log = open(&fs).unwrap();
            assert!(log.recovered.promised >= Some(ballot(acknowledged)), "{op:?} {skip}");
            assert_eq!(log.recovered.lost, [], "{op:?} {skip}");
            for slot in log.recovered.trimmed.number() + 1..=acknowledged {
                assert!(
                    log.load(slot, slot).values == [value(slot, 8000)],
                    "{op:?} {skip}: {slot}"
                );
            }
        }
    }
}

#[test]
fn recycling_trimmed_segments_avoids_creating_files() {
    let makes_files = |recycled_bytes_max| {
        let fs = SimFs::new();
        let options = WalOptions { recycled_bytes_max, ..small() };
        let mut log =
            Open::recover(Wal::open_or_format_on(fs.clone(), DIR, &format(), options).unwrap())
                .unwrap();
        let mut least = u64::MAX;
        for slot in 1..=290 {
            log.write(vec![accepted(slot, 1, value(slot, 8000))]).unwrap();
            if slot % 100 == 0 {
                let all = Slot::new(slot);
                log.write(vec![Write::Committed(all), Write::Trimmed(all)]).unwrap();
            }
            if slot > 200 {
                least = least.min(fs.used());
            }
        }
        fs.used() > least + SEGMENT_BYTES_MIN
    };
    assert!(makes_files(0));
    assert!(!makes_files(1 << 20));
}
