//! Exhaustive crash and damage sweeps over a recorded workload.
//!
//! A workload of 200 writes is interrupted after each disk operation, with every possible tearing
//! of the unsynced data. Each recovery is then interrupted after each of its own operations. In the
//! final log, each bit is flipped, and each block is zeroed, replaced by another block, and
//! reverted to older contents. In every case all acknowledged data is recovered or reported as
//! lost, or the storage fails with an error that names the damage.
//!
//! Damage to the last write of a log looks like a torn write, because no later record proves that
//! it was durable. Only the data before the first damaged byte must then survive. These cases are
//! counted separately.
//!
//! The default tests sample the cases. To run and count all of them: `cargo test --release -p
//! paxos-storage-tests --test it sweep -- --ignored --nocapture`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stdout, reason = "the whole sweep says how many cases it took")]

use std::path::{Path, PathBuf};

use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::port::StorageError;
use paxos_core::sim::Rng;
use paxos_storage::fs::FileSystem;
use paxos_storage::sim::{SECTOR_LEN, SimFs};
use paxos_storage::{MemoryStorage, Wal};
use testkit::few_or_all;

use crate::support::{
    Contents, Open, accepted, ballot, facts, format, hidden_loss, newest_segment, open, value,
};

const CALLS: usize = 200;
const BLOCK: usize = 4096;
/// Up to this many unsynced pieces are tried in every combination.
const ALL_SUBSETS_OF: usize = 10;
/// Stride of the bit flips in the second and third disk images.
const OTHER_BITS: usize = 2;

type Log = Open<Wal<SimFs>>;

/// Sampling stride for each kind of case.
#[derive(Clone, Copy)]
struct Effort {
    points: usize,
    tears: usize,
    starts: usize,
    bits: usize,
    blocks: usize,
}

const WHOLE: Effort = Effort { points: 1, tears: 1, starts: 1, bits: 1, blocks: 1 };

fn sample() -> Effort {
    few_or_all(
        Effort { points: 199, tears: 499, starts: 99, bits: 200_003, blocks: 997 },
        Effort { points: 23, tears: 37, starts: 9, bits: 701, blocks: 97 },
    )
}

/// Outcome counts of a sweep.
#[derive(Debug, Default)]
struct Tally {
    cases: u64,
    /// Everything was recovered.
    whole: u64,
    /// Everything was recovered except slots reported as lost.
    doubtful: u64,
    /// The start failed with an error that names the damage.
    named: u64,
    /// Damage to the last write was treated as a torn write.
    unvouched: u64,
}

/// Returns the records of each `persist` call in the workload.
fn workload() -> Vec<Vec<Write>> {
    let mut rng = Rng::new(0x5eed_1097);
    let (mut slot, mut committed, mut trimmed, mut round) = (0, 0, 0, 1);
    let mut stamp = 0;
    let mut fact = |rng: &mut Rng| {
        stamp += 1;
        let value = value(stamp, rng.below(500) as usize);
        match rng.below(20) {
            0 => {
                round += 1;
                Write::Promised(ballot(round))
            }
            1 => Write::Peer {
                peer: ReplicaId::new(1 + 2 * rng.below(2) as u16),
                incarnation: Incarnation::new(stamp as u32, 7),
            },
            2..=4 => {
                committed += rng.below(slot - committed + 1);
                Write::Committed(Slot::new(committed))
            }
            5 => {
                trimmed += rng.below((committed - trimmed) / 2 + 1);
                Write::Trimmed(Slot::new(trimmed))
            }
            6 | 7 => {
                slot += 1;
                Write::Chosen { slot: Slot::new(slot), value }
            }
            8 | 9 if slot > committed => accepted(slot, round, value),
            _ => {
                slot += 1;
                accepted(slot, round, value)
            }
        }
    };
    (0..CALLS)
        .map(|call| {
            // Large calls cross sector and segment boundaries.
            let count = if call % 40 == 20 { 30 } else { 1 + rng.below(3) };
            (0..count).map(|_| fact(&mut rng)).collect()
        })
        .collect()
}

/// Returns the contents of the in-memory storage after each prefix of the records.
fn expectations(calls: &[Vec<Write>]) -> Vec<Contents> {
    let all: Vec<Write> = calls.iter().flatten().cloned().collect();
    (0..=all.len())
        .map(|count| {
            let mut model = Open::recover(MemoryStorage::formatted(format())).unwrap();
            model.write(all[..count].to_vec()).unwrap();
            let kept = model.storage.clone();
            drop(model);
            contents(&mut Open::recover(kept).unwrap()).unwrap()
        })
        .collect()
}

/// Returns a log's recovered state and all its values.
fn contents<S: paxos_core::port::Storage>(log: &mut Open<S>) -> Result<Contents, StorageError> {
    const LAST: u64 = 2 * CALLS as u64;
    let mut slot = log.recovered.trimmed.next().number();
    let mut values = Vec::new();
    while slot <= LAST {
        let loaded = log.try_load(slot, LAST)?.values;
        let found = loaded.len() as u64;
        values.extend((slot..).zip(loaded));
        slot += found + 1;
    }
    Ok((facts(&log.recovered), values))
}

/// A workload and its expected results.
struct Sweep {
    calls: Vec<Vec<Write>>,
    expected: Vec<Contents>,
    tally: Tally,
}

/// An interrupted disk, with the numbers of records acknowledged (`proved`) and submitted
/// (`begun`).
struct Point {
    fs: SimFs,
    proved: usize,
    begun: usize,
}

impl Sweep {
    fn new() -> Self {
        let calls = workload();
        let expected = expectations(&calls);
        Self { calls, expected, tally: Tally::default() }
    }

    /// Runs the workload to the end, or for `changes` disk operations. Returns `None` if it
    /// finishes before that many.
    fn run(&self, changes: Option<u64>) -> Option<(Point, Log)> {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        if let Some(changes) = changes {
            fs.cut_power_after(changes);
        }
        let (mut proved, mut begun) = (0, 0);
        for call in &self.calls {
            begun += call.len();
            if log.write(call.clone()).is_err() {
                return Some((Point { fs, proved, begun }, log));
            }
            proved = begun;
        }
        changes.is_none().then_some((Point { fs, proved, begun }, log))
    }

    /// Recovers and returns the number of surviving records, which must be in `least..=most`. If
    /// slots are reported as lost, asserts that nothing else is missing and returns `usize::MAX`.
    fn survivors(
        &self,
        fs: &SimFs,
        least: usize,
        most: usize,
        case: &dyn Fn() -> String,
    ) -> Result<usize, StorageError> {
        let mut log = open(fs)?;
        let found = contents(&mut log)?;
        let count = (least..=most).rev().find(|count| self.expected[*count] == found);
        if count.is_none() && !found.0.lost.is_empty() {
            let all = &self.expected[most];
            let loss = |count: usize| hidden_loss(&found, &self.expected[count], all);
            let fits = (least..=most).rev().any(|count| loss(count).is_none());
            assert!(fits, "{}: {:?} {found:?}", case(), loss(most));
            return Ok(usize::MAX);
        }
        Ok(count.unwrap_or_else(|| {
            panic!("{}: not one of the prefixes of {least} to {most} facts: {found:?}", case())
        }))
    }

    /// Asserts that recovery after a crash succeeds and keeps every acknowledged record.
    fn crash_case(&mut self, fs: &SimFs, point: &Point, case: &dyn Fn() -> String) -> usize {
        self.tally.cases += 1;
        self.tally.whole += 1;
        let found = self.survivors(fs, point.proved, point.begun, case);
        found.unwrap_or_else(|error| panic!("{}: {error}", case()))
    }

    /// Tries every way of tearing the unsynced data.
    fn tear(&mut self, point: &Point, changes: u64, effort: Effort) {
        let pieces = point.fs.unsynced();
        let mut rng = Rng::new(changes);
        let mut masks: Vec<Vec<bool>> =
            (0..=pieces).map(|kept| (0..pieces).map(|at| at < kept).collect()).collect();
        if pieces <= ALL_SUBSETS_OF {
            let bits = |mask: usize| (0..pieces).map(|at| mask >> at & 1 == 1).collect();
            masks.extend((0..1 << pieces).map(bits));
        } else {
            let drawn = 1 << ALL_SUBSETS_OF;
            masks.extend((0..drawn).map(|_| (0..pieces).map(|_| rng.chance(500)).collect()));
        }
        let last = masks.len() - 1;
        for (at, mask) in masks.iter().enumerate() {
            // Keep the cases with no piece and all pieces, and sample the rest.
            if at != 0 && at != pieces && at != last && at % effort.tears != 0 {
                continue;
            }
            let fs = point.fs.fork();
            fs.crash_keeping(|piece| mask[piece]);
            self.crash_case(&fs, point, &|| format!("cut after {changes} changes, kept {mask:?}"));
        }
    }

    /// Interrupts recovery after each of its disk operations, and recovers again.
    fn cut_starts(&mut self, point: &Point, changes: u64, effort: Effort) {
        for seed in 0..4 {
            let left = point.fs.fork();
            match seed {
                0 => left.crash_keeping(|_| true),
                1 => left.crash_keeping(|_| false),
                2 => left.crash(changes),
                // The process is killed and leaves its last writes in the page cache.
                _ => left.kill(),
            }
            let found = {
                let case = || format!("cut after {changes} changes, seed {seed}");
                self.crash_case(&left.fork(), point, &case)
            };
            for cut in (0..).step_by(effort.starts) {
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
                    // The next start must find exactly what a completed start reported.
                    let told = Point { fs: again.fork(), proved: found, begun: found };
                    let case = || {
                        format!(
                            "cut after {changes} changes, seed {seed}; start cut after {cut}, {how}"
                        )
                    };
                    if started {
                        self.crash_case(&again, &told, &case);
                    } else {
                        self.crash_case(&again, point, &case);
                    }
                }
                if started {
                    break;
                }
            }
        }
    }

    fn crashes(&mut self, effort: Effort) {
        for changes in (0..).step_by(effort.points) {
            let Some((point, log)) = self.run(Some(changes)) else {
                break;
            };
            self.tear(&point, changes, effort);
            self.cut_starts(&point, changes, effort);
            drop(log);
        }
    }
}

/// A disk image left by the workload, to be damaged.
struct Image {
    name: &'static str,
    fs: SimFs,
    /// The newest segment. `last_write` is the offset of the last write in it.
    newest: PathBuf,
    last_write: usize,
    /// For each call, the segment and the offset at which its records end.
    ends: Vec<(PathBuf, usize)>,
}

impl Image {
    fn new(sweep: &Sweep, name: &'static str, clean: bool, restarted: bool) -> Self {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut ends = Vec::new();
        for call in &sweep.calls {
            log.write(call.clone()).unwrap();
            let newest = newest_segment(&fs);
            let (_, end) = fs.last_write(&newest).unwrap();
            ends.push((newest, end));
        }
        if clean {
            drop(log);
        } else {
            fs.kill();
            drop(log);
        }
        if restarted {
            let log = open(&fs).unwrap();
            fs.kill();
            drop(log);
        }
        let newest = newest_segment(&fs);
        let (last_write, _) = fs.last_write(&newest).unwrap();
        // Flush to the device. The only unsynced changes after a start are truncations.
        fs.crash_keeping(|_| true);
        Self { name, fs, newest, last_write, ends }
    }

    fn files(&self) -> Vec<PathBuf> {
        let counts = |path: &PathBuf| {
            path.extension().is_some_and(|extension| extension == "wal") || path.ends_with("META")
        };
        self.fs.files().into_iter().filter(counts).collect()
    }

    /// Returns how many calls must survive damage to bytes `start..end` of a file, or `None` for
    /// all.
    fn calls_kept(&self, path: &Path, start: usize, end: usize) -> Option<usize> {
        if path != self.newest || end <= self.last_write {
            return None;
        }
        let kept = |(segment, end): &&(PathBuf, usize)| *segment != self.newest || *end <= start;
        Some(self.ends.iter().take_while(kept).count())
    }
}

impl Sweep {
    /// Checks one case in which bytes `start..end` of a file are damaged.
    fn damage_case(
        &mut self,
        image: &Image,
        (path, start, end): (&Path, usize, usize),
        fs: &SimFs,
        what: &str,
    ) {
        self.tally.cases += 1;
        let all = self.expected.len() - 1;
        let kept = image.calls_kept(path, start, end);
        let least = kept.map_or(all, |calls| self.calls[..calls].iter().map(Vec::len).sum());
        let case = || format!("{}: {}, {start} to {end}: {what}", image.name, path.display());
        match self.survivors(fs, least, all, &case) {
            Ok(found) if found == all => self.tally.whole += 1,
            Ok(usize::MAX) => self.tally.doubtful += 1,
            Ok(_) => self.tally.unvouched += 1,
            Err(StorageError::Corrupt { .. } | StorageError::Mismatch { .. }) => {
                self.tally.named += 1;
            }
            Err(error) => panic!("{}: {error}", case()),
        }
    }

    /// Flips each bit.
    fn flips(&mut self, image: &Image, effort: Effort) {
        for path in image.files() {
            let len = image.fs.contents(&path).unwrap().len();
            for at in (0..len * 8).step_by(effort.bits) {
                let fs = image.fs.fork();
                fs.rot(&path, at / 8, (at % 8) as u8);
                self.damage_case(image, (&path, at / 8, at / 8 + 1), &fs, "a flipped bit");
            }
        }
    }

    /// Zeroes each block, and replaces it with each other block.
    fn blocks(&mut self, image: &Image, unit: usize, effort: Effort) {
        let mut blocks = Vec::new();
        for path in image.files() {
            let bytes = image.fs.contents(&path).unwrap();
            for (number, block) in bytes.chunks(unit).enumerate() {
                blocks.push((path.clone(), number * unit, block.to_vec()));
            }
        }
        let zeros = vec![0; unit];
        let mut turn = 0;
        for (path, start, old) in &blocks {
            for (_, _, new) in blocks.iter().chain([&(PathBuf::new(), 0, zeros.clone())]) {
                turn += 1;
                if turn % effort.blocks == 0 && new != old {
                    let fs = image.fs.fork();
                    fs.overwrite(path, *start, new);
                    let place = (path.as_path(), *start, start + old.len());
                    self.damage_case(image, place, &fs, "another block, or none");
                }
            }
        }
    }

    /// Removes each file.
    fn losses(&mut self, image: &Image) {
        for path in image.files() {
            let fs = image.fs.fork();
            FileSystem::remove(&fs, &path).unwrap();
            self.damage_case(image, (&path, 0, 0), &fs, "no such file");
        }
    }

    /// Reverts each block, and each file, to its contents after each earlier call.
    fn stale(&mut self, image: &Image, unit: usize, effort: Effort) {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut turn = 0;
        for call in &self.calls.clone() {
            log.write(call.clone()).unwrap();
            for path in image.files() {
                let Some(old) = fs.contents(&path) else {
                    continue;
                };
                let new = image.fs.contents(&path).unwrap();
                let len = old.len().min(new.len());
                let differs = |at: &usize| old[*at] != new[*at];
                let Some(first) = (0..len).find(differs) else {
                    continue;
                };
                for start in (first / unit * unit..len).step_by(unit) {
                    let end = (start + unit).min(len);
                    turn += 1;
                    if turn % effort.blocks == 0 && old[start..end] != new[start..end] {
                        let fs = image.fs.fork();
                        fs.overwrite(&path, start, &old[start..end]);
                        self.damage_case(image, (&path, start, end), &fs, "an older block");
                    }
                }
                if turn % effort.blocks == 0 {
                    let fs = image.fs.fork();
                    fs.replace(&path, old);
                    self.damage_case(image, (&path, first, new.len()), &fs, "an older file");
                }
            }
        }
    }

    fn damages(&mut self, effort: Effort) {
        let images = [
            Image::new(self, "killed", false, false),
            Image::new(self, "closed", true, false),
            Image::new(self, "started again", false, true),
        ];
        for (turn, image) in images.iter().enumerate() {
            // The images differ only at the end, so only the first gets every bit flipped.
            let bits = if turn == 0 { effort.bits } else { effort.bits * OTHER_BITS };
            self.flips(image, Effort { bits, ..effort });
            self.losses(image);
            self.blocks(image, BLOCK, effort);
            self.stale(image, BLOCK, effort);
            self.stale(image, SECTOR_LEN, effort);
            println!("damage, {}, and before: {:?}", image.name, self.tally);
        }
    }
}

#[test]
fn a_sample_of_all_crashes_loses_nothing_acknowledged() {
    let mut sweep = Sweep::new();
    sweep.crashes(sample());
    assert!(sweep.tally.cases > few_or_all(50, 500), "{:?}", sweep.tally);
}

#[test]
fn sampled_damage_is_harmless_or_reported() {
    let mut sweep = Sweep::new();
    sweep.damages(sample());
    let Tally { cases, whole, doubtful, named, unvouched } = sweep.tally;
    assert!(
        cases > few_or_all(20, 500)
            && whole > few_or_all(2, 50)
            && named + doubtful > few_or_all(8, 200),
        "{:?}",
        sweep.tally
    );
    assert!(unvouched < cases / 10, "{:?}", sweep.tally);
}

#[test]
#[ignore = "exhaustive: takes minutes"]
fn every_crash_loses_nothing_acknowledged() {
    let mut sweep = Sweep::new();
    sweep.crashes(WHOLE);
    println!("crashes: {:?}", sweep.tally);
}

#[test]
#[ignore = "exhaustive: takes minutes"]
fn all_damage_is_harmless_or_reported() {
    let mut sweep = Sweep::new();
    sweep.damages(WHOLE);
    println!("damage: {:?}", sweep.tally);
}
