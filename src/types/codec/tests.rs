//! The default codec against serde's attributes, deep values and malformed bytes.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

use super::*;

fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let bytes = Bytes::copy_from_slice(bytes);
    Postcard.decode(Encoded::new(&bytes).with_nesting_max(DEFAULT_NESTING_MAX))
}

fn recall<T: Serialize + DeserializeOwned>(value: &T) -> Option<T> {
    let mut kept = None;
    let limits = Limits::response(DEFAULT_NESTING_MAX);
    checked::encode_kept(value, limits, |bytes| kept = Some(bytes.to_vec())).ok()?;
    checked::decode_kept(&kept?)
}

/// Asserts that `value` survives as a command and as a kept reply, in postcard's own bytes.
#[track_caller]
fn accepted<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: &T) {
    let bytes = Postcard.encode(value).unwrap();
    assert_eq!(bytes, postcard::to_vec(value).unwrap());
    assert_eq!(&decode::<T>(&bytes).unwrap(), value);
    assert_eq!(Postcard.decode(Encoded::new(&bytes)).as_ref(), Ok(value));
    assert_eq!(recall(value).as_ref(), Some(value));
}

/// Asserts that `value` is refused as a command, naming `cause`, and is not recalled as a reply.
#[track_caller]
fn refused<T: Serialize + DeserializeOwned>(value: &T, cause: &str) {
    let error = Postcard.encode(value).unwrap_err();
    assert!(error.0.contains(cause), "{error}");
    let mut out = vec![7];
    assert_eq!((Postcard.encode_to(value, &mut out), out), (Err(error), vec![7]));
    assert!(recall(value).is_none());
}

/// Declares types that derive everything that these tests need.
macro_rules! types {
    ($($item:item)*) => {$(#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)] $item)*};
}

#[test]
fn every_kind_of_value_round_trips_and_malformed_bytes_fail_as_in_postcard() {
    types! {
        struct Unit;
        struct Newtype(u16);
        struct Pair(i8, char);
        enum Variants { Unit, Newtype(String), Tuple(u8, bool), Struct { bytes: Bytes } }
        struct All {
            numbers: (i16, i32, i64, i128, u32, u64, u128),
            structs: (Unit, Newtype, Pair, ()),
            variants: Vec<Variants>,
            map: BTreeMap<u8, Option<[u8; 2]>>,
            others: (IpAddr, Duration, Result<u8, u8>),
        }
    }

    let all = All {
        numbers: (-2, i32::MIN, 1 << 40, i128::MIN, 300, u64::MAX, u128::MAX),
        structs: (Unit, Newtype(9), Pair(-1, '\u{e9}'), ()),
        variants: vec![
            Variants::Unit,
            Variants::Newtype("text".to_owned()),
            Variants::Tuple(200, true),
            Variants::Struct { bytes: Bytes::from_static(b"raw") },
        ],
        map: [(1, None), (2, Some([3, 4]))].into(),
        others: (IpAddr::from([127, 0, 0, 1]), Duration::from_millis(1500), Err(1)),
    };
    accepted(&all);
    accepted(&(1.5_f32, -2.5_f64, vec![7_u8; 1000]));

    let bytes = postcard::to_vec(&all).unwrap();
    for position in 0..bytes.len() {
        assert!(decode::<All>(&bytes[..position]).is_err());
        for byte in [0, 1, 2, 5, 0x7f, 0x80, 0xff] {
            let mut other = bytes.clone();
            other[position] = byte;
            assert_eq!(decode::<All>(&other).ok(), checked::decode(&other, None).ok());
        }
    }

    let longer = [&bytes[..], &[0]].concat();
    assert!(decode::<All>(&longer).unwrap_err().0.contains("1 bytes follow"));
    assert!(checked::decode::<All>(&longer, None).unwrap_err().0.contains("1 bytes follow"));
}

#[test]
fn an_omitted_field_is_refused_and_a_present_one_is_accepted() {
    types! {
        struct Put {
            #[serde(skip_serializing_if = "Option::is_none")]
            expect: Option<u64>,
            flags: u32,
            value: Vec<u8>,
        }
        struct Tuple(#[serde(skip_serializing_if = "Option::is_none")] Option<u64>, u32, Vec<u8>);
        enum Op {
            Named {
                #[serde(skip_serializing_if = "Option::is_none")]
                expect: Option<u64>,
                rest: (u32, Vec<u8>),
            },
            Tuple(#[serde(skip_serializing_if = "Option::is_none")] Option<u64>, u32, Vec<u8>),
        }
    }

    // Without `expect`, these bytes decode as `(Some(4), 9, "hi")`.
    let value = || vec![9, 2, b'h', b'i'];
    let put = |expect| Put { expect, flags: 1, value: value() };
    refused(&put(None), "field `expect` of `Put`");
    refused(&vec![BTreeMap::from([(1, Some(put(None)))])], "field `expect` of `Put`");
    refused(&Op::Named { expect: None, rest: (1, value()) }, "field `expect` of `Named`");
    refused(&Tuple(None, 1, value()), "skip_serializing_if");
    refused(&Op::Tuple(None, 1, value()), "skip_serializing_if");
    accepted(&put(Some(4)));
    accepted(&Tuple(Some(4), 1, value()));
    accepted(&Op::Named { expect: Some(4), rest: (1, value()) });
    accepted(&Op::Tuple(Some(4), 1, value()));
}

#[test]
fn a_field_or_variant_skipped_in_one_direction_is_refused() {
    types! {
        struct NotWritten { #[serde(skip_serializing)] first: u8, rest: Vec<u8> }
        struct NotRead { #[serde(skip_deserializing)] first: u8, rest: Vec<u8> }
        struct Swapped { #[serde(skip_serializing)] one: u8, #[serde(skip_deserializing)] two: u8 }
        struct Neither { #[serde(skip)] cache: u8, kept: u8 }
        enum Shifted { First, #[serde(skip)] Local, Get, Delete }
        enum Aliased { #[serde(skip)] Local, #[serde(alias = "Old")] New, Get, Delete }
    }

    refused(&NotWritten { first: 0, rest: vec![1, 7] }, "skip_serializing");
    refused(&NotRead { first: 2, rest: vec![7] }, "skip_deserializing");
    refused(&Swapped { one: 1, two: 2 }, "skip_deserializing");
    refused(&Shifted::Get, "different enum variant");
    refused(&Shifted::Delete, "must come last");
    refused(&Shifted::Local, "Shifted::Local cannot be serialized");
    refused(&Aliased::Get, "different enum variant");
    refused(&Aliased::Local, "cannot be serialized");
    accepted(&Shifted::First);
    accepted(&Neither { cache: 0, kept: 1 });
}

#[test]
fn aliases_renames_hash_maps_and_conversions_are_accepted() {
    fn lowercase<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        String::deserialize(from).map(|text| text.to_lowercase())
    }
    types! {
        enum Renamed {
            #[serde(alias = "Older")]
            Only {
                #[serde(alias = "a", alias = "z")]
                map: HashMap<u32, Option<Duration>>,
                #[serde(rename(serialize = "out", deserialize = "in"))]
                number: u8,
            },
        }
        struct Normalised { #[serde(deserialize_with = "lowercase")] name: String }
    }

    let map = (0..50).map(|key| (key, (key % 2 == 0).then_some(Duration::ZERO))).collect();
    accepted(&Renamed::Only { map, number: 1 });
    assert!(Postcard.encode(&Normalised { name: "Ada".to_owned() }).is_ok());
}

#[test]
fn types_that_need_a_self_describing_format_are_refused_with_the_cause() {
    fn evens<S: Serializer>(numbers: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(numbers.iter().filter(|number| **number % 2 == 0))
    }
    types! {
        #[serde(tag = "op")]
        enum Internal { Add { item: u8 } }
        #[serde(tag = "op", content = "with")]
        enum Adjacent { Add(u8) }
        #[serde(untagged)]
        enum Untagged { Number(u8) }
        struct Inner { item: u8 }
        struct Flat { #[serde(flatten)] inner: Inner }
        struct Filtered(#[serde(serialize_with = "evens")] Vec<u8>);
    }

    refused(&Internal::Add { item: 1 }, "internally tagged enum Internal");
    refused(&Adjacent::Add(1), "self-describing");
    refused(&Untagged::Number(1), "`untagged`");
    refused(&serde_json::json!({ "a": 1 }), "any valid JSON value");
    refused(&serde_json::Value::Null, "use another codec");
    refused(&Flat { inner: Inner { item: 1 } }, "flatten");
    refused(&Filtered(vec![1, 2]), "length of a sequence");
}

/// Checks a recursive type on a 2 MiB stack. Each `wrap` adds `levels` levels and the bytes
/// `prefix`; `leaf` has `leaf_levels`.
fn nests<T>((leaf, leaf_levels): (T, usize), wrap: fn(T) -> T, levels: usize, prefix: &'static [u8])
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    let test = move || {
        let end = postcard::to_vec(&leaf).unwrap();
        let wraps = (DEFAULT_NESTING_MAX - leaf_levels) / levels;
        let deepest = (0..wraps).fold(leaf, |inner, _| wrap(inner));
        assert_eq!(
            Postcard.encode(&deepest).unwrap(),
            [prefix.repeat(wraps), end.clone()].concat()
        );

        let deeper = wrap(deepest);
        refused(&deeper, "limit of 1024 levels");

        let bytes = Postcard::with_nesting_max(1100).encode(&deeper).unwrap();
        assert!(decode::<T>(&bytes).is_err_and(|error| error.0.contains("limit of 1024 levels")));
        assert!(CommandCodec::<T>::check(&Postcard, Encoded::new(&bytes)).is_err());
        assert!(CommandCodec::<T>::decode(&Postcard, Encoded::new(&bytes)).is_ok());
        assert!(decode::<T>(&[prefix.repeat(500_000), end].concat()).is_err());

        let huge = (0..200_000).fold(deeper, |inner, _| wrap(inner));
        refused(&huge, "with_nesting_max");
        // Dropping it would overflow the stack.
        core::mem::forget(huge);
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn the_nesting_limit_covers_every_route_of_recursion() {
    types! {
        enum Expr { Leaf, Not(Box<Expr>) }
        enum Tuple { Leaf, Node(u8, Box<Tuple>) }
        enum Named { Leaf, Node { next: Box<Named> } }
        #[serde(transparent)]
        struct Chain(Option<Box<Chain>>);
        #[serde(transparent)]
        struct Tree(Vec<Tree>);
        #[serde(transparent)]
        struct Dir(BTreeMap<u8, Dir>);
        struct Newtype(Option<Box<(Newtype,)>>);
        struct List { next: Option<Box<List>> }
        struct Cons(u8, Option<Box<Cons>>);
    }

    nests((Expr::Leaf, 0), |inner| Expr::Not(inner.into()), 1, &[1]);
    nests((Tuple::Leaf, 0), |inner| Tuple::Node(0, inner.into()), 1, &[1, 0]);
    nests((Named::Leaf, 0), |inner| Named::Node { next: inner.into() }, 1, &[1]);
    nests((Chain(None), 0), |inner| Chain(Some(inner.into())), 1, &[1]);
    nests((Tree(Vec::new()), 1), |inner| Tree(vec![inner]), 1, &[1]);
    nests((Dir(BTreeMap::new()), 1), |inner| Dir([(0, inner)].into()), 1, &[1, 0]);
    nests((Newtype(None), 1), |inner| Newtype(Some((inner,).into())), 3, &[1]);
    nests((List { next: None }, 1), |inner| List { next: Some(inner.into()) }, 2, &[1]);
    nests((Cons(0, None), 1), |inner| Cons(0, Some(inner.into())), 2, &[0, 1]);
}

#[test]
fn a_type_with_large_frames_is_refused_before_it_overflows_the_stack() {
    types! {
        struct Fat { padding: Option<[[u64; 32]; 8]>, next: Option<Box<Fat>> }
    }
    let test = || decode::<Fat>(&[0, 1].repeat(500)).map(drop).unwrap_err();
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap();
    let error = thread.join().unwrap();
    assert!(error.0.contains("bytes of stack"), "{error}");
}

#[test]
#[expect(clippy::zero_sized_map_values, reason = "such maps are under test")]
fn huge_numbers_of_empty_elements_are_refused() {
    let claim = postcard::to_vec(&usize::MAX).unwrap();
    assert!(decode::<Vec<()>>(&claim).unwrap_err().0.contains("take no bytes"));
    assert!(decode::<HashMap<(), ()>>(&claim).unwrap_err().0.contains("take no bytes"));
    assert!(decode::<Vec<u8>>(&claim).unwrap_err().0.contains("bytes end"));

    let nested = postcard::to_vec(&vec![1000_usize; 1000]).unwrap();
    assert!(decode::<Vec<Vec<()>>>(&nested).is_err());
    assert!(Postcard.encode(&vec![(); 65_537]).is_err());
    accepted(&vec![(); 65_536]);
    accepted(&(0..70_000).map(|key| (key, ())).collect::<BTreeMap<u32, ()>>());

    let replies = vec![(); 100_000];
    assert!(checked::encode_to_bytes(&replies, Limits::response(1)).is_ok());
}

#[test]
fn values_near_the_size_of_each_buffer_round_trip() {
    for len in (252..258).chain(2044..2050) {
        accepted(&"x".repeat(len));
    }
}
