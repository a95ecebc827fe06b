//! Tests that the UDP proxy applies its rules exactly.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::proxy::{Proxy, Rule, Tally};

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The timeout for a packet that must arrive.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The wait for a packet that must not arrive. A short wait cannot fail a test.
const SILENCE: Duration = Duration::from_millis(100);

struct Pair {
    proxy: Proxy,
    fronts: Vec<SocketAddr>,
    sockets: [UdpSocket; 2],
}

impl Pair {
    fn new() -> Self {
        let sockets = [UdpSocket::bind((HERE, 0)).unwrap(), UdpSocket::bind((HERE, 0)).unwrap()];
        let listens: Vec<_> = sockets.iter().map(|socket| socket.local_addr().unwrap()).collect();
        let (proxy, fronts) = Proxy::start(&listens, HERE, 1).unwrap();
        Self { proxy, fronts, sockets }
    }

    /// Sends a packet from `from` to the other socket, through the proxy.
    fn send(&self, from: usize, packet: &[u8]) {
        let front = self.fronts[1 - from];
        self.sockets[from].send_to(packet, front).unwrap();
    }

    /// Waits until a proxy counter reaches `packets`.
    fn dealt_with(&self, of: impl Fn(&Tally) -> u64, packets: u64) {
        let begin = Instant::now();
        while of(&self.proxy.tally()) != packets {
            assert!(begin.elapsed() < TIMEOUT, "{packets}: {:?}", self.proxy.tally());
            std::thread::yield_now();
        }
    }

    /// Returns the next packet and its apparent source, or `None` on timeout.
    fn receive(&self, at: usize, within: Duration) -> Option<(Vec<u8>, SocketAddr)> {
        self.sockets[at].set_read_timeout(Some(within)).unwrap();
        let mut buffer = [0; 2048];
        let (length, source) = self.sockets[at].recv_from(&mut buffer).ok()?;
        Some((buffer[..length].to_vec(), source))
    }
}

#[test]
fn proxy_forwards_packets_and_replies_in_both_directions() {
    let pair = Pair::new();
    for (from, to) in [(0, 1), (1, 0)] {
        pair.send(from, b"question");
        let (packet, source) = pair.receive(to, TIMEOUT).unwrap();
        assert_eq!(packet, b"question");
        assert_eq!(source, pair.fronts[from]);
        pair.sockets[to].send_to(b"answer", source).unwrap();
        let (packet, source) = pair.receive(from, TIMEOUT).unwrap();
        assert_eq!(packet, b"answer");
        assert_eq!(source, pair.fronts[to]);
    }
}

/// A cut drops both dialled packets and replies in its direction, and spares the other direction.
#[test]
fn cut_drops_packets_and_replies_in_one_direction() {
    let pair = Pair::new();
    pair.proxy.change((0, 1), |rule| rule.cut = true);
    pair.send(0, b"lost");
    pair.dealt_with(|tally| tally.cut, 1);
    assert_eq!(pair.receive(1, SILENCE), None);
    pair.send(1, b"heard");
    let (packet, source) = pair.receive(0, TIMEOUT).unwrap();
    assert_eq!(packet, b"heard");
    pair.sockets[0].send_to(b"lost answer", source).unwrap();
    pair.dealt_with(|tally| tally.cut, 2);
    assert_eq!(pair.receive(1, SILENCE), None);
    pair.proxy.heal();
    pair.send(0, b"mended");
    assert_eq!(pair.receive(1, TIMEOUT).unwrap().0, b"mended");
}

#[test]
fn proxy_applies_loss_duplication_and_delay() {
    let pair = Pair::new();
    pair.proxy.change((0, 1), |rule| rule.loss = 1000);
    pair.send(0, b"lost");
    pair.dealt_with(|tally| tally.lost, 1);
    assert_eq!(pair.receive(1, SILENCE), None);

    let twice = Rule { duplicate: 1000, ..Rule::default() };
    pair.proxy.change((0, 1), |rule| *rule = twice);
    pair.send(0, b"twice");
    assert_eq!(pair.receive(1, TIMEOUT).unwrap().0, b"twice");
    assert_eq!(pair.receive(1, TIMEOUT).unwrap().0, b"twice");

    let delay = Duration::from_millis(80);
    pair.proxy.change((0, 1), |rule| *rule = Rule { delay, ..Rule::default() });
    let sent = Instant::now();
    pair.send(0, b"late");
    assert_eq!(pair.receive(1, TIMEOUT).unwrap().0, b"late");
    assert!(sent.elapsed() >= delay, "{:?}", sent.elapsed());
    assert_eq!(pair.proxy.tally().delayed, 1);
}

#[test]
fn loss_of_500_permille_drops_about_half() {
    let pair = Pair::new();
    pair.proxy.change((0, 1), |rule| rule.loss = 500);
    // Send one at a time, so that no socket buffer overflows.
    for sent in 1..=1000 {
        pair.send(0, b"x");
        let start = Instant::now();
        loop {
            let tally = pair.proxy.tally();
            if tally.lost + tally.forwarded == sent {
                break;
            }
            assert!(start.elapsed() < TIMEOUT, "{sent}: {tally:?}");
            std::thread::yield_now();
        }
    }
    let tally = pair.proxy.tally();
    assert!((400..=600).contains(&tally.lost), "{tally:?}");
}

#[test]
fn proxy_drops_packets_from_unknown_sources() {
    let pair = Pair::new();
    let stranger = UdpSocket::bind((HERE, 0)).unwrap();
    stranger.send_to(b"stranger", pair.fronts[1]).unwrap();
    pair.send(0, b"known");
    assert_eq!(pair.receive(1, TIMEOUT).unwrap().0, b"known");
    assert_eq!(pair.receive(1, SILENCE), None);
}
