//! Sends requests over one pipelined Redis protocol connection. Also provides a null server, which
//! shows the cost of the clients and sockets.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use paxos::bench::{Answer, Caller};
use paxos_benches::kv::{Connection, Request};
use resp_client::{encode, frame_len};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{READ_KEYS, found};

const BUFFER_BYTES: usize = 64 << 10;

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

pub(super) async fn caller(endpoint: &str, value: Bytes, reads: bool) -> Result<Caller, String> {
    let connection = Connection::open(endpoint, value).await?;
    Ok(Caller::new(connection, move |connection, number| async move {
        if reads {
            found(connection.ask(Request::Get(number % READ_KEYS)).await?)
        } else {
            connection.ask(Request::Set(number)).await.map(|_| Answer::Writes(1))
        }
    }))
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
    fn command(bytes: &[u8]) -> Option<(usize, bool)> {
        super::command(bytes).expect("the command is well-formed")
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
