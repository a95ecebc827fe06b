//! Turns the JSON body of an HTTP request into the body of a gRPC call.

use bytes::{Buf, Bytes, BytesMut};
use futures::stream;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;

use crate::api::fault;
use crate::api::schema::Schema;
use crate::gateway::from_json;
use crate::memory::calls::admit_request;

/// A body that is too large is still read up to this size, because many clients see the error only
/// after they have sent everything.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

/// Converts one message, and prefixes gRPC's compression flag and length.
fn framed(schema: &Schema, json: &[u8]) -> Result<Bytes, Status> {
    let mut frame = vec![0; 5];
    from_json::convert(schema, json, &mut frame)?;
    let length = u32::try_from(frame.len() - 5).map_err(|_| fault::too_large())?;
    frame[1..5].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, Status> {
    Ok(body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()))
}

/// Reads a body that holds one message, of at most `bytes_max` bytes.
pub(super) async fn single(
    schema: &Schema,
    mut body: Body,
    bytes_max: usize,
) -> Result<Body, Status> {
    let mut json = Vec::new();
    let mut received = 0;
    let mut admitted = Ok(());
    while received <= DISCARDED_BYTES_MAX
        && let Some(chunk) = next_chunk(&mut body).await?
    {
        received += chunk.len();
        if received <= bytes_max && admitted.is_ok() {
            admitted = admit_request(chunk.len());
            json.extend_from_slice(&chunk);
        }
    }

    if received > bytes_max {
        return Err(fault::message_too_large(received, bytes_max));
    }
    admitted?;
    Ok(Body::new(Full::new(framed(schema, &json)?)))
}

/// Converts a sequence of messages as they arrive. An invalid one fails the call.
pub(super) fn stream(schema: &'static Schema, body: Body, bytes_max: usize) -> Body {
    let start = (body, Splitter::default());
    let frames = stream::try_unfold(start, move |(mut body, mut splitter)| async move {
        loop {
            if let Some(json) = splitter.next_object(bytes_max)? {
                return Ok(Some((Frame::data(framed(schema, &json)?), (body, splitter))));
            }
            match next_chunk(&mut body).await? {
                Some(chunk) => splitter.text.extend_from_slice(&chunk),
                None if splitter.text.is_empty() => return Ok(None),
                None => return Err(Status::invalid_argument("invalid JSON request: truncated")),
            }
        }
    });
    Body::new(StreamBody::new(frames))
}

/// Finds where each top-level JSON object ends, reading each byte once.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    pub(super) text: BytesMut,
    scanned: usize,
    depth: usize,
    in_string: bool,
    after_backslash: bool,
}

impl Splitter {
    pub(super) fn next_object(&mut self, bytes_max: usize) -> Result<Option<BytesMut>, Status> {
        if self.scanned == 0 {
            self.text.advance(self.text.len() - self.text.trim_ascii_start().len());
            if self.text.first().is_some_and(|first| *first != b'{') {
                return Err(Status::invalid_argument("invalid JSON request: expected an object"));
            }
        }

        while let Some(byte) = self.text.get(self.scanned) {
            self.scanned += 1;
            if self.scanned > bytes_max {
                return Err(fault::message_too_large(self.text.len(), bytes_max));
            }

            match byte {
                _ if self.after_backslash => self.after_backslash = false,
                b'\\' if self.in_string => self.after_backslash = true,
                b'"' => self.in_string = !self.in_string,
                b'{' if !self.in_string => self.depth += 1,
                b'}' if !self.in_string => self.depth -= 1,
                _ => {}
            }

            if self.depth == 0 {
                return Ok(Some(self.text.split_to(std::mem::take(&mut self.scanned))));
            }
        }
        Ok(None)
    }
}
