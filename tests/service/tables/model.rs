//! Tables against a `BTreeMap`, with keys and values of all sizes, through flushes, reopening, copies
//! and undone commands.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use paxos::tables::{Table, Tables, View};
use paxos::{Config, SnapshotStream, StateDigest, StateMachine as _};
use tempfile::tempdir;
use testkit::Rng;

use super::map::{Map, Step, apply, open, rows, store};

const ROWS: Table<Bytes, Bytes> = rows();
const KEYS: usize = 40;

type Blobs = Tables<Map<Bytes, Bytes>>;
type Model = BTreeMap<Bytes, Bytes>;

/// Sample keys, the parts of values, redb's pages and the chunks of images all change their layout
/// a few bytes below a power of two.
fn length(rng: &mut Rng) -> usize {
    let exponent = match rng.below(100) {
        0..30 => return rng.below(30) as usize,
        30..80 => rng.within(8, 12),
        80..99 => rng.within(13, 16),
        _ => rng.within(17, 20),
    };

    let shortfall = if rng.permille(700) { rng.below(48) } else { rng.below(1 << (exponent - 1)) };
    ((1 << exponent) + 4 - shortfall as usize).min(Config::default().batch_bytes_max)
}

/// Long strings differ only near their ends, and a few bytes are zero, which a key must escape.
fn bytes(rng: &mut Rng, len: usize) -> Bytes {
    let mut bytes = vec![b'k'; len];
    for byte in bytes.iter_mut().rev().take(3) {
        *byte = rng.pick(&[0, 1, b'k', 0xff]);
    }
    bytes.into()
}

fn any_bytes(rng: &mut Rng) -> Bytes {
    let len = length(rng);
    bytes(rng, len)
}

struct Run {
    rng: Rng,
    keys: Vec<Bytes>,
    model: Model,
}

/// An image that is read bit by bit, and what it must hold.
struct Copy {
    rest: SnapshotStream,
    chunks: Vec<Bytes>,
    model: Model,
    digest: Option<StateDigest>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 1);
        let keys = (0..KEYS).map(|_| any_bytes(&mut rng)).collect();
        Self { rng, keys, model: Model::new() }
    }

    fn key(&mut self) -> Bytes {
        self.keys[self.rng.below(KEYS as u64) as usize].clone()
    }

    /// One command in four fails after its writes.
    fn command(&mut self) -> Vec<Step<Bytes, Bytes>> {
        let mut changed = self.model.clone();
        let mut steps = Vec::new();
        for _ in 0..3 {
            let key = self.key();
            if self.rng.permille(300) {
                changed.remove(&key);
                steps.push(Step::Remove(key));
            } else {
                let value = any_bytes(&mut self.rng);
                changed.insert(key.clone(), value.clone());
                steps.push(Step::Insert(key, value));
            }
        }

        if self.rng.permille(250) {
            steps.push(Step::Fail);
        } else {
            self.model = changed;
        }
        steps
    }

    fn bound(&mut self) -> Bound<Bytes> {
        match self.rng.below(5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(self.key()),
            _ => Bound::Excluded(self.key()),
        }
    }

    /// Compares with `assert!`, because a failure would otherwise print megabytes.
    fn check(&mut self, view: &View, model: &Model) {
        let key = self.key();
        assert_eq!(view.len(ROWS), model.len() as u64);
        assert!(view.get(ROWS, &key).as_ref() == model.get(&key), "a lookup differs");
        assert_eq!(view.contains(ROWS, &key), model.contains_key(&key));

        let range = (self.bound(), self.bound());
        let mut expected = model.clone().into_iter().filter(|(key, _)| range.contains(key));
        let mut found = view.range(ROWS, range.clone());
        for _ in 0..6 {
            let is_equal = if self.rng.permille(500) {
                found.next() == expected.next()
            } else {
                found.next_back() == expected.next_back()
            };
            assert!(is_equal, "a range differs");
        }
    }

    /// Runs commands beside open views and copies, and checks those at the end.
    async fn use_tables(&mut self, tables: &mut Blobs) {
        let mut views = Vec::new();
        let mut copies = Vec::new();
        for round in 0..24 {
            apply(tables, vec![self.command(), self.command()]).await;
            self.check(&tables.view(), &self.model.clone());

            if self.rng.permille(150) {
                views.push((tables.view(), self.model.clone()));
            }
            if self.rng.permille(150) {
                tables.sync_state(tables.applied()).unwrap().await.unwrap();
            }
            if round % 10 == 5 {
                let rest = tables.snapshot().await.unwrap().fuse().boxed();
                let model = self.model.clone();
                copies.push(Copy { rest, chunks: Vec::new(), model, digest: tables.digest() });
            }
            for copy in copies.iter_mut().filter(|_| self.rng.permille(100)) {
                copy.chunks.extend(copy.rest.next().await.transpose().unwrap());
            }
        }

        for (view, model) in &views {
            self.check(view, model);
        }
        for copy in copies {
            check_copy(copy).await;
        }
    }
}

fn assert_holds(tables: &Blobs, model: &Model) {
    assert!(tables.view().range(ROWS, ..).eq(model.clone()), "the rows differ");
}

async fn check_copy(copy: Copy) {
    let dir = tempdir().unwrap();
    let mut tables: Blobs = open(&dir).unwrap();
    let image = stream::iter(copy.chunks).map(Ok).chain(copy.rest).boxed();
    tables.restore(paxos::Slot::FIRST, image).await.unwrap();

    assert_holds(&tables, &copy.model);
    assert_eq!(tables.digest(), copy.digest);
}

/// `SEED` and `SEEDS` choose other runs.
#[tokio::test]
async fn tables_views_and_copies_match_a_map_and_the_digest_depends_only_on_the_rows() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    for seed in (number("SEED", 1)..).take(number("SEEDS", testkit::few_or_all(1, 2)) as usize) {
        let dir = tempdir().unwrap();
        let mut run = Run::new(seed);
        for _ in 0..2 {
            run.use_tables(&mut open(&dir).unwrap()).await;
        }

        let other = tempdir().unwrap();
        store(&other, run.model.clone()).await;
        let tables = open(&dir).unwrap();
        assert_holds(&tables, &run.model);
        assert_eq!(tables.digest(), open::<Bytes, Bytes>(&other).unwrap().digest(), "seed {seed}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn every_key_length_near_a_threshold_is_stored_with_short_and_long_values() {
    let mut rng = Rng::new(1, 2);
    let near = |threshold: usize| threshold - 30..threshold + 2;
    let lengths = [1024, 2048, 4096].into_iter().flat_map(near);
    let lengths = lengths.chain([0, 2100, 5000, 60_000, 65_530, Config::default().batch_bytes_max]);
    let row = |len| {
        let value_len = rng.pick(&[0, 100, 3000, 9000]);
        (vec![b'k'; len].into(), bytes(&mut rng, value_len))
    };
    let model: Model = lengths.map(row).collect();

    let dir = tempdir().unwrap();
    store(&dir, model.clone()).await;
    let mut tables = open(&dir).unwrap();
    assert_holds(&tables, &model);

    apply(&mut tables, vec![model.into_keys().map(Step::Remove).collect()]).await;
    drop(tables);
    assert_holds(&open(&dir).unwrap(), &Model::new());
}

/// Returns the disk space of the files in `dir` that this process has open, with or without a name.
#[cfg(target_os = "linux")]
fn open_bytes(dir: &std::path::Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;

    let descriptors =
        std::fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let in_dir =
        descriptors.filter(|path| path.read_link().is_ok_and(|file| file.starts_with(dir)));
    in_dir.map(|path| path.metadata().unwrap().blocks() * 512).sum()
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow"]
async fn open_copy_takes_space_in_proportion_to_the_bytes_that_change() {
    const ROW_COUNT: u64 = 5000;
    const UPDATES: u64 = 3000;
    const VALUE_BYTES: usize = 100;

    let mut rng = Rng::new(1, 3);
    let key = |number: u64| Bytes::from(number.to_string());
    let mut model: Model = (0..ROW_COUNT).map(|n| (key(n), bytes(&mut rng, VALUE_BYTES))).collect();
    let dir = tempdir().unwrap();
    store(&dir, model.clone()).await;

    let mut tables: Blobs = open(&dir).unwrap();
    let mut update = async |tables: &mut Blobs, model: &mut Model| {
        for _ in 0..UPDATES / 100 {
            let row = |_| (key(rng.below(ROW_COUNT)), bytes(&mut rng, VALUE_BYTES));
            let rows: Vec<_> = (0..100).map(row).collect();
            model.extend(rows.clone());
            let steps = rows.into_iter().map(|(key, value)| Step::Insert(key, value));
            apply(tables, vec![steps.collect()]).await;
            tables.sync_state(tables.applied()).unwrap().await.unwrap();
        }
    };

    // The file first reaches the size that it has under this load without a copy.
    update(&mut tables, &mut model).await;
    let before = open_bytes(dir.path());
    let rest = tables.snapshot().await.unwrap();
    let copy = Copy { rest, chunks: Vec::new(), model: model.clone(), digest: tables.digest() };
    update(&mut tables, &mut model).await;

    let growth = open_bytes(dir.path()).saturating_sub(before);
    assert!(growth <= 5 * UPDATES * VALUE_BYTES as u64, "the files grew by {growth} bytes");
    check_copy(copy).await;
}
