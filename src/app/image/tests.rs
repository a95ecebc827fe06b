//! One test for each row of "Changing the state" in docs/releases.md.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;
use crate::app::Context;

#[derive(Deserialize, Serialize)]
pub(crate) struct State<T>(pub(crate) T);

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> App for State<T> {
    type Command = ();
    type Reply = ();

    const REMOVED_FIELDS: &'static [&'static str] = &["removed"];

    fn apply(&mut self, _: &Context, (): ()) {}
}

/// Declares the state of one release.
macro_rules! release {
    ($($item:item)*) => {$(
        #[derive(Debug, Deserialize, PartialEq, Serialize)]
        $item
    )*};
}

release! {
    struct Old<T = u32> { total: T }
    struct Added { #[serde(default)] fees: u32, total: u32 }
}

fn image_of<T>(state: T) -> Bytes
where
    State<T>: App,
{
    finish::<State<T>>(encode(&State(state), LogClock::default()).unwrap()).unwrap()
}

fn restore<T>(image: &[u8]) -> Result<T, String>
where
    State<T>: App,
{
    decode(image, &[]).map(|(State(state), _)| state).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused<T>(image: &[u8], words: &str)
where
    State<T>: App,
{
    let error = restore::<T>(image).map(drop).unwrap_err();
    assert!(error.contains(words), "{error}");
}

fn old() -> Bytes {
    image_of(Old { total: 7_u32 })
}

#[test]
fn added_field_blocks_a_rollback_once_it_holds_data() {
    assert_eq!(restore(&old()), Ok(Added { fees: 0, total: 7 }));
    assert_eq!(restore(&image_of(Added { fees: 0, total: 7 })), Ok(Old { total: 7_u32 }));

    let filled = image_of(Added { fees: 3, total: 7 });
    assert_refused::<Old>(&filled, "data in `fees`");
    assert_eq!(decode::<State<Old>>(&filled, &["fees".to_owned()]).unwrap().0.0.total, 7);
}

#[test]
fn added_field_without_a_default_is_refused() {
    release!(
        struct New {
            total: u32,
            fees: u32,
        }
    );
    assert_refused::<New>(&old(), "missing field `fees`");
}

#[test]
fn removed_field_must_be_declared() {
    release! {
        struct Required { total: u32, removed: u32 }
        struct Optional { total: u32, removed: Option<u32> }
        struct Skipped { #[serde(skip)] total: u32 }
    }

    assert_eq!(restore(&image_of(Required { total: 7, removed: 1 })), Ok(Old { total: 7_u32 }));
    assert_refused::<Required>(&old(), "missing field `removed`");
    assert_eq!(restore(&old()), Ok(Optional { total: 7, removed: None }));
    assert_refused::<Skipped>(&old(), "[\"total\"] in `App::REMOVED_FIELDS`");
}

#[test]
fn renamed_field_needs_its_old_name() {
    release! {
        struct Kept { #[serde(rename = "total")] sum: u32 }
        struct Aliased { #[serde(alias = "total")] sum: u32 }
        struct Forgotten { #[serde(default)] sum: u32 }
    }

    assert_eq!(image_of(restore::<Kept>(&old()).unwrap()), old());
    assert_eq!(restore(&old()), Ok(Aliased { sum: 7 }));
    assert_refused::<Old<Option<u32>>>(&image_of(Aliased { sum: 7 }), "data in `sum`");
    assert_refused::<Forgotten>(&old(), "data in `total`");
}

#[test]
fn added_or_removed_variant_is_refused_while_the_state_holds_it() {
    release! {
        enum Few { Basic }
        enum Lenient { Basic, #[serde(other)] Unknown }
        enum Many { Gold, Basic }
    }

    assert_eq!(restore(&image_of([Few::Basic])), Ok([Many::Basic]));
    assert_eq!(restore(&image_of([Many::Basic])), Ok([Few::Basic]));
    assert_refused::<[Few; 1]>(&image_of([Many::Gold]), "unknown variant `Gold`");
    assert_refused::<[Lenient; 1]>(&image_of([Many::Gold]), "data in `[0]`");
}

#[test]
fn changed_type_must_hold_the_stored_values() {
    assert_eq!(restore(&old()), Ok(Old { total: Some(7_u64) }));
    assert_eq!(image_of(Old { total: Some(7_u64) }), old());
    assert_refused::<Old>(&image_of(Old { total: Some(u64::MAX) }), "in `total`");
    assert_refused::<Old>(&image_of(Old { total: None::<u64> }), "in `total`");
    assert_eq!(restore(&image_of(Old { total: 0.5_f64 })), Ok(Old { total: 0.5_f32 }));
    assert_refused::<Old<f32>>(&image_of(Old { total: 0.1_f64 }), "data in `total`");
}

#[test]
fn changed_collection_must_keep_its_elements() {
    let sorted: BTreeMap<u8, u8> = (0..50).zip(1..).collect();
    let hashed: HashMap<u8, u8> = restore(&image_of(sorted.clone())).unwrap();
    assert_eq!(restore(&image_of(hashed)), Ok(sorted));
    assert_eq!(restore(&image_of(vec![2_u8, 1])), Ok(BTreeSet::from([1_u8, 2])));
    assert_refused::<BTreeSet<u8>>(&image_of(vec![1_u8, 1]), "data in `self`");
}

#[test]
fn restructured_state_is_read_through_a_conversion() {
    release! {
        #[serde(from = "Stored")]
        struct New { totals: Vec<u32> }
        #[serde(untagged)]
        enum Stored { New { totals: Vec<u32> }, Old(Old) }
    }

    impl From<Stored> for New {
        fn from(stored: Stored) -> Self {
            match stored {
                Stored::New { totals } => Self { totals },
                Stored::Old(old) => Self { totals: vec![old.total] },
            }
        }
    }
    assert_eq!(restore(&old()), Ok(New { totals: vec![7] }));
    assert_refused::<Old>(&image_of(New { totals: vec![7] }), "missing field `total`");
}

#[test]
fn protected_image_is_plain_cbor_and_an_earlier_one_may_drop_fields() {
    release!(
        struct Flat {
            #[serde(flatten)]
            old: Old,
        }
    );
    assert_eq!(old(), &b"PAXOSAPP\x01\0\0\0\0\0\0\0\0\0\xbb\0\0\0\0\0\0\0\x01\x65total\x07"[..]);
    assert_eq!(image_of(Flat { old: Old { total: 7 } }), old());
    assert_eq!(ciborium::from_reader(&old()[HEADER_LEN..]).ok(), Some(Old { total: 7_u32 }));

    let earlier = b"PAXOSAPP\x01\0\0\0\0\0\0\0\0\0\xa2\x65total\x07\x64fees\x03";
    assert_eq!(restore(earlier), Ok(Old { total: 7_u32 }));
}

#[test]
fn value_that_cannot_be_serialized_is_named() {
    let times = [SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH - Duration::from_secs(1)];
    let error = encode(&State(Old { total: times }), LogClock::default()).unwrap_err();
    assert!(error.to_string().contains("in `total[1]`"), "{error}");
}
