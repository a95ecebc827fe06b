//! Keeps rows of all sizes beside an app's tables, and checks that they read back.
//!
//! Each command's place in the history decides the sizes, so the log stays as short as without them.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::sim::Rng;
use serde::{Deserialize, Serialize};

use crate::tables::{AnyTable, Table, Transaction};

pub(super) const ROWS: Table<String, String> = Table::new("paxos-simulator-rows");
/// One row, which lists the others from the oldest.
const INDEX: Table<u8, VecDeque<Shape>> = Table::new("paxos-simulator-index");
pub(super) const TABLES: [&dyn AnyTable; 2] = [&ROWS, &INDEX];

const ROWS_MAX: usize = 3;
/// The chances per thousand that a command writes a row, that a length is above [`SMALL_BYTES_MAX`],
/// and that such a length is drawn from all that fit in a command.
const WRITE_CHANCE: u32 = 250;
const LARGE_CHANCE: u32 = 60;
const HUGE_CHANCE: u32 = 20;
const SMALL_BYTES_MAX: u64 = 8 << 10;
const COMMAND_BYTES_MAX: u64 = 1 << 20;
/// Several pages of twice a key's length hold it, and a simulated disk counts a sparse file's whole
/// length. A longer key would fill that disk.
const KEY_BYTES_MAX: u64 = 128 << 10;

/// The lengths at which the database stores a key or a value in another way.
const KEY_THRESHOLDS: [u64; 5] = [0, 1008, 2032, 4080, 64 << 10];
const VALUE_THRESHOLDS: [u64; 7] = [0, 2 << 10, 4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// A length is this close to a threshold, which covers the bytes that are stored beside it.
const SPREAD: u64 = 48;

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Shape {
    key_bytes: usize,
    value_bytes: usize,
    letter: char,
}

impl Shape {
    fn draw(rng: &mut Rng) -> Self {
        let key_bytes = draw_length(rng, &KEY_THRESHOLDS).min(KEY_BYTES_MAX);
        let value_bytes = draw_length(rng, &VALUE_THRESHOLDS).min(COMMAND_BYTES_MAX - key_bytes);
        let letter = *rng.pick(&['a', 'k', 'z']);
        Self { key_bytes: key_bytes as usize, value_bytes: value_bytes as usize, letter }
    }

    /// Keys differ only at their ends, which is the hardest case for their order.
    fn key(self) -> String {
        let mut key = "k".repeat(self.key_bytes);
        if key.pop().is_some() {
            key.push(self.letter);
        }
        key
    }

    /// The period is a prime, so that parts of a value that change places are noticed.
    fn value(self) -> String {
        let period = format!("{}123456789{:013}", self.letter, self.key_bytes);
        let mut value = period.repeat(self.value_bytes.div_ceil(period.len()));
        value.truncate(self.value_bytes);
        value
    }
}

fn draw_length(rng: &mut Rng, thresholds: &[u64]) -> u64 {
    let (small, large) =
        thresholds.split_at(thresholds.partition_point(|at| *at <= SMALL_BYTES_MAX));
    let is_large = rng.chance(LARGE_CHANCE);
    if is_large && rng.chance(HUGE_CHANCE) {
        let any = rng.between(0, COMMAND_BYTES_MAX);
        return *rng.pick(&[any, COMMAND_BYTES_MAX]);
    }

    let threshold = *rng.pick(if is_large { large } else { small });
    (threshold + rng.between(0, 2 * SPREAD)).saturating_sub(SPREAD)
}

/// The rows that a history leads to, without tables.
#[derive(Default)]
pub(crate) struct Reference(VecDeque<Shape>);

impl Reference {
    /// Does what [`write()`] does with this seed.
    pub(crate) fn write(&mut self, seed: u64) {
        if let Some(new) = draw_row(seed) {
            self.add(new);
        }
    }

    /// Returns the row that has made room.
    fn add(&mut self, new: Shape) -> Option<Shape> {
        // Only an empty key has no letter.
        let key_of =
            |shape: &Shape| (shape.key_bytes > 0).then_some((shape.key_bytes, shape.letter));
        self.0.retain(|shape| key_of(shape) != key_of(&new));
        let oldest = if self.0.len() == ROWS_MAX { self.0.pop_front() } else { None };
        self.0.push_back(new);
        oldest
    }

    pub(crate) fn rows(&self) -> BTreeMap<String, String> {
        self.0.iter().map(|shape| (shape.key(), shape.value())).collect()
    }
}

fn draw_row(seed: u64) -> Option<Shape> {
    let mut rng = Rng::new(seed);
    rng.chance(WRITE_CHANCE).then(|| Shape::draw(&mut rng))
}

/// May replace the oldest row with a new one.
///
/// # Panics
///
/// Panics if the rows are not those that were written, or not in order.
pub(super) fn write(tx: &mut Transaction, seed: u64) {
    let Some(new) = draw_row(seed) else { return };
    let mut shapes = Reference(tx.get(INDEX, &0_u8).unwrap_or_default());
    assert!(tx.range(ROWS, ..).eq(shapes.rows()), "rows of drawn sizes have not read back");

    if let Some(oldest) = shapes.add(new) {
        tx.remove(ROWS, &oldest.key());
    }
    tx.insert(ROWS, &new.key(), &new.value());
    tx.insert(INDEX, &0_u8, &shapes.0);
}
