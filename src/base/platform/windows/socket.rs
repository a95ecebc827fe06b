//! Accepts connections on a private socket.
//!
//! # Invariants
//!
//! - A client receives nothing, and takes no place among the connections, before it sends the token.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::Duration;

use paxos_env::platform::socket::{self, Address, Lock, TOKEN_BYTES, Token};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use tokio::net::TcpStream as Stream;

/// A further handshake ends the oldest, so silent clients cannot keep others out.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Listener {
    tcp: TcpListener,
    address: Address,
    handshakes: JoinSet<Option<Stream>>,
    latest: VecDeque<AbortHandle>,
    _lock: Lock,
}

impl Listener {
    pub(crate) fn new(bound: socket::Listener) -> io::Result<Self> {
        bound.tcp.set_nonblocking(true)?;
        Ok(Self {
            tcp: TcpListener::from_std(bound.tcp)?,
            address: bound.address,
            handshakes: JoinSet::new(),
            latest: VecDeque::new(),
            _lock: bound.lock,
        })
    }

    /// Cancel safe.
    pub(crate) async fn accept(&mut self) -> io::Result<Stream> {
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.handshakes.join_next() => {
                    if let Ok(Some(stream)) = ended {
                        return Ok(stream);
                    }
                }
                accepted = self.tcp.accept() => self.begin_handshake(accepted?.0),
            }
        }
    }

    fn begin_handshake(&mut self, stream: Stream) {
        if self.latest.len() == HANDSHAKES_MAX
            && let Some(oldest) = self.latest.pop_front()
        {
            oldest.abort();
        }

        let handshake = exchange_tokens(stream, self.address.client, self.address.server);
        self.latest.push_back(self.handshakes.spawn(handshake));
    }
}

async fn exchange_tokens(mut stream: Stream, client: Token, server: Token) -> Option<Stream> {
    let mut received = [0; TOKEN_BYTES];
    tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut received)).await.ok()?.ok()?;
    if !client.matches(&received) {
        return None;
    }

    stream.set_nodelay(true).ok()?;
    stream.write_all(&server.0).await.ok()?;
    Some(stream)
}

/// Returns whether a socket certainly has no listener.
pub(crate) fn is_abandoned(path: &Path) -> impl Future<Output = bool> {
    std::future::ready(socket::is_abandoned(path))
}
