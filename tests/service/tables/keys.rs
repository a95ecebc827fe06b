//! The order of keys, and ranges of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::ops::{Bound, RangeBounds as _};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use paxos::tables::{Amount, Key, Table, Timestamp, Transaction};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use testkit::Rng;

use super::map::{Map, rows};

fn holding<K: Key + Send>(keys: &[K]) -> Transaction {
    let mut tx = Transaction::new::<Map<K, ()>>();
    for key in keys {
        tx.insert(rows::<K, ()>(), key, &());
    }
    tx
}

fn assert_sorts<K: Key + Send + Debug>(keys: impl IntoIterator<Item = K>) {
    let mut keys: Vec<_> = keys.into_iter().collect();
    let found: Vec<_> = holding(&keys).range(rows::<K, ()>(), ..).map(|(key, ())| key).collect();
    keys.sort();
    keys.dedup();
    assert_eq!(found, keys);
}

#[test]
fn keys_sort_as_their_derived_order_does() {
    #[derive(Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    struct Id(i16);

    #[derive(Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    enum Owner {
        Nobody,
        User(Id),
        Group { is_open: bool, members: Vec<u8> },
        Alias(Option<char>, ()),
    }

    assert_sorts(
        (0..127).flat_map(|bit| [1_i128 << bit, (1 << bit) - 1]).flat_map(|n| [n, -n, !n]),
    );
    assert_sorts([u128::MAX, 0, 256, 255]);
    let texts = ["", "\0", "\0\0", "a", "a\0", "a\0b", "a\u{1}", "ab", "b", "\u{10ffff}"];
    assert_sorts(texts.iter().flat_map(|a| texts.map(|b| ((*a).to_owned(), b.to_owned()))));
    assert_sorts([2000, 1, 999].map(|millis| UNIX_EPOCH + Duration::from_millis(millis)));
    assert_sorts(["::1", "10.0.0.1", "9.0.0.1"].map(|text| text.parse::<IpAddr>().unwrap()));
    assert_sorts([
        Owner::Alias(Some('a'), ()),
        Owner::Alias(None, ()),
        Owner::Group { is_open: true, members: vec![] },
        Owner::Group { is_open: false, members: vec![1] },
        Owner::Group { is_open: false, members: vec![0, 0] },
        Owner::Group { is_open: false, members: vec![0] },
        Owner::User(Id(3)),
        Owner::User(Id(-300)),
        Owner::Nobody,
    ]);
}

/// Has every kind of value that a key may hold.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
enum Tree {
    Leaf,
    Signed(i128),
    Unsigned(u128),
    Text(String, char),
    Bytes(bytes::Bytes),
    Optional(Option<Box<Tree>>),
    List(Vec<Tree>),
    Struct { flag: bool, unit: (), rest: Box<Tree> },
}

/// Is within two of a power of two, where the length of an encoding may change.
fn number(rng: &mut Rng) -> u128 {
    (1_u128 << rng.below(128)).wrapping_add(rng.below(5).into()).wrapping_sub(2)
}

fn tree(rng: &mut Rng, depth: u64) -> Tree {
    let letter = |rng: &mut Rng| rng.pick(&['\0', '\u{1}', 'a', '\u{ff}', '\u{10ffff}']);
    match rng.below(if depth == 0 { 5 } else { 9 }) {
        0 => Tree::Leaf,
        1 => Tree::Signed(number(rng).cast_signed().wrapping_mul(rng.pick(&[1, -1]))),
        2 => Tree::Unsigned(number(rng)),
        3 => Tree::Text((0..rng.below(4)).map(|_| letter(rng)).collect(), letter(rng)),
        4 => Tree::Bytes((0..rng.below(4)).map(|_| rng.pick(&[0, 1, 0xfe, 0xff])).collect()),
        5 => Tree::Optional(rng.permille(700).then(|| tree(rng, depth - 1).into())),
        6 => Tree::Struct { flag: rng.permille(500), unit: (), rest: tree(rng, depth - 1).into() },
        _ => Tree::List((0..rng.below(4)).map(|_| tree(rng, depth - 1)).collect()),
    }
}

pub(super) fn bound<K>(rng: &mut Rng, key: K) -> Bound<K> {
    match rng.below(5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(key),
        _ => Bound::Excluded(key),
    }
}

fn assert_random_range<K: Key + Send + Clone + Debug>(
    rng: &mut Rng,
    count: u64,
    mut draw: impl FnMut(&mut Rng) -> K,
) {
    let keys: BTreeSet<_> = (0..count).map(|_| draw(rng)).collect();
    let keys = Vec::from_iter(keys);
    let [start, end] = [draw(rng), draw(rng)].map(|key| bound(rng, key));
    let range = (start, end);

    let tx = holding(&keys);
    let found: Vec<_> = tx.range(rows::<K, ()>(), range.clone()).map(|(key, ())| key).collect();
    let expected: Vec<_> = keys.into_iter().filter(|key| range.contains(key)).collect();
    assert_eq!(found, expected, "{range:?}");
}

#[test]
fn random_keys_and_their_ranges_match_their_order() {
    let mut rng = Rng::new(1, 1);
    assert_sorts((0..3000).map(|_| tree(&mut rng, 3)));
    for _ in 0..100 {
        assert_random_range(&mut rng, 20, |rng| tree(rng, 2));
    }
}

fn decimal(rng: &mut Rng) -> Decimal {
    let magnitude = (number(rng) >> rng.pick(&[33, 100, 120])).cast_signed();
    Decimal::from_i128_with_scale(magnitude * rng.pick(&[1, -1]), rng.below(29) as u32)
}

#[test]
#[should_panic(expected = "can miss rows")]
fn prefix_that_is_equal_but_written_differently_fails_the_test() {
    let tx = holding(&[(Decimal::new(150, 2), 1_u8)]);
    tx.prefix(rows::<(Decimal, u8), ()>(), &Decimal::new(15, 1)).next();
}

#[test]
fn amounts_and_timestamps_sort_and_convert_as_their_sources_do() {
    let mut rng = Rng::new(1, 3);
    let mut decimals: Vec<_> = (0..1000).map(|_| decimal(&mut rng)).collect();
    decimals.sort();
    decimals.dedup();
    let amount = |decimal: &Decimal| Amount::new(decimal.mantissa(), decimal.scale()).unwrap();
    let amounts: Vec<_> = decimals.iter().map(amount).collect();

    assert!(amounts.is_sorted_by(|a, b| a < b));
    for (decimal, amount) in decimals.iter().zip(&amounts) {
        assert_eq!(amount.to_string(), decimal.normalize().to_string());
        assert_eq!(decimal.to_string().parse(), Ok(*amount));
    }
    for extreme in [Amount::MIN, Amount::MAX] {
        assert_eq!(extreme.to_string().parse(), Ok(extreme));
    }
    for text in ["", "-", "1.", ".5", "--1", "1.+5", "1e3", &"9".repeat(39)] {
        text.parse::<Amount>().unwrap_err();
    }
    assert_sorts(amounts.into_iter().chain([Amount::MIN, Amount::MAX]));

    let time = |_| {
        let offset = Duration::from_nanos(rng.next_u64() >> rng.below(64));
        if rng.permille(500) { UNIX_EPOCH + offset } else { UNIX_EPOCH - offset }
    };
    let times: BTreeSet<_> = (0..1000).map(time).collect();
    let timestamps: Vec<_> = times.iter().copied().map(Timestamp::new).collect();
    assert!(timestamps.is_sorted_by(|a, b| a < b));
    assert!(timestamps.iter().copied().map(SystemTime::from).eq(times));
    assert_sorts(timestamps.into_iter().chain([Timestamp::MIN, Timestamp::MAX]));
}

#[test]
fn prefix_matches_whole_elements() {
    let keys = [("a", 1), ("a", u64::MAX), ("a\0", 2), ("ab", 3), ("", 4)];
    let tx = holding(&keys.map(|(name, number)| (name.to_owned(), number)));

    let found = tx.prefix(rows::<(String, u64), ()>(), "a").rev().map(|((_, number), ())| number);
    assert_eq!(found.collect::<Vec<_>>(), [u64::MAX, 1]);
}

#[test]
#[should_panic(expected = "a key cannot hold a map")]
fn map_is_refused_as_a_key() {
    holding(&[BTreeMap::from([(1_u8, 1_u8)])]);
}

#[test]
#[should_panic(expected = "lists no table \"other\"")]
fn undeclared_table_is_refused() {
    holding(&[1_u128]).len(Table::<u128, ()>::new("other"));
}
