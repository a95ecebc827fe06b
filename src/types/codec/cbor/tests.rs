#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use futures::FutureExt;
use serde::Deserialize;
use serde_json::{Value, json};
use testkit::Rng;

use super::*;
use crate::runtime::wire::replay::Stack;

fn convert<T: DeserializeOwned>(
    old: &(impl Serialize + DeserializeOwned),
) -> Result<T, CodecError> {
    decode(&encode(old)?, DEFAULT_NESTING_MAX)
}

fn round_trips<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(value: &T) {
    assert_eq!(convert::<T>(value).as_ref(), Ok(value));
}

#[track_caller]
fn assert_refused<T>(result: Result<T, CodecError>, words: &str) {
    let message = result.map(drop).unwrap_err().0;
    assert!(message.contains(words), "{message}");
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Old {
    Claim,
    Retry(u64),
    Move(u8, u8),
    Add { name: String, gone: Vec<u8> },
}

#[test]
fn commands_survive_compatible_changes() {
    #[derive(Debug, Deserialize, PartialEq)]
    enum New {
        Add {
            #[serde(default)]
            priority: u8,
            #[serde(alias = "name")]
            title: Option<String>,
        },
        Cancel(i64),
        Retry(i64),
        Claim {
            worker: Option<u32>,
        },
    }
    assert_eq!(convert(&Old::Retry(7)), Ok(New::Retry(7)));
    assert_eq!(convert(&Old::Claim), Ok(New::Claim { worker: None }));

    let add = Old::Add { name: "a".into(), gone: vec![1] };
    assert_eq!(convert(&add), Ok(New::Add { priority: 0, title: Some("a".into()) }));
    assert_eq!(convert(&Bytes::from_static(b"ab")), Ok(b"ab".to_vec()));
    assert_eq!(convert(&b"ab".to_vec()), Ok(Bytes::from_static(b"ab")));
}

#[test]
fn incompatible_changes_are_errors() {
    #[derive(Debug, Deserialize, PartialEq)]
    enum New {
        Claim(u8),
        Retry(i64),
        Add,
    }

    assert_refused(convert::<New>(&Old::Retry(u64::MAX)), "expected i64");
    assert_refused(convert::<New>(&Old::Move(1, 2)), "unknown variant `Move`");
    assert_refused(convert::<(New, u8)>(&(Old::Claim, 1)), "lacks its data");
    // A variant may lose its named fields, but data without a name is never dropped.
    assert_eq!(convert(&Old::Add { name: "a".into(), gone: vec![] }), Ok(New::Add));
    assert_refused(convert::<New>(&json!({"Add": 7})), "expected a map");
}

#[test]
fn serde_attributes_round_trip() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Id {
        Number(u64),
        Name(String),
    }

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "op")]
    enum Tagged {
        Put {
            id: Id,
            from: IpAddr,
            nothing: (),
            cleared: Option<Result<(), u8>>,
            body: Option<Value>,
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<String>,
            #[serde(flatten)]
            extra: HashMap<String, Value>,
        },
    }

    for (id, body) in [(Id::Number(1), Some(Value::Null)), (Id::Name("a".into()), None)] {
        let extra = (0..9).map(|n| (format!("k{n}"), json!({"a": [n, -1.5, null]}))).collect();
        let from = IpAddr::from([127, 0, 0, 1]);
        let cleared = Some(Ok(()));
        round_trips(&Tagged::Put { id, from, nothing: (), cleared, body, note: None, extra });
    }
}

#[test]
fn unusual_values_round_trip() {
    round_trips(&[None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
    round_trips(&[None, Some(None), Some(Some(5))]);
    round_trips(&(u128::MAX, i128::MIN, i128::MAX, -(1_i128 << 64), i64::MIN, '\u{e9}', 0.1_f32));
    round_trips(&BTreeMap::from([((1, Some(true)), "a".to_owned())]));
    round_trips(&(std::ffi::CString::new(vec![b'x'; 9000]).unwrap(), "é".repeat(9000)));
    assert!(convert::<f64>(&f64::NAN).unwrap().is_nan());
    assert!(convert::<f64>(&-0.0).unwrap().is_sign_negative());
}

/// The reasons that docs/adr/requests.md gives for not using ciborium's deserializer.
#[test]
fn reader_is_right_where_ciborium_is_not() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "t")]
    enum Tagged {
        A { unit: () },
    }

    let tagged = Tagged::A { unit: () };
    round_trips(&tagged);
    assert!(ciborium::from_reader::<Tagged, _>(&encode(&tagged).unwrap()[..]).is_err());

    let longer = encode(&((1, 2, 3), 4)).unwrap();
    assert_eq!(ciborium::from_reader(&longer[..]).ok(), Some(((1, 2), 3)));
    assert_refused(decode::<((u8, u8), u8)>(&longer, 9), "more elements");
}

#[test]
fn encoding_is_pinned_and_is_plain_cbor() {
    let value = (Old::Claim, Old::Retry(500), Some(()), Some(-2));
    let bytes = encode(&value).unwrap();
    assert_eq!(bytes, b"\x84\x65Claim\xa1\x65Retry\x19\x01\xf4\xdaSome\xf6\x21");
    assert_eq!(ciborium::from_reader(&bytes[..]).ok(), Some(value));
}

/// Has a variant for each method of a serializer.
#[derive(Debug, Deserialize, Serialize)]
enum Tree {
    Leaf,
    Unsigned(u8, u16, u32, u64, u128),
    Signed(i8, i16, i32, i64, i128),
    Scalars {
        flag: bool,
        letter: char,
        single: f32,
        double: f64,
        text: String,
        bytes: Bytes,
    },
    Maybe(Option<Box<Tree>>, ()),
    List(Vec<(Tree, core::ops::Range<u8>)>),
    Map(HashMap<String, Tree>),
    Flat {
        #[serde(flatten)]
        rest: BTreeMap<String, u64>,
    },
}

fn draw_tree(rng: &mut Rng, depth: u32) -> Tree {
    // The lengths of headers change at powers of two.
    let power = 1_u128 << rng.below(128);
    let near = rng.pick(&[power - 1, power, power | 0x17, power | 0x18, !power, !(power - 1)]);
    let random = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
    let wide = rng.pick(&[near, random >> power.ilog2()]);
    let signed = wide.cast_signed();
    let text = |rng: &mut Rng| {
        let len = rng.pick(&[0, 1, 7, 8, 23, 24, 255, 256]);
        (0..len).map(|_| rng.pick(&['a', 'b', '\0'])).collect::<String>()
    };

    let len = rng.below(5);
    match rng.below(if depth == 0 { 5 } else { 9 }) {
        0 => Tree::Leaf,
        1 => Tree::Unsigned(wide as u8, wide as u16, wide as u32, wide as u64, wide),
        2 => Tree::Signed(signed as i8, signed as i16, signed as i32, signed as i64, signed),
        3 => Tree::Scalars {
            flag: len == 0,
            letter: rng.pick(&['a', '\u{e9}', '\u{10ffff}']),
            single: rng.pick(&[0.1, 0.5, f32::MAX, f32::NAN]),
            double: rng.pick(&[-0.0, 1e5, f64::INFINITY, f64::from_bits(wide as u64 >> 2)]),
            text: text(rng),
            bytes: text(rng).into(),
        },
        4 => Tree::Flat { rest: (0..len).map(|_| (text(rng), wide as u64)).collect() },
        5 => Tree::Maybe((len > 0).then(|| draw_tree(rng, depth - 1).into()), ()),
        6 => Tree::List((0..len).map(|_| (draw_tree(rng, depth - 1), 23..24)).collect()),
        _ => Tree::Map((0..len).map(|_| (text(rng), draw_tree(rng, depth - 1))).collect()),
    }
}

#[test]
fn values_are_written_as_ciborium_writes_them() {
    use ciborium::tag::Captured;

    for seed in 0..2000 {
        let tag = (seed % 2 == 0).then_some(seed);
        let value = (Captured(tag, seed), draw_tree(&mut Rng::new(seed, 0), 3));
        let mut expected = Vec::new();
        ciborium::into_writer(&value, &mut expected).unwrap();
        assert_eq!(encode_one_way(&value), Ok(expected), "seed {seed}");
    }
}

#[test]
fn rare_forms_are_written_as_ciborium_writes_them() {
    #[derive(Serialize)]
    struct Unit;

    #[derive(Serialize)]
    struct Wrapped<T>(T);

    #[derive(Serialize)]
    struct Pair(Unit, Wrapped<ciborium::tag::Required<i128, { u64::MAX }>>);

    /// A sequence of unknown length.
    struct Odd(u8);

    impl Serialize for Odd {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq((0..self.0).filter(|number| number % 2 == 1))
        }
    }

    fn assert_alike(value: &impl Serialize) {
        let mut expected = Vec::new();
        ciborium::into_writer(value, &mut expected).unwrap();
        assert_eq!(encode_one_way(value), Ok(expected));
    }

    assert_alike(&Pair(Unit, Wrapped(ciborium::tag::Required(i128::MIN))));
    assert_alike(&[Odd(0), Odd(1), Odd(60)]);
    // This calls `collect_str`.
    assert_alike(&format_args!("{:>300}", '\u{e9}'));
    assert_alike(&"a".repeat(1 << 16));
    assert_alike(&[0xffc0_0000, 0x7fc0_0001, 0x3380_0000, 1].map(f32::from_bits));
    assert_alike(&[0xfff8 << 48, 0x7ff8_0000_2000_0000, 0x7ff0 << 48 | 1, 1].map(f64::from_bits));
}

#[test]
fn comparison_ignores_the_order_of_maps_and_finds_any_changed_byte() {
    for seed in 0..2000 {
        let rng = &mut Rng::new(seed, 0);
        let mut bytes = encode_one_way(&draw_tree(rng, 3)).unwrap();
        let copy: Tree = decode(&bytes, DEFAULT_NESTING_MAX).unwrap();
        let is_alike =
            |bytes: &[u8]| has_parts_of(&copy, bytes, Form::Array, DEFAULT_NESTING_MAX).unwrap();
        assert!(is_alike(&bytes), "seed {seed}");
        assert!(!is_alike(&[&bytes[..], &[0]].concat()), "seed {seed}");

        let index = rng.below(bytes.len() as u64) as usize;
        bytes[index] ^= 1 << rng.below(8);
        assert!(!is_alike(&bytes), "seed {seed}");
    }
}

#[test]
fn value_that_would_not_read_back_is_refused() {
    #[derive(Deserialize, Serialize)]
    struct Missing {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        items: Vec<u8>,
    }

    #[derive(Deserialize, Serialize)]
    struct Reset {
        #[serde(skip_deserializing)]
        count: u8,
    }
    assert_refused(encode(&Missing { items: vec![] }), "missing field `items`");
    assert_refused(encode(&Reset { count: 1 }), "a different value");
}

#[test]
fn malformed_input_is_refused() {
    let bytes = encode(&Old::Add { name: "name".into(), gone: vec![1, 200] }).unwrap();
    for len in 0..bytes.len() {
        assert_refused(decode::<Old>(&bytes[..len], 9), "end before");
    }

    assert_refused(decode::<Old>(&[&bytes[..], &[0]].concat(), 9), "1 bytes follow");
    for major in [0x5b, 0x7b, 0x9b, 0xbb] {
        let huge = [&[major][..], &[0xff; 8], &[0xf6; 9]].concat();
        assert_refused(decode::<Value>(&huge, 9), "end before");
    }

    let message = convert::<Old>(&"\n".repeat(9000)).unwrap_err().0;
    assert!(message.len() < 1200 && !message.contains('\n'), "{message}");
}

#[derive(Debug, Deserialize, Serialize)]
enum List {
    End,
    Next(Box<List>),
}

fn list_bytes(depth: usize) -> Bytes {
    [b"\xa1\x64Next".repeat(depth), b"\x63End".to_vec()].concat().into()
}

/// Runs on a test thread, which has the 2 MiB stack of a tokio worker.
#[test]
fn deep_input_is_refused_without_overflowing_the_stack() {
    #[derive(Deserialize)]
    struct Endless(#[expect(dead_code, reason = "only decoded")] Option<Box<Endless>>);
    #[derive(Deserialize, Serialize)]
    #[serde(tag = "t")]
    enum Tagged {
        End,
        Next { n: Box<Tagged> },
    }

    let max = DEFAULT_NESTING_MAX;
    assert!(decode::<List>(&list_bytes(500), max).is_ok());
    assert_refused(decode::<List>(&list_bytes(max + 1), max), "nested too deeply");

    for byte in [0x81, 0x9f] {
        assert_refused(decode::<Value>(&vec![byte; 1 << 20], max), "nested too deeply");
    }

    assert_refused(decode::<Value>(&b"\xdaSome".repeat(1 << 16), max), "nested too deeply");
    assert_refused(decode::<Endless>(&[0], max), "nested too deeply");

    let tagged = |depth| (0..depth).fold(Tagged::End, |n, _| Tagged::Next { n: Box::new(n) });
    assert!(encode(&tagged(127)).is_ok());
    assert_refused(encode(&tagged(128)), "nested too deeply");
}

#[test]
fn deep_command_is_refused_by_a_client_but_replays_from_the_log() {
    let bytes = list_bytes(20_000);
    let replay = async {
        let list: List = Cbor.decode(Encoded::new(&bytes)).unwrap();
        assert_refused(Cbor.encode(&list), "nested too deeply");
        assert_refused(digest::of(&list), "nested too deeply");
    };
    Stack::Large.run(replay.boxed()).now_or_never().unwrap();
}

#[test]
fn digest_ignores_only_the_order_of_maps_and_hash_sets() {
    let build = |keys: Vec<u64>| -> HashMap<u64, HashSet<u64>> {
        keys.iter().map(|key| (*key, keys.iter().copied().collect())).collect()
    };
    let up = build((0..40).collect());
    let down = build((0..40).rev().collect());
    assert_ne!(encode(&up), encode(&down));
    assert_eq!(digest::of(&up), digest::of(&down));

    let different = [
        digest::of(&vec![1, 2]),
        digest::of(&vec![2, 1]),
        digest::of(&vec![-1, 2]),
        digest::of(&vec![vec![1], vec![2]]),
        digest::of(&vec![vec![1, 2], vec![]]),
        digest::of(&HashSet::from([1, 4])),
        digest::of(&HashSet::from([2, 3])),
        digest::of(&HashMap::from([(1, 3), (2, 4)])),
        digest::of(&HashMap::from([(1, 4), (2, 3)])),
        digest::of(&vec![HashSet::from([1]), HashSet::from([2])]),
        digest::of(&vec![HashSet::from([2]), HashSet::from([1])]),
        digest::of(&None::<()>),
        digest::of(&Some(())),
        digest::of(&Ok::<u8, u8>(1)),
        digest::of(&Err::<u8, u8>(1)),
    ];
    let count = different.len();
    assert_eq!(HashSet::from(different.map(Result::unwrap)).len(), count);
}

/// Releases that run together compare digests.
#[test]
fn digest_is_pinned() {
    let add = Old::Add { name: "a".into(), gone: vec![1] };
    let value =
        (add, Old::Move(1, 2), Some(-1), 0.5, true, HashSet::from([1, 2]), Bytes::new(), ());
    assert_eq!(format!("{:032x}", digest::of(&value).unwrap()), "f2c76efd5f5910622134278abd9b3d4a");
}

#[test]
fn vector_of_bytes_is_a_byte_string_only_where_its_type_is_known() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Untagged {
        Vector(Vec<u8>),
        Shared(Bytes),
    }

    let vector = vec![200_u8; 4096];
    assert_eq!(encode(&vector), encode(&Bytes::from(vector.clone())));
    assert_eq!(encode(&vector).unwrap().len(), 4099);
    round_trips(&vector);
    assert_eq!(convert(&vector), Ok(vec![200_u32; 4096]));
    assert_eq!(convert(&vector), Ok(vec![Some(200_u8); 4096]));
    assert_eq!(convert(&vec![7_u8; 32]), Ok([7_u8; 32]));

    round_trips(&Untagged::Shared(vector.clone().into()));
    round_trips(&Untagged::Vector(vector));
}

#[test]
fn common_headers_are_read_as_ciborium_reads_them() {
    let mut common = 0;
    for first in 0..=u8::MAX {
        for len in 1..=6 {
            let bytes = &[first, 0x81, 0x02, 0xf3, 0x04, 0x05][..len];
            let [mut ours, mut theirs] = [bytes; 2];
            let Some(header) = item::pull_common(&mut ours) else {
                assert_eq!(ours, bytes);
                continue;
            };

            let expected = ciborium_ll::Decoder::from(&mut theirs).pull().ok();
            assert_eq!((Some(header), ours), (expected, theirs), "{bytes:x?}");
            common += 1;
        }
    }
    assert_eq!(common, 6 * (24 * 6 + 5 + 4 + 2));
}

#[test]
fn encodings_of_any_length_leave_nothing_in_the_shared_buffer() {
    let lengths = [0, 27, 28, 29, 300, 16_000, 17_000, 40_000, 1];
    for text in lengths.map(|len| "x".repeat(len)) {
        let mut expected = Vec::new();
        ciborium::into_writer(&text, &mut expected).expect("text can be written");

        assert_eq!(encode(&text).as_ref(), Ok(&expected));
        assert_eq!(encode_one_way(&text).as_ref(), Ok(&expected));
        assert_eq!(Compact::of(&text).expect("text can be written").as_bytes(), expected);
    }
}

#[test]
fn short_lived_and_appended_encodings_have_the_same_bytes_and_refusals() {
    #[derive(Deserialize, Serialize)]
    struct Lossy {
        #[serde(skip_deserializing)]
        cache: u8,
    }

    for len in [0, 300, 600, 20_000] {
        let command = Old::Add { name: "a".to_owned(), gone: vec![200; len] };
        assert_eq!(Cbor.encode_short_lived(&command).unwrap(), Cbor.encode(&command).unwrap());

        let mut out = vec![7];
        Cbor.encode_to(&command, &mut out).unwrap();
        assert_eq!(out, [&[7], &Cbor.encode(&command).unwrap()[..]].concat());
    }

    let mut out = vec![7];
    assert_refused(Cbor.encode_to(&Lossy { cache: 1 }, &mut out), "a different value");
    assert_eq!(out, [7]);
    assert_refused(Cbor.encode_short_lived(&Lossy { cache: 1 }), "a different value");
}
