//! A carrier in memory with one quirk, and the rule that each broken one must fail with.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use paxos::quic::StreamCarrier;
use paxos::sim::suite::{self, Report};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufStream, DuplexStream, ReadBuf, duplex,
};
use tokio::sync::{Semaphore, mpsc};

use super::assert_caught;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quirk {
    // Allowed by the contract.
    Plain,
    SmallWrites,
    AcceptSometimesFails,
    EndIsError,
    NoHalfClose,
    WaitsForListener,
    ConnectsSlowly,

    // Against a rule.
    CannotListen,
    ResolvesAddresses,
    DialsInLowerCase,
    CannotReachItself,
    DialsFirstAddress,
    FallsBackToAnyNode,
    CachesListener,
    KeepsAddress,
    AcceptLosesConnections,
    AcceptAwaitsData,
    DroppedConnectKeepsLock,
    DropKeepsStreamOpen,
    EndIsPending,
    PendingIsEnd,
    ReadDoesNotWake,
    DiscardsRestOfMessage,
    IgnoresShortWrites,
    DropsWhenFull,
    FailsWhenFull,
    RefusesLargeWrites,
    ReordersVectors,
    AltersBytes,
    NeverFlushes,
    ShutdownAddsBytes,
}

/// Each broken carrier, with words of its rule.
const BROKEN: &[(Quirk, &str)] = &[
    (Quirk::CannotListen, "`listen` must accept"),
    (Quirk::ResolvesAddresses, "must reach the listener"),
    (Quirk::DialsInLowerCase, "must reach the listener"),
    (Quirk::CannotReachItself, "even the node's own"),
    (Quirk::DialsFirstAddress, "no other node"),
    (Quirk::FallsBackToAnyNode, "no other node"),
    (Quirk::CachesListener, "listens again"),
    (Quirk::KeepsAddress, "must release its address"),
    (Quirk::AcceptLosesConnections, "must return each connection"),
    (Quirk::AcceptAwaitsData, "silent connection"),
    (Quirk::DroppedConnectKeepsLock, "dropping the future"),
    (Quirk::DropKeepsStreamOpen, "reading must end"),
    (Quirk::EndIsPending, "reading must end"),
    (Quirk::PendingIsEnd, "must deliver all flushed bytes"),
    (Quirk::ReadDoesNotWake, "wake its reader"),
    (Quirk::DiscardsRestOfMessage, "unaltered"),
    (Quirk::IgnoresShortWrites, "must deliver"),
    (Quirk::DropsWhenFull, "must deliver"),
    (Quirk::FailsWhenFull, "must deliver"),
    (Quirk::RefusesLargeWrites, "must deliver"),
    (Quirk::ReordersVectors, "in order"),
    (Quirk::AltersBytes, "unaltered"),
    (Quirk::NeverFlushes, "flushed bytes"),
    (Quirk::ShutdownAddsBytes, "more arrived than was written"),
];

type Listeners = Mutex<BTreeMap<String, mpsc::UnboundedSender<Pipe>>>;

struct Pipes {
    quirk: Quirk,
    address: String,
    listeners: Arc<Listeners>,
    dialling: Semaphore,
    accepts: AtomicUsize,
}

impl Pipes {
    fn find(&self, address: &str) -> Option<mpsc::UnboundedSender<Pipe>> {
        let listeners = self.listeners.lock().unwrap();
        let right = listeners.get(address).filter(|listener| !listener.is_closed());
        let found = match self.quirk {
            Quirk::ResolvesAddresses => address.parse::<std::net::SocketAddr>().ok().and(right),
            Quirk::DialsInLowerCase => listeners.get(&address.to_ascii_lowercase()),
            Quirk::CannotReachItself if address == self.address => None,
            Quirk::DialsFirstAddress => listeners.values().next(),
            Quirk::FallsBackToAnyNode => right.or(listeners.values().next()),
            _ => right,
        };
        found.cloned()
    }
}

impl StreamCarrier for Pipes {
    type Stream = Pipe;
    type Listener = mpsc::UnboundedReceiver<Pipe>;

    fn listen(&self, address: &str) -> io::Result<Self::Listener> {
        let (sender, listener) = mpsc::unbounded_channel();
        let mut listeners = self.listeners.lock().unwrap();
        match (self.quirk, listeners.contains_key(address)) {
            (Quirk::CannotListen, _) | (Quirk::KeepsAddress, true) => {
                return Err(ErrorKind::AddrInUse.into());
            }
            (Quirk::CachesListener, true) => {}
            _ => drop(listeners.insert(address.to_owned(), sender)),
        }
        Ok(listener)
    }

    async fn accept(&self, listener: &mut Self::Listener) -> io::Result<Pipe> {
        let is_third = self.accepts.fetch_add(1, Ordering::Relaxed) % 3 == 2;
        if is_third && self.quirk == Quirk::AcceptSometimesFails {
            return Err(ErrorKind::OutOfMemory.into());
        }
        let mut pipe = listener.recv().await.ok_or(ErrorKind::BrokenPipe)?;
        match self.quirk {
            Quirk::AcceptAwaitsData => drop(pipe.inner.fill_buf().await),
            Quirk::AcceptLosesConnections if is_third => return Err(ErrorKind::Other.into()),
            _ => {}
        }
        Ok(pipe)
    }

    async fn connect(&self, address: &str) -> io::Result<Pipe> {
        let quirk = self.quirk;
        if quirk == Quirk::DroppedConnectKeepsLock {
            self.dialling.acquire().await.unwrap().forget();
            tokio::task::yield_now().await;
            self.dialling.add_permits(1);
        }
        if quirk == Quirk::ConnectsSlowly {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        let listener = self.find(address);
        if listener.is_none() && quirk == Quirk::WaitsForListener {
            std::future::pending::<()>().await;
        }
        let (near, far) = duplex(50_000);
        let [near, far] = [near, far].map(|end| Pipe { quirk, inner: BufStream::new(end) });
        listener
            .and_then(|listener| listener.send(far).ok())
            .ok_or(ErrorKind::ConnectionRefused)?;
        Ok(near)
    }
}

/// Delivers small writes only when flushed.
struct Pipe {
    quirk: Quirk,
    inner: BufStream<DuplexStream>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let quirk = self.quirk;
        let inner = Pin::new(&mut self.inner);
        let before = into.filled().len();
        let polled = match quirk {
            Quirk::ReadDoesNotWake => {
                inner.poll_read(&mut Context::from_waker(Waker::noop()), into)
            }
            Quirk::DiscardsRestOfMessage => {
                let mut space = [0; 8];
                let mut message = ReadBuf::new(&mut space);
                ready!(inner.poll_read(cx, &mut message))?;
                into.put_slice(&message.filled()[..message.filled().len().min(into.remaining())]);
                Poll::Ready(Ok(()))
            }
            _ => inner.poll_read(cx, into),
        };
        let has_ended = polled.is_ready() && into.filled().len() == before;
        match quirk {
            Quirk::EndIsPending if has_ended => Poll::Pending,
            Quirk::EndIsError if has_ended => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            Quirk::PendingIsEnd => Poll::Ready(Ok(())),
            _ => polled,
        }
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let quirk = self.quirk;
        let inner = Pin::new(&mut self.inner);
        let polled = match quirk {
            Quirk::SmallWrites => inner.poll_write(cx, &bytes[..bytes.len().div_ceil(2)]),
            Quirk::AltersBytes => inner.poll_write(cx, &bytes.to_ascii_lowercase()),
            Quirk::RefusesLargeWrites if bytes.len() > 65_535 => Poll::Ready(Ok(0)),
            _ => inner.poll_write(cx, bytes),
        };
        match (quirk, &polled) {
            (Quirk::IgnoresShortWrites, Poll::Ready(_)) | (Quirk::DropsWhenFull, Poll::Pending) => {
                Poll::Ready(Ok(bytes.len()))
            }
            (Quirk::FailsWhenFull, Poll::Pending) => Poll::Ready(Err(ErrorKind::WouldBlock.into())),
            _ => polled,
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let index = if self.quirk == Quirk::ReordersVectors { slices.len() - 1 } else { 0 };
        self.poll_write(cx, &slices[index])
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.quirk == Quirk::NeverFlushes {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.quirk {
            Quirk::NoHalfClose => Poll::Pending,
            Quirk::ShutdownAddsBytes => {
                Pin::new(self.inner.get_mut()).poll_write(cx, b"bye").map_ok(drop)
            }
            _ => Pin::new(&mut self.inner).poll_shutdown(cx),
        }
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        if self.quirk == Quirk::DropKeepsStreamOpen {
            std::mem::forget(std::mem::replace(self.inner.get_mut(), duplex(1).0));
        }
    }
}

async fn run(quirk: Quirk) -> Report {
    run_at(["a:1", "a:2", "bB:1"], quirk).await
}

async fn run_at(addresses: [&str; 3], quirk: Quirk) -> Report {
    let listeners = Arc::default();
    let make = async |address: &str| Pipes {
        quirk,
        address: address.to_owned(),
        listeners: Arc::clone(&listeners),
        dialling: Semaphore::new(1),
        accepts: AtomicUsize::new(0),
    };
    suite::carrier(addresses, make).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn suite_names_each_broken_rule() {
    assert_caught(BROKEN, run).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a node must accept the addresses")]
async fn suite_refuses_addresses_that_a_node_refuses() {
    run_at(["a:1", "A:1", "b:1"], Quirk::Plain).await;
}

#[tokio::test(start_paused = true)]
async fn suite_names_the_limit_that_a_slow_carrier_exceeds() {
    for (quirk, is_slow) in [(Quirk::ConnectsSlowly, true), (Quirk::Plain, false)] {
        assert_eq!(run(quirk).await.to_string().contains("network.handshake_timeout"), is_slow);
    }
}

#[tokio::test(start_paused = true)]
async fn unusual_carriers_pass() {
    for quirk in [
        Quirk::Plain,
        Quirk::SmallWrites,
        Quirk::AcceptSometimesFails,
        Quirk::EndIsError,
        Quirk::NoHalfClose,
        Quirk::WaitsForListener,
    ] {
        assert!(run(quirk).await.to_string().contains("not checked: that addresses"), "{quirk:?}");
    }
}
