//! Fuzzes the decoders of messages, values and memberships in `paxos_core::codec`.
//!
//! The first byte selects the decoder. Input that decodes must re-encode to the same bytes, must
//! fail with one byte more or less, and must allocate only in proportion to its length.

use bytes::Bytes;
use paxos_core::codec::{self, DecodeError};
use paxos_core::fuzzing::Input;
use paxos_core::message::{Body, Echo, Message, PromiseEntry};
use paxos_core::value::Value;

/// The allocation limit per input byte: the worst ratio of decoded to encoded size, doubled for
/// vector growth, plus a margin.
const ALLOCATION_PER_BYTE: usize = 64;

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let form = input.byte() % 6;
    let bytes = Bytes::copy_from_slice(input.rest());
    match form {
        0 | 1 => check_round_trip(&bytes, |bytes| {
            codec::decode(&bytes).map(|message| {
                check_allocation(&message, data.len());
                Bytes::from(codec::encode(&message).concat())
            })
        }),
        2 => check_round_trip(&bytes, |bytes| {
            codec::decode_membership(&bytes).map(|membership| codec::encode_membership(&membership))
        }),
        _ => check_round_trip(&bytes, |bytes| {
            codec::decode_value(form - 3, bytes).map(|value| {
                assert_eq!(codec::value_kind(&value), form - 3, "the value keeps its kind");
                assert_eq!(value.encoded_len(), codec::encode_value(&value).len());
                codec::encode_value(&value)
            })
        }),
    }
}

/// Checks a round trip. `again` decodes and re-encodes.
fn check_round_trip(bytes: &Bytes, again: impl Fn(Bytes) -> Result<Bytes, DecodeError>) {
    let Ok(encoded) = again(bytes.clone()) else {
        return;
    };
    assert_eq!(encoded, bytes, "re-encoding gives the original bytes");
    let longer = Bytes::from([&bytes[..], &[0]].concat());
    assert!(again(longer).is_err(), "a trailing byte is rejected");
    if let Some(shorter) = bytes.len().checked_sub(1) {
        assert!(again(bytes.slice(..shorter)).is_err(), "truncated input is rejected");
    }
}

fn check_allocation(message: &Message, len: usize) {
    let values = |values: &Vec<Value>| values.capacity() * size_of::<Value>();
    let allocated = match &message.body {
        Body::Accept(accept) => values(&accept.values),
        Body::Fetched(fetched) => values(&fetched.values),
        Body::Promise(promise) => promise.entries.capacity() * size_of::<PromiseEntry>(),
        Body::Heartbeat(heartbeat) => heartbeat.echoes.capacity() * size_of::<Echo>(),
        Body::Prepare(_)
        | Body::Accepted(_)
        | Body::Reject(_)
        | Body::Commit(_)
        | Body::Fetch(_)
        | Body::Refused(_)
        | Body::Confirm(_)
        | Body::Confirmed(_)
        | Body::Transfer(_)
        | Body::Removed(_)
        | Body::Survey(_)
        | Body::Surveyed(_) => 0,
    };
    assert!(allocated <= ALLOCATION_PER_BYTE * len, "{len} input bytes allocated {allocated}");
}
