//! An unprivileged UDP proxy that drops, delays, duplicates and reorders packets between replicas.
//!
//! Each ordered pair of replicas has two sockets. Replica `a` dials `b` at the pair's front socket.
//! The packets leave through the back socket, to which `b` replies. Packets from `a` to `b`
//! therefore enter at the front of (a, b) if `a` dialled, and at the back of (b, a) if `b` did.
//!
//! # Invariants
//!
//! - A packet is never modified, and is forwarded at most twice, only to its destination.
//! - The number of delayed packets is limited.
//! - A link without a rule forwards immediately and in order.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};

use crate::preset::Edge;
use crate::rng::Rng;

/// The maximum delayed packets per direction. Further packets are dropped.
const WAITING_MAX: usize = 4096;
/// The largest packet that UDP carries.
const PACKET_BYTES_MAX: usize = 65_536;
/// The pause after a socket error, which is caused by an earlier packet.
const ERROR_PAUSE: Duration = Duration::from_millis(1);

/// The faults on one direction of a link. Probabilities are per thousand.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Rule {
    pub(crate) cut: bool,
    pub(crate) loss: u64,
    pub(crate) duplicate: u64,
    /// The probability of holding a packet until later ones have passed.
    pub(crate) reorder: u64,
    pub(crate) delay: Duration,
    /// The maximum random addition to `delay`.
    pub(crate) jitter: Duration,
}

impl Rule {
    /// Combines two rules, taking the worse of each field.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            cut: self.cut || other.cut,
            loss: self.loss.max(other.loss),
            duplicate: self.duplicate.max(other.duplicate),
            reorder: self.reorder.max(other.reorder),
            delay: self.delay.max(other.delay),
            jitter: self.jitter.max(other.jitter),
        }
    }
}

/// The range of a reordered packet's extra delay, in microseconds.
const REORDER_HOLD: (u64, u64) = (2_000, 30_000);

/// Packet counts, by treatment.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Tally {
    pub(crate) forwarded: u64,
    pub(crate) cut: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) reordered: u64,
    pub(crate) delayed: u64,
    /// Dropped because the delay queue was full.
    pub(crate) overflowed: u64,
}

#[derive(Debug, Default)]
struct Counters {
    forwarded: AtomicU64,
    cut: AtomicU64,
    lost: AtomicU64,
    duplicated: AtomicU64,
    reordered: AtomicU64,
    delayed: AtomicU64,
    overflowed: AtomicU64,
}

/// One direction of one pair.
#[derive(Debug, Default)]
struct Link {
    /// Whether `rule` has any fault. Lets the fast path skip the lock.
    ruled: AtomicBool,
    rule: Mutex<Rule>,
    waiting: AtomicUsize,
    counters: Counters,
}

/// The addresses of one ordered pair of replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pair {
    /// The address at which the first replica dials the second.
    pub(crate) front: SocketAddr,
    /// The source address that the second replica sees.
    pub(crate) back: SocketAddr,
}

/// The running proxy.
#[derive(Debug)]
pub(crate) struct Proxy {
    nodes: usize,
    links: Vec<Arc<Link>>,
    pairs: Vec<Option<Pair>>,
    runtime: Option<Runtime>,
}

impl Proxy {
    /// Starts a proxy for replicas that listen at `listens`. `sides[i]` is the proxy's IP address
    /// as seen from replica `i`. The OS picks the ports.
    pub(crate) fn start(listens: &[SocketAddr], sides: &[IpAddr], seed: u64) -> io::Result<Self> {
        let nodes = listens.len();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let links: Vec<_> = (0..nodes * nodes).map(|_| Arc::new(Link::default())).collect();
        let mut pairs = vec![None; nodes * nodes];
        let inside = runtime.enter();
        for (from, to) in edges(nodes) {
            let front = Arc::new(bind(sides[from])?);
            let back = Arc::new(bind(sides[to])?);
            pairs[from * nodes + to] =
                Some(Pair { front: front.local_addr()?, back: back.local_addr()? });
            let ahead = Route {
                inlet: Arc::clone(&front),
                outlet: Arc::clone(&back),
                source: listens[from],
                target: listens[to],
                link: Arc::clone(&links[from * nodes + to]),
            };
            let reply = Route {
                inlet: back,
                outlet: front,
                source: listens[to],
                target: listens[from],
                link: Arc::clone(&links[to * nodes + from]),
            };
            let purpose = 1000 + (from * nodes + to) as u64 * 2;
            tokio::spawn(pump(vec![ahead], Rng::new(seed, purpose)));
            tokio::spawn(pump(vec![reply], Rng::new(seed, purpose + 1)));
        }
        drop(inside);
        Ok(Self { nodes, links, pairs, runtime: Some(runtime) })
    }

    /// Starts a proxy for hosts that all know each other by the same addresses, and returns those.
    /// A packet for `b` from `a` enters at the socket of `b` and leaves through that of `a`.
    pub(crate) fn start_shared(
        listens: &[SocketAddr],
        side: IpAddr,
        seed: u64,
    ) -> io::Result<(Self, Vec<SocketAddr>)> {
        let nodes = listens.len();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let links: Vec<_> = (0..nodes * nodes).map(|_| Arc::new(Link::default())).collect();
        let inside = runtime.enter();
        let sockets =
            (0..nodes).map(|_| bind(side).map(Arc::new)).collect::<io::Result<Vec<_>>>()?;
        for to in 0..nodes {
            // A host also dials itself, to find out which of the peers it is.
            let route = |from: usize| Route {
                inlet: Arc::clone(&sockets[to]),
                outlet: Arc::clone(&sockets[from]),
                source: listens[from],
                target: listens[to],
                link: Arc::clone(&links[from * nodes + to]),
            };
            tokio::spawn(pump((0..nodes).map(route).collect(), Rng::new(seed, 1000 + to as u64)));
        }
        drop(inside);
        let fronts = sockets.iter().map(|socket| socket.local_addr()).collect::<io::Result<_>>()?;
        Ok((Self { nodes, links, pairs: Vec::new(), runtime: Some(runtime) }, fronts))
    }

    /// Returns the addresses used when `from` dials `to`.
    pub(crate) fn pair(&self, from: usize, to: usize) -> Pair {
        self.pairs[from * self.nodes + to].expect("every two replicas have a proxy")
    }

    /// Changes the rule of one direction.
    pub(crate) fn change(&self, (from, to): Edge, change: impl FnOnce(&mut Rule)) {
        let link = &self.links[from * self.nodes + to];
        let mut rule = link.rule.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut rule);
        link.ruled.store(*rule != Rule::default(), Ordering::Relaxed);
    }

    /// Removes all rules.
    pub(crate) fn heal(&self) {
        for edge in edges(self.nodes) {
            self.change(edge, |rule| *rule = Rule::default());
        }
    }

    /// Returns the packet counts over all links.
    pub(crate) fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        for link in &self.links {
            let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
            tally.forwarded += read(&link.counters.forwarded);
            tally.cut += read(&link.counters.cut);
            tally.lost += read(&link.counters.lost);
            tally.duplicated += read(&link.counters.duplicated);
            tally.reordered += read(&link.counters.reordered);
            tally.delayed += read(&link.counters.delayed);
            tally.overflowed += read(&link.counters.overflowed);
        }
        tally
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns every directed link among `nodes` replicas.
pub(crate) fn edges(nodes: usize) -> impl Iterator<Item = Edge> {
    let all = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

fn bind(side: IpAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((side, 0))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// One path through the proxy.
#[derive(Clone, Debug)]
struct Route {
    inlet: Arc<UdpSocket>,
    outlet: Arc<UdpSocket>,
    /// Packets from any other address are ignored.
    source: SocketAddr,
    target: SocketAddr,
    link: Arc<Link>,
}

/// Forwards the packets of routes that share one inlet.
async fn pump(routes: Vec<Route>, mut rng: Rng) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        match routes[0].inlet.recv_from(&mut buffer).await {
            Ok((length, source)) => {
                if let Some(route) = routes.iter().find(|route| route.source == source) {
                    route.treat(&buffer[..length], &mut rng);
                }
            }
            Err(_) => tokio::time::sleep(ERROR_PAUSE).await,
        }
    }
}

impl Route {
    fn treat(&self, packet: &[u8], rng: &mut Rng) {
        if !self.link.ruled.load(Ordering::Relaxed) {
            self.send(packet);
            return;
        }
        let rule = *self.link.rule.lock().unwrap_or_else(PoisonError::into_inner);
        let counters = &self.link.counters;
        if rule.cut {
            counters.cut.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if rng.permille(rule.loss) {
            counters.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let copies = if rng.permille(rule.duplicate) {
            counters.duplicated.fetch_add(1, Ordering::Relaxed);
            2
        } else {
            1
        };
        for _ in 0..copies {
            let jitter = rule.jitter.as_micros() as u64;
            let mut hold = rule.delay + Duration::from_micros(rng.within(0, jitter));
            if rng.permille(rule.reorder) {
                counters.reordered.fetch_add(1, Ordering::Relaxed);
                hold += Duration::from_micros(rng.within(REORDER_HOLD.0, REORDER_HOLD.1));
            }
            self.send_after(packet, hold);
        }
    }

    fn send(&self, packet: &[u8]) {
        // A full socket buffer loses the packet, as any network may.
        if self.outlet.try_send_to(packet, self.target).is_ok() {
            self.link.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn send_after(&self, packet: &[u8], hold: Duration) {
        if hold.is_zero() {
            self.send(packet);
            return;
        }
        let counters = &self.link.counters;
        if self.link.waiting.fetch_add(1, Ordering::Relaxed) >= WAITING_MAX {
            self.link.waiting.fetch_sub(1, Ordering::Relaxed);
            counters.overflowed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        counters.delayed.fetch_add(1, Ordering::Relaxed);
        let (route, packet) = (self.clone(), packet.to_vec());
        tokio::spawn(async move {
            tokio::time::sleep(hold).await;
            route.link.waiting.fetch_sub(1, Ordering::Relaxed);
            route.send(&packet);
        });
    }
}
