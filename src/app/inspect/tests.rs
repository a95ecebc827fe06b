//! Equal states never differ, in one release or in two, and unequal ones name the field.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};

use bytes::Bytes;
use paxos_core::sim::Rng;
use rust_decimal::Decimal;
use serde::{Deserialize, Serializer};

use super::*;

/// A set of another crate, which is saved through a temporary `Vec`.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(from = "Items", into = "Items")]
struct Bag(HashSet<u64>);

#[derive(Deserialize, Serialize)]
struct Items {
    items: Vec<u64>,
}

impl From<Bag> for Items {
    fn from(bag: Bag) -> Self {
        Self { items: bag.0.into_iter().collect() }
    }
}

impl From<Items> for Bag {
    fn from(items: Items) -> Self {
        Self(items.items.into_iter().collect())
    }
}

/// A set that is saved as text, in any order.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
struct Letters(HashSet<char>);

impl From<Letters> for String {
    fn from(letters: Letters) -> Self {
        letters.0.into_iter().collect()
    }
}

impl From<String> for Letters {
    fn from(text: String) -> Self {
        Self(text.chars().collect())
    }
}

fn as_lists<S: Serializer>(sets: &[HashSet<u64>], serializer: S) -> Result<S::Ok, S::Error> {
    sets.iter().map(Vec::from_iter).collect::<Vec<_>>().serialize(serializer)
}

#[derive(Default, Deserialize, Serialize)]
struct Unordered {
    map: HashMap<(u64, bool), HashSet<u64>>,
    heap: BinaryHeap<(u64, String)>,
    bag: Bag,
    #[serde(serialize_with = "as_lists")]
    sets: Vec<HashSet<u64>>,
}

impl Unordered {
    fn insert(&mut self, key: u64, value: u64) {
        self.map.entry((key, true)).or_default().insert(value);
        self.heap.push((value, key.to_string()));
        self.bag.0.insert(value);
        self.sets.resize_with(1, HashSet::new);
        self.sets[0].insert(value);
    }
}

/// Defines a release from the parts that differ.
macro_rules! release {
    ($name:ident, $integer:ty, $blob:ty, $set:ty, $variant:literal, $skip:literal, $own:ident) => {
        mod $name {
            use super::*;

            #[derive(Default, Deserialize, Serialize)]
            #[serde(default)]
            pub(super) struct Account {
                pub(super) balance: $integer,
                #[serde(skip_serializing_if = $skip)]
                note: Option<u64>,
                $own: u8,
            }

            #[derive(Deserialize, Serialize)]
            enum Event {
                #[serde(rename(serialize = $variant), alias = "Old", alias = "New")]
                Renamed,
                Opened(Account),
            }

            #[derive(Deserialize, Serialize)]
            #[serde(tag = "type")]
            enum Tagged {
                #[serde(rename(serialize = $variant), alias = "Old", alias = "New")]
                Renamed { value: u64 },
            }

            #[derive(Default, Deserialize, Serialize)]
            struct Flat {
                #[serde(flatten)]
                account: Account,
            }

            #[derive(Default, Deserialize, Serialize)]
            #[serde(default)]
            pub(super) struct State {
                pub(super) accounts: HashMap<u64, Account>,
                unordered: Unordered,
                letters: Letters,
                floats: Vec<f64>,
                decimals: HashMap<u64, Decimal>,
                events: Vec<Event>,
                tagged: Vec<Tagged>,
                flat: Flat,
                blob: $blob,
                set: $set,
                $own: bool,
                #[serde(skip)]
                cache: Vec<u64>,
                #[serde(skip_deserializing)]
                hits: usize,
            }

            impl State {
                pub(super) fn apply(&mut self, [kind, key, value]: [u64; 3]) {
                    let floats = [f64::NAN, -f64::NAN, -0.0, 0.1, f64::INFINITY, 1e-310];
                    let decimals = [-Decimal::ZERO, Decimal::new(100, 2), Decimal::MIN];
                    match kind {
                        0 => self.accounts.entry(key).or_default().balance += 1,
                        1 => self.accounts.entry(key).or_default().note = Some(value),
                        2 | 3 => self.unordered.insert(key, value),
                        4 => drop(self.unordered.heap.pop()),
                        5 => self.letters.0.extend([char::from(b'a' + key as u8)]),
                        6 => self.floats.push(floats[value as usize % floats.len()]),
                        7 => self.decimals.extend([(key, decimals[value as usize % 3])]),
                        8 => self.events.push(Event::Renamed),
                        9 => self.events.push(Event::Opened(Account::default())),
                        10 => self.tagged.push(Tagged::Renamed { value }),
                        11 => self.blob = value.to_le_bytes().into_iter().collect(),
                        _ => self.set.extend([value]),
                    }
                    self.cache.push(value);
                    self.hits = self.cache.len();
                }
            }
        }
    };
}

fn never<T>(_: &T) -> bool {
    false
}

release!(old, u32, Vec<u8>, HashSet<u64>, "Old", "never", removed);
release!(new, i64, Bytes, BTreeSet<u64>, "New", "Option::is_none", added);

enum Replica {
    Old(old::State),
    New(new::State),
}

macro_rules! with_state {
    ($replica:expr, $state:ident => $body:expr) => {
        match $replica {
            Replica::Old($state) => $body,
            Replica::New($state) => $body,
        }
    };
}

type Hashed = (Fingerprint, Vec<String>);

fn hash(state: &(impl Serialize + DeserializeOwned + 'static), depth: Depth) -> Hashed {
    fingerprint(state, None, depth, StringHash::Chained).unwrap()
}

fn difference(own: &Hashed, other: &Hashed) -> Option<String> {
    own.0.differing_field(&other.0).map(|index| own.1[index].clone())
}

/// **H10** A replica loses a verdict only for a digest that does not change when its state is saved
/// and restored.
#[test]
#[ignore = "slow"]
fn h10_restarts_upgrades_and_rollbacks_raise_no_false_alarm() {
    let seeds = std::env::var("FUZZ_CASES").map_or(24, |cases| cases.parse().unwrap());
    let mut quick_differences = 0;
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let mut replicas = [(); 3].map(|()| Replica::Old(old::State::default()));
        for _ in 0..rng.between(0, 120) {
            let command = [12, 5, 1000].map(|max| rng.between(0, max));
            for replica in &mut replicas {
                with_state!(replica, state => state.apply(command));
                if rng.chance(30) {
                    let bytes = with_state!(replica, state => encode(state)).unwrap();
                    *replica = if rng.chance(500) {
                        Replica::Old(cbor::decode(&bytes, NESTING_MAX).unwrap())
                    } else {
                        Replica::New(cbor::decode(&bytes, NESTING_MAX).unwrap())
                    };
                }
            }
        }

        let hash_all = |depth| replicas.each_ref().map(|it| with_state!(it, it => hash(it, depth)));
        let quick = hash_all(Depth::Quick);
        let thorough = hash_all(Depth::Thorough);
        for (own, other) in [(0, 1), (1, 2), (2, 0)] {
            assert_eq!(difference(&thorough[own], &thorough[other]), None, "seed {seed}");
            quick_differences += usize::from(quick[own].0.differs_from(&quick[other].0));
        }

        // The same comparison finds a real difference.
        let changed = with_state!(&mut replicas[0], state => {
            let Some(key) = state.accounts.keys().min().copied() else { continue };
            state.apply([0, key, 0]);
            hash(state, Depth::Thorough)
        });
        let field = difference(&changed, &thorough[1]);
        assert_eq!(field.as_deref(), Some("accounts.balance"), "seed {seed}");
    }
    assert!(quick_differences > 0, "no seed had a value that serde normalizes");
}

#[test]
fn order_counts_only_in_a_stored_list() {
    let filled = |values: &mut dyn Iterator<Item = u64>| {
        let mut state = Unordered::default();
        values.for_each(|value| state.insert(value % 3, value));
        hash(&state, Depth::Quick)
    };
    assert_eq!(difference(&filled(&mut (0..50)), &filled(&mut (0..50).rev())), None);

    let listed = |items| hash(&BTreeMap::from([(1, Items { items })]), Depth::Thorough);
    assert_eq!(difference(&listed(vec![1, 2]), &listed(vec![2, 1])).as_deref(), Some("items"));
}

#[test]
fn releases_with_other_fields_cannot_replace_each_other() {
    let (old, _) = hash(&old::State::default(), Depth::Quick);
    let (new, _) = hash(&new::State::default(), Depth::Quick);
    assert!(!old.has_fields_of(&new));
    assert!(old.has_fields_of(&Fingerprint { program: Some(1), ..old.clone() }));
}

#[test]
fn differences_beyond_the_limits_on_paths_are_found() {
    #[derive(Deserialize, Serialize)]
    enum Tree {
        Leaf { value: u8 },
        Fork { left: Box<Tree>, right: Box<Tree> },
    }

    fn tree(height: u8, leaf: u8) -> Tree {
        match height.checked_sub(1) {
            None => Tree::Leaf { value: leaf },
            Some(height) => {
                Tree::Fork { left: tree(height, 0).into(), right: tree(height, leaf).into() }
            }
        }
    }

    let [first, same, other] = [1, 1, 2].map(|leaf| {
        let trees = [1, 2, 3, 4, 5, 8].map(|height| tree(height, leaf * (height / 8)));
        hash(&trees, Depth::Quick).0
    });
    assert_eq!(first.fields.len(), FIELDS_MAX);
    assert!(!first.differs_from(&same) && first.differs_from(&other));
}

#[test]
fn digests_that_releases_compare_are_pinned() {
    let mut state = old::State::default();
    (0..=12).for_each(|kind| state.apply([kind, 1, 3]));
    let (fingerprint, _) = hash(&state, Depth::Quick);
    let words = fingerprint.fields.iter().flat_map(|it| [it.path, it.form, it.portable.unwrap()]);
    assert_eq!(words.chain(fingerprint.schema).fold(0, u64::wrapping_add), 0xda05_7474_1360_1e48);
}

#[derive(Clone, Default, Deserialize, Serialize)]
struct Strings {
    texts: HashMap<String, String>,
    bytes: Bytes,
    number: u64,
}

fn hash_with_xxh3(state: &Strings, depth: Depth) -> Hashed {
    fingerprint(state, None, depth, StringHash::Xxh3).unwrap()
}

#[test]
fn xxh3_changes_only_the_quick_digests_of_strings_and_finds_any_changed_byte() {
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let len = rng.between(1, 2 << (seed % 12));
        let text: Vec<_> = (0..len).map(|_| rng.between(0, 127) as u8).collect();
        let mut changed = text.clone();
        changed[rng.between(0, len - 1) as usize] ^= 1;
        let state_of = |key: &[u8], value: &[u8], bytes: &[u8]| {
            let [key, value] = [key, value].map(|text| String::from_utf8(text.to_vec()).unwrap());
            let texts = [(key, value), (String::new(), "other".to_owned())].into();
            Strings { texts, bytes: Bytes::copy_from_slice(bytes), number: seed }
        };

        let state = state_of(&text, &text, &text);
        let quick = hash_with_xxh3(&state, Depth::Quick);
        for (other, field) in [
            (state_of(&text, &text, &text), None),
            (state_of(&changed, &text, &text), Some("texts")),
            (state_of(&text, &changed, &text), Some("texts")),
            (state_of(&text, &text, &changed), Some("bytes")),
        ] {
            let other = hash_with_xxh3(&other, Depth::Quick);
            assert_eq!(difference(&quick, &other).as_deref(), field, "seed {seed}");
        }

        let chained = hash(&state, Depth::Quick);
        for ((own, other), path) in quick.0.fields.iter().zip(&chained.0.fields).zip(&quick.1) {
            assert_eq!(own == other, path == "number", "seed {seed}: `{path}`");
        }
        if seed < 12 {
            assert_eq!(hash_with_xxh3(&state, Depth::Thorough), hash(&state, Depth::Thorough));
        }
    }
}

#[test]
fn digests_with_xxh3_are_pinned() {
    let texts = [0, 3, 8, 16, 128, 240, 5000].map(|len| (len.to_string(), "x".repeat(len))).into();
    let state = Strings { texts, bytes: vec![7; 2000].into(), number: 1 };
    let (fingerprint, _) = hash_with_xxh3(&state, Depth::Quick);
    let digests = fingerprint.fields.iter().map(|field| field.portable.unwrap());
    assert_eq!(digests.fold(0, u64::wrapping_add), 0xdfed_6054_51ad_0f8d);
}
