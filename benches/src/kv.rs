//! A pipelined connection to a `kv` server.
//!
//! Requests that are ready together share one write. Replies arrive in request order.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use resp_client::{encode_into, frame_len};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};

/// The number of keys, which are used round-robin.
const KEYS: u64 = 10_000;
/// The maximum requests per write.
const TOGETHER_MAX: usize = 1024;

/// Receives the result of a request.
type Waiter = oneshot::Sender<Result<bool, String>>;

/// A command for the key with this number, modulo 10,000.
#[derive(Clone, Copy, Debug)]
pub enum Request {
    /// `SET`.
    Set(u64),
    /// `GET`.
    Get(u64),
}

/// A handle to a connection, which its clones share.
#[derive(Clone, Debug)]
pub struct Connection {
    requests: mpsc::UnboundedSender<(Request, Waiter)>,
}

impl Connection {
    /// Connects to `host:port`. Every `SET` writes `payload`.
    pub async fn open(address: &str, payload: Bytes) -> Result<Self, String> {
        let stream = TcpStream::connect(address).await;
        let stream = stream.map_err(|error| format!("cannot connect to {address}: {error}"))?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let (read, write) = stream.into_split();
        let (requests, asked) = mpsc::unbounded_channel();
        let (waiters, waiting) = mpsc::unbounded_channel();
        tokio::spawn(send(write, payload, asked, waiters));
        tokio::spawn(receive(read, waiting));
        Ok(Self { requests })
    }

    /// Sends a request. Returns `false` if the reply is nil.
    pub async fn ask(&self, request: Request) -> Result<bool, String> {
        let ended = || "the connection closed".to_owned();
        let (waiter, reply) = oneshot::channel();
        self.requests.send((request, waiter)).map_err(|_| ended())?;
        reply.await.unwrap_or_else(|_| Err(ended()))
    }
}

async fn send(
    mut to: OwnedWriteHalf,
    payload: Bytes,
    mut asked: mpsc::UnboundedReceiver<(Request, Waiter)>,
    waiters: mpsc::UnboundedSender<Waiter>,
) {
    let mut together = Vec::new();
    let mut bytes = Vec::new();
    while asked.recv_many(&mut together, TOGETHER_MAX).await > 0 {
        bytes.clear();
        for (request, waiter) in together.drain(..) {
            put(&mut bytes, request, &payload);
            if waiters.send(waiter).is_err() {
                return;
            }
        }
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

fn put(out: &mut Vec<u8>, request: Request, payload: &[u8]) {
    let key = |number: u64| format!("bench:{:04}", number % KEYS);
    match request {
        Request::Set(number) => encode_into(out, &[&b"SET"[..], key(number).as_bytes(), payload]),
        Request::Get(number) => encode_into(out, &["GET", &key(number)]),
    }
}

/// Passes each reply to its waiter. On exit, the remaining waiters see their channels close.
async fn receive(mut from: OwnedReadHalf, mut waiting: mpsc::UnboundedReceiver<Waiter>) {
    let mut buffer = BytesMut::with_capacity(1 << 16);
    while let Some(waiter) = waiting.recv().await {
        match reply(&mut from, &mut buffer).await {
            // The caller may have stopped waiting.
            Ok(outcome) => drop(waiter.send(outcome)),
            Err(error) => {
                let _ = waiter.send(Err(format!("the connection failed: {error}")));
                return;
            }
        }
    }
}

/// Reads one reply and checks only whether it is nil or an error.
async fn reply(
    from: &mut OwnedReadHalf,
    buffer: &mut BytesMut,
) -> io::Result<Result<bool, String>> {
    loop {
        if let Some(len) = frame_len(buffer)? {
            let error = buffer[..len].strip_prefix(b"-").map(String::from_utf8_lossy);
            let outcome = error
                .map_or(Ok(!buffer.starts_with(b"$-1")), |text| Err(text.trim_end().to_owned()));
            buffer.advance(len);
            return Ok(outcome);
        }
        if from.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
