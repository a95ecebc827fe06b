//! The fuzz target for the CBOR reader, which decodes the commands of remote clients.

use std::collections::BTreeMap;

use paxos_core::fuzzing::Seeds;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::types::codec::{DEFAULT_NESTING_MAX, cbor};

/// A type that reaches each kind of item in the reader.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Command {
    Unit,
    Nested(Box<Command>),
    Numbers(u8, i64, u128, i128),
    Fields {
        #[serde(default)]
        bytes: Vec<u8>,
        #[expect(clippy::option_option, reason = "nested options have their own tag")]
        flag: Option<Option<bool>>,
    },
    Map(BTreeMap<(char, u16), String>),
    Tagged(Tagged),
}

/// Serde buffers this type's content.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "type")]
enum Tagged {
    Put { value: Value },
}

/// Decodes `data` as a command and as an untyped value.
pub fn run(data: &[u8]) {
    drop(cbor::decode::<IgnoredAny>(data, DEFAULT_NESTING_MAX));
    check::<Command>(data);
    check::<Value>(data);
}

fn check<T: core::fmt::Debug + DeserializeOwned + PartialEq + Serialize>(data: &[u8]) {
    let decode = |bytes: &[u8]| cbor::decode::<T>(bytes, DEFAULT_NESTING_MAX);
    let value = match decode(data) {
        Ok(value) => value,
        Err(error) => return assert!(!error.0.contains(char::is_control), "an error is one line"),
    };
    assert!(decode(&data[..data.len() - 1]).is_err(), "a truncated value is refused");
    assert!(decode(&[data, &[0]].concat()).is_err(), "a trailing byte is refused");

    // The reader accepts shorter forms than the writer uses, which matters at the nesting limit.
    match cbor::encode(&value) {
        Ok(bytes) => assert_eq!(decode(&bytes).ok(), Some(value), "a value survives a round trip"),
        Err(error) => assert!(error.0.contains("nested too deeply"), "{error}"),
    }
}

/// Returns each kind of command, and inputs beyond the limits.
pub fn seeds() -> Seeds {
    let commands = [
        ("nested", Command::Nested(Box::new(Command::Unit))),
        ("numbers", Command::Numbers(200, -70_000, u128::MAX, i128::MIN)),
        ("fields", Command::Fields { bytes: vec![0, 255], flag: Some(None) }),
        ("map", Command::Map([(('\u{e9}', 7), "text".to_owned())].into())),
        ("tagged", Command::Tagged(Tagged::Put { value: json!({ "a": [1.5, null, true] }) })),
    ];

    let valid =
        commands.map(|(name, command)| (name, cbor::encode(&command).expect("it is valid")));
    let unusual = [
        ("deep", vec![0x81; DEFAULT_NESTING_MAX + 1]),
        ("claims", vec![0x9a, 0xff, 0xff, 0xff, 0xff, 0]),
        ("indefinite", vec![0xbf, 0x61, b'a', 0x9f, 1, 0xff, 0xff]),
    ];
    valid.into_iter().chain(unusual).map(|(name, bytes)| (name.to_owned(), bytes)).collect()
}
