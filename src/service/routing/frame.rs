//! The bodies of routed calls between hosts, and a group's description (docs/formats/host.md).

use bytes::{BufMut as _, Bytes, BytesMut};
use paxos_core::ids::{ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use crate::low_level::remote::wire::{self, Answer, Done, Frame, LENGTH_BYTES, Outcome, Request};
use crate::service::types::short_name;

const VERSION: u8 = 1;
/// The size of the fields before the frame of the client protocol.
const PREFIX_BYTES: usize = 4;
/// The most bytes that a body has besides its command, query, reply or answer.
pub(super) const OVERHEAD_BYTES: usize =
    PREFIX_BYTES + LENGTH_BYTES + wire::HEAD_BYTES + wire::GROUP_BYTES;

/// Where a request began.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Origin {
    Host = 0,
    RemoteClient = 1,
}

/// The answer of a host that has a replica.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Reply {
    pub(super) leader: Option<ReplicaId>,
    pub(super) outcome: Outcome,
}

/// The answer to [`wire::Operation::Describe`].
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Description {
    pub(super) kind: String,
    pub(super) type_name: String,
}

impl Description {
    pub(super) fn answer(kind: &str, machine: &str) -> Done {
        let description = Self { kind: kind.to_owned(), type_name: short_name(machine) };
        let payload = postcard::to_vec(&description).expect("strings can be encoded");
        Done { slot: Slot::ZERO, payload: payload.into() }
    }
}

pub(super) fn encode_request(origin: Origin, request: Request) -> Bytes {
    let payload_len = request.operation.payload_len();
    encode([VERSION, origin as u8, 0, 0], &Frame::Request(request), payload_len)
}

pub(super) fn decode_request(body: &Bytes) -> Option<(Origin, Request)> {
    match decode(body)? {
        ([VERSION, 0, 0, 0], Frame::Request(request)) => Some((Origin::Host, request)),
        ([VERSION, 1, 0, 0], Frame::Request(request)) => Some((Origin::RemoteClient, request)),
        _ => None,
    }
}

impl Reply {
    pub(super) fn encode(self) -> Bytes {
        let [low, high] = self.leader.map_or(0, ReplicaId::number).to_le_bytes();
        let payload_len = self.outcome.as_ref().map_or(0, |done| done.payload.len());
        let frame = Frame::Answer(Answer { number: 0, outcome: self.outcome });
        encode([VERSION, 0, low, high], &frame, payload_len)
    }

    pub(super) fn decode(body: &Bytes) -> Option<Self> {
        let ([VERSION, 0, low, high], Frame::Answer(answer)) = decode(body)? else { return None };
        let leader = Some(u16::from_le_bytes([low, high])).filter(|id| *id != 0);
        Some(Self { leader: leader.map(ReplicaId::new), outcome: answer.outcome })
    }
}

fn encode(prefix: [u8; PREFIX_BYTES], frame: &Frame, payload_len: usize) -> Bytes {
    let mut out = BytesMut::with_capacity(OVERHEAD_BYTES + wire::PATIENCE_BYTES + payload_len);
    out.put_slice(&prefix);
    wire::encode(&mut out, frame);
    out.freeze()
}

fn decode(body: &Bytes) -> Option<([u8; PREFIX_BYTES], Frame)> {
    let (prefix, rest) = body.split_first_chunk()?;
    let (length, frame) = rest.split_first_chunk()?;
    if u32::from_le_bytes(*length) as usize != frame.len() {
        return None;
    }
    Some((*prefix, wire::decode(body.slice_ref(frame)).ok()?))
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use paxos_core::ids::GroupId;

    use super::*;

    #[test]
    fn golden_bodies_decode_only_when_complete() {
        let request = Request {
            number: 0,
            timeout: Duration::from_millis(9),
            patience: None,
            group: Some(GroupId::new(7)),
            operation: wire::Operation::Describe,
        };
        let body = encode_request(Origin::RemoteClient, request.clone());
        let golden =
            b"\x01\x01\0\0\x18\0\0\0\x04\x04\0\x01\x09\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0";
        assert_eq!(body, golden[..]);
        assert_eq!(decode_request(&body), Some((Origin::RemoteClient, request)));
        assert!((0..body.len()).all(|end| decode_request(&body.slice(..end)).is_none()));

        let reply = || Reply {
            leader: Some(ReplicaId::new(3)),
            outcome: Ok(Description::answer("k", "Replicated<T>")),
        };
        let body = reply().encode();
        assert_eq!(body, [&b"\x01\0\x03\0\x1c\0\0\0\x05"[..], &[0; 23], b"\x01k\x01T"].concat());
        assert_eq!(Reply::decode(&body), Some(reply()));
        assert!((0..body.len()).all(|end| Reply::decode(&body.slice(..end)).is_none()));
    }
}
