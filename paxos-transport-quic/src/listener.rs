//! Where clients that are not replicas come in: a port of its own, with a protocol of its own.
//!
//! Owns: [`QuicListener`], [`ListenOptions`], [`ListenerHandle`]; its sockets, and who is let in.
//! Invariants: (1) a client's port speaks no protocol of replicas, and a replica's none of clients,
//! so that no key opens both; (2) connections and handshakes are bounded; (3) a link is handed out
//! only while its key is let in, and ends when it is not any more.

use core::fmt;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::port::{ClientLink, ClientListener, Format, Released};
use quinn::{Connection, Endpoint, Incoming};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::admission::{ClientKeys, Credentials, SharedClients};
use crate::authority::Authority;
use crate::bind;
use crate::client::Stream;
use crate::closable::{DRAIN_TIMEOUT, Sockets};
use crate::close::Close;
use crate::connection;
use crate::endpoint::{self, Purpose};
use crate::error::QuicError;
use crate::expiry::ExpiryWatch;
use crate::handshakes::{Handshake, Handshakes};
use crate::identity::Identity;
use crate::options::Limits;
use crate::send_errors::SendErrors;
#[cfg(feature = "tcp")]
use crate::tcp;
use crate::tls::{self, Roster, Trust};
use crate::wire::Code;

/// How many connections there may be at once, unless the options say otherwise.
const CONNECTIONS_MAX: usize = 512;
/// Links that were made and not taken yet.
const BACKLOG: usize = 16;
/// How long a listener that is released waits for clients to receive their last answers.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);

/// Everything that a [`QuicListener`] is made from.
#[derive(Debug)]
pub struct ListenOptions {
    replica: ReplicaId,
    membership: Membership,
    authority: Option<Authority>,
    identity: Identity,
    clients: ClientKeys,
    listen: Vec<String>,
    sockets: Vec<UdpSocket>,
    #[cfg(feature = "tcp")]
    listen_tcp: Vec<String>,
    connections_max: usize,
    limits: Limits,
}

impl ListenOptions {
    /// For the node of the replica that `format` names, which proves itself with `identity` as it does
    /// to its peers, letting in `clients`. An address or a socket is to follow.
    pub fn new(format: &Format, identity: Identity, clients: ClientKeys) -> Self {
        Self {
            replica: format.replica,
            membership: format.membership.clone(),
            authority: None,
            identity,
            clients,
            listen: Vec::new(),
            sockets: Vec::new(),
            #[cfg(feature = "tcp")]
            listen_tcp: Vec::new(),
            connections_max: CONNECTIONS_MAX,
            limits: Limits::default(),
        }
    }

    /// The membership in force, where it is not the one that the directory was formatted with: that of
    /// [`crate::QuicOptions::membership`].
    #[must_use]
    pub fn membership(mut self, membership: Membership) -> Self {
        self.membership = membership;
        self
    }

    /// Has this authority say that the identity is the replica's, where the membership does not pin its key.
    /// To admit clients by an authority, use [`ClientKeys::Certified`].
    #[must_use]
    pub fn authority(mut self, authority: Authority) -> Self {
        self.authority = Some(authority);
        self
    }

    /// Listens on `address` (`host:port`, port 0 for any), which is not that of the replica.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen.push(address.into());
        self
    }

    /// Listens on `address` over TCP with TLS 1.3, by the same keys, for clients that no UDP reaches. Beside
    /// [`ListenOptions::listen`] or in its place.
    #[cfg(feature = "tcp")]
    #[must_use]
    pub fn listen_tcp(mut self, address: impl Into<String>) -> Self {
        self.listen_tcp.push(address.into());
        self
    }

    /// Listens on a socket that is bound already.
    #[must_use]
    pub fn socket(mut self, socket: UdpSocket) -> Self {
        self.sockets.push(socket);
        self
    }

    /// So many connections at once, those that are being closed included; further ones are refused.
    /// Default 512, twice what a node serves by default.
    #[must_use]
    pub fn connections_max(mut self, connections_max: usize) -> Self {
        self.connections_max = connections_max;
        self
    }

    /// Other bounds than the defaults: those of time, handshakes, windows and sockets count.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }
}

/// Lets clients in over QUIC, and over TCP where the options say so.
pub struct QuicListener {
    shared: Arc<Shared>,
    links: mpsc::Receiver<Box<dyn ClientLink>>,
    acceptors: Vec<JoinHandle<()>>,
    /// Taken when the listener is released.
    sockets: Option<Sockets>,
    /// One permit per connection, and how many there are.
    connections: (Arc<Semaphore>, usize),
    runtime: Handle,
    /// Of the first socket.
    address: Option<SocketAddr>,
    _expiry: Option<ExpiryWatch>,
}

impl fmt::Debug for QuicListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicListener").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Changes and observes a listener that a node holds.
#[derive(Clone, Debug)]
pub struct ListenerHandle {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    clients: SharedClients,
    members: Roster,
    limits: Limits,
    endpoints: Vec<Endpoint>,
    numbers: AtomicU64,
    /// The connections that are handed out, so that they end when their key is not let in any more.
    live: Mutex<BTreeMap<u64, (Credentials, LiveConnection)>>,
    /// When a refused certificate was last logged as a warning.
    warned: Mutex<Option<Instant>>,
}

/// How this side ends a connection whose key is not let in any more.
#[derive(Debug)]
enum LiveConnection {
    Quic(Connection),
    #[cfg(feature = "tcp")]
    Tcp(tcp::client::CloseHandle),
}

impl LiveConnection {
    fn cut(self) {
        let reason = "its key is no longer allowed";
        match self {
            Self::Quic(connection) => connection.close(Code::Key.number(), reason.as_bytes()),
            #[cfg(feature = "tcp")]
            Self::Tcp(handle) => handle.cut(Code::Key, reason),
        }
    }
}

/// A connection's place in the list of those that are handed out.
struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.live.lock().expect("no holder of this lock panics").remove(&self.number);
    }
}

impl Shared {
    /// Lists a connection, unless its key is not let in. It is listed first, so that a change at this very
    /// moment is noticed here or there.
    fn admit(
        self: &Arc<Self>,
        client: &Credentials,
        line: LiveConnection,
    ) -> Result<Box<dyn Send + Sync>, Close> {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let entry = (client.clone(), line);
        self.live.lock().expect("no holder of this lock panics").insert(number, entry);
        let listed = Registration { shared: Arc::clone(self), number };
        self.clients.recheck(client).map(|()| Box::new(listed) as _)
    }

    /// Logs a failed handshake. Certificate problems are warnings, at a bounded rate.
    fn log_failure(&self, remote: SocketAddr, close: &Close) {
        let (remote, reason) = (bind::unmapped(remote), &close.text);
        let mut warned = self.warned.lock().expect("no holder of this lock panics");
        let is_due = warned.is_none_or(|at| at.elapsed() >= self.limits.refused_interval);
        if close.is_about_certificate() && is_due {
            *warned = Some(Instant::now());
            drop(warned);
            if close.by_peer {
                tracing::warn!(%remote, reason, "a client refused this node's certificate");
            } else {
                tracing::warn!(%remote, reason, "refused a client's certificate");
            }
        } else {
            tracing::debug!(%remote, reason, "client handshake failed");
        }
    }
}

impl QuicListener {
    /// Checks the options, binds the sockets, and takes connections from here on.
    ///
    /// Call it within a tokio runtime whose time and network drivers are on, and keep that runtime.
    pub fn new(options: ListenOptions) -> Result<Self, QuicError> {
        let ListenOptions { replica, membership, identity, clients, listen, sockets, .. } = options;
        let (connections_max, limits) = (options.connections_max, options.limits);
        limits.check()?;
        let members = Roster::new(&membership, options.authority.as_ref());
        let members = members.map_err(QuicError::Roster)?;
        members.check_own(replica, &identity)?;
        refuse_members(&members, &clients)?;
        if connections_max == 0 {
            return Err(QuicError::Limits { rule: "connections_max must be above zero" });
        }
        let runtime = Handle::try_current().map_err(|_| QuicError::NoRuntime)?;
        let closable = Sockets::new(SendErrors::new().runtime());
        let mut sockets = sockets;
        for name in &members.listen_addresses(replica, &listen) {
            sockets.extend(bind::udp(name)?);
        }
        let endpoints = sockets
            .into_iter()
            .map(|socket| endpoint::endpoint(socket, &limits, Some(closable.runtime())))
            .collect::<Result<Vec<_>, _>>()?;
        let clients = SharedClients::new(clients);
        #[cfg(feature = "tcp")]
        let mut listeners = Vec::new();
        #[cfg(feature = "tcp")]
        for name in &members.listen_addresses(replica, &options.listen_tcp) {
            listeners.extend(tcp::client::Acceptor::open(name, &identity, &clients, &limits)?);
        }
        let address = endpoints.first().and_then(|endpoint| endpoint.local_addr().ok());
        #[cfg(feature = "tcp")]
        let address =
            address.or_else(|| listeners.first().and_then(tcp::client::Acceptor::local_addr));
        if address.is_none() {
            return Err(QuicError::NoAddress);
        }
        let trust = Trust::Clients(clients.clone());
        let crypto = tls::server_config(&identity, trust, &[tls::ALPN_CLIENT]);
        let server =
            endpoint::server_config(crypto.map_err(QuicError::tls)?, &limits, Purpose::Client);
        let (sender, links) = mpsc::channel(BACKLOG);
        let connections = (Arc::new(Semaphore::new(connections_max)), connections_max);
        let (numbers, live, warned) = (AtomicU64::new(0), Mutex::default(), Mutex::default());
        let shared =
            Arc::new(Shared { clients, members, limits, endpoints, numbers, live, warned });
        let context = AcceptContext {
            shared: Arc::clone(&shared),
            connections: Arc::clone(&connections.0),
            links: sender,
        };
        let mut acceptors = Vec::new();
        for endpoint in &shared.endpoints {
            endpoint.set_server_config(Some(server.clone()));
            acceptors.push(tokio::spawn(accept(context.clone(), endpoint.clone())));
        }
        #[cfg(feature = "tcp")]
        for acceptor in listeners {
            acceptors.push(tokio::spawn(accept_tcp(context.clone(), acceptor)));
        }
        let watch = |_| ExpiryWatch::start(&identity, format!("client listener of {replica}"));
        Ok(Self {
            shared,
            links,
            acceptors,
            sockets: Some(closable),
            connections,
            runtime,
            address,
            _expiry: options.authority.map(watch),
        })
    }

    /// The address of the first socket: tells the port where any was asked for.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.address.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }

    /// A handle that stays useful when a node has taken the listener.
    pub fn handle(&self) -> ListenerHandle {
        ListenerHandle { shared: Arc::clone(&self.shared) }
    }
}

/// A key that is a member's would have a replica's rights at its peers.
fn refuse_members(members: &Roster, clients: &ClientKeys) -> Result<(), QuicError> {
    let ClientKeys::Pinned(pins) = clients else { return Ok(()) };
    match pins.iter().find_map(|pin| members.owner(pin)) {
        Some(replica) => Err(QuicError::ClientIsMember(replica)),
        None => Ok(()),
    }
}

impl ListenerHandle {
    /// Lets others in than before: links of keys that are not among them end at once.
    pub fn set_clients(&self, clients: ClientKeys) -> Result<(), QuicError> {
        refuse_members(&self.shared.members, &clients)?;
        self.shared.clients.replace(clients);
        let mut live = self.shared.live.lock().expect("no holder of this lock panics");
        let all = core::mem::take(&mut *live).into_iter();
        let (stay, go): (BTreeMap<_, _>, BTreeMap<_, _>) =
            all.partition(|(_, (client, _))| self.shared.clients.recheck(client).is_ok());
        *live = stay;
        drop(live);
        for (_, line) in go.into_values() {
            line.cut();
        }
        Ok(())
    }
}

impl ClientListener for QuicListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Option<Box<dyn ClientLink>>> {
        self.links.poll_recv(cx)
    }

    fn release(&mut self) -> Released {
        let (sockets, acceptors) = (self.sockets.take(), core::mem::take(&mut self.acceptors));
        acceptors.iter().for_each(JoinHandle::abort);
        self.links.close();
        while self.links.try_recv().is_ok() {}
        let (shared, (connections, count)) = (Arc::clone(&self.shared), self.connections.clone());
        let closing = self.runtime.spawn(async move {
            for task in acceptors {
                // An acceptor holds its TCP listener until the abort takes effect.
                let _ = task.await;
            }
            let all = connections.acquire_many(u32::try_from(count).unwrap_or(u32::MAX));
            drop(timeout(LINKS_TIMEOUT, all).await);
            for endpoint in &shared.endpoints {
                endpoint.close(Code::Shutdown.number(), b"the node has stopped");
            }
            let idle = async {
                for endpoint in &shared.endpoints {
                    endpoint.wait_idle().await;
                }
            };
            let _ = timeout(DRAIN_TIMEOUT, idle).await;
            drop(sockets);
        });
        // A task that its runtime cancelled has closed the sockets too.
        Box::pin(async move { drop(closing.await) })
    }
}

impl Drop for QuicListener {
    fn drop(&mut self) {
        for task in self.acceptors.drain(..) {
            task.abort();
        }
        // Links that were handed out end with their holder.
        if let Some(sockets) = self.sockets.take() {
            sockets.keep_open();
        }
        for endpoint in &self.shared.endpoints {
            endpoint.set_server_config(None);
        }
    }
}

/// What every socket's task needs to let clients in.
#[derive(Clone)]
struct AcceptContext {
    shared: Arc<Shared>,
    connections: Arc<Semaphore>,
    links: mpsc::Sender<Box<dyn ClientLink>>,
}

impl AcceptContext {
    /// Hands a link out, or says why there is none. Until then it counts as a handshake.
    async fn deliver<L: ClientLink + 'static>(
        self,
        remote: SocketAddr,
        welcomed: Result<L, Close>,
        handshake: Handshake,
    ) {
        match welcomed {
            // A listener that is gone takes no more.
            Ok(link) => drop(self.links.send(Box::new(link)).await),
            Err(close) => self.shared.log_failure(remote, &close),
        }
        drop(handshake);
    }
}

/// Takes connections, a bounded number altogether, and of handshakes at a time.
async fn accept(context: AcceptContext, endpoint: Endpoint) {
    let handshakes = Handshakes::new(context.shared.limits.handshakes_max);
    while let Some(incoming) = endpoint.accept().await {
        let remote = incoming.remote_address();
        let reject_handshake = |_| tracing::debug!(%remote, "too many handshakes");
        let Some((incoming, handshake)) = handshakes.admit(incoming, reject_handshake) else {
            continue;
        };
        let Ok(connection) = Arc::clone(&context.connections).try_acquire_owned() else {
            tracing::debug!(%remote, "too many connections");
            incoming.refuse();
            continue;
        };
        let context = context.clone();
        tokio::spawn(async move {
            let welcomed = welcome(&context.shared, incoming, connection).await;
            context.deliver(remote, welcomed, handshake).await;
        });
    }
}

/// The same over TCP, where who is too much finds the connection closed.
#[cfg(feature = "tcp")]
async fn accept_tcp(context: AcceptContext, acceptor: tcp::client::Acceptor) {
    let handshakes = Handshakes::new(context.shared.limits.handshakes_max);
    loop {
        let accepted = acceptor.next().await;
        let remote = accepted.remote;
        let handshake = handshakes.begin(remote);
        let connection = Arc::clone(&context.connections).try_acquire_owned();
        let (Some(handshake), Ok(connection)) = (handshake, connection) else {
            tracing::debug!(%remote, "too many handshakes or connections");
            continue;
        };
        let context = context.clone();
        tokio::spawn(async move {
            let limits = &context.shared.limits;
            let welcoming = async {
                let authenticated = accepted.secure(limits).await?;
                let client = authenticated.credentials.clone();
                let admit = |handle| {
                    Ok((connection, context.shared.admit(&client, LiveConnection::Tcp(handle))?))
                };
                authenticated.welcome(admit).await
            };
            let late = |_| Close::ours(Code::Timeout, "handshake timed out");
            let welcomed = timeout(limits.handshake_timeout, welcoming).await;
            let welcomed = welcomed.map_err(late).and_then(core::convert::identity);
            context.deliver(remote, welcomed, handshake).await;
        });
    }
}

/// Makes a link of a connection, if its key is let in.
async fn welcome(
    shared: &Arc<Shared>,
    incoming: Incoming,
    permit: OwnedSemaphorePermit,
) -> Result<Stream, Close> {
    let limit = shared.limits.handshake_timeout;
    let late = |_| Close::ours(Code::Timeout, format!("no stream within {limit:?}"));
    let connection = timeout(limit, incoming).await.map_err(late)??;
    let refused = |close: Close| {
        let code = close.code.unwrap_or(Code::Protocol);
        connection.close(code.number(), close.text.as_bytes());
        close
    };
    let client = Credentials::of(connection::certificates_of(&connection).as_deref());
    let client = client.map_err(refused)?;
    let opened = timeout(limit, connection.accept_bi()).await;
    let opened = opened.map_err(late).and_then(|streams| streams.map_err(Close::from));
    let streams = opened.map_err(refused)?;
    let listed =
        shared.admit(&client, LiveConnection::Quic(connection.clone())).map_err(refused)?;
    Ok(Stream::new(connection, streams, Some(client.pin), Some((permit, listed))))
}
