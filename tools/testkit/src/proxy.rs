//! An unprivileged UDP proxy that drops, delays, duplicates and reorders packets between replicas.
//!
//! Each replica has one socket here, its *front*, at which all replicas dial it. A packet from `a`
//! to `b` enters at the front of `b`, and leaves through that of `a`.
//!
//! Each socket has a blocking thread, which stays cheap in an unoptimized build.
//!
//! # Invariants
//!
//! - A packet is never modified, and is forwarded at most twice, only to its destination.
//! - The number of delayed packets is limited.
//! - A link without a rule forwards immediately and in order.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::rng::Rng;

/// A directed link, as the indexes of its sender and its receiver.
pub type Edge = (usize, usize);

/// The maximum delayed packets per direction. Further packets are dropped.
const WAITING_MAX: usize = 4096;
/// The largest packet that UDP carries.
const PACKET_BYTES_MAX: usize = 65_536;
/// The pause after a socket error, which is caused by an earlier packet.
const ERROR_PAUSE: Duration = Duration::from_millis(1);
/// How often an idle thread checks whether the proxy was dropped.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// The faults on one direction of a link. Probabilities are per thousand.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Rule {
    /// Whether every packet is dropped.
    pub cut: bool,
    /// The probability of dropping a packet.
    pub loss: u64,
    /// The probability of sending a packet twice.
    pub duplicate: u64,
    /// The probability of holding a packet until later ones have passed.
    pub reorder: u64,
    /// The delay of every packet.
    pub delay: Duration,
    /// The maximum random addition to `delay`.
    pub jitter: Duration,
}

impl Rule {
    /// Combines two rules, taking the worse of each field.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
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
pub struct Tally {
    /// Sent to their destination.
    pub forwarded: u64,
    /// Dropped on a cut link.
    pub cut: u64,
    /// Dropped at random.
    pub lost: u64,
    /// Sent twice.
    pub duplicated: u64,
    /// Held so that later ones could pass.
    pub reordered: u64,
    /// Held for any reason.
    pub delayed: u64,
    /// Dropped because the delay queue was full.
    pub overflowed: u64,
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

/// The running proxy.
#[derive(Debug)]
pub struct Proxy {
    nodes: usize,
    links: Vec<Arc<Link>>,
    delayed_tx: Sender<Delayed>,
    is_stopped: Arc<AtomicBool>,
}

impl Proxy {
    /// Starts a proxy at the address `side` for replicas that listen at `listens`, and returns
    /// their fronts. The OS picks the ports.
    pub fn start(
        listens: &[SocketAddr],
        side: IpAddr,
        seed: u64,
    ) -> io::Result<(Self, Vec<SocketAddr>)> {
        let proxy = Self::new(listens.len());
        let sockets = listens.iter().map(|_| bind(side)).collect::<io::Result<Vec<_>>>()?;

        for (to, inlet) in sockets.iter().enumerate() {
            // A host also dials itself, to find out which of the peers it is.
            let routes =
                (0..proxy.nodes).map(|from| proxy.route(listens, from, to, &sockets[from]));
            proxy.forward(Arc::clone(inlet), routes.collect(), Rng::new(seed, 1000 + to as u64));
        }

        let fronts = sockets.iter().map(|socket| socket.local_addr()).collect::<io::Result<_>>()?;
        Ok((proxy, fronts))
    }

    fn new(nodes: usize) -> Self {
        let (delayed_tx, delayed_rx) = mpsc::channel();
        thread::spawn(move || send_when_due(&delayed_rx));

        Self {
            nodes,
            links: (0..nodes * nodes).map(|_| Arc::default()).collect(),
            delayed_tx,
            is_stopped: Arc::default(),
        }
    }

    fn route(
        &self,
        listens: &[SocketAddr],
        from: usize,
        to: usize,
        outlet: &Arc<UdpSocket>,
    ) -> Route {
        Route {
            outlet: Arc::clone(outlet),
            source: listens[from],
            target: listens[to],
            link: Arc::clone(&self.links[from * self.nodes + to]),
        }
    }

    /// Starts a thread that forwards the packets that arrive at `inlet`.
    fn forward(&self, inlet: Arc<UdpSocket>, routes: Vec<Route>, mut rng: Rng) {
        let is_stopped = Arc::clone(&self.is_stopped);
        let delayed_tx = self.delayed_tx.clone();

        thread::spawn(move || {
            let mut buffer = vec![0; PACKET_BYTES_MAX];
            while !is_stopped.load(Ordering::Relaxed) {
                let Ok((length, source)) = inlet.recv_from(&mut buffer) else {
                    thread::sleep(ERROR_PAUSE);
                    continue;
                };
                if let Some(route) = routes.iter().find(|route| route.source == source) {
                    route.treat(&buffer[..length], &mut rng, &delayed_tx);
                }
            }
        });
    }

    /// Changes the rule of one direction.
    pub fn change(&self, (from, to): Edge, change: impl FnOnce(&mut Rule)) {
        let link = &self.links[from * self.nodes + to];
        let mut rule = link.rule.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut rule);
        link.ruled.store(*rule != Rule::default(), Ordering::Relaxed);
    }

    /// Removes all rules.
    pub fn heal(&self) {
        for edge in edges(self.nodes) {
            self.change(edge, |rule| *rule = Rule::default());
        }
    }

    /// Returns the packet counts over all links.
    pub fn tally(&self) -> Tally {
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
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Returns every directed link among `nodes` replicas.
pub fn edges(nodes: usize) -> impl Iterator<Item = Edge> {
    let all = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

fn bind(side: IpAddr) -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind((side, 0))?;
    socket.set_read_timeout(Some(IDLE_CHECK))?;
    Ok(Arc::new(socket))
}

/// One path through the proxy.
#[derive(Clone, Debug)]
struct Route {
    outlet: Arc<UdpSocket>,
    /// Packets from any other address are ignored.
    source: SocketAddr,
    target: SocketAddr,
    link: Arc<Link>,
}

/// A packet that waits to be sent.
struct Delayed {
    due: Instant,
    route: Route,
    packet: Vec<u8>,
}

/// Sends each delayed packet at its time, until the proxy and its other threads are gone.
fn send_when_due(delayed_rx: &Receiver<Delayed>) {
    let mut waiting = BTreeMap::<(Instant, u64), Delayed>::new();
    for sequence in 0..u64::MAX {
        while let Some(first) = waiting.first_entry()
            && first.get().due <= Instant::now()
        {
            let Delayed { route, packet, .. } = first.remove();
            route.link.waiting.fetch_sub(1, Ordering::Relaxed);
            route.send(&packet);
        }

        let time_left = |first: &Delayed| first.due.saturating_duration_since(Instant::now());
        match delayed_rx.recv_timeout(waiting.values().next().map_or(IDLE_CHECK, time_left)) {
            Ok(delayed) => drop(waiting.insert((delayed.due, sequence), delayed)),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Route {
    fn treat(&self, packet: &[u8], rng: &mut Rng, delayed_tx: &Sender<Delayed>) {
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
            self.send_after(packet, hold, delayed_tx);
        }
    }

    fn send(&self, packet: &[u8]) {
        // A full socket buffer loses the packet, as any network may.
        if self.outlet.send_to(packet, self.target).is_ok() {
            self.link.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn send_after(&self, packet: &[u8], hold: Duration, delayed_tx: &Sender<Delayed>) {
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

        let due = Instant::now() + hold;
        let delayed = Delayed { due, route: self.clone(), packet: packet.to_vec() };
        delayed_tx.send(delayed).expect("the receiver outlives all senders");
    }
}
