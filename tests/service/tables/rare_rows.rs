//! A release is refused if it cannot read even one row, and rows are checked only after a change.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::SystemTime;

use paxos::tables::{Amount, Value};
use paxos::{Slot, StateMachine as _};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tempfile::{TempDir, tempdir};

use super::cluster::assert_mentions;
use super::map::{open, store};

const ROW_COUNT: u64 = 100;

thread_local! {
    static DEFAULTS_MADE: Cell<u64> = const { Cell::new(0) };
}

/// Is made once for each decoded order.
struct Counted;

impl Default for Counted {
    fn default() -> Self {
        DEFAULTS_MADE.set(DEFAULTS_MADE.get() + 1);
        Self
    }
}

/// Declares an order whose status and whose lines have the given contents.
macro_rules! order {
    ($name:ident, status { $($variants:tt)* }, line { $($fields:tt)* }) => {
        mod $name {
            use super::*;

            #[derive(Deserialize, Serialize)]
            pub(super) struct Order {
                status: Status,
                #[serde(skip)]
                _counted: Counted,
            }

            #[derive(Deserialize, Serialize)]
            enum Status {
                Open(BTreeMap<String, Vec<(u8, Line)>>),
                Paid { amount: Amount, at: SystemTime, parts: Vec<Order> },
                $($variants)*
            }

            #[derive(Deserialize, Serialize)]
            struct Line { $($fields)* }
        }
    };
}

order!(first, status { Lost }, line { #[serde(default)] count: u32, note: Option<String> });
order!(same, status { Lost }, line { #[serde(default)] count: u32, note: Option<String> });
order!(renamed, status { Lost }, line { #[serde(default)] count: u32, remark: Option<String> });
order!(narrower, status { Lost }, line { #[serde(default)] count: u8, note: Option<String> });
order!(required, status { Lost }, line { count: u32, note: Option<String> });
order!(fewer, status {}, line { #[serde(default)] count: u32, note: Option<String> });
order!(validated, status { Lost }, line { #[serde(default)] count: u32, note: Option<Short> });

#[derive(Deserialize, Serialize)]
#[serde(try_from = "String")]
struct Short(String);

impl TryFrom<String> for Short {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.len() < 5 { Ok(Self(text)) } else { Err("the text is too long") }
    }
}

fn with_line(line: &serde_json::Value) -> first::Order {
    serde_json::from_value(json!({"status": {"Open": {"a": [[1, line]]}}})).unwrap()
}

/// Stores many plain orders, and `rare` in their middle.
async fn orders_with(rare: first::Order) -> TempDir {
    let dir = tempdir().unwrap();
    let plain = (0..ROW_COUNT).map(|key| (key, with_line(&json!({"count": 1}))));
    store(&dir, plain.chain([(ROW_COUNT / 2, rare)])).await;
    dir
}

#[track_caller]
fn assert_refused<V: Value + Send>(dir: &TempDir, expected: &str) {
    // A refused start records nothing, so the next is refused too.
    for _ in 0..2 {
        assert_mentions(&open::<u64, V>(dir).unwrap_err(), expected);
    }
    open::<u64, first::Order>(dir).unwrap();
}

#[tokio::test]
async fn one_row_in_a_hundred_refuses_a_release() {
    let dir = orders_with(with_line(&json!({"count": 300, "note": "a long note"}))).await;
    assert_refused::<renamed::Order>(&dir, "note");
    assert_refused::<narrower::Order>(&dir, "300");
    assert_refused::<validated::Order>(&dir, "too long");

    let dir = orders_with(serde_json::from_value(json!({"status": "Lost"})).unwrap()).await;
    assert_refused::<fewer::Order>(&dir, "Lost");
}

#[tokio::test]
async fn removed_default_is_refused_for_one_row_that_needs_it() {
    order!(earliest, status { Lost }, line { note: Option<String> });

    let dir = tempdir().unwrap();
    let old: earliest::Order =
        serde_json::from_value(json!({"status": {"Open": {"a": [[1, {}]]}}})).unwrap();
    store(&dir, [(ROW_COUNT / 2, old)]).await;
    let others = (0..ROW_COUNT).filter(|key| *key != ROW_COUNT / 2);
    store(&dir, others.map(|key| (key, with_line(&json!({"count": 1}))))).await;

    assert_refused::<required::Order>(&dir, "missing field `count`");
}

#[tokio::test]
async fn one_key_that_no_longer_fits_refuses_a_release() {
    let dir = tempdir().unwrap();
    let keys = (0..ROW_COUNT).map(|key| (key, if key == ROW_COUNT / 2 { 300 } else { 0 }));
    store::<(u64, u64), ()>(&dir, keys.map(|key| (key, ()))).await;

    assert_mentions(&open::<(u64, u8), ()>(&dir).unwrap_err(), "cannot read a key");
}

#[tokio::test]
async fn copy_with_one_unreadable_row_is_refused() {
    let dir = orders_with(with_line(&json!({"note": "n"}))).await;
    let source = open::<u64, first::Order>(&dir).unwrap();

    let other = tempdir().unwrap();
    let mut target = open::<u64, renamed::Order>(&other).unwrap();
    let image = source.snapshot().await.unwrap();
    assert_mentions(&target.restore(Slot::FIRST, image).await.unwrap_err(), "note");
}

/// Returns about how many rows a start with the type `V` decodes.
fn rows_read<V: Value + Send>(dir: &TempDir) -> u64 {
    let decoded = |dir: &TempDir| {
        DEFAULTS_MADE.set(0);
        open::<u64, V>(dir).unwrap();
        DEFAULTS_MADE.get()
    };

    // The check decodes each row twice.
    (decoded(dir) - decoded(&tempdir().unwrap())) / 2
}

#[tokio::test]
async fn rows_are_read_once_after_a_change_of_their_type_and_not_after_a_move() {
    let dir = orders_with(with_line(&json!({}))).await;
    assert!(rows_read::<first::Order>(&dir) < ROW_COUNT / 3);
    assert!(rows_read::<same::Order>(&dir) < ROW_COUNT / 3);

    // The second has code of its own, so only the executable identifies it.
    for read in [rows_read::<narrower::Order>, rows_read::<validated::Order>] {
        assert!(read(&dir) >= ROW_COUNT);
        assert!(read(&dir) < ROW_COUNT / 3);
    }
}
