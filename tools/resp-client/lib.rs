//! A minimal Redis protocol (RESP) client, shared by the tests, benchmarks and chaos runner.
//!
//! [`Client`] is blocking. Async load generators do their own I/O and use [`encode_into`] and
//! [`frame_len`], which do not allocate per request. No code is shared with the `kv` server, so a
//! bug in the server's parser cannot hide itself.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// A decoded reply.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Reply {
    /// A simple string (`+`).
    Simple(String),
    /// An error (`-`).
    Error(String),
    /// An integer (`:`).
    Integer(i64),
    /// A bulk string (`$`).
    Bulk(Vec<u8>),
    /// The RESP2 null bulk string (`$-1`).
    Nil,
    /// An array (`*`).
    Array(Vec<Reply>),
    /// The RESP3 null (`_`).
    Null,
    /// A RESP3 map (`%`).
    Map(Vec<(Reply, Reply)>),
    /// A RESP3 verbatim string (`=`), including its format prefix.
    Verbatim(String),
}

impl Reply {
    /// Returns `+OK`.
    pub fn ok() -> Self {
        Self::Simple("OK".into())
    }

    /// Returns a bulk string that holds `bytes`.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    /// Returns the first word of an error, or an empty string for any other reply.
    pub fn error_word(&self) -> &str {
        let Self::Error(text) = self else { return "" };
        text.split(' ').next().unwrap_or_default()
    }

    /// Returns whether this is a transient error from a busy or leaderless cluster.
    pub fn is_transient(&self) -> bool {
        ["NOLEADER", "BUSY", "UNKNOWN"].contains(&self.error_word())
    }

    /// Reads one reply.
    pub fn read(from: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        if from.read_until(b'\n', &mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (kind, text) = header(&line)?;
        Ok(match kind {
            "+" => Self::Simple(text.into()),
            "-" => Self::Error(text.into()),
            ":" => Self::Integer(number(text)?),
            "$" if number(text)? < 0 => Self::Nil,
            "$" => Self::Bulk(read_body(from, text)?),
            "*" => {
                let items = (0..number(text)?).map(|_| Self::read(from));
                Self::Array(items.collect::<io::Result<_>>()?)
            }
            "_" => Self::Null,
            "%" => {
                let entries =
                    (0..number(text)?).map(|_| Ok((Self::read(from)?, Self::read(from)?)));
                Self::Map(entries.collect::<io::Result<_>>()?)
            }
            "=" => Self::Verbatim(utf8(read_body(from, text)?)?),
            _ => return Err(ErrorKind::InvalidData.into()),
        })
    }
}

/// Splits a line into its type marker and the text before the CRLF.
fn header(line: &[u8]) -> io::Result<(&str, &str)> {
    let text = line.strip_suffix(b"\r\n").and_then(|text| str::from_utf8(text).ok());
    Ok(text.and_then(|text| text.split_at_checked(1)).ok_or(ErrorKind::InvalidData)?)
}

fn number(text: &str) -> io::Result<i64> {
    text.parse().map_err(|_| ErrorKind::InvalidData.into())
}

fn utf8(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|_| ErrorKind::InvalidData.into())
}

/// Reads `len` bytes and a CRLF. The buffer grows with the data, not with the declared length.
fn read_body(from: &mut impl Read, len: &str) -> io::Result<Vec<u8>> {
    let len = u64::try_from(number(len)?).map_err(|_| ErrorKind::InvalidData)?;
    let (mut body, mut end) = (Vec::new(), [0; 2]);
    from.take(len).read_to_end(&mut body)?;
    from.read_exact(&mut end)?;
    if end == *b"\r\n" { Ok(body) } else { Err(ErrorKind::InvalidData.into()) }
}

/// Returns the length of the first request or reply in `bytes`, or `None` if it is incomplete.
pub fn frame_len(bytes: &[u8]) -> io::Result<Option<usize>> {
    let (mut end, mut remaining) = (0_usize, 1_usize);
    while remaining > 0 {
        let rest = bytes.get(end..).unwrap_or_default();
        let Some(last) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let (kind, text) = header(&rest[..=last])?;
        // A negative length means null, which has no body.
        let len = || number(text).map(|len| usize::try_from(len).ok());
        let (body, children) = match kind {
            "+" | "-" | ":" | "_" => (0, 0),
            "$" | "=" => (len()?.map_or(0, |len| len + 2), 0),
            "*" => (0, len()?.unwrap_or(0)),
            "%" => (0, len()?.unwrap_or(0) * 2),
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        end += last + 1 + body;
        remaining = (remaining - 1).saturating_add(children);
    }
    Ok((end <= bytes.len()).then_some(end))
}

/// Appends the encoding of `request` to `out`.
pub fn encode_into<A: AsRef<[u8]>>(out: &mut Vec<u8>, request: &[A]) {
    const INFALLIBLE: &str = "writing to a vector cannot fail";
    write!(out, "*{}\r\n", request.len()).expect(INFALLIBLE);
    for argument in request.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n", argument.len()).expect(INFALLIBLE);
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns the encoding of `request`.
pub fn encode<A: AsRef<[u8]>>(request: &[A]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(&mut out, request);
    out
}

/// A blocking connection.
///
/// Drop it after an I/O error: a late reply would be mistaken for the reply to the next request.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects to `address`. `timeout` applies to connecting and to each read and write.
    pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Self> {
        let address = address.to_socket_addrs()?.next().ok_or(ErrorKind::AddrNotAvailable)?;
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends `bytes` without encoding them.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Sends a request without waiting for its reply.
    pub fn send<A: AsRef<[u8]>>(&mut self, request: &[A]) -> io::Result<()> {
        self.send_raw(&encode(request))
    }

    /// Sends a request and waits for its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, request: &[A]) -> io::Result<Reply> {
        self.send(request)?;
        self.receive()
    }

    /// Splits `line` at spaces and passes the parts to [`Client::call`].
    pub fn say(&mut self, line: &str) -> io::Result<Reply> {
        self.call(&line.split(' ').collect::<Vec<_>>())
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        Reply::read(&mut self.stream)
    }

    /// Reads exactly `length` bytes of text without decoding them.
    pub fn receive_raw(&mut self, length: usize) -> io::Result<String> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        utf8(bytes)
    }

    /// Returns whether the server closed the connection without sending another reply.
    pub fn is_at_end(&mut self) -> bool {
        matches!(self.stream.fill_buf(), Ok([]))
    }
}

#[cfg(test)]
mod tests {
    use super::{Reply, encode, frame_len};

    #[test]
    fn frame_len_and_read_agree_on_every_type_and_truncation() {
        let array = Reply::Array(vec![Reply::bulk("GET"), Reply::bulk("a\r\nb")]);
        for (bytes, reply) in [
            (&b"+OK\r\n"[..], Reply::ok()),
            (b"-BUSY no\r\n", Reply::Error("BUSY no".into())),
            (b":-7\r\n", Reply::Integer(-7)),
            (b"$-1\r\n", Reply::Nil),
            (b"$0\r\n\r\n", Reply::bulk("")),
            (b"=5\r\ntxt:a\r\n", Reply::Verbatim("txt:a".into())),
            (b"%1\r\n:1\r\n_\r\n", Reply::Map(vec![(Reply::Integer(1), Reply::Null)])),
            (&encode(&["GET", "a\r\nb"]), array),
        ] {
            assert_eq!(Reply::read(&mut &*bytes).ok(), Some(reply));
            assert_eq!(frame_len(&[bytes, b"+next"].concat()).ok(), Some(Some(bytes.len())));
            for end in 0..bytes.len() {
                assert_eq!(frame_len(&bytes[..end]).ok(), Some(None));
                assert!(Reply::read(&mut &bytes[..end]).is_err());
            }
        }
    }

    #[test]
    fn malformed_replies_are_errors() {
        for bytes in [&b"?\r\n"[..], b"+OK\n", b"$x\r\n"] {
            assert!(Reply::read(&mut &*bytes).is_err() && frame_len(bytes).is_err(), "{bytes:?}");
        }
        assert!(Reply::read(&mut &b"$1\r\nabc"[..]).is_err());
    }
}
