//! A custom transport that sends each frame as one UDP datagram.
//!
//! It has no authentication or encryption, so use it only on a trusted network.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, ready};
use std::{io, net::SocketAddr, time::Duration, time::Instant};

use paxos::core::ids::{Incarnation, ReplicaId};
use paxos::core::membership::{FormerMember, Member};
use paxos::transport::{
    Channel, Format, Frame, Sent, Transport, TransportCounters, TransportEvent,
};
use tokio::{io::ReadBuf, net::UdpSocket, time::Interval, time::interval};

pub(crate) const FRAME_BYTES_MAX: usize = 60_000;
/// A datagram's header is the ids of sender and receiver, the sender's incarnation, and an index
/// into this list.
const CHANNELS: [Channel; 3] = [Channel::Core, Channel::Host, Channel::Snapshot];
const HEAD_BYTES: usize = 2 + 2 + 8 + 1;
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
    /// The notice for each removed member.
    notices: BTreeMap<ReplicaId, Frame>,
    events: VecDeque<TransportEvent>,
    hello: Interval,
}

/// Returns a member's first address of the form `IP:PORT`.
fn address_of(member: &Member) -> Result<SocketAddr, String> {
    let address = member.addresses.iter().find_map(|address| address.parse().ok());
    address.ok_or_else(|| format!("{} needs an address of the form IP:PORT", member.id))
}

impl UdpTransport {
    /// Binds this replica's address in the membership.
    pub(crate) async fn open(format: Format) -> io::Result<Self> {
        let members: Vec<_> = format.membership.members().cloned().collect();
        let own = members.iter().find(|member| member.id == format.replica);
        let address = address_of(own.ok_or(io::ErrorKind::NotFound)?).map_err(io::Error::other)?;
        let socket = UdpSocket::bind(address).await.map_err(|error| {
            let advice = "if the node's own QUIC has that port, set `transport` to tcp";
            io::Error::new(error.kind(), format!("cannot bind UDP {address}: {error}; {advice}"))
        })?;
        let mut transport = Self {
            replica: format.replica,
            incarnation: Incarnation::from_bits(0),
            socket,
            peers: BTreeMap::new(),
            links: BTreeMap::new(),
            notices: BTreeMap::new(),
            events: VecDeque::new(),
            hello: interval(SILENCE_MAX / 10),
        };
        transport.set_members(&members);
        Ok(transport)
    }

    fn send_datagram(&self, to: ReplicaId, at: SocketAddr, channel: u8, chunks: &[paxos::Bytes]) {
        let mut datagram = [self.replica, to].map(|id| id.number().to_le_bytes()).concat();
        datagram.extend(self.incarnation.bits().to_le_bytes());
        datagram.push(channel);
        datagram.extend(chunks.concat());
        // A failed send is just another lost datagram.
        let _ = self.socket.try_send_to(&datagram, at);
    }

    /// Turns a datagram into events. Ignores unknown senders and old incarnations.
    fn receive(&mut self, datagram: &[u8], source: SocketAddr) -> Option<()> {
        let (&[p0, p1, r0, r1, ref bits @ .., channel], body) =
            datagram.split_first_chunk::<HEAD_BYTES>()?;
        let peer = ReplicaId::new(u16::from_le_bytes([p0, p1]));
        let incarnation = Incarnation::from_bits(u64::from_le_bytes(*bits));
        if !self.peers.contains_key(&peer) && channel == HELLO {
            let notice = self.notices.get(&peer)?;
            self.send_datagram(peer, source, notice.channel as u8, &notice.chunks);
        }
        // A replacement also gets the datagrams for the old id at its address.
        let known =
            self.peers.contains_key(&peer) && [r0, r1] == self.replica.number().to_le_bytes();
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
        self.peers.iter().for_each(|(peer, at)| self.send_datagram(*peer, *at, HELLO, &[]));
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
        if frame.len() > FRAME_BYTES_MAX {
            return Sent::TooLarge;
        }
        if !self.links.contains_key(&to) {
            return Sent::Down;
        }
        self.send_datagram(to, self.peers[&to], frame.channel as u8, &frame.chunks);
        Sent::Queued
    }

    fn set_members(&mut self, members: &[Member]) {
        let peers = members.iter().filter(|member| member.id != self.replica);
        self.peers = peers.filter_map(|peer| Some((peer.id, address_of(peer).ok()?))).collect();
        for &peer in self.links.keys().filter(|peer| !self.peers.contains_key(peer)) {
            let reason = "the peer was removed".to_owned();
            self.events.push_back(TransportEvent::Down { peer, reason });
        }
        self.links.retain(|peer, _| self.peers.contains_key(peer));
    }

    fn set_former(&mut self, former: &[FormerMember], notice: &Frame) {
        self.notices = former.iter().map(|former| (former.id, notice.clone())).collect();
    }

    fn admits(&self, members: &[Member]) -> Result<(), String> {
        members.iter().try_for_each(|member| address_of(member).map(drop))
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
            if let Ok(source) = ready!(self.socket.poll_recv_from(cx, &mut datagram)) {
                self.receive(datagram.filled(), source);
            }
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
