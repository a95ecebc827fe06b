//! The Redis protocol (RESP2 and RESP3): an incremental request parser and a reply encoder.
//!
//! docs/adr/servers.md explains why no existing crate is used.
//!
//! # Invariants
//!
//! - Each byte is examined once, however the input is fragmented.
//! - Arguments are slices of the receive buffer.
//! - A declared length causes no allocation before its bytes arrive.
//! - No input causes a panic.

use std::fmt;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use crate::limits::{ARGUMENTS_MAX, DISCARDED_MAX, INLINE_BYTES_MAX, REQUEST_BYTES_MAX};

/// Longer than the length line of any 64-bit number.
const LENGTH_LINE_MAX: usize = 32;

/// A malformed or oversized request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ProtocolError {
    /// The argument count is not a number.
    MultibulkLength,
    /// An argument's length is negative or not a number.
    BulkLength,
    /// An argument does not start with `$`.
    ExpectedDollar(u8),
    /// An argument is not followed by CRLF at its declared length.
    ExpectedEnd,
    /// An inline command is too long.
    InlineTooLong,
    /// An inline command has unbalanced quotes.
    Quotes,
    /// The request has too many arguments.
    TooManyArguments(usize),
    /// The request has too many bytes.
    RequestTooLarge(usize),
}

impl ProtocolError {
    /// Returns whether the parser can skip the request and continue. After any other error the
    /// start of the next request is unknown, so the connection must close.
    pub fn is_recoverable(&self) -> bool {
        matches!(self, Self::TooManyArguments(size) | Self::RequestTooLarge(size) if *size <= DISCARDED_MAX)
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MultibulkLength => f.write_str("ERR Protocol error: invalid multibulk length"),
            Self::BulkLength => f.write_str("ERR Protocol error: invalid bulk length"),
            Self::ExpectedDollar(got) => {
                write!(f, "ERR Protocol error: expected '$', got '{}'", got.escape_ascii())
            }
            Self::ExpectedEnd => {
                f.write_str("ERR Protocol error: an argument does not end at its declared length")
            }
            Self::InlineTooLong => f.write_str("ERR Protocol error: too big inline request"),
            Self::Quotes => f.write_str("ERR Protocol error: unbalanced quotes in request"),
            Self::TooManyArguments(count) => write!(
                f,
                "TOOLARGE a request has at most {ARGUMENTS_MAX} arguments, this one has {count}; \
                 nothing of it was applied"
            ),
            Self::RequestTooLarge(bytes) => write!(
                f,
                "TOOLARGE a request has at most {REQUEST_BYTES_MAX} bytes, this one has at least \
                 {bytes}; nothing of it was applied"
            ),
        }
    }
}

/// Parser state: the element that the next byte belongs to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Expecting {
    /// A new request.
    Request,
    /// The length of the next argument, with `left` arguments remaining.
    Length { left: usize },
    /// An argument of `bytes` bytes and its CRLF, with `left` arguments remaining.
    Argument { left: usize, bytes: usize },
}

/// Splits a connection's input into requests.
#[derive(Debug)]
pub struct Parser {
    buffer: BytesMut,
    /// Offset in the buffer up to which the input is parsed.
    at: usize,
    expecting: Expecting,
    /// Buffer ranges of the current request's arguments.
    ranges: Vec<Range<usize>>,
    /// Whether the current request is over a limit, so that its bytes are dropped as they arrive.
    discarding: bool,
}

impl Default for Parser {
    fn default() -> Self {
        Self::new()
    }
}

impl Parser {
    /// Returns a parser with an empty buffer.
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            at: 0,
            expecting: Expecting::Request,
            ranges: Vec::new(),
            discarding: false,
        }
    }

    /// Returns the buffer to which the caller appends received bytes.
    pub fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the number of bytes received but not yet returned as requests.
    pub fn unread(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the buffer's capacity.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns the memory that holds the positions of a request's arguments.
    pub fn index_bytes(&self) -> usize {
        self.ranges.capacity() * size_of::<Range<usize>>()
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            self.ranges = Vec::new();
        }
    }

    /// Stores the next request in `arguments`, command name first. Returns false if more input is
    /// needed. Empty requests are skipped.
    ///
    /// After an error, call it again only if the error [is
    /// recoverable](ProtocolError::is_recoverable).
    pub fn next(&mut self, arguments: &mut Vec<Bytes>) -> Result<bool, ProtocolError> {
        arguments.clear();
        // The previous call may have returned an error before dropping the bytes it had parsed.
        if self.discarding {
            self.discard();
        }

        loop {
            let complete = match self.expecting {
                Expecting::Request => match self.buffer.first() {
                    None => return Ok(false),
                    Some(b'*') => self.count()?,
                    Some(_) => {
                        if !self.inline(arguments)? {
                            return Ok(false);
                        }
                        if arguments.is_empty() {
                            continue;
                        }
                        return Ok(true);
                    }
                },
                Expecting::Length { left } => self.length(left)?,
                Expecting::Argument { left, bytes } => self.argument(left, bytes)?,
            };

            if self.discarding {
                self.discard();
            }

            if !complete {
                return Ok(false);
            }

            if self.expecting == Expecting::Request && self.at > 0 {
                let request = self.take();
                if self.ranges.is_empty() {
                    continue;
                }
                arguments.extend(self.ranges.drain(..).map(|range| request.slice(range)));
                return Ok(true);
            }
        }
    }

    /// Drops what has arrived of a request that is over a limit.
    fn discard(&mut self) {
        self.ranges.clear();
        self.buffer.advance(std::mem::take(&mut self.at));
        if let Expecting::Argument { bytes, .. } = &mut self.expecting {
            let arrived = self.buffer.len().min(*bytes);
            self.buffer.advance(arrived);
            *bytes -= arrived;
        }
        self.discarding = self.expecting != Expecting::Request;
    }

    /// Splits the parsed bytes off the buffer.
    fn take(&mut self) -> Bytes {
        let taken = self.buffer.split_to(self.at).freeze();
        self.at = 0;
        taken
    }

    /// Parses `*` and the argument count.
    fn count(&mut self) -> Result<bool, ProtocolError> {
        let Some(count) = self.length_line(ProtocolError::MultibulkLength)? else {
            return Ok(false);
        };
        let Ok(left) = usize::try_from(count) else {
            // As in Redis, a negative count is an empty request.
            return Ok(true);
        };

        if left > 0 {
            self.expecting = Expecting::Length { left };
        }

        if left > ARGUMENTS_MAX {
            self.discarding = true;
            return Err(ProtocolError::TooManyArguments(left));
        }
        Ok(true)
    }

    /// Parses `$` and an argument's length.
    fn length(&mut self, left: usize) -> Result<bool, ProtocolError> {
        match self.buffer.get(self.at) {
            None => return Ok(false),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::ExpectedDollar(other)),
        }

        let Some(length) = self.length_line(ProtocolError::BulkLength)? else {
            return Ok(false);
        };

        let bytes = usize::try_from(length).map_err(|_| ProtocolError::BulkLength)?;
        let total = self.at.saturating_add(bytes).saturating_add(2);
        self.expecting = Expecting::Argument { left, bytes };

        // A request gets one error, unless a later argument is too long even to discard.
        if total > if self.discarding { DISCARDED_MAX } else { REQUEST_BYTES_MAX } {
            self.discarding = true;
            return Err(ProtocolError::RequestTooLarge(total));
        }
        Ok(true)
    }

    fn argument(&mut self, left: usize, bytes: usize) -> Result<bool, ProtocolError> {
        let end = self.at + bytes;
        let Some(line_end) = self.buffer.get(end..end + 2) else {
            return Ok(false);
        };
        if line_end != b"\r\n" {
            return Err(ProtocolError::ExpectedEnd);
        }

        self.ranges.push(self.at..end);
        self.at = end + 2;
        self.expecting = match left - 1 {
            0 => Expecting::Request,
            left => Expecting::Length { left },
        };
        Ok(true)
    }

    /// Parses a type byte, a decimal number and CRLF. Returns `None` if the line is incomplete.
    fn length_line(&mut self, wrong: ProtocolError) -> Result<Option<i64>, ProtocolError> {
        let rest = &self.buffer[self.at + 1..];
        let seen = &rest[..rest.len().min(LENGTH_LINE_MAX)];
        let Some(digits) = seen.iter().position(|&byte| byte == b'\r') else {
            return if seen.len() == LENGTH_LINE_MAX { Err(wrong) } else { Ok(None) };
        };

        match rest.get(digits + 1) {
            None => return Ok(None),
            Some(b'\n') => {}
            Some(_) => return Err(wrong),
        }

        let number = parse_integer(&rest[..digits]).ok_or(wrong)?;
        self.at += 1 + digits + 2;
        Ok(Some(number))
    }

    /// Parses an inline command: a line of words, as typed into telnet.
    fn inline(&mut self, arguments: &mut Vec<Bytes>) -> Result<bool, ProtocolError> {
        let unseen = &self.buffer[self.at..];
        let found = unseen.iter().position(|&byte| byte == b'\n');
        // If the line is incomplete, the next call resumes here.
        self.at += found.unwrap_or(unseen.len());

        if self.at > INLINE_BYTES_MAX {
            return Err(ProtocolError::InlineTooLong);
        }
        if found.is_none() {
            return Ok(false);
        }

        let line = self.take();
        self.buffer.advance(1);
        split_words(line.strip_suffix(b"\r").unwrap_or(&line), arguments)?;

        if arguments.len() > ARGUMENTS_MAX {
            return Err(ProtocolError::TooManyArguments(arguments.len()));
        }
        Ok(true)
    }
}

/// Parses a canonical decimal integer: no plus sign, leading zero or space.
pub fn parse_integer(digits: &[u8]) -> Option<i64> {
    let magnitude = digits.strip_prefix(b"-").unwrap_or(digits);
    let plain = match magnitude {
        [b'0'] => digits.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if !plain {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Splits a line at whitespace. Quoted words may contain spaces. Double quotes support the escapes
/// `\n`, `\r`, `\t`, `\\`, `\"` and `\xHH`.
fn split_words(line: &[u8], words: &mut Vec<Bytes>) -> Result<(), ProtocolError> {
    let mut rest = line.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let mut word = Vec::new();
        rest = match first {
            b'"' => double_quoted(&rest[1..], &mut word)?,
            b'\'' => single_quoted(&rest[1..], &mut word)?,
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace);
                let (plain, after) = rest.split_at(end.unwrap_or(rest.len()));
                word.extend_from_slice(plain);
                after
            }
        };

        if rest.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            return Err(ProtocolError::Quotes);
        }

        words.push(Bytes::from(word));
        rest = rest.trim_ascii_start();
    }
    Ok(())
}

fn double_quoted<'a>(rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    let mut rest = rest;
    loop {
        rest = match rest {
            [b'"', after @ ..] => return Ok(after),
            [b'\\', b'x', high, low, after @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(hex_digit(*high) << 4 | hex_digit(*low));
                after
            }
            [b'\\', escaped, after @ ..] => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    other => *other,
                });
                after
            }
            [plain, after @ ..] => {
                word.push(*plain);
                after
            }
            [] => return Err(ProtocolError::Quotes),
        };
    }
}

fn single_quoted<'a>(rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    let mut rest = rest;
    loop {
        rest = match rest {
            [b'\'', after @ ..] => return Ok(after),
            [b'\\', b'\'', after @ ..] => {
                word.push(b'\'');
                after
            }
            [plain, after @ ..] => {
                word.push(*plain);
                after
            }
            [] => return Err(ProtocolError::Quotes),
        };
    }
}

/// Returns the value of a valid hexadecimal digit.
fn hex_digit(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => (digit | 0x20).wrapping_sub(b'a').wrapping_add(10),
    }
}

/// The version of the protocol. Requests are the same in both; RESP3 has more types of replies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Protocol {
    /// The protocol of a new connection.
    Resp2 = 2,
    /// The protocol after `HELLO 3`.
    Resp3 = 3,
}

/// A reply, or an element of one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Reply {
    /// A simple string.
    Simple(&'static str),
    /// A simple string from a script. CR and LF are replaced by spaces.
    Status(String),
    /// An error whose first word is its code. CR and LF are replaced by spaces.
    Error(String),
    /// A signed integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// A missing value.
    Nil,
    /// A missing array, which is the reply to an `EXEC` whose watched keys changed.
    NilArray,
    /// A list of replies.
    Array(Vec<Reply>),
    /// Named replies. In RESP2, an array of alternating names and replies.
    Map(Vec<(&'static str, Reply)>),
    /// Text to be shown as it is. In RESP2, a bulk reply.
    Verbatim(String),
}

impl Reply {
    /// The reply `+OK`.
    pub const OK: Self = Self::Simple("OK");

    /// Returns a bulk reply holding `text`.
    pub fn text(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }

    /// Returns its size in memory.
    pub fn bytes(&self) -> usize {
        let contents = match self {
            Self::Simple(_) | Self::Integer(_) | Self::Nil | Self::NilArray => 0,
            Self::Status(text) | Self::Error(text) | Self::Verbatim(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(entries) => entries.iter().map(|(_, value)| value.bytes()).sum(),
        };
        size_of::<Self>() + contents
    }

    /// Appends the encoded reply to `out`.
    pub fn write(&self, protocol: Protocol, out: &mut Vec<u8>) {
        match self {
            Self::Simple(text) => write_line(out, b'+', text.as_bytes()),
            Self::Status(text) => write_line(out, b'+', text.replace(['\r', '\n'], " ").as_bytes()),
            Self::Error(text) => write_line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes()),
            Self::Integer(number) => write_number(out, b':', *number),
            Self::Bulk(bytes) => write_bulk(out, bytes),
            Self::Nil => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"$-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::NilArray => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"*-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::Array(items) => {
                write_array_head(out, items.len());
                for item in items {
                    item.write(protocol, out);
                }
            }
            Self::Map(entries) => {
                match protocol {
                    Protocol::Resp2 => write_array_head(out, 2 * entries.len()),
                    Protocol::Resp3 => write_length(out, b'%', entries.len()),
                }
                for (name, value) in entries {
                    write_bulk(out, name.as_bytes());
                    value.write(protocol, out);
                }
            }
            Self::Verbatim(text) if protocol == Protocol::Resp2 => write_bulk(out, text.as_bytes()),
            Self::Verbatim(text) => {
                const FORMAT: &[u8] = b"txt:";
                write_length(out, b'=', FORMAT.len() + text.len());
                out.extend_from_slice(FORMAT);
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
        }
    }
}

fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    write_bulk_head(out, bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes the header of a bulk reply. The caller writes the bytes and CRLF.
pub fn write_bulk_head(out: &mut Vec<u8>, bytes: usize) {
    write_length(out, b'$', bytes);
}

/// Writes the header of an array. The caller writes the items.
pub fn write_array_head(out: &mut Vec<u8>, items: usize) {
    write_length(out, b'*', items);
}

fn write_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    write_number(out, kind, i64::try_from(length).expect("a length in memory fits 63 bits"));
}

fn write_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn write_number(out: &mut Vec<u8>, kind: u8, number: i64) {
    out.push(kind);
    write_decimal(out, number);
    out.extend_from_slice(b"\r\n");
}

/// Appends a number in decimal, without a temporary allocation.
pub fn write_decimal(out: &mut Vec<u8>, number: i64) {
    // `i64::MIN` is the longest: a sign and 19 digits.
    let mut digits = [0_u8; 20];
    let mut at = digits.len();
    let mut rest = number.unsigned_abs();
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(rest % 10).expect("a digit fits a byte");
        rest /= 10;
        if rest == 0 {
            break;
        }
    }

    if number < 0 {
        at -= 1;
        digits[at] = b'-';
    }
    out.extend_from_slice(&digits[at..]);
}
