//! Sans-IO parser for one admin connection, which carries JSON lines or one HTTP request.
//!
//! # Invariants
//!
//! - Buffered input is limited, however it is split into reads.
//! - Input is ignored once the parser has closed.

use crate::operations::admin::wire::{Fault, FaultCode, Request};

/// The maximum length of a request line, in bytes.
#[doc(hidden)]
pub const LINE_BYTES_MAX: usize = 4096;
/// The maximum length of an HTTP request's headers. A login proxy adds large cookies and tokens.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// One parsed unit of input.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Input {
    Request(Request),
    /// Invalid input, to be answered with this error.
    Fault(Fault),
    /// An HTTP request. The connection closes after the response.
    Http(Page),
}

/// The target of an HTTP request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Page {
    Ready,
    Live,
    Metrics,
    /// Anything else.
    None,
}

impl Page {
    pub(crate) fn at(target: &str) -> Self {
        match target.split('?').next() {
            Some("/readyz") => Self::Ready,
            Some("/livez") => Self::Live,
            Some("/metrics") => Self::Metrics,
            _ => Self::None,
        }
    }
}

/// The protocol that the client speaks, detected from its first line.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Protocol {
    /// No complete line has arrived yet.
    Unknown,
    Json,
    /// Reading the headers of a request for this page, with the number of bytes read so far.
    Http(Page, usize),
    /// No more input is accepted.
    Closed,
}

/// The receiving half of an admin connection.
#[derive(Debug)]
pub(crate) struct AdminConn {
    received: Vec<u8>,
    protocol: Protocol,
    method: Option<String>,
    is_http_1_0: bool,
    path: Option<String>,
}

impl AdminConn {
    pub(crate) fn new() -> Self {
        Self {
            received: Vec::new(),
            protocol: Protocol::Unknown,
            method: None,
            is_http_1_0: false,
            path: None,
        }
    }

    /// Buffers received bytes. Call [`AdminConn::next`] afterwards until it returns `None`.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        if self.protocol != Protocol::Closed {
            self.received.extend_from_slice(bytes);
        }
    }

    /// Returns whether further input is ignored.
    pub(crate) fn is_closed(&self) -> bool {
        self.protocol == Protocol::Closed
    }

    /// Returns whether the request has the HTTP method `HEAD`.
    pub(crate) fn is_head(&self) -> bool {
        self.method.as_deref() == Some("HEAD")
    }

    pub(crate) fn is_get_or_head(&self) -> bool {
        matches!(self.method.as_deref(), Some("GET" | "HEAD"))
    }

    pub(crate) fn is_http_1_0(&self) -> bool {
        self.is_http_1_0
    }

    /// Returns the path of an HTTP request, without its query.
    pub(crate) fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    /// Parses the next complete request or error from the buffer.
    pub(crate) fn next(&mut self) -> Option<Input> {
        while self.protocol != Protocol::Closed {
            let end = self.received.iter().position(|byte| *byte == b'\n');
            let line_bytes = end.unwrap_or(self.received.len());
            if let Protocol::Http(_, before) = self.protocol {
                if before + line_bytes >= HEAD_BYTES_MAX {
                    self.end();
                    return Some(too_long("the HTTP header", HEAD_BYTES_MAX));
                }
            } else if line_bytes > LINE_BYTES_MAX {
                self.end();
                return Some(too_long("the request line", LINE_BYTES_MAX));
            }

            let mut line: Vec<u8> = self.received.drain(..=end?).collect();
            let length = line.len();
            while matches!(line.last(), Some(b'\n' | b'\r')) {
                line.pop();
            }

            match (self.protocol, page(&line)) {
                (Protocol::Unknown, Some(page)) => {
                    self.protocol = Protocol::Http(page, length);
                    self.is_http_1_0 = line.ends_with(b"HTTP/1.0");

                    let line = String::from_utf8_lossy(&line);
                    self.method = line.split(' ').next().map(str::to_owned);
                    self.path = line.split([' ', '?']).nth(1).map(str::to_owned);
                }
                (Protocol::Unknown | Protocol::Json, _) => {
                    self.protocol = Protocol::Json;
                    let parsed = Request::from_line(&line);
                    return Some(parsed.map_or_else(Input::Fault, Input::Request));
                }
                (Protocol::Http(page, _), _) if line.is_empty() => {
                    self.end();
                    return Some(Input::Http(page));
                }
                (Protocol::Http(page, before), _) => {
                    self.protocol = Protocol::Http(page, before + length);
                }
                (Protocol::Closed, _) => unreachable!("the loop exits once the parser is closed"),
            }
        }
        None
    }

    fn end(&mut self) {
        self.protocol = Protocol::Closed;
        self.received = Vec::new();
    }
}

fn too_long(what: &str, bytes_max: usize) -> Input {
    let reason = format!("{what} exceeds the limit of {bytes_max} bytes");
    Input::Fault(Fault { code: FaultCode::TooLong, reason })
}

/// Parses an HTTP request line. Returns `None` if `line` is not one.
fn page(line: &[u8]) -> Option<Page> {
    let mut words = str::from_utf8(line).ok()?.split(' ');
    let method = words.next()?;
    let target = words.next()?;
    let protocol = words.next()?;
    if !protocol.starts_with("HTTP/1.") || words.next().is_some() {
        return None;
    }
    // Some load balancers probe with `OPTIONS`.
    Some(if matches!(method, "GET" | "HEAD" | "OPTIONS") { Page::at(target) } else { Page::None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(conn: &mut AdminConn) -> Vec<Input> {
        core::iter::from_fn(|| conn.next()).collect()
    }

    fn code(input: &[Input]) -> Option<FaultCode> {
        match input {
            [Input::Fault(fault)] => Some(fault.code),
            _ => None,
        }
    }

    #[test]
    fn parses_lines_split_at_any_byte() {
        let text = "{\"v\":1,\"verb\":\"status\"}\r\nnonsense\n{\"v\":1,\"verb\":\"members\"}\n";
        for size in 1..text.len() {
            let mut conn = AdminConn::new();
            let mut input = Vec::new();
            for piece in text.as_bytes().chunks(size) {
                conn.feed(piece);
                input.extend(all(&mut conn));
            }

            assert_eq!(input.len(), 3, "pieces of {size}");
            assert_eq!(input[0], Input::Request(Request::Status));
            assert_eq!(code(&input[1..2]), Some(FaultCode::Malformed));
            assert_eq!(input[2], Input::Request(Request::Members));
            assert!(!conn.is_closed());
        }
    }

    #[test]
    fn overlong_line_closes_the_connection_with_or_without_newline() {
        let long = vec![b'x'; LINE_BYTES_MAX];
        let mut conn = AdminConn::new();
        conn.feed(&long);
        assert_eq!(all(&mut conn), []);
        conn.feed(b"x");
        assert_eq!(code(&all(&mut conn)), Some(FaultCode::TooLong));
        assert!(conn.is_closed() && conn.received.is_empty());
        conn.feed(b"{\"v\":1,\"verb\":\"status\"}\n");
        assert_eq!(all(&mut conn), []);

        let mut conn = AdminConn::new();
        conn.feed(&[&long[..], b"x\n"].concat());
        assert_eq!(code(&all(&mut conn)), Some(FaultCode::TooLong));
        let mut conn = AdminConn::new();
        conn.feed(&[&long[..], b"\n"].concat());
        assert_eq!(code(&all(&mut conn)), Some(FaultCode::Malformed));
    }

    #[test]
    fn one_header_may_use_the_whole_limit() {
        let mut head = b"GET /metrics HTTP/1.1\r\nCookie: ".to_vec();
        head.resize(HEAD_BYTES_MAX - 4, b'x');
        let ending_with = |rest: &[u8]| {
            let mut conn = AdminConn::new();
            conn.feed(&head);
            assert_eq!(all(&mut conn), []);
            conn.feed(rest);
            all(&mut conn)
        };

        assert_eq!(ending_with(b"\r\n\r\n"), [Input::Http(Page::Metrics)]);
        assert_eq!(code(&ending_with(b"x\r\n\r\n")), Some(FaultCode::TooLong));
        assert_eq!(code(&ending_with(b"xxxxx")), Some(FaultCode::TooLong));
    }

    #[test]
    fn http_serves_only_probes_and_metrics() {
        for (first, page) in [
            ("GET /metrics HTTP/1.1", Page::Metrics),
            ("GET /metrics?a=b HTTP/1.0", Page::Metrics),
            ("HEAD /readyz HTTP/1.1", Page::Ready),
            ("GET / HTTP/1.1", Page::None),
            ("POST /metrics HTTP/1.1", Page::None),
        ] {
            let mut conn = AdminConn::new();
            conn.feed(format!("{first}\r\nHost: x\r\n").as_bytes());
            assert_eq!(all(&mut conn), []);
            conn.feed(b"\r\nmore");
            assert_eq!(all(&mut conn), [Input::Http(page)]);
            assert!(conn.is_closed());
        }

        let mut conn = AdminConn::new();
        conn.feed(b"GET /metrics HTTP/1.1\r\n");
        for _ in 0..HEAD_BYTES_MAX / 64 {
            conn.feed(&[[b'x'; 62].as_slice(), b"\r\n"].concat());
        }
        assert_eq!(code(&all(&mut conn)), Some(FaultCode::TooLong));

        // HTTP is only detected on the first line.
        let mut conn = AdminConn::new();
        conn.feed(b"{\"v\":1,\"verb\":\"status\"}\nGET /metrics HTTP/1.1\n");
        assert_eq!(code(&all(&mut conn)[1..]), Some(FaultCode::Malformed));
    }
}
