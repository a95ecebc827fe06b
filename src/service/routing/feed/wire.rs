//! The payloads of a feed's requests and answers (docs/formats/client.md, "Change feeds").

use bytes::Bytes;
use paxos_core::ids::{GroupId, Slot};
use serde::{Deserialize, Serialize};

use super::pages::Fetched;
use crate::app::feed::Page;
use crate::low_level::node::FeedPosition;
use crate::low_level::remote::wire::{Done, Outcome};
use crate::types::codec::CodecError;
use crate::types::error::{ClientError, Rejection, StreamEnd};
use crate::types::machine::watch::WatchRequest;

/// Begins an answer. A page's records follow it.
#[derive(Deserialize, Serialize)]
enum Head {
    Page { next: FeedPosition },
    Trimmed { first: u64 },
    OtherLog,
    Undecodable { slot: u64, what: String },
}

pub(super) fn encode_position(from: Option<FeedPosition>) -> Bytes {
    from.map_or_default(|from| from.to_string()).into()
}

pub(super) fn decode_position(request: &[u8]) -> Result<Option<FeedPosition>, Rejection> {
    let from = (!request.is_empty()).then(|| String::from_utf8_lossy(request).parse());
    from.transpose().map_err(|CodecError(what)| Rejection::Codec(what))
}

/// A position, and the rest of the request if it is a watch's.
type Request = (Option<FeedPosition>, Option<WatchRequest>);

pub(super) fn decode_request(request: &[u8]) -> Result<Request, Rejection> {
    let watch = WatchRequest::decode(request).map_err(|error| Rejection::Codec(error.0))?;
    let position = watch.as_ref().map_or(request, |watch| watch.position.as_bytes());
    Ok((decode_position(position)?, watch))
}

pub(super) fn encode_call(
    group: GroupId,
    from: Option<FeedPosition>,
    watch: Option<&WatchRequest>,
) -> Bytes {
    let request = watch.map_or_else(|| encode_position(from), WatchRequest::encode);
    [&group.number().to_le_bytes()[..], &request].concat().into()
}

pub(super) fn decode_call(body: &[u8]) -> Option<(GroupId, Request)> {
    let (group, request) = body.split_first_chunk()?;
    Some((GroupId::new(u64::from_le_bytes(*group)), decode_request(request).ok()?))
}

pub(super) fn encode(fetched: Fetched) -> Outcome {
    let records = fetched.as_ref().map_or_default(|page| page.records.clone());
    let head = match fetched {
        Ok(Page { next, .. }) => Head::Page { next },
        Err(StreamEnd::Trimmed { first }) => Head::Trimmed { first: first.number() },
        Err(StreamEnd::OtherLog) => Head::OtherLog,
        Err(StreamEnd::Undecodable { slot, what }) => {
            Head::Undecodable { slot: slot.number(), what }
        }
        Err(StreamEnd::Stopped) => return Err(ClientError::Rejected(Rejection::Stopped)),
        Err(StreamEnd::Rejected(rejection)) => return Err(ClientError::Rejected(rejection)),
    };

    let mut payload = postcard::to_vec(&head).expect("texts and numbers encode");
    payload.extend_from_slice(&records);
    Ok(Done { slot: Slot::ZERO, payload: payload.into() })
}

pub(super) fn decode(outcome: Outcome) -> Fetched {
    let payload = match outcome {
        Ok(done) => done.payload,
        Err(ClientError::Rejected(rejection)) => return Err(StreamEnd::Rejected(rejection)),
        Err(_) => return Err(StreamEnd::Rejected(Rejection::TimedOut)),
    };
    let (head, records) = postcard::take_from_bytes(&payload).map_err(|error| {
        StreamEnd::Rejected(Rejection::Answer(format!("the feed's page is malformed: {error}")))
    })?;

    match head {
        Head::Page { next } => Ok(Page { records: payload.slice_ref(records), next }),
        Head::Trimmed { first } => Err(StreamEnd::Trimmed { first: Slot::new(first) }),
        Head::OtherLog => Err(StreamEnd::OtherLog),
        Head::Undecodable { slot, what } => {
            Err(StreamEnd::Undecodable { slot: Slot::new(slot), what })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::machine::watch::{Cursor, WatchScope};

    #[test]
    fn request_of_a_watch_is_no_position_and_decodes_only_when_complete() {
        let scope = WatchScope { table: "t".to_owned(), start: vec![5], end: vec![6] };
        let cursor = Cursor { digest: 7, unloaded: Some(vec![8]), unchanged: Some((vec![9], 1)) };
        let watch = WatchRequest { cursor, ..WatchRequest::first(scope) };
        let request = watch.encode();

        assert_eq!(request, b"w\x01t\x01\x05\x01\x06\0\x07\x01\x01\x08\x01\x01\x09\x01"[..]);
        assert_eq!(decode_request(&request), Ok((None, Some(watch))));
        assert!((1..request.len()).all(|end| decode_request(&request[..end]).is_err()));
        // This is all that a node without watches does with it.
        assert!(decode_position(&request).is_err());
    }

    #[test]
    fn golden_payloads_round_trip() {
        let next = "p1.c1.7.2.345.6.877b4cc8".parse().expect("it is intact");
        let call = encode_call(GroupId::new(7), Some(next), None);
        assert_eq!(call, b"\x07\0\0\0\0\0\0\0p1.c1.7.2.345.6.877b4cc8"[..]);
        assert_eq!(decode_call(&call), Some((GroupId::new(7), (Some(next), None))));
        assert_eq!(decode_call(&call[..call.len() - 1]), None);

        let slot = Slot::new(9);
        for (fetched, golden) in [
            (Ok(Page { records: "r".into(), next }), &b"\0\x18p1.c1.7.2.345.6.877b4cc8r"[..]),
            (Err(StreamEnd::Trimmed { first: slot }), b"\x01\x09"),
            (Err(StreamEnd::OtherLog), b"\x02"),
            (Err(StreamEnd::Undecodable { slot, what: "w".to_owned() }), b"\x03\x09\x01w"),
        ] {
            let outcome = encode(fetched.clone());
            assert_eq!(outcome.as_ref().expect("it is no rejection").payload, golden);
            assert_eq!(decode(outcome), fetched);
        }
    }
}
