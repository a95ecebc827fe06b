#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::types::codec::cbor::{decode, encode, encode_one_way};

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct State {
    #[serde(alias = "users")]
    accounts: BTreeMap<String, Account>,
    set: HashSet<Account>,
    events: Vec<Event>,
    tiers: Vec<Tier>,
    unique: BTreeSet<u8>,
    ratio: f32,
    #[serde(skip)]
    _cache: u8,
    #[serde(flatten)]
    flattened: Account,
}

#[derive(Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(default)]
struct Account {
    #[serde(alias = "total")]
    balance: u8,
    history: Vec<u8>,
    limit: Option<u8>,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
enum Event {
    Paid { fee: u8 },
    Opened,
}

#[derive(Deserialize, Serialize)]
enum Tier {
    #[serde(alias = "Free")]
    Basic,
    #[serde(other)]
    Unknown,
}

fn paths(stored: &Value, allowed: &[String]) -> Vec<String> {
    let bytes = encode_one_way(stored).unwrap();
    let copy: State = decode(&bytes, 99).unwrap();
    dropped(&bytes, &copy, allowed, 99).unwrap().into_iter().map(|loss| loss.path).collect()
}

#[test]
fn dropped_data_is_found_under_any_attribute_and_can_be_allowed() {
    let events = json!([{"kind": "Paid", "fee": 1}, {"kind": "Opened", "fee": 1}]);
    for (stored, path, name) in [
        (json!({"fee": 3}), "fee", "fee"),
        (json!({"_cache": 3}), "_cache", "_cache"),
        (json!({"accounts": {"a": {"fee": 0}, "b\n": {"fee": 3}}}), "accounts.b\\n.fee", "fee"),
        (json!({"users": {"a": {"total": 1, "fee": 3}}}), "users.a.fee", "fee"),
        (json!({"set": [{"balance": 1}, {"balance": 2, "fee": 3}]}), "set[1].fee", "fee"),
        (json!({"events": events}), "events[1].fee", "fee"),
        (json!({"tiers": ["Free", "Gold"]}), "tiers[1]", "tiers"),
        (json!({"tiers": [{"Basic": {"since": 9}}]}), "tiers[0].Basic.since", "since"),
        (json!({"unique": [1, 1]}), "unique", "unique"),
        (json!({"ratio": 0.1}), "ratio", "ratio"),
    ] {
        assert_eq!(paths(&stored, &["other".to_owned()]), [path], "{stored}");
        assert_eq!(paths(&stored, &[name.to_owned()]), [""; 0], "{stored}");
    }
}

#[test]
fn compatible_changes_and_empty_fields_drop_nothing() {
    let set: Vec<_> = (0..40).map(|n| json!({"total": n, "history": vec![n; n % 5]})).collect();
    let users: BTreeMap<_, _> = (0..300).map(|n| (n.to_string(), json!({"total": 1}))).collect();
    for stored in [
        json!({}),
        json!({"total": 7, "limit": 1, "ratio": 0.5, "tiers": ["Free"], "unique": [2, 1]}),
        json!({"set": set, "users": users}),
        json!({"a": 0, "b": null, "c": false, "d": "", "e": [], "f": {}, "g": 0.0, "h": "0.00"}),
    ] {
        assert_eq!(paths(&stored, &[]), [""; 0], "{stored}");
    }
}

#[test]
fn report_is_limited() {
    let fields = (0..20).map(|n| (format!("{n}{}", "x".repeat(999)), json!(1)));
    let paths = paths(&Value::Object(fields.collect()), &[]);
    assert_eq!(paths.len(), LOSSES_MAX);
    assert!(paths.concat().len() < 500);
}

#[test]
fn type_that_cannot_hold_a_stored_value_names_the_field() {
    for (stored, expected) in [
        (json!({"accounts": {"a": {"balance": 300}}}), "`accounts.a.balance`"),
        (json!({"unique": "text"}), "`unique`"),
        (json!({"events": [{"kind": "Closed"}]}), "`events[0].kind`"),
    ] {
        let error = decode::<State>(&encode_one_way(&stored).unwrap(), 99).map(drop).unwrap_err();
        assert!(error.0.contains(expected), "{error}");
    }
}

#[derive(Default, Deserialize, Serialize)]
struct Values {
    amounts: HashMap<Decimal, HashSet<(u8, Decimal)>>,
    text: Normalized,
    #[serde(skip_deserializing)]
    note: String,
    #[serde(skip_deserializing)]
    total: Decimal,
}

/// Loses one leading space whenever it is decoded.
#[derive(Default, Deserialize, Serialize)]
#[serde(from = "String")]
struct Normalized(String);

impl From<String> for Normalized {
    fn from(text: String) -> Self {
        Self(text.strip_prefix(' ').unwrap_or(&text).to_owned())
    }
}

#[test]
fn normalized_values_pass_the_round_trip_and_hide_no_loss() {
    let zero = -Decimal::ZERO;
    assert_eq!(encode(&zero).unwrap(), b"\x62-0");
    let values = || Values {
        amounts: [(zero, (0..30).map(|n| (n, -Decimal::new(0, 2))).collect())].into(),
        text: Normalized(" a".to_owned()),
        ..Values::default()
    };
    encode(&values()).unwrap();

    for (values, expected) in [
        (Values { note: "a".to_owned(), ..values() }, "`note`"),
        (Values { total: Decimal::ONE, ..values() }, "`total`"),
        (Values { text: Normalized("  a".to_owned()), ..values() }, "`text`"),
    ] {
        let error = encode(&values).unwrap_err();
        assert!(error.0.contains(expected), "{error}");
    }
}
