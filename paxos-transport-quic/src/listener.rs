//! Accepts remote clients on a port separate from the replicas' port.
//!
//! # Invariants
//!
//! - Client ports and replica ports use different ALPN protocols, so no key is valid on both.
//! - Connections and handshakes are limited in number.
//! - A link is delivered only while its key is allowed, and is closed when the key is removed.

use core::fmt;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::pacing::Throttle;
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
use crate::close::{Close, KeyFault};
use crate::connection;
use crate::endpoint::{self, Purpose};
use crate::error::QuicError;
use crate::expiry::ExpiryWatch;
use crate::handshakes::{Handshake, Handshakes};
use crate::identity::Identity;
use crate::limits::Limits;
use crate::send_errors::SendErrors;
use crate::tcp;
use crate::tls::{self, Roster, Trust};
use crate::wire::Code;

/// The default limit on concurrent connections.
const CONNECTIONS_MAX: usize = 512;
/// The most links that wait to be accepted.
const BACKLOG: usize = 16;
/// How long a listener that is released waits for clients to receive their last answers.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);

/// The configuration of a [`QuicListener`].
#[derive(Debug)]
pub struct ListenOptions {
    replica: ReplicaId,
    membership: Membership,
    authority: Option<Authority>,
    identity: Identity,
    clients: ClientKeys,
    listen: Vec<String>,
    sockets: Vec<UdpSocket>,
    listen_tcp: Vec<String>,
    connections_max: usize,
    limits: Limits,
}

impl ListenOptions {
    /// Creates options for the replica that `format` names, accepting `clients`. `identity` is the
    /// one that the replica uses with its peers. At least one address or socket must be added.
    pub fn new(format: &Format, identity: Identity, clients: ClientKeys) -> Self {
        Self {
            replica: format.replica,
            membership: format.membership.clone(),
            authority: None,
            identity,
            clients,
            listen: Vec::new(),
            sockets: Vec::new(),
            listen_tcp: Vec::new(),
            connections_max: CONNECTIONS_MAX,
            limits: Limits::default(),
        }
    }

    /// Sets the current membership, if it differs from the initial one. Use the same value as for
    /// [`crate::QuicOptions::membership`].
    #[must_use]
    pub fn membership(mut self, membership: Membership) -> Self {
        self.membership = membership;
        self
    }

    /// Sets the authority that certifies this replica's identity, if the membership does not pin
    /// its key. To admit clients by an authority, use [`ClientKeys::Certified`].
    #[must_use]
    pub fn authority(mut self, authority: Authority) -> Self {
        self.authority = Some(authority);
        self
    }

    /// Listens on `address` (`host:port`, port 0 for any), which must differ from the replica's.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen.push(address.into());
        self
    }

    /// Listens on `address` over TCP with TLS 1.3 and the same keys, for clients that cannot use
    /// UDP. Works with or without [`ListenOptions::listen`].
    #[must_use]
    pub fn listen_tcp(mut self, address: impl Into<String>) -> Self {
        self.listen_tcp.push(address.into());
        self
    }

    /// Listens on an already bound socket.
    #[must_use]
    pub fn socket(mut self, socket: UdpSocket) -> Self {
        self.sockets.push(socket);
        self
    }

    /// Limits concurrent connections, including those being closed. Further ones are refused.
    /// Default 512, twice the number that a node serves by default.
    #[must_use]
    pub fn connections_max(mut self, connections_max: usize) -> Self {
        self.connections_max = connections_max;
        self
    }

    /// Sets custom limits. Only the timeout, handshake, window and socket limits apply.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }
}

/// Accepts remote clients over QUIC, and optionally over TCP.
pub struct QuicListener {
    shared: Arc<Shared>,
    links: mpsc::Receiver<Box<dyn ClientLink>>,
    acceptors: Vec<JoinHandle<()>>,
    /// Taken when the listener is released.
    sockets: Option<Sockets>,
    /// One permit per connection, and the total number of permits.
    connections: (Arc<Semaphore>, usize),
    runtime: Handle,
    /// The address of the first socket.
    address: Option<SocketAddr>,
    _expiry: Option<ExpiryWatch>,
}

impl fmt::Debug for QuicListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicListener").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Reconfigures a listener that a node owns.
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
    /// The open connections, so that they can be closed when their key is removed.
    live: Mutex<BTreeMap<u64, (Credentials, LiveConnection)>>,
    /// Limits how often a refused certificate is logged as a warning.
    warnings: Mutex<Throttle<Instant>>,
}

/// A handle for closing a connection whose key is no longer allowed.
#[derive(Debug)]
enum LiveConnection {
    Quic(Connection),
    Tcp(tcp::client::CloseHandle),
}

impl LiveConnection {
    fn cut(self) {
        let reason = "its key is no longer allowed";
        match self {
            Self::Quic(connection) => connection.close(Code::Key.number(), reason.as_bytes()),
            Self::Tcp(handle) => handle.cut(Code::Key, reason),
        }
    }
}

/// A connection's entry in the list of open connections, removed on drop.
struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.live.lock().remove(&self.number);
    }
}

impl Shared {
    /// Registers a connection if its key is allowed. Registers first, so that either this or a
    /// concurrent `set_clients` sees the other.
    fn admit(
        self: &Arc<Self>,
        client: &Credentials,
        line: LiveConnection,
    ) -> Result<Box<dyn Send + Sync>, Close> {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let entry = (client.clone(), line);
        self.live.lock().insert(number, entry);
        let listed = Registration { shared: Arc::clone(self), number };
        self.clients.recheck(client).map(|()| Box::new(listed) as _)
    }

    /// Logs a failed handshake. Certificate problems are warnings, at a limited rate.
    fn log_failure(&self, remote: SocketAddr, close: &Close) {
        let remote = bind::unmapped(remote);
        let reason = &close.text;
        let mut warnings = self.warnings.lock();
        let interval = self.limits.refused_interval;
        if close.key_fault == Some(KeyFault::Certificate)
            && warnings.admit(paxos_env::time::now(), interval)
        {
            drop(warnings);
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
    /// Validates the options, binds the sockets and starts accepting connections.
    ///
    /// Call it within a tokio runtime with the time and I/O drivers enabled, and keep that runtime
    /// alive.
    pub fn new(options: ListenOptions) -> Result<Self, QuicError> {
        let ListenOptions { replica, membership, identity, clients, listen, sockets, .. } = options;
        let connections_max = options.connections_max;
        let limits = options.limits;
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
        let mut listeners = Vec::new();
        for name in &members.listen_addresses(replica, &options.listen_tcp) {
            listeners.extend(tcp::client::Acceptor::open(name, &identity, &clients, &limits)?);
        }

        let address = endpoints.first().and_then(|endpoint| endpoint.local_addr().ok());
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
        let numbers = AtomicU64::new(0);

        let live = Mutex::default();
        let warnings = Mutex::default();
        let shared =
            Arc::new(Shared { clients, members, limits, endpoints, numbers, live, warnings });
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

    /// Returns the address of the first socket, which shows the port chosen for port 0.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.address.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }

    /// Returns a handle that remains usable after a node takes the listener.
    pub fn handle(&self) -> ListenerHandle {
        ListenerHandle { shared: Arc::clone(&self.shared) }
    }
}

/// Rejects client keys that belong to members, as such a client could act as that replica.
fn refuse_members(members: &Roster, clients: &ClientKeys) -> Result<(), QuicError> {
    let ClientKeys::Pinned(pins) = clients else { return Ok(()) };
    match pins.iter().find_map(|pin| members.owner(pin)) {
        Some(replica) => Err(QuicError::ClientIsMember(replica)),
        None => Ok(()),
    }
}

impl ListenerHandle {
    /// Replaces the allowed clients, and immediately closes the links of those no longer allowed.
    pub fn set_clients(&self, clients: ClientKeys) -> Result<(), QuicError> {
        refuse_members(&self.shared.members, &clients)?;
        self.shared.clients.replace(clients);

        let mut live = self.shared.live.lock();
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
        let sockets = self.sockets.take();
        let acceptors = core::mem::take(&mut self.acceptors);
        acceptors.iter().for_each(JoinHandle::abort);
        self.links.close();
        while self.links.try_recv().is_ok() {}

        let shared = Arc::clone(&self.shared);
        let (connections, count) = self.connections.clone();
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

        // Accepted links stay open until their holders drop them.
        if let Some(sockets) = self.sockets.take() {
            sockets.keep_open();
        }
        for endpoint in &self.shared.endpoints {
            endpoint.set_server_config(None);
        }
    }
}

/// The state that each socket's accept task needs.
#[derive(Clone)]
struct AcceptContext {
    shared: Arc<Shared>,
    connections: Arc<Semaphore>,
    links: mpsc::Sender<Box<dyn ClientLink>>,
}

impl AcceptContext {
    /// Delivers a link or logs the failure. The handshake slot is held until then.
    async fn deliver<L: ClientLink + 'static>(
        self,
        remote: SocketAddr,
        welcomed: Result<L, Close>,
        handshake: Handshake,
    ) {
        match welcomed {
            // Fails only if the listener was dropped.
            Ok(link) => drop(self.links.send(Box::new(link)).await),
            Err(close) => self.shared.log_failure(remote, &close),
        }
        drop(handshake);
    }
}

/// Accepts QUIC connections, within the connection and handshake limits.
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

/// Accepts TCP connections, and closes those over the limits.
async fn accept_tcp(context: AcceptContext, acceptor: tcp::client::Acceptor) {
    let handshakes = Handshakes::new(context.shared.limits.handshakes_max);
    loop {
        let accepted = acceptor.next().await;
        let remote = accepted.remote;
        let silent = handshakes.silent(remote);
        let handshakes = Arc::clone(&handshakes);
        let context = context.clone();
        tokio::spawn(async move {
            let limits = &context.shared.limits;
            let spoken = silent.until(limits.handshake_timeout, accepted.spoken()).await;
            let handshake = spoken.and_then(|_| handshakes.begin(remote));
            let connection = Arc::clone(&context.connections).try_acquire_owned();
            let (Some(handshake), Ok(connection)) = (handshake, connection) else {
                return tracing::debug!(%remote, "silent, or too many handshakes or connections");
            };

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

/// Completes a QUIC handshake and returns the link, if the client's key is allowed.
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
