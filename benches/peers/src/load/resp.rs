//! Generates load over one pipelined Redis protocol connection. Also provides a null server, which
//! shows the cost of the clients and sockets.

use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use bytes::{Buf as _, BytesMut};
use resp_client::{encode, encode_into, frame_len};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{Share, Tally};

const BUFFER_BYTES: usize = 64 << 10;

fn write(out: &mut Vec<u8>, share: &Share, value: &[u8], number: usize) {
    let key = share.key(number);
    if share.reads {
        encode_into(out, &["GET", &key]);
    } else {
        encode_into(out, &[b"SET", key.as_bytes(), value]);
    }
}

/// Returns whether the server reports itself as leader.
pub(super) async fn leads(endpoint: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.write_all(&encode(&["INFO", "paxos"])).await?;
    let mut incoming = BytesMut::new();
    while frame_len(&incoming)?.is_none() {
        if stream.read_buf(&mut incoming).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(String::from_utf8_lossy(&incoming).lines().any(|line| line == "role:leader"))
}

pub(super) async fn keep_asking(share: &Share) -> io::Result<Tally> {
    let mut stream = TcpStream::connect(&share.endpoint).await?;
    stream.set_nodelay(true)?;
    let value = vec![b'v'; share.bytes];
    let (mut outgoing, mut incoming) = (Vec::new(), BytesMut::with_capacity(BUFFER_BYTES));
    let (mut tally, mut outstanding) = (Tally::default(), VecDeque::new());
    let mut number = 0;
    loop {
        let now = Instant::now();
        while now < share.end && outstanding.len() < share.outstanding {
            write(&mut outgoing, share, &value, number);
            outstanding.push_back(now);
            number += 1;
        }
        if outstanding.is_empty() {
            return Ok(tally);
        }
        stream.write_all(&outgoing).await?;
        outgoing.clear();
        if stream.read_buf(&mut incoming).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let now = Instant::now();
        while let Some((bytes, good)) = reply(&incoming)? {
            incoming.advance(bytes);
            let asked = outstanding.pop_front().ok_or(io::ErrorKind::InvalidData)?;
            tally.count(share, asked, now, good);
        }
    }
}

/// Returns the length of the first complete reply, and whether it is a status or a value.
fn reply(bytes: &[u8]) -> io::Result<Option<(usize, bool)>> {
    Ok(frame_len(bytes)?.map(|len| (len, matches!(bytes, [b'+', ..] | [b'$', b'0'..=b'9', ..]))))
}

/// Returns the length of the first complete command, and whether it has two parts, as `GET` does.
fn command(bytes: &[u8]) -> io::Result<Option<(usize, bool)>> {
    Ok(frame_len(bytes)?.map(|len| (len, bytes.starts_with(b"*2\r"))))
}

/// Replies to two-part commands with a 256-byte value and to all others with `+OK`, until killed.
pub(crate) async fn serve_nothing(address: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(answer(stream));
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let value = [b"$256\r\n", vec![b'v'; 256].as_slice(), b"\r\n"].concat();
    let (mut incoming, mut outgoing) = (BytesMut::with_capacity(BUFFER_BYTES), Vec::new());
    while stream.read_buf(&mut incoming).await? > 0 {
        while let Some((bytes, is_get)) = command(&incoming)? {
            incoming.advance(bytes);
            outgoing.extend_from_slice(if is_get { &value } else { b"+OK\r\n" });
        }
        stream.write_all(&outgoing).await?;
        outgoing.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    fn reply(bytes: &[u8]) -> Option<(usize, bool)> {
        super::reply(bytes).expect("the reply is well-formed")
    }

    fn command(bytes: &[u8]) -> Option<(usize, bool)> {
        super::command(bytes).expect("the command is well-formed")
    }

    #[test]
    fn reply_is_parsed_only_when_complete() {
        assert_eq!(reply(b"+OK\r\n+OK"), Some((5, true)));
        assert_eq!(reply(b"-BUSY no\r\n"), Some((10, false)));
        assert_eq!(reply(b"$3\r\nabc\r\n$"), Some((9, true)));
        assert_eq!(reply(b"$-1\r\n"), Some((5, false)));
        for part in ["", "$", "$3\r", "$3\r\nabc\r", "+OK\r"] {
            assert_eq!(reply(part.as_bytes()), None, "{part:?}");
        }
    }

    #[test]
    fn command_is_parsed_only_when_complete() {
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\nvv\r\n";
        assert_eq!(command(set), Some((set.len(), false)));
        for end in 0..set.len() {
            assert_eq!(command(&set[..end]), None, "{end} bytes of it");
        }
    }
}
