//! Keys whose `Ord` is not the order in which they are stored, against the standard collections.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use paxos::tables::{
    AnyIndex, AnyTable, Index, Key, Rows, Table, TableApp, Tables, Transaction, Value, View,
};
use paxos::{Context, StateDir};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tempfile::tempdir;
use testkit::Rng;

use super::keys::bound;
use super::map::{apply, open, rows, store};

type Row<K> = ((u8, K), K);

#[derive(Deserialize, Serialize)]
enum Edit<K> {
    Insert(Row<K>),
    RemoveRange(Bound<(u8, K)>, Bound<(u8, K)>),
    Fail,
}

/// Has a `K` in its table's key, and in that of one index.
struct Catalogue<K>(PhantomData<K>);

impl<K: Clone> Catalogue<K> {
    const ROWS: Table<(u8, K), K> = rows();
    const BY_VALUE: Index<K, (u8, K), K> = Index::new("by_value", Self::ROWS, K::clone);
    const BY_NOTHING: Index<u8, (u8, K), K> = Index::new("by_nothing", Self::ROWS, |_| 0);
}

impl<K: Key + Clone + Send> TableApp for Catalogue<K> {
    type Command = Vec<Edit<K>>;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&Self::ROWS];
    const INDEXES: &[&dyn AnyIndex] = &[&Self::BY_VALUE, &Self::BY_NOTHING];

    fn apply(tx: &mut Transaction, _: &Context, edits: Self::Command) -> Result<(), ()> {
        for edit in edits {
            match edit {
                Edit::Insert((key, value)) => tx.insert(Self::ROWS, &key, &value),
                Edit::RemoveRange(start, end) => drop(tx.remove_range(Self::ROWS, (start, end))),
                Edit::Fail => return Err(()),
            }
        }
        Ok(())
    }
}

/// Reads from random ends, and now and then skips to a random key.
fn assert_rows<K: Key + Debug, V: Value + Debug + PartialEq>(
    rng: &mut Rng,
    mut rows: Rows<'_, K, V>,
    expected: impl Iterator<Item = (K, V)>,
    draw: impl Fn(&mut Rng) -> K,
) {
    let mut expected: VecDeque<_> = expected.collect();
    for _ in 0..expected.len() + 2 {
        let key = draw(rng);
        match rng.below(12) {
            0 => {
                rows = rows.after(&key);
                expected.retain(|(own, _)| *own > key);
            }
            1 => {
                rows = rows.before(&key);
                expected.retain(|(own, _)| *own < key);
            }
            2..7 => assert_eq!(rows.next(), expected.pop_front()),
            _ => assert_eq!(rows.next_back(), expected.pop_back()),
        }
    }
    assert_eq!(rows.collect::<VecDeque<_>>(), expected);
}

fn assert_scans<K: Key + Clone + Debug>(
    rng: &mut Rng,
    view: &View,
    model: &BTreeMap<(u8, K), K>,
    draw: fn(&mut Rng) -> K,
) {
    let key = |rng: &mut Rng| (rng.below(2) as u8, draw(rng));
    let all = || model.clone().into_iter();
    let [start, end] = [key(rng), key(rng)].map(|key| bound(rng, key));
    let range = (start, end);
    let found = view.range(Catalogue::<K>::ROWS, range.clone());
    assert_rows(rng, found, all().filter(|(key, _)| range.contains(key)), key);
    let found = view.prefix(Catalogue::<K>::ROWS, &1_u8);
    assert_rows(rng, found, all().filter(|(key, _)| key.0 == 1), key);

    let index = view.index(Catalogue::<K>::BY_VALUE);
    let value = draw(rng);
    assert_rows(rng, index.get(&value), all().filter(|(_, own)| *own == value), key);
    let [start, end] = [draw(rng), draw(rng)].map(|key| bound(rng, key));
    let range = (start, end);
    let entries: BTreeMap<_, _> = all().map(|(key, value)| ((value.clone(), key), value)).collect();
    let expected = entries.into_iter().filter(|(_, value)| range.contains(value));
    assert_rows(rng, index.range(range.clone()), expected, |rng| (draw(rng), key(rng)));

    let is_repeated = |value: &&K| model.values().filter(|own| own == value).count() > 1;
    let repeated: BTreeSet<_> = model.values().filter(is_repeated).cloned().collect();
    assert!(index.duplicates().eq(repeated));

    let found = view.index(Catalogue::<K>::BY_NOTHING).range(..=0);
    assert_rows(rng, found, all().map(|(key, value)| ((0, key), value)), |rng| (0, key(rng)));
}

async fn assert_acts_as_a_map<K: Key + Clone + Debug + Send>(seed: u64, draw: fn(&mut Rng) -> K) {
    let rng = &mut Rng::new(seed, 1);
    let dir = tempdir().unwrap();
    let open = || Tables::<Catalogue<K>>::open(&StateDir::unmanaged(dir.path())).unwrap();
    let key = |rng: &mut Rng| (rng.below(2) as u8, draw(rng));
    let mut tables = open();
    let mut model = BTreeMap::new();

    for _ in 0..30 {
        let mut edited = model.clone();
        let mut edits = Vec::new();
        if rng.permille(200) {
            let [start, end] = [key(rng), key(rng)].map(|key| bound(rng, key));
            let range = (start.clone(), end.clone());
            edited.retain(|key, _| !range.contains(key));
            edits.push(Edit::RemoveRange(start, end));
        }
        let (key, value) = (key(rng), draw(rng));
        edited.insert(key.clone(), value.clone());
        edits.push(Edit::Insert((key, value)));
        if rng.permille(100) {
            edits.push(Edit::Fail);
        } else {
            model = edited;
        }
        apply(&mut tables, vec![edits]).await;

        if rng.permille(100) {
            drop(tables);
            tables = open();
        }
        assert_scans(rng, &tables.view(), &model, draw);
    }
}

#[tokio::test]
async fn scans_of_tables_and_indexes_follow_any_ord() {
    let path = |rng: &mut Rng| {
        PathBuf::from(rng.pick(&["a", "b", "c"]).to_owned() + rng.pick(&["", "x", "/x", ".x", "z"]))
    };
    for seed in 0..3 {
        assert_acts_as_a_map(seed, path).await;
        assert_acts_as_a_map(seed, |rng| Reverse(rng.below(9))).await;
        assert_acts_as_a_map(seed, |rng| Decimal::from(rng.below(22) + 9)).await;
    }
}

static COMPARISONS: AtomicU64 = AtomicU64::new(0);

/// Sorts as a number, but `LOWEST` comes first.
#[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Ticket<const LOWEST: u64>(u64);

impl<const LOWEST: u64> Ord for Ticket<LOWEST> {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.fetch_add(1, Relaxed);
        (self.0 != LOWEST, self.0).cmp(&(other.0 != LOWEST, other.0))
    }
}

impl<const LOWEST: u64> PartialOrd for Ticket<LOWEST> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[tokio::test]
async fn table_is_fast_until_one_key_amid_many_is_misplaced() {
    type Id = Ticket<1501>;

    let dir = tempdir().unwrap();
    let first_and_comparisons = || {
        COMPARISONS.store(0, Relaxed);
        let tables = open::<Id, ()>(&dir).unwrap();
        let at_start = COMPARISONS.swap(0, Relaxed);
        let (first, ()) = tables.view().range(rows::<Id, ()>(), ..Ticket(9)).next().unwrap();
        (first.0, at_start, COMPARISONS.load(Relaxed))
    };

    store::<Id, ()>(&dir, (0..3000).filter(|id| *id != 1501).map(|id| (Ticket(id), ()))).await;
    assert!(matches!(first_and_comparisons(), (0, ..1000, ..5)));
    store::<Id, ()>(&dir, [(Ticket(1501), ())]).await;
    assert_eq!(first_and_comparisons().0, 1501);
}

#[test]
fn pages_keep_keys_that_are_equal_but_written_differently() {
    let mut tx = Transaction::new::<Catalogue<Decimal>>();
    let table = Catalogue::<Decimal>::ROWS;
    let texts = ["9", "10", "10.0", "10.00", "11"];
    for text in texts {
        tx.insert(table, &(0, text.parse().unwrap()), &Decimal::ONE);
    }

    let next = |last: Option<&(u8, Decimal)>| Some(tx.range(table, ..).after(last).next()?.0);
    let pages = std::iter::successors(next(None), |last| next(Some(last)));
    assert!(pages.map(|(_, key)| key.to_string()).eq(texts));
    assert_eq!(tx.range(table, (0, Decimal::TEN)..=(0, Decimal::TEN)).count(), 3);
}
