//! Snapshots under power failure.
//!
//! A workload that creates, receives, trims and removes snapshots is interrupted after each disk
//! operation, with every possible tearing of the unsynced data. Each recovery is then interrupted
//! after each of its own operations.
//!
//! The default test samples the interrupted recoveries. To run and count all cases: `cargo test
//! --release -p paxos-storage-tests --test it snapshot_crashes -- --ignored --nocapture`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stdout, reason = "the whole sweep says how many cases it took")]

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::StorageError;
use paxos_storage::Wal;
use paxos_storage::sim::{SimFs, SimOp};
use testkit::few_or_all;

use crate::support::images::{CAPACITY, Store, fill, image, make, meta, read, store_of};
use crate::support::{GROUP, Open, accepted, open, value};

type Log = Open<Wal<SimFs>>;

/// Up to this many unsynced pieces are tried in every combination.
const ALL_SUBSETS_OF: usize = 7;

/// Returns a slot's image, which spans one or several blocks.
fn image_of(slot: u64) -> Vec<u8> {
    image(slot, CAPACITY * (slot as usize % 5) + 300)
}

/// Slot of the newest snapshot after each step, or 0 for none.
const STEPS: [u64; 9] = [0, 5, 5, 5, 9, 9, 12, 12, 12];

/// Runs one step of the workload. Afterwards the snapshot given in `STEPS` is durable.
fn step(at: usize, log: &mut Log, store: &mut Store) -> Result<(), StorageError> {
    match at {
        0 => {
            let writes = (1..15).map(|slot| accepted(slot, 1, value(slot, 30)));
            log.write(writes.chain([Write::Committed(Slot::new(14))]).collect())
        }
        1 => make(store, 5, &image_of(5)).map(drop),
        2 => log.write(vec![Write::Trimmed(Slot::new(5))]),
        // Receive half of a peer's snapshot, and abandon a local one. The next step finishes the
        // first.
        3 => {
            let bytes = image_of(9);
            store.receive(&meta(9, &bytes))?.write(&bytes[..bytes.len() / 2])?;
            store.create(GROUP)?.write(&bytes)
        }
        4 => fill(store.receive(&meta(9, &image_of(9)))?, &meta(9, &image_of(9)), &image_of(9)),
        5 => log.write(vec![Write::Trimmed(Slot::new(8))]),
        6 => make(store, 12, &image_of(12)).map(drop),
        7 => store.remove_below(GROUP, Slot::new(12)),
        _ => log.write(vec![Write::Trimmed(Slot::new(12))]),
    }
}

/// A disk on which the workload was interrupted.
struct Point {
    fs: SimFs,
    /// The interrupted step.
    at: usize,
}

/// Runs the workload for `changes` disk operations. Returns `None` if it finishes earlier.
fn run(changes: Option<u64>) -> Option<Point> {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let mut store = store_of(&mut log);
    if let Some(changes) = changes {
        fs.cut_power_after(changes);
    }
    for at in 0..STEPS.len() {
        if step(at, &mut log, &mut store).is_err() {
            return Some(Point { fs, at });
        }
    }
    changes.is_none().then_some(Point { fs, at: STEPS.len() - 1 })
}

#[derive(Debug, Default)]
struct Tally {
    cases: u64,
    /// Cases in which the interrupted step's snapshot survived.
    ahead: u64,
    /// Cases in which it did not.
    behind: u64,
}

impl Tally {
    /// Recovers and checks that the newest snapshot is the last finished or the interrupted one,
    /// that every listed snapshot is intact, and that the log is not trimmed beyond the newest.
    fn check(&mut self, fs: &SimFs, at: usize, case: &dyn Fn() -> String) {
        self.cases += 1;
        let mut log = open(fs).unwrap_or_else(|error| panic!("{}: {error}", case()));
        let mut store = store_of(&mut log);
        let accused =
            crate::support::images::files(fs).iter().any(|name| name.ends_with(".damaged"));
        assert!(!accused, "{}: a crash was reported as damage", case());
        let listed = store.list(GROUP).unwrap();
        assert_eq!(log.recovered.snapshot.as_ref(), listed.last(), "{}", case());
        let newest = listed.last().map_or(0, |meta| meta.slot.number());
        let before = at.checked_sub(1).map_or(0, |before| STEPS[before]);
        assert!([before, STEPS[at]].contains(&newest), "{}: newest is {newest}", case());
        if STEPS[at] != before {
            *if newest == before { &mut self.behind } else { &mut self.ahead } += 1;
        }
        assert!(log.recovered.trimmed <= Slot::new(newest), "{}", case());
        for facts in &listed {
            let bytes = image_of(facts.slot.number());
            assert_eq!(*facts, meta(facts.slot.number(), &bytes), "{}", case());
            let found = read(&mut store, facts).unwrap_or_else(|e| panic!("{}: {e}", case()));
            assert_eq!(found.unwrap(), bytes, "{}", case());
        }
        // The store is still usable afterwards.
        let bytes = image_of(20);
        let facts = meta(20, &bytes);
        fill(store.receive(&facts).unwrap(), &facts, &bytes).unwrap();
        store.remove_below(GROUP, Slot::new(20)).unwrap();
        assert_eq!(crate::support::images::files(fs).len(), 2, "{}: leftover files", case());
    }

    fn tear(&mut self, point: &Point, changes: u64) {
        let pieces = point.fs.unsynced();
        let prefixes = (0..=pieces).map(|kept| (0..pieces).map(|at| at < kept).collect());
        let mut masks: Vec<Vec<bool>> = prefixes.collect();
        if pieces <= ALL_SUBSETS_OF {
            masks.extend(
                (0..1_usize << pieces)
                    .map(|mask| (0..pieces).map(|at| mask >> at & 1 == 1).collect()),
            );
        } else {
            let mut rng = paxos_core::sim::Rng::new(changes);
            let drawn = 1 << ALL_SUBSETS_OF;
            masks.extend((0..drawn).map(|_| (0..pieces).map(|_| rng.chance(500)).collect()));
        }
        for mask in masks.iter().step_by(few_or_all(7, 1)) {
            let fs = point.fs.fork();
            fs.crash_keeping(|piece| mask[piece]);
            self.check(&fs, point.at, &|| format!("cut after {changes} changes, kept {mask:?}"));
        }
        let killed = point.fs.fork();
        killed.kill();
        self.check(&killed, point.at, &|| format!("killed after {changes} changes"));
    }

    fn cut_starts(&mut self, point: &Point, changes: u64, every: usize) {
        for seed in 0..4 {
            let left = point.fs.fork();
            match seed {
                0 => left.crash_keeping(|_| true),
                1 => left.crash_keeping(|_| false),
                2 => left.crash(changes),
                _ => left.kill(),
            }
            let found = open(&left.fork()).unwrap().recovered.snapshot;
            for cut in (0..).step_by(every) {
                let fs = left.fork();
                fs.cut_power_after(cut);
                let started = open(&fs).is_ok();
                for how in 0..3 {
                    let again = fs.fork();
                    match how {
                        0 => again.crash_keeping(|_| true),
                        1 => again.crash_keeping(|_| false),
                        _ => again.crash(cut),
                    }
                    let case =
                        || format!("cut after {changes}, seed {seed}; start after {cut}, {how}");
                    // The next start finds exactly what this one reported. An interrupted start
                    // reported nothing, and may have seen data that was only in the page cache.
                    let next = open(&again.fork()).unwrap().recovered.snapshot;
                    assert!(next == found || seed == 3 && !started, "{}: {next:?}", case());
                    self.check(&again, point.at, &case);
                }
                if started {
                    break;
                }
            }
        }
    }
}

fn sweep(every: usize) -> Tally {
    let mut tally = Tally::default();
    let mut changes = 0;
    while let Some(point) = run(Some(changes)) {
        tally.tear(&point, changes);
        if (changes as usize).is_multiple_of(every) {
            tally.cut_starts(&point, changes, every);
        }
        changes += few_or_all(5, 1);
    }
    assert!(changes > 45, "too few changes: {changes}");
    tally.check(&run(None).unwrap().fs, STEPS.len() - 1, &|| "all of it".to_owned());
    assert!(
        tally.ahead > few_or_all(0, 20) && tally.behind > few_or_all(10, 200),
        "cuts on both sides of the commit: {tally:?}"
    );
    tally
}

#[test]
fn p27_a_snapshot_is_whole_or_absent_after_any_crash() {
    sweep(few_or_all(29, 7));
}

#[test]
#[ignore = "exhaustive: takes all cases"]
fn snapshot_is_whole_or_absent_after_every_crash() {
    let tally = sweep(1);
    println!("{} cases: {} before the commit, {} after", tally.cases, tally.behind, tally.ahead);
}

/// A crash between a snapshot's rename and the following trim leaves both the snapshot and the log
/// below it. Neither is treated as damage.
#[test]
fn t22_a_crash_between_the_rename_and_the_trim_leaves_both() {
    let mut seen = 0;
    for changes in 0.. {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut store = store_of(&mut log);
        step(0, &mut log, &mut store).unwrap();
        let _ = fs.trace();
        fs.cut_power_after(changes);
        let made = make(&mut store, 5, &image_of(5));
        let trace = fs.trace();
        let renamed = trace.iter().any(|(op, path)| {
            *op == SimOp::Rename && path.extension().is_some_and(|end| end == "manifest")
        });
        let trimmed = made.is_ok() && log.write(vec![Write::Trimmed(Slot::new(5))]).is_ok();
        drop((log, store));
        for kept in [false, true] {
            let fs = fs.fork();
            fs.crash_keeping(|_| kept);
            let log = open(&fs).unwrap();
            let newest = log.recovered.snapshot.map(|meta| meta.slot);
            if made.is_ok() {
                assert_eq!(newest, Some(Slot::new(5)), "{changes}");
            }
            let below = log.recovered.trimmed;
            assert!(below == Slot::ZERO || newest == Some(Slot::new(5)), "{changes}");
            assert_eq!(log.recovered.committed, Slot::new(14));
            if renamed && !trimmed && newest.is_some() {
                seen += usize::from(below == Slot::ZERO);
            }
        }
        if trimmed {
            break;
        }
    }
    assert!(seen >= 2, "the crash fell between the two: {seen}");
}

/// After a failed fsync the page cache holds data that the disk lacks, so the next incarnation must
/// not trust it.
#[test]
fn t17_image_data_cached_after_a_failed_fsync_is_rewritten() {
    for seed in 0..30 {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut store = store_of(&mut log);
        let bytes = image(seed, 20 * CAPACITY);
        let facts = meta(9, &bytes);
        let mut writer = store.receive(&facts).unwrap();
        fs.fail(SimOp::Sync, 0, std::io::ErrorKind::Other);
        // Removing the suspect file fails too.
        fs.fail(SimOp::Remove, 0, std::io::ErrorKind::Other);
        assert!(writer.write(&bytes).is_err());
        drop((writer, store, log));
        // The process restarts on the same page cache.
        fs.kill();
        let mut log = open(&fs).unwrap();
        let mut store = store_of(&mut log);
        let writer = store.receive(&facts).unwrap();
        assert_eq!(writer.held(), 16 * CAPACITY as u64, "the data is in the cache");
        fill(writer, &facts, &bytes).unwrap();
        fs.crash_keeping(|_| false);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.recovered.snapshot.as_ref(), Some(&facts), "seed {seed}");
        assert_eq!(read(&mut store_of(&mut log), &facts).unwrap().unwrap(), bytes);
    }
}

/// An incarnation may crash after creating the snapshot directory but before making it durable. The
/// next one must fsync the parent, or its snapshots could be lost with the directory.
#[test]
fn snapshot_directory_is_durable_before_files_are_created() {
    for begin in [
        |store: &mut Store| store.create(GROUP).map(drop),
        |store: &mut Store| store.receive(&meta(9, b"image")).map(drop),
    ] {
        let fs = SimFs::new();
        for _ in 0..2 {
            let mut log = open(&fs).unwrap();
            let mut store = store_of(&mut log);
            let _ = fs.trace();
            begin(&mut store).unwrap();
            let calls = fs.trace();
            let synced = |call: &(SimOp, std::path::PathBuf)| {
                call.0 == SimOp::SyncDir && call.1 == std::path::Path::new("/data")
            };
            let synced = calls.iter().position(synced).unwrap();
            let created = calls.iter().position(|(op, _)| *op == SimOp::Create);
            assert!(created.is_none_or(|created| synced < created), "{calls:?}");
            let again = begin(&mut store);
            assert!(again.is_ok() && !fs.trace().iter().any(|(_, path)| path.ends_with("data")));
        }
    }
}
