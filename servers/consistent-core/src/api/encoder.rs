//! Encodes lists and watch events a few entries at a time, without copying large values.
//!
//! Tonic encodes each response whole, and keeps a stream's largest buffer. A list would then need
//! its size again in one piece, and a large write would need it for every watcher.
//!
//! Protobuf allows any order of fields, so the large ones come last in each message.

use std::collections::VecDeque;
use std::mem;
use std::task::{Context, Poll};
use std::vec::IntoIter;

use bytes::{BufMut as _, Bytes};
use etcd_api::messages::{
    self, Event, KeyValue, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;
use tonic::body::Body;

use crate::api::fault;
use crate::api::limits::PREFIX_LEN;

/// Copied bytes are sent in frames of about this size. A larger value is a frame of its own.
const FRAME_BYTES: usize = 32 << 10;
const LARGE_BYTES: usize = 1 << 19;

// The numbers of protobuf fields.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;
const KVS: u32 = 2;
const RESPONSES: u32 = 3;
const RESPONSE_RANGE: u32 = 1;
const RESPONSE_TXN: u32 = 4;

/// Marks the response to a unary call that should not be buffered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Large;

/// The elements of a repeated field that have not been encoded.
pub(super) enum Rest {
    Events(IntoIter<Event>),
    Entries(IntoIter<KeyValue>),
    Responses(IntoIter<ResponseOp>),
}

/// A message with a repeated field that may be long.
pub(super) trait Listing: Message + Sized + 'static {
    fn take_list(&mut self) -> Rest;
}

impl Listing for WatchResponse {
    fn take_list(&mut self) -> Rest {
        Rest::Events(mem::take(&mut self.events).into_iter())
    }
}

impl Listing for RangeResponse {
    fn take_list(&mut self) -> Rest {
        Rest::Entries(mem::take(&mut self.kvs).into_iter())
    }
}

impl Listing for TxnResponse {
    fn take_list(&mut self) -> Rest {
        Rest::Responses(mem::take(&mut self.responses).into_iter())
    }
}

type Answers<B> = BoxStream<'static, Result<B, Status>>;

/// Returns the gRPC response to a unary call, encoded in one piece.
pub(super) fn whole(answer: &impl Message) -> Response<Body> {
    let Ok(length) = u32::try_from(answer.encoded_len()) else {
        return fault::too_large().into_http();
    };

    let mut buffer = Vec::with_capacity(length as usize + PREFIX_LEN);
    put_prefix(&mut buffer, length);
    answer.encode_raw(&mut buffer);
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    with_frames(stream::iter([Frame::data(buffer.into()), Frame::trailers(trailers)]))
}

/// Like [`whole`], but encodes a long list as the client reads it.
pub(super) fn unary(answer: impl Listing) -> Response<Body> {
    let length = answer.encoded_len();
    if length < FRAME_BYTES {
        return whole(&answer);
    }

    let mut response = response(stream::iter([Ok(answer)]).boxed());
    if length >= LARGE_BYTES {
        response.extensions_mut().insert(Large);
    }
    response
}

/// Appends the prefix of a gRPC message: no compression, and the length.
fn put_prefix(buffer: &mut Vec<u8>, length: u32) {
    buffer.put_u8(0);
    buffer.put_u32(length);
}

/// Returns the gRPC response that carries `answers`.
pub(super) fn response<B: Listing>(answers: Answers<B>) -> Response<Body> {
    let mut encoder = Encoder {
        answers: Some(answers),
        lists: Vec::new(),
        buffer: Vec::new(),
        frames: VecDeque::new(),
    };
    with_frames(stream::poll_fn(move |context| encoder.poll_frame(context)))
}

fn with_frames(frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> Response<Body> {
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Status>))));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

struct Encoder<B> {
    /// `None` once the trailers are queued.
    answers: Option<Answers<B>>,
    /// The rest of the current response, outermost first.
    lists: Vec<Rest>,
    buffer: Vec<u8>,
    frames: VecDeque<Frame<Bytes>>,
}

impl<B: Listing> Encoder<B> {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        while self.frames.is_empty() {
            if self.buffer.len() >= FRAME_BYTES {
                self.flush();
            } else if !self.lists.is_empty() {
                if self.encode_element().is_none() {
                    self.lists.pop();
                }
            } else {
                let Some(answers) = &mut self.answers else { break };
                match answers.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(response))) => self.begin(response),
                    Poll::Ready(Some(Err(status))) => self.end(&status),
                    Poll::Ready(None) => self.end(&Status::ok("")),
                    Poll::Pending if self.buffer.is_empty() => return Poll::Pending,
                    Poll::Pending => self.flush(),
                }
            }
        }
        Poll::Ready(self.frames.pop_front())
    }

    fn begin(&mut self, response: B) {
        let Ok(length) = u32::try_from(response.encoded_len()) else {
            return self.end(&fault::too_large());
        };

        self.buffer.reserve(FRAME_BYTES.min(length as usize) + PREFIX_LEN);
        put_prefix(&mut self.buffer, length);
        self.encode_head(response);
    }

    fn encode_head(&mut self, mut message: impl Listing) {
        self.lists.push(message.take_list());
        message.encode_raw(&mut self.buffer);
    }

    /// Encodes the next element of the innermost list, if it has one.
    fn encode_element(&mut self) -> Option<()> {
        match self.lists.last_mut()? {
            Rest::Events(events) => events.next().map(|event| self.encode_event(event)),
            Rest::Entries(entries) => entries.next().map(|entry| self.encode_entry(KVS, entry)),
            Rest::Responses(responses) => responses.next().map(|op| self.encode_op(op)),
        }
    }

    fn encode_op(&mut self, op: ResponseOp) {
        self.begin_field(RESPONSES, op.encoded_len());
        match op.response {
            Some(messages::Response::ResponseRange(range)) => {
                self.begin_field(RESPONSE_RANGE, range.encoded_len());
                self.encode_head(range);
            }
            Some(messages::Response::ResponseTxn(txn)) => {
                self.begin_field(RESPONSE_TXN, txn.encoded_len());
                self.encode_head(txn);
            }
            response => ResponseOp { response }.encode_raw(&mut self.buffer),
        }
    }

    fn encode_event(&mut self, mut event: Event) {
        self.begin_field(EVENTS, event.encoded_len());
        let entries = [(KV, event.kv.take()), (PREV_KV, event.prev_kv.take())];
        event.encode_raw(&mut self.buffer);

        for (field, entry) in entries {
            if let Some(entry) = entry {
                self.encode_entry(field, entry);
            }
        }
    }

    fn encode_entry(&mut self, field: u32, mut entry: KeyValue) {
        self.begin_field(field, entry.encoded_len());
        if entry.value.len() < FRAME_BYTES {
            return entry.encode_raw(&mut self.buffer);
        }

        let value = mem::take(&mut entry.value);
        entry.encode_raw(&mut self.buffer);
        self.begin_field(VALUE, value.len());
        self.flush();
        self.frames.push_back(Frame::data(value));
    }

    fn begin_field(&mut self, field: u32, length: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.buffer);
        encode_varint(length as u64, &mut self.buffer);
    }

    fn flush(&mut self) {
        if !self.buffer.is_empty() {
            self.frames.push_back(Frame::data(mem::take(&mut self.buffer).into()));
        }
    }

    fn end(&mut self, status: &Status) {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).expect("a percent-encoded message is a valid header");

        self.flush();
        self.frames.push_back(Frame::trailers(trailers));
        self.answers = None;
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn response_decodes_unchanged_and_shares_its_large_values() {
        let large = Bytes::from(vec![7; FRAME_BYTES]);
        let entry =
            |value| Some(KeyValue { key: "k".into(), value, lease: 5, ..KeyValue::default() });
        let event =
            |value| Event { kv: entry(value), prev_kv: entry(large.clone()), ..Event::default() };
        let events = [Bytes::new(), "small".into(), large.clone()].map(event).into();
        let sent = WatchResponse { watch_id: 3, events, ..WatchResponse::default() };

        let body = response(stream::iter([Ok(sent.clone())]).boxed()).into_body();
        let frames: Vec<_> = body.into_data_stream().map(Result::unwrap_or_default).collect().await;
        let bytes = frames.concat();

        assert_eq!(bytes[1..5], (bytes.len() as u32 - 5).to_be_bytes());
        assert_eq!(WatchResponse::decode(&bytes[5..]), Ok(sent));
        assert_eq!(frames.iter().filter(|frame| frame.as_ptr() == large.as_ptr()).count(), 4);
    }
}
