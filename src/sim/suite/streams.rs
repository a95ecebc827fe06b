//! The suite for carriers. Its model is that each side reads exactly what the other wrote.

use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use core::time::Duration;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use paxos_transport_quic::{Limits, StreamCarrier};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use super::payloads::Payloads;
use super::{AGAIN, PATIENCE, QUIET, Report};
use crate::settings::Settings;

const CONNECTS: &str = "`connect` must reach the listener at its address, even the node's own";
const DELIVERS: &str = "a stream must deliver all flushed bytes, and wake its reader";
const WRITES: &str = "a stream must take writes of any size while the other side reads";
const UNALTERED: &str = "a stream must deliver its own bytes, unaltered and in order";
const ENDS: &str = "reading must end once the other side is dropped";
/// The length of the first bytes of a connection, which identify it.
const TAG_BYTES: usize = 8;

/// Checks the behaviour that a node requires of a [`StreamCarrier`]:
///
/// - each node reaches each address, including its own, with several connections at once;
/// - streams are reliable and ordered in both directions at once, with any size of read or write;
/// - dropping a stream ends the other side's reading, and dropping a listener frees its address;
/// - a dropped `connect`, a silent connection or a node's restart harms no other connection.
///
/// As in a node, `addresses` must be valid as `peers`, and reach the carrier exactly as they are
/// written. Pass names like those that you will use.
///
/// `make` returns the carrier of the node at one of `addresses`. It is called again for a restart,
/// after that node's carrier, listener and streams were dropped. Needs a tokio runtime, whose time
/// may be paused if the carrier uses no sockets.
///
/// # Panics
///
/// Panics with the first rule that the carrier breaks.
pub async fn carrier<C: StreamCarrier>(
    addresses: [&str; 3],
    mut make: impl AsyncFnMut(&str) -> C,
) -> Report {
    check_addresses(addresses);

    let (sender, accepted) = mpsc::unbounded_channel();
    let mut nodes = Nodes {
        addresses,
        running: BTreeMap::new(),
        sender,
        accepted,
        targets: BTreeMap::new(),
        payloads: Payloads::new(),
        is_slow: AtomicBool::new(false),
    };
    for (node, address) in addresses.into_iter().enumerate() {
        let carrier = Arc::new(make(address).await);
        nodes.listen(node, carrier, "`listen` must accept a free address").await;
    }
    nodes.check_all_pairs(CONNECTS).await;

    let mut lasting = nodes.connect_one(0, 1).await;
    Box::pin(nodes.check_sizes()).await;
    Box::pin(nodes.check_closing()).await;
    Box::pin(nodes.check_abandoned_connections()).await;

    let frees = "dropping a listener must release its address";
    let reconnects = "`connect` must reach a node that listens again";
    let same = nodes.stop(2).await;
    nodes.listen(2, same, frees).await;
    nodes.check_all_pairs(reconnects).await;

    drop(nodes.stop(2).await);
    // It may fail, wait or reach a proxy. If it reaches another node, the next check finds that.
    let tag = nodes.tag_for(2);
    let _ = timeout(QUIET, nodes.dial(0, 2, &tag)).await;
    nodes.listen(2, Arc::new(make(addresses[2]).await), frees).await;
    nodes.check_all_pairs(reconnects).await;

    nodes.round_trip(&mut lasting, 100, "a stream must stay open until it is dropped").await;
    drop(lasting);
    for node in 0..3 {
        nodes.stop(node).await;
    }

    let mut report = Report::default();
    if nodes.is_slow.into_inner() {
        report.skip(
            "that nodes can connect: the carrier is too slow for the default of \
             `network.handshake_timeout`, so raise that",
        );
    }
    report.skip("that addresses from other nodes are checked: the suite dials only yours");
    report.skip("streams that are idle for long, and machines that fail without closing them");
    report
}

pub(super) fn check_addresses(addresses: [&str; 3]) {
    let settings = Settings { peers: addresses.map(String::from).into(), ..Settings::default() };
    if let Err(error) = settings.check() {
        panic!("a node must accept the addresses: {error}");
    }
}

/// The dialling side and the accepting side.
type Connection<C> = [Box<<C as StreamCarrier>::Stream>; 2];

struct Accepted<S> {
    node: usize,
    tag: [u8; TAG_BYTES],
    stream: Box<S>,
}

struct Nodes<'a, C: StreamCarrier> {
    addresses: [&'a str; 3],
    /// Each node's carrier, and its task that accepts.
    running: BTreeMap<usize, (Arc<C>, JoinSet<()>)>,
    sender: mpsc::UnboundedSender<Accepted<C::Stream>>,
    accepted: mpsc::UnboundedReceiver<Accepted<C::Stream>>,
    /// The node that each tag was sent to.
    targets: BTreeMap<Bytes, usize>,
    payloads: Payloads,
    /// Whether a `connect` has taken longer than a node waits by default.
    is_slow: AtomicBool,
}

impl<C: StreamCarrier> Nodes<'_, C> {
    async fn listen(&mut self, node: usize, carrier: Arc<C>, rule: &str) {
        let listener = retry(rule, async || carrier.listen(self.addresses[node])).await;
        let mut task = JoinSet::new();
        task.spawn(accept(node, Arc::clone(&carrier), listener, self.sender.clone()));
        self.running.insert(node, (carrier, task));
    }

    async fn stop(&mut self, node: usize) -> Arc<C> {
        let (carrier, mut task) = self.running.remove(&node).expect("the node is running");
        task.shutdown().await;
        carrier
    }

    fn tag_for(&mut self, to: usize) -> Bytes {
        let tag = self.payloads.take(TAG_BYTES);
        self.targets.insert(tag.clone(), to);
        tag
    }

    /// Connects, and writes first, as a node does.
    async fn dial(&self, from: usize, to: usize, tag: &[u8]) -> io::Result<Box<C::Stream>> {
        let began = Instant::now();
        let mut stream =
            Box::new(Box::pin(self.running[&from].0.connect(self.addresses[to])).await?);
        if began.elapsed() > Limits::default().handshake_timeout {
            self.is_slow.store(true, Ordering::Relaxed);
        }

        stream.write_all(tag).await?;
        stream.flush().await?;
        Ok(stream)
    }

    /// Opens a connection for each pair of nodes, all at once.
    async fn connect(&mut self, pairs: &[(usize, usize)], rule: &str) -> Vec<Connection<C>> {
        let tags: Vec<_> = pairs.iter().map(|(_, to)| self.tag_for(*to)).collect();
        let nodes = &*self;
        let dials = pairs
            .iter()
            .zip(&tags)
            .map(|(&(from, to), tag)| retry(rule, async move || nodes.dial(from, to, tag).await));
        let streams = join_all(dials).await;
        let mut dialled: BTreeMap<_, _> = tags.into_iter().zip(streams).collect();

        let rule = format!("{rule}; `accept` must return each connection; {DELIVERS}");
        let mut connections = Vec::new();
        while !dialled.is_empty() {
            let next = in_time(&rule, self.accepted.recv()).await.expect("the suite has a sender");
            let target = self.targets.get(&next.tag[..]).expect(UNALTERED);
            assert_eq!(next.node, *target, "`connect` must reach no other node than it was given");
            connections.extend(dialled.remove(&next.tag[..]).map(|near| [near, next.stream]));
        }
        connections
    }

    async fn connect_one(&mut self, from: usize, to: usize) -> Connection<C> {
        self.connect(&[(from, to)], CONNECTS).await.remove(0)
    }

    async fn round_trip(&mut self, connection: &mut Connection<C>, size: usize, rule: &str) {
        for _ in 0..2 {
            connection.reverse();
            let [writer, reader] = connection;
            let bytes = self.payloads.take(size);
            tokio::join!(read(reader, &bytes, rule), async {
                require(rule, writer.write_all(&bytes)).await;
                require(rule, writer.flush()).await;
            });
        }
    }

    async fn check_all_pairs(&mut self, rule: &str) {
        let pairs: Vec<_> = (0..27).map(|n| (n % 3, n / 3 % 3)).collect();
        for mut connection in self.connect(&pairs, rule).await {
            self.round_trip(&mut connection, 100, DELIVERS).await;
        }
    }

    async fn check_sizes(&mut self) {
        let mut connection = self.connect_one(1, 2).await;
        for size in [1, 2, 125, 126, 255, 256, 4096, 16_385, 65_535, 65_536, 65_537, 1 << 20] {
            self.round_trip(&mut connection, size, DELIVERS).await;
        }

        // As in a node, each half has its own task. Readers start late, so that buffers fill up.
        let other = self.connect_one(1, 2).await;
        let mut tasks = JoinSet::new();
        for (streams, size) in [(connection, 8 << 20), (other, 200_000)] {
            let contents = [self.payloads.take(size), self.payloads.take(size)];
            for (side, stream) in streams.into_iter().enumerate() {
                let (mut reader, mut writer) = split(stream);
                let outgoing = contents[side].clone();
                let incoming = contents[1 - side].clone();
                // The results keep the streams open until all tasks are done.
                tasks.spawn(async move {
                    write_in_parts(&mut writer, &outgoing).await;
                    Some(writer)
                });
                tasks.spawn(async move {
                    sleep(QUIET).await;
                    read(&mut reader, &incoming, DELIVERS).await;
                    None
                });
            }
        }
        tasks.join_all().await;
    }

    async fn check_closing(&mut self) {
        for (side, shuts_down) in [(0, false), (1, false), (0, true), (1, true)] {
            let mut connection = self.connect_one(2, 0).await;
            connection.swap(0, side);
            let [mut closing, mut reader] = connection;
            let last = self.payloads.take(if shuts_down { 20_000 } else { 0 });
            let close = async {
                sleep(AGAIN).await;
                if shuts_down {
                    write_in_parts(&mut closing, &last).await;
                    // It may wait for the other side, because half-closing is not required.
                    let _ = timeout(Duration::from_secs(1), closing.shutdown()).await;
                }
                drop(closing);
            };
            tokio::join!(close, async {
                read(&mut reader, &last, "bytes flushed before a shutdown must arrive").await;
                let end = in_time(ENDS, reader.read(&mut [0])).await;
                assert!(!matches!(end, Ok(1..)), "{UNALTERED}: more arrived than was written");
            });
        }
    }

    async fn check_abandoned_connections(&mut self) {
        let carrier = Arc::clone(&self.running[&0].0);
        for polls in 0..8 {
            let mut connecting = pin!(carrier.connect(self.addresses[1]));
            for _ in 0..polls {
                if poll_fn(|cx| Poll::Ready(connecting.as_mut().poll(cx).is_ready())).await {
                    break;
                }
                yield_now().await;
            }
        }
        self.check_all_pairs("dropping the future of `connect` must harm no later call").await;

        let _silent = retry(CONNECTS, async || carrier.connect(self.addresses[1]).await).await;
        self.check_all_pairs("a silent connection must not delay others").await;
    }
}

/// Accepts as a node does: it cancels no call, and pauses after an error.
async fn accept<C: StreamCarrier>(
    node: usize,
    carrier: Arc<C>,
    mut listener: C::Listener,
    accepted: mpsc::UnboundedSender<Accepted<C::Stream>>,
) {
    let mut readers = JoinSet::new();
    loop {
        let Ok(mut stream) = carrier.accept(&mut listener).await.map(Box::new) else {
            sleep(AGAIN).await;
            continue;
        };
        let accepted = accepted.clone();
        readers.spawn(async move {
            let mut tag = [0; TAG_BYTES];
            if stream.read_exact(&mut tag).await.is_ok() {
                let _ = accepted.send(Accepted { node, tag, stream });
            }
        });
    }
}

/// Writes with vectors of various sizes, as TLS does, and flushes.
async fn write_in_parts(stream: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) {
    for size in [2, 300, 16_406, 70_000, 23].into_iter().cycle() {
        if bytes.is_empty() {
            break;
        }
        let part = &bytes[..bytes.len().min(size)];
        let slices: Vec<_> = part.chunks(size / 3 + 1).map(IoSlice::new).collect();
        let count = require(WRITES, stream.write_vectored(&slices)).await;
        assert!((1..=part.len()).contains(&count), "{WRITES}: it took {count} of {}", part.len());
        bytes = &bytes[count..];
    }
    require(WRITES, stream.flush()).await;
}

/// Reads `expected` into buffers of various sizes. Each read that has to wait is dropped once.
async fn read(stream: &mut (impl AsyncRead + Unpin), mut expected: &[u8], rule: &str) {
    let mut buffer = vec![0; expected.len().min(70_000)];
    for size in [1, 5, 4096, 70_000].into_iter().cycle() {
        if expected.is_empty() {
            break;
        }
        let buffer = &mut buffer[..expected.len().min(size)];
        let count = match stream.read(buffer).now_or_never() {
            Some(result) => result.unwrap_or_else(|error| panic!("{rule}: {error}")),
            None => require(rule, stream.read(buffer)).await,
        };
        assert!(count > 0, "{rule}: it ended {} bytes early", expected.len());
        expected = expected.strip_prefix(&buffer[..count]).expect(UNALTERED);
    }
}

/// Panics with `rule` after [`PATIENCE`]. A last poll, as in `timeout`, would hide a lost wakeup.
pub(super) async fn in_time<T>(rule: &str, future: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        () = sleep(PATIENCE) => panic!("timed out: {rule}"),
        value = future => value,
    }
}

async fn require<T>(rule: &str, future: impl Future<Output = io::Result<T>>) -> T {
    in_time(rule, future).await.unwrap_or_else(|error| panic!("{rule}: {error}"))
}

pub(super) async fn retry<T>(rule: &str, mut attempt: impl AsyncFnMut() -> io::Result<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match in_time(rule, attempt()).await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{rule}: {error}"),
        }
        sleep(AGAIN).await;
    }
}
