//! Tolerates the invalid `:authority` that older etcd clients send.
//!
//! Go clients up to 3.5.0 send values such as `http://host:2379` or `#initially=[host:2379]`. etcd
//! accepts them, but the `h2` crate resets the stream. This server never reads the authority, so
//! [`AnyAuthority`] overwrites it with zeros before `h2` sees it.
//!
//! # Invariants
//!
//! - The new value has the same decoded length as the old one. The HPACK tables of both sides
//!   therefore evict the same entries, and this module needs no table of its own.
//! - A frame never grows, and at most one frame is held back.
//! - Everything else passes unchanged, including HTTP/1 and malformed input, which `h2` judges.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload that HTTP/2 allows by default. The server does not raise it.
const PAYLOAD_BYTES_MAX: usize = 16_384;
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The name `:authority` as a string literal: plain, and Huffman-coded.
const AUTHORITY_NAMES: [&[u8]; 2] = [b"\x0a:authority", b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];
const HUFFMAN: u8 = 0x80;
/// The number of Huffman codes of each length from 1 bit on (RFC 7541, appendix B). The code is
/// canonical, so this is enough to find where each symbol ends.
const CODES_BY_LENGTH: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];

/// A client's stream, in which each HTTP/2 request has a valid `:authority`.
#[derive(Debug)]
pub(crate) struct AnyAuthority<S> {
    stream: S,
    filter: Filter,
}

impl<S> AnyAuthority<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, filter: Filter::default() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, filter } = self.get_mut();
        while filter.output.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(context, buffer))?;
            let input = &buffer.filled()[start..];
            if input.is_empty() || filter.skip(input.len()) {
                return Poll::Ready(Ok(()));
            }
            filter.push(input);
            buffer.set_filled(start);
        }

        let count = filter.output.len().min(buffer.remaining());
        buffer.put_slice(&filter.output[..count]);
        filter.output.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The position in the client's byte stream.
#[derive(Clone, Copy, Debug)]
enum State {
    /// This many bytes of the connection preface have matched.
    Preface(usize),
    /// The current frame is held back until this many bytes of it have arrived.
    Hold(usize),
    /// This many bytes remain of a frame that passes unchanged.
    Pass(usize),
    NotHttp2,
}

#[derive(Debug)]
struct Filter {
    state: State,
    held: Vec<u8>,
    output: BytesMut,
}

impl Default for Filter {
    fn default() -> Self {
        Self { state: State::Preface(0), held: Vec::new(), output: BytesMut::new() }
    }
}

impl Filter {
    /// Steps over the next `count` bytes if all of them pass unchanged, which saves copying them.
    fn skip(&mut self, count: usize) -> bool {
        match &mut self.state {
            State::Pass(left) if *left >= count => *left -= count,
            State::NotHttp2 => {}
            _ => return false,
        }
        true
    }

    fn push(&mut self, mut input: &[u8]) {
        while !input.is_empty() {
            let wanted = match self.state {
                State::Preface(matched) => PREFACE.len() - matched,
                State::Hold(until) => until - self.held.len(),
                State::Pass(left) => left,
                State::NotHttp2 => input.len(),
            };
            let part;
            (part, input) = input.split_at(wanted.min(input.len()));

            if let State::Hold(_) = self.state {
                self.held.extend_from_slice(part);
            } else {
                self.output.extend_from_slice(part);
            }

            let is_complete = part.len() == wanted;
            self.state = match self.state {
                State::Preface(at) if !PREFACE[at..].starts_with(part) => State::NotHttp2,
                State::Preface(_) | State::Pass(_) if is_complete => {
                    State::Hold(FRAME_HEADER_BYTES)
                }
                State::Preface(matched) => State::Preface(matched + part.len()),
                State::Pass(left) => State::Pass(left - part.len()),
                State::Hold(_) if is_complete => self.release(),
                unchanged @ (State::Hold(_) | State::NotHttp2) => unchanged,
            };
        }
    }

    /// Outputs the held frame header or frame, unless it starts a HEADERS frame.
    fn release(&mut self) -> State {
        let length = u32::from_be_bytes([0, self.held[0], self.held[1], self.held[2]]) as usize;
        let missing = FRAME_HEADER_BYTES + length - self.held.len();
        if self.held[3] == HEADERS && length <= PAYLOAD_BYTES_MAX {
            if missing > 0 {
                return State::Hold(FRAME_HEADER_BYTES + length);
            }
            overwrite(&mut self.held);
        }

        self.output.extend_from_slice(&self.held);
        self.held.clear();
        State::Pass(missing)
    }
}

/// Overwrites the first literal `:authority` in a HEADERS frame. Returns `None` if it has none.
///
/// Pseudo-headers come first in a request, so CONTINUATION frames are not searched.
fn overwrite(frame: &mut Vec<u8>) -> Option<()> {
    let flags = frame[4];
    let mut payload = &frame[FRAME_HEADER_BYTES..];
    let padding = if flags & PADDED == 0 { 0 } else { usize::from(payload.try_get_u8().ok()?) };
    if flags & PRIORITY != 0 {
        payload = payload.get(5..)?;
    }

    let mut block = payload.get(..payload.len().checked_sub(padding)?)?;
    let old = find_authority(&mut block)?;
    let end = frame.len() - padding - block.len();
    let start = end - old.len();
    let new = zeros_like(old)?;
    frame.splice(start..end, new);

    let length = (frame.len() - FRAME_HEADER_BYTES) as u32;
    frame[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(())
}

/// Reads header fields up to a literal `:authority`, and returns the string literal of its value.
fn find_authority<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    loop {
        // RFC 7541, section 6.
        let (prefix_bits, has_value) = match block.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };

        let index = integer(block, prefix_bits)?;
        if has_value {
            let is_authority = match index {
                0 => AUTHORITY_NAMES.contains(&literal(block)?),
                _ => index == AUTHORITY_INDEX,
            };
            let value = literal(block)?;
            if is_authority {
                return Some(value);
            }
        }
    }
}

/// Reads an HPACK integer of at most five bytes.
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(block.try_get_u8().ok()?) & mask;
    if value < mask {
        return Some(value);
    }

    for shift in [0, 7, 14, 21] {
        let byte = block.try_get_u8().ok()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a string literal, and returns it with its length prefix.
fn literal<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let whole = *block;
    let length = integer(block, 7)?;
    *block = block.get(length..)?;
    Some(&whole[..whole.len() - block.len()])
}

/// Returns a string literal with as many `0` characters as `literal` has characters.
fn zeros_like(mut literal: &[u8]) -> Option<Vec<u8>> {
    let coding = literal.first()? & HUFFMAN;
    let mut length = integer(&mut literal, 7)?;
    let mut text = vec![b'0'; length];
    if coding == HUFFMAN {
        // No code is shorter than that of `0`, which is five zero bits. Ones pad the last byte.
        let bits = 5 * huffman_symbols(literal)?;
        length = bits.div_ceil(8);
        text = vec![0; length];
        *text.last_mut()? = (1 << (8 * length - bits)) - 1;
    }

    let mut new = vec![coding | length.min(0x7f) as u8];
    if let Some(rest) = length.checked_sub(0x7f) {
        // HPACK continues an integer in the same way as protobuf.
        prost::encoding::encode_varint(rest as u64, &mut new);
    }

    new.append(&mut text);
    Some(new)
}

/// Counts the symbols in a Huffman-coded string. Returns `None` if its padding is invalid.
fn huffman_symbols(coded: &[u8]) -> Option<usize> {
    // `code` has `bits` bits so far, and `first` is the lowest code of that length.
    let mut symbols = 0;
    let mut bits = 0;
    let mut code = 0;
    let mut first = 0;

    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
        let count = CODES_BY_LENGTH.get(bits)?;
        bits += 1;
        code = code << 1 | u32::from(bit);

        if code - first < *count {
            symbols += 1;
            bits = 0;
            code = 0;
            first = 0;
        } else {
            first = (first + count) << 1;
        }
    }
    (bits < 8 && code == (1 << bits) - 1).then_some(symbols)
}

#[cfg(test)]
mod tests;
