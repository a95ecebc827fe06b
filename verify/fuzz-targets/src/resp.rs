//! Fuzzes the Redis protocol parser in servers/resp-server/wire/src/resp.rs.
//!
//! However the stream is split, it must yield the same requests and the same error. An encoded
//! request must parse back, and buffers must grow only in proportion to the bytes received.

use bytes::Bytes;
use paxos_core::fuzzing::Input;
use resp_wire::limits::{ARGUMENTS_MAX, REQUEST_BYTES_MAX};
use resp_wire::resp::{Parser, Protocol, ProtocolError, Reply, write_array_head};

type Requests = Vec<Vec<Bytes>>;

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let step = 1 + input.below(64);
    let data = input.rest();
    let whole = requests([data]);
    assert_eq!(requests(data.chunks(step)), whole, "in pieces of {step}");
    let (found, ended) = whole;
    for request in &found {
        let (again, unread) = requests([&written(request)[..]]);
        assert_eq!(again, std::slice::from_ref(request), "an encoded request parses back");
        assert_eq!(unread, Ok(0), "no bytes are left over");
    }
    if let Err(error) = ended {
        one_line(&Reply::Error(error.to_string()));
    }
    one_line(&Reply::Error(String::from_utf8_lossy(data).into_owned()));
}

fn requests<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Requests, Result<usize, ProtocolError>) {
    let mut parser = Parser::new();
    let mut requests = Requests::new();
    let mut arguments = Vec::new();
    let mut received = 0;
    for piece in pieces {
        parser.buffer_mut().extend_from_slice(piece);
        received += piece.len();
        loop {
            match parser.next(&mut arguments) {
                Ok(false) => break,
                Ok(true) => {
                    assert!(
                        (1..=ARGUMENTS_MAX).contains(&arguments.len()),
                        "the argument count is within limits"
                    );
                    let bytes: usize = arguments.iter().map(Bytes::len).sum();
                    assert!(
                        bytes <= received.min(REQUEST_BYTES_MAX),
                        "the arguments fit in the bytes received"
                    );
                    requests.push(arguments.clone());
                }
                Err(error) if error.is_recoverable() => {}
                Err(error) => return (requests, Err(error)),
            }
        }
        assert!(parser.unread() <= received, "the buffer holds only received bytes");
        assert!(parser.capacity() <= 2 * received + 64, "declared lengths cause no allocation");
    }
    (requests, Ok(parser.unread()))
}

/// Encodes a request as a client would.
fn written(request: &[Bytes]) -> Vec<u8> {
    let mut out = Vec::new();
    write_array_head(&mut out, request.len());
    for argument in request {
        Reply::Bulk(argument.clone()).write(Protocol::Resp2, &mut out);
    }
    out
}

/// Checks that a reply's text cannot inject another reply.
fn one_line(reply: &Reply) {
    let mut out = Vec::new();
    reply.write(Protocol::Resp2, &mut out);
    let text = out.strip_suffix(b"\r\n").expect("a reply ends with its line");
    assert!(!text.contains(&b'\r') && !text.contains(&b'\n'), "an error is one line");
}
