//! The record format on TCP sockets (docs/formats/tcp.md).
//!
//! # Invariants
//!
//! - A record is accepted only when it is complete and its checksum matches. TCP's own checksum
//!   misses some corruption, and without TLS nothing else would catch it (J. Stone and C.
//!   Partridge, "When the CRC and TCP Checksum Disagree", SIGCOMM 2000).
//! - Records are short, so a close reason never waits behind a large frame.

use core::ops::Range;
use std::collections::VecDeque;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::port::Lane;
use quinn::VarInt;

use crate::close::{self, Close};
use crate::wire::{Code, lane_index};

/// `u16 length | u8 kind | u8 zero | u32 checksum`.
pub(super) const HEADER_LEN: usize = 8;
/// The largest record body.
pub(super) const BODY_MAX: usize = 32 << 10;
/// The target size of one write. Copying records together is cheaper than a system call for each.
const WRITE_BYTES: usize = 2 * BODY_MAX;
/// The most bytes of a close reason that are sent.
const TEXT_BYTES_MAX: usize = 4 * close::TEXT_CHARS_MAX;
/// The dialer's first bytes on each socket: `"PXT" | u8 lane | u16 replica | u16 zero | u128
/// token`.
pub(super) const OPENING_LEN: usize = 24;
/// The reply: `"PXT" | u8 lane`.
pub(super) const WELCOME_LEN: usize = 4;

/// Replaces the reply if the socket is not accepted. A close record follows.
pub(super) const REFUSAL: [u8; WELCOME_LEN] = *b"PXR\x01";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// Bytes of the stream.
    Data = 0,
    /// A keep-alive.
    Alive = 1,
    /// A close code and reason.
    Close = 2,
}

/// The reason a record is invalid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum RecordError {
    #[error("a record has an invalid kind or length")]
    Header,
    #[error("a record was damaged in transit")]
    Checksum,
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), body)
}

/// Appends a record whose body `fill` appends.
fn push(out: &mut Vec<u8>, kind: Kind, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    fill(out);

    let (header, body) = out[start..].split_at_mut(HEADER_LEN);
    let len = u16::try_from(body.len()).expect("the largest body fits into 16 bits");
    header[..2].copy_from_slice(&len.to_le_bytes());
    header[2] = kind as u8;

    let sum = checksum(&header[..4], body);
    header[4..].copy_from_slice(&sum.to_le_bytes());
}

/// Moves bytes from `chunks` into records, up to the size of one write.
pub(super) fn pack(out: &mut Vec<u8>, chunks: &mut VecDeque<Bytes>) {
    while out.len() < WRITE_BYTES && !chunks.is_empty() {
        push(out, Kind::Data, |out| {
            let mut room = BODY_MAX;
            while room > 0
                && let Some(chunk) = chunks.front_mut()
            {
                let count = chunk.len().min(room);
                out.extend_from_slice(&chunk.split_to(count));
                room -= count;
                if chunk.is_empty() {
                    chunks.pop_front();
                }
            }
        });
    }
}

/// Encodes a data record of at most [`BODY_MAX`] bytes.
pub(super) fn data(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_LEN + bytes.len());
    push(&mut out, Kind::Data, |out| out.extend_from_slice(bytes));
    out
}

pub(super) fn alive() -> Vec<u8> {
    let mut out = Vec::new();
    push(&mut out, Kind::Alive, |_| {});
    out
}

pub(super) fn close(code: Code, text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    push(&mut out, Kind::Close, |out| {
        let code = u32::try_from(code.number().into_inner()).expect("codes are small");
        out.extend_from_slice(&code.to_le_bytes());
        out.extend(text.bytes().take(TEXT_BYTES_MAX));
    });
    out
}

/// Decodes the body of a [`Kind::Close`] record.
pub(super) fn parse_close(body: &[u8]) -> Close {
    let (code, text) = body.split_first_chunk().unwrap_or((&[0; 4], body));
    let code = Code::parse(VarInt::from_u32(u32::from_le_bytes(*code)));
    let text = if text.is_empty() { close::GONE.into() } else { close::clean(text) };
    Close::new(code, true, text)
}

/// Returns the kind and body range of the first record in `bytes`, or `None` if it is incomplete.
pub(super) fn parse(bytes: &[u8]) -> Result<Option<(Kind, Range<usize>)>, RecordError> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };

    let [l0, l1, kind, zero, s0, s1, s2, s3] = *header;
    let len = usize::from(u16::from_le_bytes([l0, l1]));
    let kind = match kind {
        0 => Kind::Data,
        1 => Kind::Alive,
        2 => Kind::Close,
        _ => return Err(RecordError::Header),
    };

    if len > BODY_MAX || zero != 0 {
        return Err(RecordError::Header);
    }

    let Some(body) = rest.get(..len) else {
        return Ok(None);
    };
    if checksum(&header[..4], body) != u32::from_le_bytes([s0, s1, s2, s3]) {
        return Err(RecordError::Checksum);
    }
    Ok(Some((kind, HEADER_LEN..HEADER_LEN + len)))
}

/// Returns the reply to an opening, which is also the opening's prefix.
pub(super) fn welcome(lane: Lane) -> [u8; WELCOME_LEN] {
    [b'P', b'X', b'T', lane_index(lane) as u8]
}

/// The dialer's first message on a socket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Opening {
    pub(super) lane: Lane,
    /// The intended replica. Without TLS, a wrong address would otherwise go unnoticed.
    pub(super) sought: ReplicaId,
    /// Pairs the sockets of one connection.
    pub(super) token: u128,
}

impl Opening {
    pub(super) fn encode(&self) -> [u8; OPENING_LEN] {
        let mut bytes = [0; OPENING_LEN];
        bytes[..4].copy_from_slice(&welcome(self.lane));
        bytes[4..6].copy_from_slice(&self.sought.number().to_le_bytes());
        bytes[8..].copy_from_slice(&self.token.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; OPENING_LEN]) -> Option<Self> {
        let (begin, rest) = bytes.split_first_chunk::<WELCOME_LEN>()?;
        let lanes = [Lane::Control, Lane::Log, Lane::Bulk];
        let lane = lanes.into_iter().find(|lane| welcome(*lane) == *begin)?;
        let ([r0, r1, _, _], token) = rest.split_first_chunk::<4>()?;
        let sought = ReplicaId::new(u16::from_le_bytes([*r0, *r1]));
        Some(Self { lane, sought, token: u128::from_le_bytes(*token.first_chunk()?) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    /// Concatenates the bodies of the records in `out`.
    fn unpack(mut out: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        while !out.is_empty() {
            let (kind, body) = parse(out).unwrap().expect("a record is whole");
            assert_eq!(kind, Kind::Data);
            bytes.extend_from_slice(&out[body.clone()]);
            out = &out[body.end..];
        }
        bytes
    }

    #[test]
    fn chunks_of_any_size_round_trip() {
        let sizes = [1, 0, 3, BODY_MAX - 4, 1, BODY_MAX, 5 * BODY_MAX + 7, 2];
        let chunks = sizes.iter().zip(1_u8..).map(|(size, fill)| Bytes::from(vec![fill; *size]));
        let mut chunks: VecDeque<Bytes> = chunks.collect();
        let expected = chunks.iter().flatten().copied().collect::<Vec<u8>>();
        let mut got = Vec::new();
        let mut writes = 0;
        while !chunks.is_empty() {
            let mut out = Vec::new();
            pack(&mut out, &mut chunks);
            assert!(out.len() <= WRITE_BYTES + BODY_MAX + 3 * HEADER_LEN);
            got.extend(unpack(&out));
            writes += 1;
        }

        assert!(got == expected);
        assert!(writes < 10, "{writes} writes");
    }

    /// Otherwise a replica could vote for a corrupted value and diverge.
    #[test]
    fn flipped_record_is_refused_and_truncated_one_is_pending() {
        let mut record = Vec::new();
        pack(&mut record, &mut VecDeque::from([Bytes::from_static(b"a vote")]));
        for bit in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            // A corrupted length makes the reader wait for more bytes, which then fail the
            // checksum.
            damaged.extend(vec![7; BODY_MAX]);
            assert!(parse(&damaged).is_err(), "bit {bit}");
        }

        for len in 0..record.len() {
            assert_eq!(parse(&record[..len]), Ok(None));
        }
    }

    #[test]
    fn close_reason_round_trips_and_is_truncated() {
        let told = |text: &str| {
            let record = close(Code::Cluster, text);
            let (kind, body) = parse(&record).unwrap().unwrap();
            assert_eq!(kind, Kind::Close);
            parse_close(&record[body])
        };

        let close = told("another cluster");
        assert_eq!((close.code, close.by_peer), (Some(Code::Cluster), true));
        assert_eq!(close.text, "another cluster");
        assert!(told(&"long ".repeat(10_000)).text.len() < 1000);
        assert_eq!(parse_close(&[1]).code, None);
    }
}
