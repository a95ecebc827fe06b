//! The suite for carriers of messages.
//!
//! Such a carrier promises nothing about any one message. So the suite runs the library's own
//! connections over it, as nodes and a client do, and requires that those work.

use core::future::poll_fn;
use core::panic::AssertUnwindSafe;
use core::task::{Poll, ready};
use core::time::Duration;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use futures::future::join_all;
use paxos_core::port::ClientLink;
use paxos_transport_quic::{
    ClusterCredentials, ControlEndpoint, ControlListener, ControlOptions, CustomCarrier, Identity,
    MessageCarrier, MessageInbox,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::payloads::Payloads;
use super::streams::{check_addresses, retry};
use super::{PATIENCE, QUIET, Report};

const NODES: &str = "each node must reach each address, even its own, and get the answers (run \
    several calls at once, and let no `open` without an address take a node's inbox)";
const CLIENT: &str = "a client, whose `open` gets no address, must get answers";
const LARGEST: &str = "a message of `message_bytes_max` must arrive";
const BULK: &str = "large messages and responses must arrive whole";
const PROMPT: &str = "a message must not wait for an earlier call to return";
const LATE: &str = "a client must get an answer that comes a second after its request";
const RELEASES: &str = "`open` must accept a free address, and dropping an endpoint must free it";
const RETURNS: &str = "`send` must reach a node that has been down";

/// The library sends no larger message, whatever the carrier allows.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The first bytes of a connection that asks the node to wait before it answers, and of any other.
const LATER: u8 = 1;
const AT_ONCE: u8 = 0;
/// Longer than a call is held.
const DELAY: Duration = Duration::from_millis(1300);
/// If each waits for a held call, they take longer than [`PATIENCE`].
const ROUND_TRIPS: usize = 40;

/// Checks the behaviour that nodes and clients require of a [`MessageCarrier`]:
///
/// - each node reaches each address, including its own, and a client without an address does too;
/// - opening a node's carrier for a client too does not harm the node;
/// - answers return, even late ones, and no message waits for a call that is held;
/// - messages of the declared size arrive;
/// - dropping an endpoint frees its address, and a node that was down is reached again;
/// - `send` does not panic.
///
/// `addresses` are as for [`super::carrier`]. `make` returns the carrier of the node at one of them,
/// or that of a client. It is called again for a restart. Needs a tokio runtime whose time is not
/// paused, because `send` runs on other threads.
///
/// # Panics
///
/// Panics with the first rule that the carrier breaks, after at most half a minute of trying it. If
/// `send` blocks, fails or panics, the text says so.
pub async fn message_carrier<C: MessageCarrier>(
    addresses: [&str; 3],
    mut make: impl AsyncFnMut(Option<&str>) -> C,
) -> Report {
    check_addresses(addresses);
    let watch = Arc::new(Watch::default());
    let mut options = async |address| {
        let carrier = Watched { carrier: make(address).await, watch: Arc::clone(&watch) };
        let mut options = ControlOptions::default();
        options.custom = Some(CustomCarrier::of_messages(carrier));
        options
    };

    let mut nodes = Vec::new();
    for address in addresses {
        let options = options(Some(address)).await;
        nodes.push(Process::node(address, options.clone()).await);
        // A program may make a client from its node's settings, and so may the node itself.
        Process::client(options).stop().await;
    }
    let client = Process::client(options(None).await);
    let pairs = nodes.iter().flat_map(|node| addresses.map(|to| node.connect(to, AT_ONCE, NODES)));
    join_all(pairs).await;
    join_all(addresses.map(|to| client.connect(to, AT_ONCE, CLIENT))).await;

    watch.pads.store(true, Ordering::Relaxed);
    client.connect(addresses[0], AT_ONCE, LARGEST).await;
    watch.pads.store(false, Ordering::Relaxed);

    let mut payloads = Payloads::new();
    let mut link = client.connect(addresses[0], AT_ONCE, CLIENT).await;
    let small = payloads.take(100);
    let round_trips = async {
        for _ in 0..ROUND_TRIPS {
            exchange(&mut *link, &small, &small).await?;
        }
        Ok(())
    };
    client.require(addresses[0], PROMPT, round_trips).await;
    let large = payloads.take(2 * MESSAGE_BYTES_MAX);
    client.require(addresses[0], BULK, exchange(&mut *link, &large, &large)).await;
    drop(link);

    nodes.pop().expect("there are three").stop().await;
    // These may fail or wait. What they leave behind must not keep the node from being reached.
    let dials = nodes.iter().chain([&client]).map(|from| from.endpoint.connect(addresses[2]));
    let late = client.connect(addresses[1], LATER, LATE);
    drop(tokio::join!(timeout(QUIET, join_all(dials)), late));
    nodes.push(Process::node(addresses[2], options(Some(addresses[2])).await).await);
    nodes.push(client);
    join_all(nodes.iter().map(|from| from.connect(addresses[2], AT_ONCE, RETURNS))).await;

    join_all(nodes.into_iter().map(Process::stop)).await;
    assert!(!watch.has_panicked.load(Ordering::Relaxed), "`send` must not panic");

    let mut report = Report::default();
    report.skip("that addresses from other nodes are checked: the suite dials only yours");
    report.skip("machines that fail without closing their sockets");
    report
}

#[derive(Default)]
struct Watch {
    /// Whether each message is padded to the largest size. The receiver ignores the zeros.
    pads: AtomicBool,
    /// The library survives a panic, so one that is rare would go unnoticed.
    has_panicked: AtomicBool,
}

struct Watched<C> {
    carrier: C,
    watch: Arc<Watch>,
}

impl<C: MessageCarrier> MessageCarrier for Watched<C> {
    type Endpoint = C::Endpoint;

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<C::Endpoint> {
        self.carrier.open(address, inbox)
    }

    async fn send(
        &self,
        from: &C::Endpoint,
        to: &str,
        mut message: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        if self.watch.pads.load(Ordering::Relaxed) {
            message.resize(self.message_bytes_max().min(MESSAGE_BYTES_MAX), 0);
        }
        let sending = AssertUnwindSafe(async { self.carrier.send(from, to, message).await });
        sending.catch_unwind().await.unwrap_or_else(|panic| {
            self.watch.has_panicked.store(true, Ordering::Relaxed);
            resume_unwind(panic)
        })
    }

    fn message_bytes_max(&self) -> usize {
        self.carrier.message_bytes_max()
    }
}

/// A node or a client.
struct Process {
    endpoint: ControlEndpoint,
    serving: JoinSet<()>,
}

fn credentials() -> (Identity, ClusterCredentials) {
    let key = Identity::generate().expect("the system has random numbers");
    let credentials = ClusterCredentials::from_secret(b"the secret of a conformance suite", &key);
    (key, credentials.expect("the secret is long enough"))
}

impl Process {
    async fn node(address: &str, options: ControlOptions) -> Self {
        let (key, credentials) = credentials();
        let bind = async || {
            ControlEndpoint::bind_with(address, &[], &key, credentials.clone(), options.clone())
                .map_err(io::Error::other)
        };
        let (endpoint, listener) = retry(RELEASES, bind).await;

        let mut serving = JoinSet::new();
        serving.spawn(serve(address.to_owned(), listener));
        Self { endpoint, serving }
    }

    fn client(options: ControlOptions) -> Self {
        let endpoint = ControlEndpoint::dialer_with(credentials().1, options);
        let endpoint = endpoint.unwrap_or_else(|error| panic!("{CLIENT}: {error}"));
        Self { endpoint, serving: JoinSet::new() }
    }

    async fn stop(mut self) {
        self.serving.shutdown().await;
        self.endpoint.close();
    }

    /// Connects to the node at `to`, and checks that no other answers.
    async fn connect(&self, to: &str, first_byte: u8, rule: &str) -> Box<dyn ClientLink> {
        let attempt = async || {
            let mut link = self.endpoint.connect(to).await.map_err(io::Error::other)?;
            exchange(&mut *link, &[first_byte], to.as_bytes()).await?;
            Ok(link)
        };
        retry(rule, attempt).await
    }

    /// Panics with `rule` unless `work` on a connection to `to` succeeds in time.
    async fn require(&self, to: &str, rule: &str, work: impl Future<Output = io::Result<()>>) {
        let outcome = timeout(PATIENCE, work).await.unwrap_or_else(|late| Err(late.into()));
        if let Err(error) = outcome {
            let cause = self.endpoint.carrier_fault(to).unwrap_or_else(|| error.to_string());
            panic!("{rule}: {cause}");
        }
    }
}

/// Answers the first byte of each connection with the node's address, and echoes the rest.
async fn serve(address: String, mut listener: ControlListener) {
    let mut connections = JoinSet::new();
    while let Some(stream) = listener.accept().await {
        connections.spawn(echo(address.clone(), stream.link));
    }
}

async fn echo(address: String, mut link: Box<dyn ClientLink>) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    poll_fn(|cx| link.poll_read(cx, &mut buffer[..1])).await?;
    if buffer[0] == LATER {
        sleep(DELAY).await;
    }
    exchange(&mut *link, address.as_bytes(), &[]).await?;

    while let count @ 1.. = poll_fn(|cx| link.poll_read(cx, &mut buffer)).await? {
        exchange(&mut *link, &buffer[..count], &[]).await?;
    }
    Ok(())
}

/// Writes `outgoing`, and meanwhile reads `expected`.
async fn exchange(
    link: &mut dyn ClientLink,
    mut outgoing: &[u8],
    mut expected: &[u8],
) -> io::Result<()> {
    let mut buffer = vec![0; expected.len().min(64 << 10)];
    poll_fn(|cx| {
        while !outgoing.is_empty()
            && let Poll::Ready(count) = link.poll_write(cx, outgoing)?
        {
            outgoing = &outgoing[count..];
        }
        while !expected.is_empty() {
            let count = ready!(link.poll_read(cx, &mut buffer))?;
            let rest = expected.strip_prefix(&buffer[..count]).filter(|_| count > 0);
            expected =
                rest.ok_or_else(|| io::Error::other("another node has answered, or none"))?;
        }
        if outgoing.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}
