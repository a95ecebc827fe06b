//! Round trips of generated values through the CBOR codec.
//!
//! Lengths, numbers and depths are drawn close to the points at which the encoding changes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::option_option, reason = "the codec must keep its three values apart")]

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use paxos::types::codec::{Cbor, DEFAULT_NESTING_MAX};
use paxos::{Bytes, CodecError, CommandCodec, Encoded};
use paxos_core::sim::Rng;
use serde::{Deserialize, Serialize};

/// A sequence of bytes becomes a byte string at 16. A header grows at 24, 256 and 65,536.
const LENGTHS: [usize; 4] = [0, 16, 24, 256];
const LONG_LENGTH: usize = 1 << 16;
/// The default and the highest value of `batch_bytes_max`.
const COMMAND_LENGTHS: [usize; 2] = [1 << 20, 7 << 20];

/// Has every shape of serde's data model, and every representation of an enum.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Value {
    Unit,
    NoElements(),
    NoFields {},
    Nothing((), Marker, Option<Option<Marker>>),
    Bool(bool),
    Unsigned(u8, u16, u32, u64, u128),
    Signed(i8, i16, i32, i64, i128),
    Floats(f32, f64),
    Char(char),
    Text(String),
    Address(IpAddr),
    Shared(Bytes),
    Vector(Vec<u8>),
    Queue(VecDeque<u8>),
    Set(BTreeSet<u8>),
    Array([u8; 17]),
    Words(Vec<u16>),
    Units(Vec<()>),
    Keys(BTreeMap<Vec<u8>, Option<()>>),
    Hashed(HashMap<u64, String>),
    Optional(Option<Box<Value>>),
    Newtype(Newtype),
    Pair(Pair),
    List(Vec<Value>),
    Map(BTreeMap<(i64, String), Value>),
    Fields {
        inner: Box<Value>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    Adjacent(Adjacent),
    Internal(Internal),
    Untagged(Untagged),
    Flattened(Flattened),
    Json(serde_json::Value),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Marker;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Newtype(Box<Value>);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Pair(u64, Box<Value>);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "kind", content = "data")]
enum Adjacent {
    Empty,
    Vector(Vec<u8>),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "kind")]
enum Internal {
    Empty,
    Data { vector: Vec<u8>, cleared: Option<()> },
}

/// A vector that was written as a byte string would be read as another variant.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
enum Untagged {
    Number(i64),
    Vector(Vec<u8>),
    Text(String),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Flattened {
    number: u64,
    #[serde(flatten)]
    rest: BTreeMap<String, Vec<u8>>,
}

struct Generator(Rng);

impl Generator {
    const COLLECTIONS: u64 = 15;

    fn length(&mut self) -> usize {
        (self.0.pick(&LENGTHS) + self.0.below(5) as usize).saturating_sub(2)
    }

    /// Returns a number close to 24 or to a power of two, or the complement of one.
    fn number(&mut self) -> u128 {
        let power = 1 << *self.0.pick(&[0, 7, 8, 15, 16, 31, 32, 63, 64, 72, 120, 127]);
        let threshold: u128 = if self.0.chance(100) { 24 } else { power };
        let number = (threshold + u128::from(self.0.below(5))).wrapping_sub(2);
        if self.0.chance(500) { number } else { !number }
    }

    fn signed(&mut self) -> i128 {
        self.number().cast_signed()
    }

    /// Returns a number that fits in 16, 32 or 64 bits, or just misses that.
    fn float(&mut self) -> f64 {
        let half_limits = [65_504.0, 2_f64.powi(-14), 2_f64.powi(-24)];
        let single_limits = [f32::MAX, f32::MIN_POSITIVE, f32::from_bits(1)].map(f64::from);
        let others = [0.0, 1.5, f64::MAX];
        let limits = self.0.pick(&[half_limits, single_limits, others]).map(f64::to_bits);

        let step = *self.0.pick(&[0, 1, 1 << 29, 1 << 42]);
        let float = f64::from_bits(self.0.pick(&limits) + step);
        let float = if float.is_nan() { f64::INFINITY } else { float };
        if self.0.chance(500) { float } else { -float }
    }

    fn character(&mut self) -> char {
        *self.0.pick(&['\0', '\u{7f}', '\u{80}', '\u{7ff}', '\u{800}', '\u{10000}', char::MAX])
    }

    /// Returns a text of `length` bytes.
    fn text(&mut self, length: usize) -> String {
        let character = self.character();
        let width = character.len_utf8();
        character.to_string().repeat(length / width) + &"x".repeat(length % width)
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let pattern = [self.0.bits(), self.0.bits() & 0x1f1f_1f1f].map(u64::to_le_bytes);
        let mut bytes = pattern.as_flattened().repeat(length / 16 + 1);
        bytes.truncate(length);
        bytes
    }

    fn scalar(&mut self) -> Value {
        let number = self.number();
        let signed = self.signed();
        match self.0.below(13) {
            0 => Value::Unit,
            1 => Value::NoElements(),
            2 if self.0.chance(500) => Value::NoFields {},
            2 => Value::Fields { inner: Box::new(Value::Unit), note: Some(self.text(24)) },
            3 => {
                let option = self.0.pick(&[None, Some(None), Some(Some(Marker))]).clone();
                Value::Nothing((), Marker, option)
            }
            4 => Value::Bool(self.0.chance(500)),
            5 => Value::Unsigned(number as u8, number as u16, number as u32, number as u64, number),
            6 => Value::Signed(signed as i8, signed as i16, signed as i32, signed as i64, signed),
            7 => Value::Floats(self.float() as f32, self.float()),
            8 => Value::Char(self.character()),
            9 => Value::Address(Ipv6Addr::from(number).into()),
            10 => Value::Array(self.bytes(17).try_into().unwrap()),
            11 => Value::Untagged(Untagged::Number(signed as i64)),
            _ if self.0.chance(500) => Value::Adjacent(Adjacent::Empty),
            _ => Value::Internal(Internal::Empty),
        }
    }

    /// Returns one of [`Self::COLLECTIONS`] kinds of value, with `length` elements.
    fn collection(&mut self, kind: u64, length: usize) -> Value {
        let vector = self.bytes(length);
        let numbers = 0..length as u64;
        match kind {
            0 => Value::Text(self.text(length)),
            1 => Value::Shared(vector.into()),
            2 => Value::Vector(vector),
            3 => {
                let mut queue = VecDeque::from(vector);
                queue.rotate_left(length / 2);
                Value::Queue(queue)
            }
            4 => Value::Set((0..=u8::MAX).take(length).collect()),
            5 => Value::Words(numbers.map(|number| number as u16).collect()),
            6 => Value::Units(vec![(); length]),
            7 => Value::Keys([(vector, Some(())), (self.bytes(16), None)].into()),
            8 => Value::Hashed(numbers.map(|number| (number, self.text(1))).collect()),
            9 => Value::Adjacent(Adjacent::Vector(vector)),
            10 => {
                let cleared = self.0.chance(500).then_some(());
                Value::Internal(Internal::Data { vector, cleared })
            }
            11 => Value::Untagged(Untagged::Vector(vector)),
            12 => Value::Untagged(Untagged::Text(self.text(length))),
            13 => {
                let rest = [(self.text(length), vector)].into();
                Value::Flattened(Flattened { number: self.number() as u64, rest })
            }
            _ => Value::Json(serde_json::json!({
                self.text(length): [self.signed() as i64, self.number() as u64, null, vector],
            })),
        }
    }

    /// Puts `inner` into another value. Also returns the levels of nesting that this adds.
    fn wrap(&mut self, inner: Value) -> (Value, usize) {
        let inner = Box::new(inner);
        match self.0.below(5) {
            0 => (Value::Optional(Some(inner)), 2),
            1 => (Value::Newtype(Newtype(inner)), 2),
            2 => (Value::Pair(Pair(self.number() as u64, inner)), 2),
            3 => (Value::List(vec![*inner]), 2),
            _ => (Value::Fields { inner, note: None }, 1),
        }
    }

    fn value(&mut self, depth: u32) -> Value {
        let length = self.length();
        match self.0.below(if depth == 0 { 2 } else { 6 }) {
            0 => self.scalar(),
            1 => {
                let kind = self.0.below(Self::COLLECTIONS);
                self.collection(kind, length)
            }
            2 => Value::List((0..length).map(|_| self.scalar()).collect()),
            3 => Value::List((0..self.0.below(4)).map(|_| self.value(depth - 1)).collect()),
            4 => {
                let count = self.0.below(4);
                let entry = |_| ((self.signed() as i64, self.text(length)), self.value(depth - 1));
                Value::Map((0..count).map(entry).collect())
            }
            _ => {
                let inner = self.value(depth - 1);
                self.wrap(inner).0
            }
        }
    }

    /// Returns a value that nests exactly `levels` deep.
    fn nested(&mut self, levels: usize) -> Value {
        let mut value = Value::Unit;
        let mut depth = 0;
        while depth + 2 <= levels {
            let (outer, added) = self.wrap(value);
            value = outer;
            depth += added;
        }
        if depth < levels { Value::Fields { inner: Box::new(value), note: None } } else { value }
    }
}

fn decode(encoded: Encoded<'_>) -> Result<Value, CodecError> {
    Cbor.decode(encoded)
}

/// Returns the encoding. A failure does not print the value, which may take megabytes.
#[track_caller]
fn assert_round_trip(value: &Value, case: &str) -> Bytes {
    let bytes = Cbor.encode(value).expect(case);
    assert!(decode(Encoded::new(&bytes)).expect(case) == *value, "{case} is decoded differently");
    bytes
}

#[test]
fn values_of_every_shape_round_trip_and_their_prefixes_are_refused() {
    for seed in 0..2000 {
        let mut generator = Generator(Rng::new(seed));
        let bytes = assert_round_trip(&generator.value(3), &format!("seed {seed}"));

        let encoded = Encoded::new(&bytes);
        assert_eq!(CommandCodec::<Value>::check(&Cbor, encoded), Ok(()), "seed {seed}");
        let cut = generator.0.below(bytes.len() as u64) as usize;
        assert!(decode(encoded.slice(..cut)).is_err(), "seed {seed}");
    }
}

#[test]
fn every_collection_round_trips_on_both_sides_of_every_threshold() {
    let mut generator = Generator(Rng::new(1));
    let short_lengths = LENGTHS.into_iter().flat_map(|at| at.saturating_sub(2)..=at + 2);
    for length in short_lengths.chain([LONG_LENGTH - 1, LONG_LENGTH]) {
        for kind in 0..Generator::COLLECTIONS {
            let value = generator.collection(kind, length);
            assert_round_trip(&value, &format!("kind {kind} of length {length}"));
        }
    }
}

#[test]
fn strings_as_long_as_a_command_round_trip_and_grow_only_by_their_headers() {
    let mut generator = Generator(Rng::new(2));
    let [default_length, highest_length] = COMMAND_LENGTHS;
    let values = [
        (Value::Vector(generator.bytes(default_length)), default_length),
        (Value::Shared(generator.bytes(highest_length).into()), highest_length),
        (Value::Text(generator.text(highest_length)), highest_length),
    ];

    for (value, length) in values {
        let bytes = assert_round_trip(&value, &format!("length {length}"));
        assert!(bytes.len() <= length + 13, "{length} bytes take {}", bytes.len());
    }
}

/// The stack is measured from 17 levels on.
#[test]
fn each_level_of_nesting_counts_once() {
    for seed in 0..400 {
        let levels = 1 + seed as usize % 40;
        let value = Generator(Rng::new(seed)).nested(levels);
        let bytes = assert_round_trip(&value, &format!("seed {seed}"));

        let decode_within = |limit| decode(Encoded::new(&bytes).with_nesting_max(limit));
        assert_eq!(decode_within(levels), Ok(value), "seed {seed}");
        assert!(decode_within(levels - 1).is_err(), "seed {seed}");
    }
}

/// The limit on the stack refuses some values sooner, by the size of the build's stack frames.
#[test]
fn deep_value_round_trips_or_is_refused_before_it_is_encoded() {
    let near_limit = DEFAULT_NESTING_MAX - 2..=DEFAULT_NESTING_MAX + 2;
    for levels in (32..DEFAULT_NESTING_MAX).step_by(8).chain(near_limit) {
        let value = Generator(Rng::new(levels as u64)).nested(levels);
        match Cbor.encode(&value) {
            Ok(bytes) => {
                assert!(levels <= DEFAULT_NESTING_MAX, "{levels} levels are accepted");
                assert!(decode(Encoded::new(&bytes)) == Ok(value), "{levels} levels");
            }
            Err(error) => {
                assert!(levels > 64 && error.0.contains("nested too deeply"), "{levels}: {error}");
            }
        }
    }
}
