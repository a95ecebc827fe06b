#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use paxos_storage::sim::SimFs;
use testkit::Rng;

use super::*;
use crate::service::StateDir;
use crate::tables::storage::buffer::Buffer;
use crate::tables::storage::database::Database;
use crate::tables::storage::flush::Limits;
use crate::tables::storage::rows::{Fingerprints, Layer, ROW, after};

const DIR: &str = "/tables";

thread_local! {
    /// The number of removed keys that this thread's scans have looked at.
    pub(super) static REMOVED_KEYS: Cell<usize> = const { Cell::new(0) };
}

type Model = BTreeSet<Bytes>;

fn with_buffer(cache_bytes: usize, test: impl FnOnce(&Buffer)) {
    let disk = SimFs::for_machine(1);
    disk.make_dirs(DIR);
    let _mounted = disk.attach().mount();

    let database = Database::open(Path::new(DIR), cache_bytes, Fingerprints::new()).unwrap();
    let buffer = Buffer::new(Limits::within(cache_bytes));
    buffer.replace(|| State::of(&database).map(|state| (database, state))).unwrap();
    test(&buffer);
}

/// An odd number's key directly follows that of the number before it.
fn key(number: u64) -> Bytes {
    let even = [&[ROW], format!("{:05}", number / 2).as_bytes()].concat();
    if number.is_multiple_of(2) { even.into() } else { successor(&even) }
}

fn begin(buffer: &Buffer) -> State {
    let mut state = buffer.state();
    state.slot = state.slot.next();
    state.layers.push(Arc::default());
    state
}

fn newest(state: &mut State) -> &mut Layer {
    Arc::make_mut(state.layers.last_mut().unwrap())
}

fn row(is_present: bool) -> Option<Row> {
    is_present.then(|| Row { value: Bytes::new(), hash: 0 })
}

fn write(buffer: &Buffer, numbers: Range<u64>, is_present: bool) {
    let mut state = begin(buffer);
    for number in numbers {
        newest(&mut state).replace(key(number), Some(row(is_present)));
    }
    buffer.push(state, true).unwrap();
}

/// Returns the most removed keys that a read of the first row meets, while a queue moves on.
fn cost_of_first_row(removed: u64, is_stored: bool, end: End) -> usize {
    let total = removed + 300;
    let first = |taken: Range<u64>| match end {
        End::Front => taken,
        End::Back => total - taken.end..total - taken.start,
    };

    let mut most = 0;
    with_buffer(64 << 20, |buffer| {
        write(buffer, 0..total, true);
        if is_stored {
            buffer.sync(buffer.state().slot).unwrap();
        }
        // Open views keep the layers apart.
        let mut views = VecDeque::from([buffer.state()]);
        write(buffer, first(0..removed), false);
        buffer.state().scan(after(None)).next_key(end).unwrap();

        for taken in removed..removed + 200 {
            views.push_back(buffer.state());
            views.drain(..views.len().saturating_sub(3));
            write(buffer, first(taken..taken + 1), false);

            REMOVED_KEYS.set(0);
            let found = buffer.state().scan(after(None)).next_key(end).unwrap();
            assert_eq!(found, Some(key(first(taken + 1..taken + 2).start)));
            most = most.max(REMOVED_KEYS.get());
        }
    });
    most
}

#[test]
fn first_row_costs_the_same_however_many_were_removed_before_it() {
    for (is_stored, end) in [(true, End::Front), (true, End::Back), (false, End::Front)] {
        for removed in [20, 2000] {
            let cost = cost_of_first_row(removed, is_stored, end);
            assert!(cost <= 2 * STEPS_MIN, "{cost} steps after {removed} removals");
        }
    }
}

fn check_scan(state: &State, model: &Model, rng: &mut Rng, keys: u64) {
    let start = if rng.permille(500) { 0 } else { rng.below(keys) };
    let end = if rng.permille(500) { keys } else { start + rng.below(keys) };
    let mut expected: VecDeque<_> = model.range(key(start)..=key(end)).cloned().collect();
    let mut scan = state.scan((Bound::Included(key(start)), Bound::Included(key(end))));

    let from_front = rng.pick(&[0, 500, 1000]);
    for _ in 0..rng.pick(&[1, 3, keys + 1]) {
        let end = if rng.permille(from_front) { End::Front } else { End::Back };
        if rng.permille(10) {
            let skipped = key(rng.below(keys));
            scan.skip_through(end, &skipped);
            expected.retain(|key| order(end, key, &skipped).is_gt());
        }

        let next = if end == End::Front { expected.pop_front() } else { expected.pop_back() };
        assert_eq!(scan.next_key(end).unwrap(), next);
    }
}

/// Writes a few runs of keys between scans, and undoes some of them.
fn next_batch(buffer: &Buffer, model: &mut Model, rng: &mut Rng, keys: u64) {
    let mut state = begin(buffer);
    for _ in 0..rng.below(4) {
        let before = model.clone();
        let is_present = rng.permille(450);
        let first = rng.below(keys);
        let count = rng.pick(&[1, 1, 2, STEPS_MIN as u64 - 1, STEPS_MIN as u64, 30, keys / 2]);

        let mut undo = Vec::new();
        for key in (first..keys.min(first + count)).step_by(rng.pick(&[1, 1, 1, 3])).map(key) {
            _ = if is_present { model.insert(key.clone()) } else { model.remove(&key) };
            undo.push((key.clone(), newest(&mut state).replace(key, Some(row(is_present)))));
        }
        check_scan(&state, model, rng, keys);

        if rng.permille(200) {
            *model = before;
            for (key, change) in undo {
                newest(&mut state).replace(key, change);
            }
        }
    }
    buffer.push(state, true).unwrap();
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed, 1);
    let keys = rng.pick(&[40, 120, 400]);
    with_buffer(rng.pick(&[512 << 10, 2 << 20, 16 << 20]), |buffer| {
        let mut model = Model::new();
        let mut views = Vec::new();
        let mut copy = None;
        for batch in 0..60 {
            next_batch(buffer, &mut model, &mut rng, keys);
            if rng.permille(300) {
                buffer.continue_flush(&|error| panic!("{error}"));
            }
            if rng.permille(50) {
                buffer.sync(buffer.state().slot).unwrap();
            }
            if batch == 40 {
                copy = Some((buffer.open_copy(&StateDir::unmanaged(DIR)).0, model.clone()));
            }

            views.retain(|_| rng.permille(700));
            views.push((buffer.state(), model.clone()));
            for (view, model) in &views {
                check_scan(view, model, &mut rng, keys);
            }
        }

        let (copy, expected) = copy.unwrap();
        let mut copied = Model::new();
        while copy.read(&mut |key, _, _| copied.insert(Bytes::copy_from_slice(key))).unwrap() {}
        assert!(copied == expected, "seed {seed}: the copy differs");
    });
}

#[test]
fn scans_of_any_state_give_its_rows_whatever_gaps_other_scans_have_left() {
    (0..testkit::few_or_all(3, 100)).for_each(run);
}

#[test]
fn rows_in_a_gap_are_found_without_passing_the_removed_keys_again() {
    with_buffer(64 << 20, |buffer| {
        write(buffer, 0..3000, false);
        assert_eq!(buffer.state().scan(after(None)).next_key(End::Front).unwrap(), None);

        let numbers = (0..1000).step_by(3);
        numbers.clone().for_each(|number| write(buffer, number..number + 1, true));
        let state = buffer.state();
        let mut scan = state.scan(after(None));
        REMOVED_KEYS.set(0);
        let found = core::iter::from_fn(|| scan.next_key(End::Front).unwrap());
        assert!(found.eq(numbers.clone().map(key)));
        assert_eq!(REMOVED_KEYS.get(), numbers.count());
    });
}

#[test]
fn copy_leaves_no_gap_over_rows_that_a_later_flush_has_removed() {
    with_buffer(64 << 20, |buffer| {
        write(buffer, 0..40, true);
        buffer.sync(buffer.state().slot).unwrap();
        write(buffer, 0..20, false);
        write(buffer, 21..40, false);
        let view = buffer.state();
        let (copy, _) = buffer.open_copy(&StateDir::unmanaged(DIR));
        buffer.sync(buffer.state().slot).unwrap();

        write(buffer, 20..21, false);
        buffer.sync(buffer.state().slot).unwrap();
        while copy.read(&mut |_, _, _| true).unwrap() {}
        assert_eq!(view.scan(after(None)).next_key(End::Front).unwrap(), Some(key(20)));
    });
}
