//! The order of keys, and ranges of them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use paxos::tables::{Key, Table, Transaction};
use serde::{Deserialize, Serialize};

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
