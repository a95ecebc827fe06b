//! Five ways between the nodes of a test, each of which can be made slow to connect, or blocked.
//!
//! The members' addresses are those of relays on the loopback, and each node listens behind its relay.

use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos_transport_quic::{
    Carrier, ChannelCarrier, ChannelEndpoint, MessageCarrier, MessageInbox, StreamCarrier,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep};

use crate::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use crate::service::tests::Site;
use crate::settings::Settings;

/// Longer than the head start that a dial gives its preferred route.
const CONNECT_TIME: Duration = Duration::from_millis(300);
const BUFFER_BYTES: usize = 65_536;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Way {
    Quic,
    Tcp,
    Carrier,
    /// With QUIC on the port.
    Adapter,
    Messages,
}

impl Way {
    pub(super) const ALL: [Self; 5] =
        [Self::Quic, Self::Tcp, Self::Carrier, Self::Adapter, Self::Messages];

    /// Returns its name in a node's status.
    pub(super) fn name(self) -> String {
        let way = if self == Self::Messages { Self::Carrier } else { self };
        format!("{way:?}").to_lowercase()
    }
}

#[derive(Default)]
pub(super) struct Conditions {
    pub(super) is_slow: AtomicBool,
    /// Whether it drops everything, as a firewall does. An adapter is cut off by [`Network::adapter`].
    pub(super) is_blocked: AtomicBool,
    pub(super) bytes: AtomicUsize,
}

impl Conditions {
    fn connect_time(&self) -> Duration {
        if self.is_slow.load(Ordering::Relaxed) { CONNECT_TIME } else { Duration::ZERO }
    }

    /// Returns whether that many bytes pass, and counts them.
    fn passes(&self, bytes: usize) -> bool {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        !self.is_blocked.load(Ordering::Relaxed)
    }
}

pub(super) struct Network {
    pub(super) site: Site,
    pub(super) adapter: MemoryNetwork,
    tunnel: Tunnel,
    post: Post,
    /// Where the nodes listen.
    backs: Vec<String>,
    ways: [Arc<Conditions>; 5],
    _relays: JoinSet<()>,
}

impl Network {
    pub(super) async fn new() -> Self {
        let site = Site::new().await;
        let backs = Site::free_addresses();
        let ways: [Arc<Conditions>; 5] = Default::default();
        let of = |way: Way| Arc::clone(&ways[way as usize]);

        let mut relays = JoinSet::new();
        for (front, back) in site.addresses.iter().zip(&backs).take(3) {
            let back = back.parse().unwrap();
            relays.spawn(relay_udp(UdpSocket::bind(front).await.unwrap(), back, of(Way::Quic)));
            relays.spawn(relay_tcp(TcpListener::bind(front).await.unwrap(), back, of(Way::Tcp)));
        }

        let tunnel = Tunnel {
            backs: site.addresses.iter().cloned().zip(backs.clone()).collect(),
            listeners: Arc::default(),
            conditions: of(Way::Carrier),
        };
        let post = Post {
            backs: tunnel.backs.clone(),
            channel: ChannelCarrier::default(),
            conditions: of(Way::Messages),
        };
        Self { site, adapter: MemoryNetwork::new(), tunnel, post, backs, ways, _relays: relays }
    }

    pub(super) fn way(&self, way: Way) -> &Conditions {
        &self.ways[way as usize]
    }

    /// Returns settings under which a node that has missed some commands needs a snapshot.
    pub(super) fn settings(&self, node: usize, way: Way) -> Settings {
        let mut settings = self.site.settings(node).listen(&self.backs[node]);
        settings.node.snapshot_slots = 5;
        settings.node.trim_reserve_bytes = 1;

        let adapter = self.adapter.clone();
        let conditions = Arc::clone(&self.ways[way as usize]);
        match way {
            Way::Quic => settings.transport([Carrier::Quic]),
            Way::Tcp => settings.transport([Carrier::Tcp]),
            Way::Carrier => settings.carrier(self.tunnel.clone()),
            Way::Messages => settings.message_carrier(self.post.clone()),
            Way::Adapter => {
                settings.transport([Carrier::Quic]).transport_adapter(move |format, _| {
                    let links = adapter.transport(format.replica);
                    let delay = conditions.connect_time();
                    async move { Ok(LateAdapter { links, delay, starting: None }) }
                })
            }
        }
    }
}

/// Returns whether it is QUIC's Initial packet (RFC 9000, 17.2.2), whose second bit may be greased.
fn is_initial(packet: &[u8]) -> bool {
    packet[0] & 0xb0 == 0x80
}

/// Gives each sender a socket of its own toward `back`, as a NAT does.
async fn relay_udp(front: UdpSocket, back: SocketAddr, conditions: Arc<Conditions>) {
    let front = Arc::new(front);
    let mut sockets = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let Ok((length, sender)) = front.recv_from(&mut buffer).await else { continue };
        if !conditions.passes(length) {
            continue;
        }
        if let std::collections::btree_map::Entry::Vacant(entry) = sockets.entry(sender) {
            let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            entry.insert(Arc::clone(&socket));
            tasks.spawn(relay_answers(socket, Arc::clone(&front), sender, Arc::clone(&conditions)));
        }

        let socket = Arc::clone(&sockets[&sender]);
        let delay = conditions.connect_time();
        if is_initial(&buffer) && !delay.is_zero() {
            let packet = buffer[..length].to_vec();
            tasks.spawn(async move {
                sleep(delay).await;
                drop(socket.send_to(&packet, back).await);
            });
        } else {
            drop(socket.send_to(&buffer[..length], back).await);
        }
    }
}

async fn relay_answers(
    socket: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    sender: SocketAddr,
    conditions: Arc<Conditions>,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        if let Ok((length, _)) = socket.recv_from(&mut buffer).await
            && conditions.passes(length)
        {
            drop(front.send_to(&buffer[..length], sender).await);
        }
    }
}

async fn relay_tcp(front: TcpListener, back: SocketAddr, conditions: Arc<Conditions>) {
    let mut tasks = JoinSet::new();
    loop {
        let Ok((near, _)) = front.accept().await else { continue };
        let conditions = Arc::clone(&conditions);
        tasks.spawn(async move {
            sleep(conditions.connect_time()).await;
            if let Ok(far) = TcpStream::connect(back).await {
                drop(near.set_nodelay(true));
                drop(far.set_nodelay(true));
                relay_streams(near, far, conditions).await;
            }
        });
    }
}

async fn relay_streams<S: AsyncRead + AsyncWrite>(near: S, far: S, conditions: Arc<Conditions>) {
    let (near_reader, near_writer) = tokio::io::split(near);
    let (far_reader, far_writer) = tokio::io::split(far);
    tokio::join!(
        copy(near_reader, far_writer, &conditions),
        copy(far_reader, near_writer, &conditions)
    );
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    conditions: &Conditions,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if conditions.passes(length) && to.write_all(&buffer[..length]).await.is_err() {
            break;
        }
    }
    drop(to.shutdown().await);
}

/// A carrier over pipes in memory.
#[derive(Clone)]
struct Tunnel {
    backs: BTreeMap<String, String>,
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
    conditions: Arc<Conditions>,
}

impl StreamCarrier for Tunnel {
    type Stream = DuplexStream;
    type Listener = mpsc::Receiver<DuplexStream>;

    fn listen(&self, address: &str) -> io::Result<Self::Listener> {
        let (sender, listener) = mpsc::channel(16);
        self.listeners.lock().unwrap().insert(address.to_owned(), sender);
        Ok(listener)
    }

    async fn accept(&self, listener: &mut Self::Listener) -> io::Result<DuplexStream> {
        listener.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        sleep(self.conditions.connect_time()).await;
        let back = self.backs.get(address).ok_or(io::ErrorKind::NotFound)?;
        let listener = self.listeners.lock().unwrap().get(back).cloned();

        let (dialled, near) = tokio::io::duplex(BUFFER_BYTES);
        let (far, accepted) = tokio::io::duplex(BUFFER_BYTES);
        listener.ok_or(io::ErrorKind::NotFound)?.send(accepted).await.map_err(io::Error::other)?;
        tokio::spawn(relay_streams(near, far, Arc::clone(&self.conditions)));
        Ok(dialled)
    }
}

/// A carrier of messages in memory.
#[derive(Clone)]
struct Post {
    backs: BTreeMap<String, String>,
    channel: ChannelCarrier,
    conditions: Arc<Conditions>,
}

impl MessageCarrier for Post {
    type Endpoint = ChannelEndpoint;

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<ChannelEndpoint> {
        self.channel.open(address, inbox)
    }

    async fn send(
        &self,
        from: &ChannelEndpoint,
        to: &str,
        message: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        // Only a dial names a relay. The first packet follows the header and its length.
        let back = self.backs.get(to);
        if back.is_some() && is_initial(&message[11..]) {
            sleep(self.conditions.connect_time()).await;
        }
        if !self.conditions.passes(message.len()) {
            return Ok(Vec::new());
        }
        self.channel.send(from, back.map_or(to, String::as_str), message).await
    }
}

/// An adapter whose links come up only some time after its start.
struct LateAdapter {
    links: MemoryTransport,
    delay: Duration,
    starting: Option<(Incarnation, Pin<Box<Sleep>>)>,
}

impl Transport for LateAdapter {
    fn replica(&self) -> ReplicaId {
        self.links.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.starting = Some((incarnation, Box::pin(sleep(self.delay))));
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        if self.starting.is_some() { Sent::Down } else { self.links.send(to, frame) }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        if let Some((incarnation, delay)) = &mut self.starting {
            core::task::ready!(delay.as_mut().poll(cx));
            self.links.start(*incarnation);
            self.starting = None;
        }
        self.links.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.links.counters()
    }
}
