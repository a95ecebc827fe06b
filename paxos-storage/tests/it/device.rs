//! Tests of the simulated disk: each fault has exactly its documented effect.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use paxos_storage::fs::{FileSystem, LogFile};
use paxos_storage::sim::{SECTOR_LEN, SimFile, SimFs, SimOp};

const FILE: &str = "/d/file";

/// Creates a durable file whose sectors hold 1, 2, 3 and so on.
fn disk(sectors: u8) -> (SimFs, SimFile) {
    let fs = SimFs::new();
    fs.create_dir(Path::new("/d")).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    let mut file = fs.create(Path::new(FILE)).unwrap();
    for sector in 0..sectors {
        let bytes = [sector + 1; SECTOR_LEN];
        file.write_at(&bytes, u64::from(sector) * SECTOR_LEN as u64).unwrap();
    }
    file.sync_data().unwrap();
    fs.sync_dir(Path::new("/d")).unwrap();
    (fs, file)
}

fn sectors(fs: &SimFs) -> Vec<u8> {
    fs.contents(FILE).unwrap().chunks(SECTOR_LEN).map(|sector| sector[0]).collect()
}

#[test]
fn crash_keeps_exactly_the_selected_unsynced_changes() {
    let kept = |keep: fn(usize) -> bool| {
        let (fs, mut file) = disk(2);
        file.write_at(&[9; 3 * SECTOR_LEN], 0).unwrap();
        // Three sectors and the file size.
        assert_eq!(fs.unsynced(), 4);
        fs.crash_keeping(keep);
        assert_eq!(fs.unsynced(), 0);
        sectors(&fs)
    };
    assert_eq!(kept(|_| false), [1, 2]);
    assert_eq!(kept(|at| at < 1), [9, 2]);
    assert_eq!(kept(|at| at < 2), [9, 9]);
    assert_eq!(kept(|at| at == 1), [1, 9]);
    assert_eq!(kept(|at| at == 3), [1, 2, 0]);
    assert_eq!(kept(|_| true), [9, 9, 9]);
}

#[test]
fn unsynced_directory_entries_are_lost_or_kept_independently() {
    let names = |keep: fn(usize) -> bool| {
        let (fs, _file) = disk(1);
        drop(fs.create(Path::new("/d/new")).unwrap());
        fs.rename(Path::new(FILE), Path::new("/d/moved")).unwrap();
        fs.crash_keeping(keep);
        fs.files()
    };
    let paths = |names: &[&str]| names.iter().map(std::path::PathBuf::from).collect::<Vec<_>>();
    assert_eq!(names(|_| false), paths(&["/d/file"]));
    assert_eq!(names(|at| at == 0), paths(&["/d/file", "/d/new"]));
    assert_eq!(names(|at| at == 1), paths(&["/d/moved"]));
    assert_eq!(names(|_| true), paths(&["/d/moved", "/d/new"]));
}

/// A new directory is durable only once its parent is fsynced.
#[test]
fn a_directory_that_was_not_synced_is_lost_with_all_that_is_in_it() {
    for (at, left) in [(0, false), (1, true)] {
        let fs = SimFs::new();
        fs.create_dir(Path::new("/d/e")).unwrap();
        drop(fs.create(Path::new("/d/e/file")).unwrap());
        fs.sync_dir(Path::new("/d/e")).unwrap();
        assert_eq!(fs.unsynced(), 1, "the parent directory is not fsynced");
        fs.crash_keeping(|change| change < at);
        assert_eq!(fs.exists(Path::new("/d/e/file")).unwrap(), left);
        assert_eq!(fs.exists(Path::new("/d/e")).unwrap(), left);
        assert!(fs.exists(Path::new("/d")).unwrap());
    }
}

#[test]
fn fork_is_independent_of_the_original() {
    let (fs, mut file) = disk(2);
    let fork = fs.fork();
    file.write_at(&[9], 0).unwrap();
    assert_eq!((sectors(&fs), sectors(&fork)), (vec![9, 2], vec![1, 2]));
    fork.crash_keeping(|_| false);
    file.sync_data().unwrap();
    assert_eq!(sectors(&fs), [9, 2]);
}

#[test]
fn misdirected_write_is_visible_only_after_a_crash() {
    let (fs, mut file) = disk(4);
    fs.misdirect(SimOp::Write, 0, 5);
    file.write_at(&[9; SECTOR_LEN], SECTOR_LEN as u64).unwrap();
    file.sync_data().unwrap();
    assert_eq!(sectors(&fs), [1, 9, 3, 4], "the cache shows the intended write");
    fs.crash_keeping(|_| true);
    let found = sectors(&fs);
    assert_eq!(found[1], 2, "the write missed its sector");
    let there: Vec<_> = found.iter().filter(|sector| **sector == 9).collect();
    assert_eq!(there.len(), 1, "the write hit another sector: {found:?}");
    let mut file = fs.open(Path::new(FILE)).unwrap();
    file.write_at(&[7; SECTOR_LEN], 0).unwrap();
    file.sync_data().unwrap();
    fs.crash_keeping(|_| false);
    assert_eq!(sectors(&fs)[0], 7, "the fault fires only once");
}

#[test]
fn misdirected_read_returns_wrong_data_once() {
    let (fs, file) = disk(4);
    fs.misdirect(SimOp::Read, 0, 5);
    let read = || {
        let mut buffer = [0; SECTOR_LEN];
        assert_eq!(file.read_at(&mut buffer, 0).unwrap(), SECTOR_LEN);
        buffer[0]
    };
    assert_ne!(read(), 1);
    assert_eq!(read(), 1);
}

#[test]
fn bit_rot_is_visible_unless_the_cache_has_newer_data() {
    let (fs, mut file) = disk(2);
    fs.rot(FILE, 0, 3);
    assert_eq!(sectors(&fs), [1 ^ 8, 2]);
    file.write_at(&[5; SECTOR_LEN], SECTOR_LEN as u64).unwrap();
    fs.rot(FILE, SECTOR_LEN, 0);
    assert_eq!(sectors(&fs), [1 ^ 8, 5]);
    fs.crash_keeping(|_| false);
    assert_eq!(sectors(&fs), [1 ^ 8, 2 ^ 1]);
    fs.rot(FILE, 99_999, 0);
    assert_eq!(sectors(&fs), [1 ^ 8, 2 ^ 1], "the offset is out of range");
}

#[test]
fn lying_disk_ignores_fsync_until_the_next_crash() {
    let (fs, mut file) = disk(1);
    fs.lie();
    file.write_at(&[9; SECTOR_LEN], 0).unwrap();
    file.sync_data().unwrap();
    fs.rename(Path::new(FILE), Path::new("/d/moved")).unwrap();
    fs.sync_dir(Path::new("/d")).unwrap();
    assert!(!fs.is_durable("/d/moved"));
    fs.crash_keeping(|_| false);
    assert_eq!(sectors(&fs), [1]);
    let mut file = fs.open(Path::new(FILE)).unwrap();
    file.write_at(&[9; SECTOR_LEN], 0).unwrap();
    file.sync_data().unwrap();
    fs.crash_keeping(|_| false);
    assert_eq!(sectors(&fs), [9], "fsync works again");
}

type Call = fn(&mut SimFile) -> std::io::Result<()>;

#[test]
fn injected_failure_hits_only_the_selected_call() {
    let (fs, mut file) = disk(1);
    let calls: [(SimOp, Call); 3] = [
        (SimOp::Read, |file| file.read_at(&mut [0; 8], 0).map(|_| ())),
        (SimOp::Write, |file| file.write_at(&[1; 8], 0).map(|_| ())),
        (SimOp::Sync, LogFile::sync_data),
    ];
    for (op, call) in calls {
        fs.fail(op, 1, ErrorKind::Other);
        let results = [0; 3].map(|_| call(&mut file).is_ok());
        assert_eq!(results, [true, false, true], "{op:?}");
    }
}

#[test]
fn slow_and_hung_fsyncs_add_delay() {
    let (fs, mut file) = disk(1);
    let ms = Duration::from_millis;
    assert_eq!((fs.delay(), fs.waited()), (ms(0), ms(0)));
    fs.slow_down(ms(5));
    fs.hang(ms(100));
    assert_eq!(fs.delay(), ms(105));
    file.sync_data().unwrap();
    assert_eq!((fs.delay(), fs.waited()), (ms(5), ms(105)));
    fs.slow_down(ms(0));
    file.sync_data().unwrap();
    assert_eq!(fs.waited(), ms(105));
}

#[test]
fn full_disk_rejects_growth_until_space_is_freed() {
    let (fs, mut file) = disk(2);
    fs.set_capacity(Some(fs.used()));
    file.write_at(&[9; SECTOR_LEN], 0).unwrap();
    let full = file.write_at(&[9; SECTOR_LEN], 2 * SECTOR_LEN as u64).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    fs.set_capacity(None);
    file.write_at(&[9; SECTOR_LEN], 2 * SECTOR_LEN as u64).unwrap();
    assert_eq!(sectors(&fs), [9, 2, 9]);
}
