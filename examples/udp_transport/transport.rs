//! A custom transport that sends each frame as one UDP datagram.
//!
//! It has no authentication or encryption, so use it only on a trusted network.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, ready};
use std::{io, net::SocketAddr, time::Duration, time::Instant};

use paxos::core::ids::{Incarnation, ReplicaId};
use paxos::core::port::{Channel, Frame, Sent, Transport, TransportCounters, TransportEvent};
use tokio::{io::ReadBuf, net::UdpSocket, time::Interval, time::interval};

pub(crate) const FRAME_BYTES_MAX: usize = 60_000;
/// A datagram's header is the sender's id, its incarnation, and an index into this list.
const CHANNELS: [Channel; 3] = [Channel::Core, Channel::Host, Channel::Snapshot];
const HEAD_BYTES: usize = 2 + 8 + 1;
/// The channel byte of a keep-alive datagram.
const HELLO: u8 = 255;
const SILENCE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct UdpTransport {
    replica: ReplicaId,
    incarnation: Incarnation,
    socket: UdpSocket,
    peers: BTreeMap<ReplicaId, SocketAddr>,
    /// The incarnation of each connected peer, and the arrival time of its last datagram.
    links: BTreeMap<ReplicaId, (Incarnation, Instant)>,
    events: VecDeque<TransportEvent>,
    hello: Interval,
}

impl UdpTransport {
    /// Binds this replica's address in `peers`.
    pub(crate) async fn new(
        replica: ReplicaId,
        peers: BTreeMap<ReplicaId, SocketAddr>,
    ) -> io::Result<Self> {
        let socket = UdpSocket::bind(peers[&replica]).await?;
        let (incarnation, links) = (Incarnation::from_bits(0), BTreeMap::new());
        let (events, hello) = (VecDeque::new(), interval(SILENCE_MAX / 10));
        Ok(Self { replica, incarnation, socket, peers, links, events, hello })
    }

    fn send_datagram(&self, to: &SocketAddr, channel: u8, chunks: &[paxos::Bytes]) {
        let mut datagram = self.replica.number().to_le_bytes().to_vec();
        datagram.extend(self.incarnation.bits().to_le_bytes());
        datagram.push(channel);
        datagram.extend(chunks.concat());
        // A failed send is just another lost datagram.
        let _ = self.socket.try_send_to(&datagram, *to);
    }

    /// Turns a datagram into events. Ignores unknown senders and old incarnations.
    fn receive(&mut self, datagram: &[u8]) -> Option<()> {
        let (&[a, b, ref bits @ .., channel], body) = datagram.split_first_chunk::<HEAD_BYTES>()?;
        let peer = ReplicaId::new(u16::from_le_bytes([a, b]));
        let incarnation = Incarnation::from_bits(u64::from_le_bytes(*bits));
        let known = self.peers.contains_key(&peer) && peer != self.replica;
        if !known || self.links.get(&peer).is_some_and(|(newest, _)| *newest > incarnation) {
            return None;
        }
        let before = self.links.insert(peer, (incarnation, Instant::now()));
        if before.is_none_or(|(known, _)| known != incarnation) {
            let reason = "the peer restarted".to_owned();
            self.events.extend(before.map(|_| TransportEvent::Down { peer, reason }));
            self.events.push_back(TransportEvent::Up { peer, incarnation });
        }
        let (channel, bytes) = (*CHANNELS.get(usize::from(channel))?, body.to_vec().into());
        self.events.push_back(TransportEvent::Frame { from: peer, channel, bytes });
        Some(())
    }

    /// Sends keep-alives, and reports a peer that has gone silent.
    fn send_keep_alives(&mut self) {
        self.peers.values().for_each(|address| self.send_datagram(address, HELLO, &[]));
        let silent = self.links.iter().find(|(_, (_, heard))| heard.elapsed() > SILENCE_MAX);
        if let Some(peer) = silent.map(|(peer, _)| *peer) {
            self.links.remove(&peer);
            self.events
                .push_back(TransportEvent::Down { peer, reason: "the peer timed out".to_owned() });
        }
    }
}

impl Transport for UdpTransport {
    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        match self.peers.get(&to).filter(|_| self.links.contains_key(&to)) {
            _ if frame.len() > FRAME_BYTES_MAX => return Sent::TooLarge,
            Some(address) => self.send_datagram(address, frame.channel as u8, &frame.chunks),
            None => return Sent::Down,
        }
        Sent::Queued
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        let mut space = vec![0; HEAD_BYTES + FRAME_BYTES_MAX];
        while self.events.is_empty() {
            if self.hello.poll_tick(cx).is_ready() {
                self.send_keep_alives();
                continue;
            }
            let mut datagram = ReadBuf::new(&mut space);
            // An error here refers to an earlier send to an unreachable peer.
            let _ = ready!(self.socket.poll_recv_from(cx, &mut datagram));
            self.receive(datagram.filled());
        }
        Poll::Ready(self.events.pop_front())
    }

    fn counters(&self) -> TransportCounters {
        // This transport counts nothing, so its metrics are zero.
        TransportCounters::default()
    }

    fn frame_bytes_max(&self) -> usize {
        FRAME_BYTES_MAX
    }
}
