#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::*;
use crate::app::image::tests::State;

#[derive(Deserialize, Serialize)]
struct Old<T> {
    total: T,
}

#[derive(Deserialize, Serialize)]
struct Added<T> {
    total: T,
    #[serde(default)]
    count: u32,
}

#[derive(Deserialize, Serialize)]
enum Status {
    Open,
    Closed,
}

/// Returns the field that has changed, or an empty text.
fn change<B, A>(before: B, after: A) -> String
where
    State<B>: App,
    State<A>: App,
{
    changed_field(&of(&State(before)).unwrap(), &State(after), &[]).unwrap().unwrap_or_default()
}

#[test]
fn changed_value_variant_length_or_order_is_named() {
    let entries = |count| (0..count).map(|key| (key, Old { total: 1 })).collect::<BTreeMap<_, _>>();
    assert_eq!(change(Old { total: 1 }, Old { total: 2 }), "total");
    assert_eq!(change(Old { total: Status::Open }, Old { total: Status::Closed }), "total");
    assert_eq!(change(Old { total: Some(1) }, Old { total: None::<i32> }), "total");
    assert_eq!(change(Old { total: vec![1, 2] }, Old { total: vec![2, 1] }), "total");
    assert_eq!(change(entries(0), entries(1)), "self");
}

#[test]
fn added_field_may_be_filled_and_hides_no_other_change() {
    #[derive(Deserialize, Serialize)]
    struct Flat {
        #[serde(flatten)]
        added: Added<i32>,
    }

    let added = |total| Added { total, count: 5 };
    assert_eq!(change(Old { total: 1 }, added(1)), "");
    assert_eq!(change(Old { total: 1 }, added(2)), "total");
    assert_eq!(change(Old { total: 1 }, Flat { added: added(1) }), "");
    assert_eq!(change(Old { total: 1 }, Flat { added: added(2) }), "total");
    assert_eq!(change(vec![Old { total: 1 }, Old { total: 2 }], vec![added(1), added(2)]), "");
    assert_eq!(change(added(1), Old { total: 1 }), "");
    assert_eq!(change(added(1), Old { total: 2 }), "total");
}

#[test]
fn other_form_of_the_same_data_is_no_change() {
    assert_eq!(change(Old { total: 7_u8 }, Old { total: Some(7_u64) }), "");
    assert_eq!(change(0.5_f32, 0.5_f64), "");
    assert_eq!(change(-Decimal::ZERO, Decimal::ZERO), "");
    assert_eq!(change(BTreeSet::from([1, 2]), vec![2, 1]), "");
    assert_eq!(change(vec![2, 1], HashSet::from([1, 2])), "");
}

#[test]
fn renamed_field_is_compared_in_a_rollout_and_a_rollback() {
    #[derive(Deserialize, Serialize)]
    struct Aliased {
        #[serde(alias = "total")]
        sum: u32,
    }
    #[derive(Deserialize, Serialize)]
    struct Forgotten {
        #[serde(default)]
        sum: u32,
    }

    assert_eq!([1, 2].map(|sum| change(Old { total: 1 }, Aliased { sum })), ["", "sum"]);
    assert_eq!([1, 2].map(|sum| change(Aliased { sum }, Old { total: 1 })), ["", "sum"]);
    assert_eq!([1, 2].map(|sum| change(Old { total: 1 }, Forgotten { sum })), ["", "total"]);
    assert_eq!(change(Old { total: "a".to_owned() }, Forgotten { sum: 0 }), "total");
}

#[test]
fn conversion_applies_to_the_record() {
    #[derive(Deserialize, Serialize)]
    #[serde(from = "Stored")]
    struct New {
        cents: u32,
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        New { cents: u32 },
        Old(Old<u32>),
    }

    impl From<Stored> for New {
        fn from(stored: Stored) -> Self {
            match stored {
                Stored::New { cents } => Self { cents },
                Stored::Old(old) => Self { cents: old.total * 100 },
            }
        }
    }
    assert_eq!([700, 7].map(|cents| change(Old { total: 7 }, New { cents })), ["", "cents"]);
}

/// The previous release reads these bytes after a rollback, and wrote them before the upgrade.
#[test]
fn record_from_two_threads_is_that_of_earlier_releases() {
    let state = || State(Old { total: vec!["x".repeat(300), "y".to_owned()] });
    let capture = Replicated::new(state()).state_access().replayable.capture().unwrap();
    let record = [&capture.digests[..], &capture.state].concat();
    assert_eq!(record, of(&state()).unwrap());
    assert_eq!(crc32c::crc32c(&record), 0xca4b_051f);
}

#[tokio::test]
async fn panic_in_either_pass_fails_the_record() {
    #[derive(Deserialize)]
    struct Panics(bool);

    impl Serialize for Panics {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            assert!(core::any::type_name::<S>().contains("::fields::") != self.0, "on purpose");
            serializer.serialize_unit()
        }
    }

    for in_hash in [false, true] {
        let state = Replicated::new(State(Panics(in_hash))).state_access().replayable;
        let capture = crate::runtime::worker::thread::on_thread(move || state.capture()).await;
        assert!(capture.unwrap_err().to_string().ends_with("panicked: on purpose"));
    }
}
