//! Values and images whose lengths lie close to the sizes at which the log acts differently.
//!
//! The disks have parity, as real ones do, so one bad block must lose nothing.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use paxos_core::durable::Write;
use paxos_core::ids::{ClientId, GroupId, LogClock, RequestNumber, Slot};
use paxos_core::port::{Format, LoadRange, Storage, StorageError};
use paxos_core::sim::{Batches, Rng};
use paxos_core::value::{Batch, Command, Value};
use paxos_storage::scrub::{Outcome, Scrubber};
use paxos_storage::sim::SimFs;
use paxos_storage::{Wal, WalOptions};
use testkit::few_or_all;

use crate::support::images::{image, make, paths, read, store_of};
use crate::support::{DIR, GROUP, Open, accepted, batches_of, format, scrub, small};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The length of a row of parity, and of the damage that it repairs.
const BLOCK_LEN: usize = 4 * KIB;
const GROUPS: [GroupId; 2] = [GROUP, GroupId::new(4)];

/// The units of the index and of parity, the gap within one read, the read-ahead, a stripe, and a
/// step of the scrub.
const RECORD_LENS: [usize; 7] = [0, 256, KIB, BLOCK_LEN, 64 * KIB, 128 * KIB, 256 * KIB];

fn disk() -> SimFs {
    let fs = SimFs::new();
    fs.set_parity(true);
    fs
}

/// Returns a value in which no two rows of parity are equal.
fn value(seed: u64, len: usize) -> Value {
    let payload = image(seed, len).into();
    let command = Command::apply(ClientId::new(seed), RequestNumber::default(), payload);
    Value::Batch(Batch::new(LogClock::from_millis(1), vec![command]))
}

/// Overwrites a block's worth of a file, at any offset.
fn damage(fs: &SimFs, path: &Path, rng: &mut Rng) {
    let contents = fs.contents(path).unwrap();
    let used = contents.iter().rposition(|byte| *byte != 0).unwrap();

    // The trailers are close to the end.
    let lowest = if rng.chance(500) { used.saturating_sub(4 * BLOCK_LEN) } else { 0 };
    let offset = rng.between(lowest as u64, used as u64) as usize;
    fs.overwrite(path, offset, &image(rng.bits(), BLOCK_LEN.min(contents.len() - offset)));
}

/// A log of two groups, and the values that it must hold.
struct Subject {
    case: String,
    fs: SimFs,
    options: WalOptions,
    rng: Rng,
    values: [BTreeMap<u64, Value>; 2],
    last_slots: [u64; 2],
}

struct Running {
    storage: Box<dyn Storage>,
    scrubber: Scrubber<SimFs>,
    batches: Vec<Batches>,
}

impl Subject {
    fn new(seed: u64, segment_len: usize) -> Self {
        Self {
            case: format!("seed {seed}, segments of {segment_len}"),
            fs: disk(),
            options: WalOptions { segment_bytes: segment_len as u64, ..small() },
            rng: Rng::new(seed),
            values: Default::default(),
            last_slots: [0; 2],
        }
    }

    fn start(&self) -> Running {
        let options = self.options.clone();
        let wal = Wal::open_or_format_on(self.fs.clone(), DIR, &format(), options);
        let mut wal = wal.expect(&self.case);
        wal.add(&Format { group: GROUPS[1], ..format() }).unwrap();

        let (mut storage, scrubber) = Scrubber::attach(wal);
        let recovered = storage.recover(7).expect(&self.case);
        assert!(recovered.iter().all(|group| group.lost.is_empty()), "{}", self.case);
        Running { storage, scrubber, batches: recovered.iter().map(batches_of).collect() }
    }

    /// Writes a value of each length in one call. The model takes them if that succeeds.
    fn append(
        &mut self,
        log: &mut Running,
        group: usize,
        lens: &[usize],
    ) -> Result<(), StorageError> {
        let slots = self.last_slots[group] + 1..;
        let values: Vec<_> = slots.zip(lens).map(|(slot, len)| (slot, value(slot, *len))).collect();
        let batches = values
            .iter()
            .map(|(slot, value)| log.batches[group].batch(vec![accepted(*slot, 1, value.clone())]));
        log.storage.persist(batches.collect())?;

        self.last_slots[group] += lens.len() as u64;
        self.values[group].extend(values);
        Ok(())
    }

    /// Trims all but the last slot, which frees segments.
    fn trim(&mut self, log: &mut Running, group: usize) {
        let through = Slot::new(self.last_slots[group].saturating_sub(1));
        let writes = vec![Write::Committed(through), Write::Trimmed(through)];
        log.storage.persist(vec![log.batches[group].batch(writes)]).expect(&self.case);
        self.values[group].retain(|slot, _| *slot > through.number());
    }

    fn segments(&self) -> Vec<PathBuf> {
        let mut paths = self.fs.files();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
        paths
    }

    fn damage_a_segment(&mut self) {
        let segments = self.segments();
        let path = self.rng.pick(&segments);
        damage(&self.fs, path, &mut self.rng);
    }

    /// Compares every value with the model, and has the scrub verify every record.
    fn check(&self, log: &mut Running) {
        for (group, values) in GROUPS.into_iter().zip(&self.values) {
            let Some((first, last)) = values.keys().min().zip(values.keys().max()) else {
                continue;
            };
            let from = Slot::new(*first);
            let range = LoadRange { group, from, through: Slot::new(*last), bytes_max: usize::MAX };
            let loaded = log.storage.load(range).expect(&self.case);
            assert!(loaded.values.iter().eq(values.values()), "{}: {group} differs", self.case);
        }

        assert_eq!(scrub(&log.scrubber), [], "{}", self.case);
    }

    /// Stops the log in order or by a power loss, damages a block, and starts it again.
    fn restart(&mut self, log: Running) -> Running {
        if self.rng.chance(500) {
            self.fs.crash(self.rng.bits());
        }
        drop(log);
        self.damage_a_segment();

        // A start repairs the records, and leaves the last trailers to the scrub.
        let mut log = self.start();
        let found = scrub(&log.scrubber);
        assert!(matches!(found[..], [] | [Outcome::Repaired]), "{}: {found:?}", self.case);
        self.check(&mut log);
        log
    }

    /// Returns the length of a value whose record is about as long as one of [`RECORD_LENS`].
    fn draw_len(&mut self) -> usize {
        let choices = if self.rng.chance(250) { &RECORD_LENS[..] } else { &RECORD_LENS[..4] };
        (self.rng.pick(choices) + 16).saturating_sub(self.rng.below(200) as usize)
    }
}

/// Writes a first value of every length that gives a different record, then what must still fit.
fn sweep(segment_len: usize, lens: std::ops::Range<usize>) {
    for len in lens.step_by(few_or_all(712, 8)) {
        let mut subject = Subject::new(len as u64, segment_len);
        let mut log = subject.start();
        let unaligned_len = len + subject.rng.below(8) as usize;
        subject.append(&mut log, 0, &[unaligned_len]).expect(&subject.case);

        match subject.rng.below(3) {
            0 => subject.append(&mut log, 1, &[0]).expect(&subject.case),
            1 => subject.trim(&mut log, 0),
            _ => {}
        }
        subject.check(&mut log);

        // A write beyond the preallocated blocks would fail on a full disk.
        for path in subject.segments() {
            let file_len = subject.fs.contents(path).unwrap().len();
            assert_eq!(file_len % BLOCK_LEN, 0, "{}: a segment has grown", subject.case);
        }
        subject.restart(log);
    }
}

#[test]
#[ignore = "slow"]
fn record_may_end_anywhere_near_the_end_of_a_segment() {
    sweep(64 * KIB, 53 * KIB..56 * KIB);
}

#[test]
fn record_may_end_anywhere_near_the_end_of_a_stripe() {
    sweep(160 * KIB, 122 * KIB..124 * KIB);
}

#[test]
#[ignore = "slow"]
fn full_stripe_may_leave_any_room_for_its_parity_record() {
    sweep(144 * KIB, 129 * KIB..136 * KIB);
}

/// The limits of a command, the write buffer that is kept, and the longest length in the index.
#[test]
fn longest_values_survive_a_bad_block() {
    for len in [MIB, 7 * MIB, 8 * MIB, 16 * MIB].into_iter().take(few_or_all(1, usize::MAX)) {
        let mut subject = Subject::new(len as u64, MIB);
        let mut log = subject.start();
        subject.append(&mut log, 0, &[len, 1]).unwrap();

        let mut log = subject.restart(log);
        subject.trim(&mut log, 0);
        subject.restart(log);
    }
}

#[test]
fn histories_of_two_groups_survive_torn_writes_and_bad_blocks() {
    for seed in 0..few_or_all(1, 100) {
        let mut subject = Subject::new(seed, [64, 144, 320][seed as usize % 3] * KIB);
        let mut log = subject.start();
        for _ in 0..40 {
            // The second group seldom trims, so its records are copied to newer segments.
            let group = usize::from(subject.rng.chance(200));
            let lens: Vec<_> = (0..=subject.rng.below(3)).map(|_| subject.draw_len()).collect();
            match subject.rng.below(12) {
                0 => log = subject.restart(log),
                1 => {
                    subject.fs.cut_power_after(subject.rng.below(4));
                    let _interrupted = subject.append(&mut log, group, &lens);
                    subject.fs.crash(subject.rng.bits());
                    drop(log);
                    log = subject.start();
                    subject.check(&mut log);
                }
                2 | 3 => subject.trim(&mut log, group),
                _ => subject.append(&mut log, group, &lens).expect(&subject.case),
            }
        }
        subject.check(&mut log);
    }
}

/// An image ends near the end of a row of parity, of a block, or of a stripe.
#[test]
fn images_of_any_length_survive_a_bad_block() {
    const IMAGE_BLOCK_LEN: usize = 2 * BLOCK_LEN;
    const BLOCK_HEADER_LEN: usize = 16;
    let near = |file_len: usize, distance: usize| {
        let len = file_len - file_len.div_ceil(IMAGE_BLOCK_LEN) * BLOCK_HEADER_LEN;
        len - distance..=len + distance
    };

    let short_lens = (1..=4).flat_map(|rows| near(rows * BLOCK_LEN, 9));
    for len in (0..10).chain(short_lens).chain(near(4 * MIB, 1)).step_by(few_or_all(19, 1)) {
        let mut rng = Rng::new(len as u64);
        let options = WalOptions {
            snapshot_block_bytes: IMAGE_BLOCK_LEN as u32,
            compress_snapshots: rng.chance(500),
            ..small()
        };
        let open = |fs: &SimFs| {
            let wal = Wal::open_or_format_on(fs.clone(), DIR, &format(), options.clone());
            Open::recover(wal.unwrap()).unwrap()
        };

        let original = disk();
        let mut bytes = image(1, len);
        bytes[..len / 2].fill(7);
        let meta = make(&mut store_of(&mut open(&original)), 5, &bytes).unwrap();

        for _ in 0..4 {
            let fs = original.fork();
            let path = rng.pick(&paths(&fs)).clone();
            damage(&fs, &path, &mut rng);
            let found = read(&mut store_of(&mut open(&fs)), &meta);
            assert!(found.is_ok_and(|found| found.as_ref() == Some(&bytes)), "length {len}");
        }
    }
}
