//! These make the background's steps themselves, so that they can stop a flush anywhere.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use paxos_storage::sim::{SimFs, SimOp};
use testkit::Rng;

use super::*;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{Fingerprints, Layer, ROW, Row, Totals, after};

const DIR: &str = "/tables";
/// Layers are full, and a step ends, at 8 rows.
const SMALL_CACHE: usize = 64 << 10;

type Model = BTreeMap<Bytes, Bytes>;
type Writes = Vec<(Bytes, Option<Bytes>)>;

fn new_disk() -> SimFs {
    let disk = SimFs::for_machine(1);
    disk.make_dirs(DIR);
    disk
}

fn open(dir: impl AsRef<Path>, cache_bytes: usize) -> Buffer {
    let limits = Limits::within(cache_bytes);
    let database =
        Database::open(dir.as_ref(), cache_bytes - limits.bytes, Fingerprints::new()).unwrap();
    let buffer = Buffer::new(limits);
    buffer.replace(|| State::of(&database).map(|state| (database, state))).unwrap();
    buffer
}

fn key(number: u64) -> Bytes {
    [&[ROW], format!("{number:08}").as_bytes()].concat().into()
}

fn inserts(keys: impl Iterator<Item = u64>, len: usize) -> Writes {
    keys.map(|number| (key(number), Some(vec![7; len].into()))).collect()
}

/// Does what a transaction does, including the lookup of each replaced row.
fn applied(mut state: State, writes: Writes) -> io::Result<State> {
    state.slot = state.slot.next();
    let mut layer = Layer::default();
    for (key, value) in BTreeMap::from_iter(writes) {
        let row = value.map(|value| Row { hash: crc32c::crc32c(&value).into(), value });
        let [old, new] = [state.head(&key)?, row.as_ref().map(Row::head)]
            .map(|head| head.map_or_default(|head| Totals::of(&key, head)));
        let table = Arc::make_mut(&mut state.summary).tables.entry(String::new()).or_default();
        table.totals = table.totals.minus(old).plus(new);
        layer.replace(key, Some(row));
    }
    state.layers.push(layer.into());
    Ok(state)
}

/// Applies a batch, and checks the memory of the layers.
fn push(buffer: &Buffer, writes: Writes) {
    buffer.push(applied(buffer.state(), writes).unwrap(), true).unwrap();
    let bytes: usize = buffer.state().layers.iter().map(|layer| layer.memory_bytes()).sum();
    assert!(bytes <= buffer.limits.bytes, "the layers take {bytes} bytes");
}

fn is_flushing(buffer: &Buffer) -> bool {
    buffer.current().frozen.is_some()
}

/// The rows after each slot.
struct History(Vec<Model>);

impl History {
    fn new() -> Self {
        Self(vec![Model::new()])
    }

    fn next_batch(&mut self, rng: &mut Rng) -> Writes {
        let mut model = self.0.last().unwrap().clone();
        let mut writes = Writes::new();
        for _ in 0..rng.pick(&[0, 1, 1, 2, 3, 8, 25]) {
            let key = key(rng.below(60));
            let len = if rng.permille(30) { 9000 } else { rng.below(300) as usize };
            let value = rng.permille(800).then(|| Bytes::from(vec![self.0.len() as u8; len]));
            match &value {
                Some(value) => model.insert(key.clone(), value.clone()),
                None => model.remove(&key),
            };
            writes.push((key, value));
        }
        self.0.push(model);
        writes
    }

    fn check(&self, state: &State) -> io::Result<()> {
        let mut found = Model::new();
        let mut totals = Totals::default();
        let mut scan = state.scan(after(None));
        while let Some((key, row)) = scan.next(End::Front)? {
            totals = totals.plus(Totals::of(&key, row.head()));
            found.insert(key, row.value);
        }
        assert!(found == self.0[state.slot.number() as usize], "the rows of {} differ", state.slot);
        assert_eq!(state.summary.totals(), totals);
        Ok(())
    }

    /// Applies batches beside steps, views, copies and syncs, until the disk fails.
    fn run(&mut self, buffer: &Buffer, rng: &mut Rng, synced: &mut Slot) -> io::Result<()> {
        let mut readers = Vec::new();
        for round in 0..30 {
            let before = buffer.state();
            if round % 3 == 0 {
                buffer.settle(&|_| ());
            }
            if rng.permille(400) {
                buffer.continue_flush(&|_| ());
            }
            if rng.permille(100) {
                buffer.sync(before.slot)?;
                *synced = before.slot;
            }
            buffer.push(applied(before, self.next_batch(rng))?, true)?;
            self.check(&buffer.state())?;

            if rng.permille(100) {
                readers.push((
                    buffer.state(),
                    buffer.open_copy(&StateDir::unmanaged(DIR)).0,
                    Model::new(),
                ));
            }
            for (_, copy, rows) in &mut readers {
                copy.read(&mut |key, value, _| {
                    rows.insert(key.to_vec().into(), value.to_vec().into()).is_some()
                })?;
            }
        }

        for (view, copy, mut rows) in readers {
            self.check(&view)?;
            while copy.read(&mut |key, value, _| {
                rows.insert(key.to_vec().into(), value.to_vec().into()).is_none()
            })? {}
            assert!(rows == self.0[view.slot.number() as usize], "a copy differs");
        }
        Ok(())
    }
}

/// Returns whether the run ended during a flush.
fn run_with_fault(seed: u64) -> bool {
    let mut rng = Rng::new(seed, 1);
    let disk = new_disk();
    let _mounted = disk.attach().mount();
    let buffer = open(DIR, SMALL_CACHE);
    match seed % 4 {
        0 => {}
        1 => disk.fail(SimOp::Write, rng.below(300), io::ErrorKind::StorageFull),
        2 => disk.fail(SimOp::Sync, rng.below(6), io::ErrorKind::Other),
        _ => disk.cut_power_after(rng.below(300)),
    }

    let mut history = History::new();
    let mut synced = Slot::ZERO;
    let outcome = history.run(&buffer, &mut rng, &mut synced);
    assert!(outcome.is_ok() || !seed.is_multiple_of(4), "seed {seed}: {outcome:?}");
    let was_flushing = is_flushing(&buffer);
    if outcome.is_err() && buffer.sync(Slot::ZERO).is_ok() {
        synced = buffer.state().slot;
    }

    drop(buffer);
    disk.clear_faults();
    disk.crash(seed);
    let _restarted = disk.attach().mount();
    let buffer = open(DIR, SMALL_CACHE);
    assert!(buffer.state().slot >= synced, "seed {seed}");
    history.check(&buffer.state()).unwrap();
    was_flushing
}

#[test]
fn views_copies_and_the_file_hold_whole_slots_through_failed_writes_and_power_losses() {
    let seeds = testkit::few_or_all(4, 24);
    assert!((0..seeds).filter(|seed| run_with_fault(*seed)).count() as u64 >= seeds / 2);
}

#[test]
#[ignore = "long: more seeds"]
fn many_faults_during_flushes_leave_whole_slots() {
    assert!((24..1024).filter(|seed| run_with_fault(*seed)).count() >= 500);
}

#[test]
fn batches_and_reads_are_right_beside_a_thread_that_flushes_and_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let buffer = Arc::new(open(&dir, SMALL_CACHE));
    let shared = Arc::clone(&buffer);
    let flusher = paxos_env::thread::spawn("flusher", move || {
        for _ in 0..8 {
            while shared.continue_flush(&|error| panic!("{error}")) {}
            shared.sync(Slot::ZERO).unwrap();
            paxos_env::thread::sleep(core::time::Duration::from_millis(10));
        }
    });

    let mut rng = Rng::new(1, 2);
    let mut history = History::new();
    for _ in 0..150 {
        push(&buffer, history.next_batch(&mut rng));
        history.check(&buffer.state()).unwrap();
    }
    flusher.unwrap().join().unwrap();
}

#[test]
fn failure_in_the_background_is_reported_and_fails_the_next_batch_and_sync() {
    let disk = new_disk();
    let _mounted = disk.attach().mount();
    let buffer = open(DIR, SMALL_CACHE);
    push(&buffer, inserts(0..30, 10));
    assert!(buffer.claim_flush());
    assert!(!buffer.claim_flush());

    let full = io::ErrorKind::StorageFull;
    let reported = core::cell::Cell::new(None);
    disk.fail(SimOp::Write, 0, full);
    assert!(!buffer.continue_flush(&|error| reported.set(Some(error.kind()))));
    assert_eq!(reported.get(), Some(full));

    let next = applied(buffer.state(), Writes::new()).unwrap();
    assert_eq!(buffer.push(next, true).unwrap_err().kind(), full);
    assert_eq!(buffer.sync(Slot::ZERO).unwrap_err().kind(), full);
}

/// The first flush is large enough to become durable, and to have its pages freed by the second.
#[test]
#[ignore = "slow"]
fn only_a_finished_flush_of_a_state_that_may_be_stored_becomes_durable() {
    for (may_be_stored, rows) in [(false, 0), (true, 4200)] {
        let disk = new_disk();
        let _mounted = disk.attach().mount();
        let buffer = open(DIR, 16 << 20);
        buffer.push(applied(buffer.state(), inserts(0..4200, 1)).unwrap(), may_be_stored).unwrap();
        push(&buffer, inserts(5000..7100, 1));
        while buffer.state().layers.len() > 1 {
            assert!(buffer.continue_flush(&|error| panic!("{error}")));
        }
        push(&buffer, Writes::new());
        for _ in 0..6 {
            assert!(buffer.continue_flush(&|error| panic!("{error}")));
        }

        buffer.close();
        let buffer = open(DIR, 16 << 20);
        let state = buffer.state();
        assert_eq!(state.summary.totals().rows, rows);
        assert_eq!(state.head(&key(4199)).unwrap().is_some(), may_be_stored);
        assert!(state.head(&key(5000)).unwrap().is_none());
    }
}

#[test]
fn settling_makes_a_finished_flush_durable_only_if_its_state_may_be_stored() {
    for (may_be_stored, ends, rows) in [(true, true, 20), (false, true, 0), (true, false, 0)] {
        let _mounted = new_disk().attach().mount();
        let buffer = open(DIR, 256 << 10);
        // Layers are full at 32 rows, and these exceed redb's cache.
        buffer.push(applied(buffer.state(), inserts(0..20, 4500)).unwrap(), may_be_stored).unwrap();
        while ends && buffer.continue_flush(&|error| panic!("{error}")) {}

        assert_eq!(buffer.needs_settling(), rows > 0);
        buffer.settle(&|error| panic!("{error}"));
        assert!(!buffer.needs_settling());
        buffer.close();
        assert_eq!(open(DIR, 256 << 10).state().summary.totals().rows, rows);
    }
}

/// No step is made in the background, as if the disk were far behind.
#[test]
fn small_batch_waits_for_one_step_at_most_whatever_the_size_of_the_cache() {
    for (cache_bytes, len) in [(2 << 20, 10), (4 << 20, 2000), (32 << 20, 10)] {
        let _mounted = new_disk().attach().mount();
        let buffer = open(DIR, cache_bytes);
        let layer_rows = cache_bytes as u64 / 8192;
        let mut stored = 0;
        for first in (0..layer_rows * 5 / 2).step_by(16) {
            push(&buffer, inserts(first..first + 16, len));

            let reader = buffer.state().reader.unwrap();
            let is_stored = |number: &u64| reader.entry(&key(*number)).unwrap().is_some();
            let written = (stored..first + 16).take_while(is_stored).count() as u64;
            assert!(written <= (layer_rows / 2).min(256), "a batch waited for {written} rows");
            stored += written;
        }
        assert!(stored > layer_rows);
    }
}

#[test]
fn flush_that_pauses_while_it_is_ahead_is_spread_out_and_holds_up_no_batch() {
    let _mounted = new_disk().attach().mount();
    // Layers are full at 512 rows, which take 8 steps.
    let buffer = open(DIR, 4 << 20);
    let mut steps = 0;
    for first in (0..2000).step_by(16) {
        let reader = buffer.state().reader.unwrap();
        push(&buffer, inserts(first..first + 16, 10));
        assert!(Arc::ptr_eq(&reader, &buffer.state().reader.unwrap()), "a batch made a step");

        if is_flushing(&buffer) && !buffer.is_ahead() {
            assert!(buffer.continue_flush(&|error| panic!("{error}")));
            assert!(buffer.is_ahead() || !is_flushing(&buffer), "a step earned no pause");
            steps += 1;
        }
    }
    assert!(steps >= 20, "{steps}");
}

#[test]
fn batch_with_more_rows_than_a_layer_waits_for_part_of_a_flush() {
    let _mounted = new_disk().attach().mount();
    // Layers are full at 512 rows.
    let buffer = open(DIR, 4 << 20);
    let stored_slot = || buffer.state().reader.unwrap().progress().unwrap().0;
    for first in (0..6000).step_by(600) {
        let begun = buffer.writer().as_ref().unwrap().flush.as_ref().and_then(|flush| {
            let first_row = stored_slot().number() * 600;
            buffer.state().reader.unwrap().entry(&key(first_row)).unwrap().map(|_| flush.slot)
        });
        let allowed = begun.unwrap_or_else(stored_slot);

        push(&buffer, inserts(first..first + 600, 10));
        assert!(stored_slot() <= allowed, "a batch made all steps of a flush");
        assert!(buffer.state().slot.number() - stored_slot().number() <= 4, "the layers grow");
    }
}

#[test]
fn copy_closes_the_old_file_only_if_it_cannot_replace_it() {
    for is_refused in [false, true] {
        let disk = new_disk();
        let _mounted = disk.attach().mount();
        let buffer = open(DIR, SMALL_CACHE);
        let old = buffer.state();
        let mut copy = Database::create(Path::new(DIR), SMALL_CACHE, Fingerprints::new()).unwrap();
        if is_refused {
            disk.fail(SimOp::Rename, 0, io::ErrorKind::PermissionDenied);
        }

        let file = old.reader.as_ref().map(|reader| &*reader.file);
        copy.install_over(file, old.slot, &old.summary).unwrap();
        assert_eq!(old.is_closed(), is_refused);
        assert_eq!(disk.files().len(), 1);
    }
}

#[test]
fn rows_that_shrink_grow_or_keep_their_length_are_stored_whole() {
    let _mounted = new_disk().attach().mount();
    let mut history = History::new();
    for (len, byte) in [300, 300, 20, 0, 1500, 9000, 9000, 4200, 10, 3000].into_iter().zip(0..) {
        let long_keys = (0..3).map(|number| key(number).repeat(400).into());
        let keys = (0..20).map(key).chain(long_keys);
        let rows: Model = keys.map(|key| (key, vec![byte; len].into())).collect();
        history.0.push(rows.clone());

        let buffer = open(DIR, SMALL_CACHE);
        let before = buffer.state();
        push(&buffer, rows.into_iter().map(|(key, value)| (key, Some(value))).collect());
        buffer.sync(Slot::ZERO).unwrap();
        history.check(&before).unwrap();
        history.check(&buffer.state()).unwrap();
    }
}

/// Returns the bytes written and the calls for each 100 scattered updates, of rows that start with `len` bytes.
#[cfg(target_os = "linux")]
fn cost_of_updates(cache_bytes: usize, rows: u64, len: usize, updates: u64) -> (u64, u64) {
    let counts = || {
        let text = paxos_env::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = |name: &str| -> u64 {
            text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
        };
        (count("wchar: "), count("syscr: ") + count("syscw: "))
    };

    let dir = tempfile::tempdir().unwrap();
    let buffer = open(&dir, cache_bytes);
    for first in (0..rows).step_by(5000) {
        push(&buffer, inserts(first..first + 5000, len));
    }
    buffer.sync(Slot::ZERO).unwrap();

    let mut rng = Rng::new(1, 3);
    let batches = updates / 100;
    let before = counts();
    for _ in 0..batches {
        push(&buffer, inserts((0..100).map(|_| rng.below(rows)), 295));
    }
    buffer.sync(Slot::ZERO).unwrap();

    let end = counts();
    ((end.0 - before.0) / batches, (end.1 - before.1) / batches)
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn scattered_update_of_a_table_of_twice_the_cache_takes_6_kb_and_3_calls() {
    let (bytes, calls) = cost_of_updates(8 << 20, 40_000, 295, 5000);
    assert!(bytes <= 600_000 && calls <= 300, "100 updates took {bytes} bytes and {calls} calls");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "load: writes a million rows"]
fn scattered_update_of_the_benchmarks_million_rows_takes_6_kb_and_3_calls() {
    let (bytes, calls) = cost_of_updates(16 << 20, 1_000_000, 80, 300_000);
    assert!(bytes <= 600_000 && calls <= 300, "100 updates took {bytes} bytes and {calls} calls");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "load: writes a million rows"]
fn scattered_update_of_a_million_longer_rows_takes_6_kb_and_under_4_calls() {
    let (bytes, calls) = cost_of_updates(16 << 20, 1_000_000, 295, 120_000);
    assert!(bytes <= 600_000 && calls <= 335, "100 updates took {bytes} bytes and {calls} calls");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "load: writes ten million rows, and must be the first test of its process"]
fn memory_stays_within_the_cache_at_ten_million_rows() {
    const CACHE_BYTES: usize = 16 << 20;
    const ROWS: u64 = 10_000_000;
    let resident_bytes = || {
        let status = paxos_env::fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        rest.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
    };

    let mut rng = Rng::new(1, 4);
    let fill = (0..ROWS).step_by(1000).map(|first| inserts(first..first + 1000, 40));
    let updates = (0..600).map(|_| inserts((0..100).map(|_| rng.below(ROWS)), 295));

    let dir = tempfile::tempdir().unwrap();
    let before = resident_bytes();
    let buffer = open(&dir, CACHE_BYTES);
    let mut peak = 0;
    for batch in fill.chain(updates) {
        push(&buffer, batch);
        peak = peak.max(resident_bytes().saturating_sub(before));
    }

    assert_eq!(buffer.state().summary.totals().rows, ROWS);
    assert!(peak <= CACHE_BYTES, "the tables took {peak} bytes");
    assert!(peak > CACHE_BYTES / 2, "the tables reused the memory of an earlier test");
}
