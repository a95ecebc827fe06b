//! Refuses oversized requests before they are buffered or decoded.
//!
//! An empty element of a list takes two bytes on the wire and about a hundred in memory. The
//! elements of a request are therefore counted in its encoding, which allocates nothing.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::Request;
use hyper::body::{Body as HttpBody, Frame};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstEncoder;

use crate::api::fault;
use crate::config::options::Options;
use crate::memory::calls::admit_request;

/// Maximum number of fields in a request other than a transaction.
const FIELDS_MAX: usize = 4096;
/// Maximum depth of nested transactions. The protobuf decoder allows no more.
const DEPTH_MAX: usize = 50;
/// The length of the prefix of a gRPC message: a compression flag and the message's length.
pub(super) const PREFIX_LEN: usize = 5;

/// Returns a server for one call, and the call with its messages limited in size.
pub(super) fn guard<A, B>(
    options: &Options,
    call: Request<Body>,
) -> (Grpc<Guarded<A, B>>, Request<SizeLimited>)
where
    Guarded<A, B>: Codec,
{
    let bytes_max = options.message_bytes_max();
    let grpc = Grpc::new(Guarded::new(options, call.uri().path()));
    let limited =
        |body| SizeLimited { body, bytes_max, prefix: [0; PREFIX_LEN], filled: 0, left: 0 };
    (grpc.max_decoding_message_size(bytes_max), call.map(limited))
}

/// Returns the limited requests of a call whose handler encodes the responses itself.
pub(super) fn requests<A: Message + Default + 'static>(
    options: &Options,
    call: Request<Body>,
) -> Streaming<A> {
    let (_, call) = guard::<A, ()>(options, call);
    let decoder = Guarded::<A, ()>::new(options, call.uri().path());
    Streaming::new_request(decoder, call.into_body(), None, Some(options.message_bytes_max()))
}

/// Most messages are small, and tonic's default buffers of 8 KiB are allocated for every call.
fn buffers() -> BufferSettings {
    BufferSettings::new(1 << 10, 32 << 10)
}

/// A codec that counts the elements of a request `A` before decoding it, and encodes responses `B`.
pub(super) struct Guarded<A, B> {
    /// The limit, if `A` is a transaction.
    txn_elements_max: Option<usize>,
    messages: PhantomData<fn(B) -> A>,
}

impl<A, B> Guarded<A, B> {
    fn new(options: &Options, path: &str) -> Self {
        let txn_elements_max = (path == "/etcdserverpb.KV/Txn").then(|| options.txn_elements_max());
        Self { txn_elements_max, messages: PhantomData }
    }
}

impl<A: Message + Default + 'static, B: Message + 'static> Codec for Guarded<A, B> {
    type Encode = B;
    type Decode = A;
    type Encoder = ProstEncoder<B>;
    type Decoder = Self;

    fn encoder(&mut self) -> ProstEncoder<B> {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self {
        Self { ..*self }
    }
}

impl<A: Message + Default, B> Decoder for Guarded<A, B> {
    type Item = A;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<A>, Status> {
        let message = buffer.copy_to_bytes(buffer.remaining());
        match self.txn_elements_max {
            Some(mut left) => count_txn(&message, &mut left, DEPTH_MAX)?,
            None => count_fields(&message)?,
        }
        A::decode(message).map(Some).map_err(|error| undecodable(&error))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

/// Returns gRPC's error for a message that is not valid protobuf.
fn undecodable(error: &DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Takes one field. Returns its number, and its contents if it is length-delimited.
fn take_field<'a>(rest: &mut &'a [u8]) -> Result<(u32, &'a [u8]), Status> {
    let mut take = || {
        let (number, kind) = decode_key(rest)?;
        let mut field = *rest;
        skip_field(kind, number, rest, DecodeContext::default())?;
        if kind != WireType::LengthDelimited {
            return Ok((number, &[][..]));
        }
        decode_varint(&mut field)?;
        Ok((number, &field[..field.len() - rest.len()]))
    };
    take().map_err(|error| undecodable(&error))
}

fn count_fields(mut message: &[u8]) -> Result<(), Status> {
    for _ in 0..FIELDS_MAX {
        if message.is_empty() {
            return Ok(());
        }
        take_field(&mut message)?;
    }
    Err(fault::too_large())
}

/// Subtracts the comparisons and operations of a `TxnRequest`, nested ones included, from `left`.
fn count_txn(mut txn: &[u8], left: &mut usize, depth: usize) -> Result<(), Status> {
    const COMPARE: u32 = 1;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;

    let depth = depth.checked_sub(1).ok_or_else(fault::too_many_ops)?;
    while !txn.is_empty() {
        let (number, mut op) = take_field(&mut txn)?;
        if number > FAILURE {
            continue;
        }
        *left = left.checked_sub(1).ok_or_else(fault::too_many_ops)?;
        while number != COMPARE && !op.is_empty() {
            if let (REQUEST_TXN, nested) = take_field(&mut op)? {
                count_txn(nested, left, depth)?;
            }
        }
    }
    Ok(())
}

/// A request body that fails with etcd's error when a message announces too many bytes. Tonic's own
/// check returns `OutOfRange`, which etcd's clients know as a compacted revision.
pub(super) struct SizeLimited {
    body: Body,
    bytes_max: usize,
    /// The first `filled` bytes of the next message's prefix.
    prefix: [u8; PREFIX_LEN],
    filled: usize,
    /// Bytes of the current message that have not arrived.
    left: usize,
}

impl SizeLimited {
    fn inspect(&mut self, mut data: &[u8]) -> Result<(), Status> {
        loop {
            let skipped = self.left.min(data.len());
            self.left -= skipped;

            let [byte, rest @ ..] = &data[skipped..] else { return Ok(()) };
            self.prefix[self.filled] = *byte;
            self.filled += 1;
            data = rest;

            if self.filled == PREFIX_LEN {
                let [_, length @ ..] = self.prefix;
                self.filled = 0;
                self.left = u32::from_be_bytes(length) as usize;
                if self.left > self.bytes_max {
                    return Err(fault::message_too_large(self.left, self.bytes_max));
                }
                admit_request(self.left)?;
            }
        }
    }
}

impl HttpBody for SizeLimited {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.inspect(data)?;
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcd_api::messages::{Compare, Request as Op, RequestOp, TxnRequest};

    fn nest(inner: TxnRequest) -> TxnRequest {
        let op = RequestOp { request: Some(Op::RequestTxn(inner)) };
        TxnRequest { failure: vec![op], ..TxnRequest::default() }
    }

    #[test]
    fn elements_of_nested_transactions_are_counted() {
        let compare = vec![Compare { key: "k".into(), ..Compare::default() }; 10];
        let encoded = nest(nest(TxnRequest { compare, ..TxnRequest::default() })).encode_to_vec();
        let count = |bytes: &[u8], mut left| count_txn(bytes, &mut left, DEPTH_MAX).is_ok();
        assert!(count(&encoded, 12) && !count(&encoded, 11));
        assert!((1..encoded.len()).all(|len| !count(&encoded[..len], 12)), "truncated");
        let deep = (0..DEPTH_MAX).fold(TxnRequest::default(), |inner, _| nest(inner));
        assert!(!count(&deep.encode_to_vec(), 1000));
    }

    #[test]
    fn other_requests_have_a_bounded_number_of_fields() {
        assert!(count_fields(&[0x0a, 0].repeat(100)).is_ok());
        assert!(count_fields(&[0x0a, 0].repeat(2_000_000)).is_err());
    }

    #[test]
    fn oversized_message_is_noticed_however_the_body_is_cut() {
        let body = [&[0, 0, 0, 0, 9][..], &[255; 9], &[0; 5], &[0, 0, 0, 0, 10]].concat();
        for len in 1..=body.len() {
            let passes = |bytes_max| {
                let body_in = Body::empty();
                let prefix = [0; PREFIX_LEN];
                let mut limited =
                    SizeLimited { body: body_in, bytes_max, prefix, filled: 0, left: 0 };
                body.chunks(len).all(|piece| limited.inspect(piece).is_ok())
            };
            assert!(passes(10) && !passes(9), "in pieces of {len}");
        }
    }
}
