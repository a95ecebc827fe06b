//! Control connections: authenticated streams between processes that need not be members.
//!
//! A host uses them to found or join a cluster before it has a replica id, and to reach other nodes
//! afterwards. They share the replicas' port, and are authenticated by [`ClusterCredentials`]
//! instead of the membership's pins.
//!
//! # Invariants
//!
//! - A stream is delivered only after the other side's certificate was checked against the
//!   credentials. The connection closes when that check would fail.
//! - Credentials never grant a replica link, and a pinned key never grants a control connection.

mod caller;
mod dialling;
mod options;
mod recheck;
mod stream;
mod switching;

use core::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::pacing::Throttle;
use paxos_core::port::ClientLink;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig};
use quinn::{ClientConfig, Connection, Endpoint, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

pub use self::caller::Caller;
pub use self::options::ControlOptions;
use self::recheck::{ConnectionHandle, Recheck};
use crate::carrier::Carrier;
use crate::client::Stream;
use crate::clock::unix_now;
use crate::closable::Sockets;
use crate::close::{Close, KeyFault};
use crate::credentials::ClusterCredentials;
use crate::endpoint::{self, Purpose};
use crate::error::QuicError;
use crate::expiry::ExpiryWatch;
use crate::handshakes::Handshakes;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::paths::LinkPath;
use crate::port::{Port, Route};
use crate::resolve::Resolver;
use crate::send_errors::SendErrors;
use crate::stream_carrier::BoxFuture;
use crate::tls::{self, Trust};
use crate::wire::Code;
use crate::{bind, connection, dial};

/// The most incoming control connections that are open at once, for nodes and again for clients.
const CONNECTIONS_MAX: usize = 1024;
/// The most streams that wait to be accepted.
const BACKLOG: usize = 16;

type Dialled = Result<(ConnectionHandle, Box<dyn ClientLink>), Close>;

/// Dials control connections and, if created by [`ControlEndpoint::bind`], accepts them. Cheap to
/// clone.
///
/// Pass it to [`crate::QuicOptions::control`] to run a transport on the same sockets. They then
/// close with the transport.
#[derive(Clone)]
#[doc(hidden)]
pub struct ControlEndpoint(Arc<Shared>);

struct Shared {
    admission: Arc<Admission>,
    /// Those on UDP, and then the one on a carrier of messages.
    endpoints: Vec<Endpoint>,
    /// Tells the other side which TCP sockets are from one process, as the UDP port does for QUIC.
    dialer_id: u64,
    send_errors: SendErrors,
    /// Taken by the transport.
    sockets: Mutex<Option<Sockets>>,
    /// The tasks that accept connections until the transport starts.
    acceptors: Mutex<Vec<AbortHandle>>,
    /// `None` for a secret, whose certificates do not expire.
    _expiry: Option<ExpiryWatch>,
}

/// Checks incoming control connections and delivers their streams.
pub(crate) struct Admission {
    credentials: ClusterCredentials,
    limits: Limits,
    port: Arc<Port>,
    /// Permits for the connections of clients, and of nodes.
    connections: [Arc<Semaphore>; 2],
    streams: mpsc::Sender<ControlStream>,
    /// Limits how often a refusal is logged as a warning.
    warnings: Mutex<Throttle<Instant>>,
}

/// The streams that other processes open to a [`ControlEndpoint`].
#[derive(Debug)]
#[doc(hidden)]
pub struct ControlListener(mpsc::Receiver<ControlStream>);

/// An accepted control connection.
#[non_exhaustive]
#[doc(hidden)]
pub struct ControlStream {
    /// The connection's only stream. Dropping it closes the connection.
    pub link: Box<dyn ClientLink>,
    /// The process that dialled.
    pub caller: Caller,
}

/// The secret that another node was started with, from [`ControlEndpoint::secret_in_use`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct SecretInUse {
    /// The key that the node proved.
    pub key: KeyPin,
    /// Whether its secret is not this process's current one.
    pub is_previous: bool,
}

/// A control connection could not be opened.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}", .0.text)]
#[doc(hidden)]
pub struct DialError(Close);

impl DialError {
    /// Returns whether one side refused the other's credentials.
    pub fn is_about_credentials(&self) -> bool {
        self.0.code == Some(Code::Key)
    }
}

impl fmt::Debug for ControlEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControlEndpoint").field("address", &self.local_addr()).finish()
    }
}

impl fmt::Debug for ControlStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControlStream").field("remote", &self.link.remote()).finish_non_exhaustive()
    }
}

impl ControlListener {
    /// Waits for the next stream. Returns `None` once the endpoint is gone. Cancel safe.
    pub async fn accept(&mut self) -> Option<ControlStream> {
        self.0.recv().await
    }
}

impl ControlEndpoint {
    /// Listens on `address`, which is interpreted as in [`crate::QuicOptions::listen`] with `peers`
    /// as the other members. `identity` is the key that this process will use as a replica.
    ///
    /// Call it within a tokio runtime with the time and I/O drivers enabled.
    pub fn bind(
        address: &str,
        peers: &[String],
        identity: &Identity,
        credentials: ClusterCredentials,
        limits: Limits,
    ) -> Result<(Self, ControlListener), QuicError> {
        Self::bind_with(address, peers, identity, credentials, ControlOptions::new(limits))
    }

    /// Like [`ControlEndpoint::bind`], with a choice of carriers.
    pub fn bind_with(
        address: &str,
        peers: &[String],
        identity: &Identity,
        credentials: ClusterCredentials,
        options: ControlOptions,
    ) -> Result<(Self, ControlListener), QuicError> {
        let port = options.port()?.with_fallback_for(address);
        let ip_address = if port.resolves_names() {
            let own = ReplicaId::new(1);
            let peers = peers.iter().filter(|peer| *peer != address).cloned().collect();
            let members = [(own, vec![address.to_owned()]), (ReplicaId::new(2), peers)].into();
            bind::reachable(address, own, &members)
        } else {
            address.to_owned()
        };
        let (this, listener) =
            Self::open(Some(address), &ip_address, credentials, port, options.limits)?;
        let Shared { admission, endpoints, acceptors, .. } = &*this.0;

        let handler = stream::handler(admission, identity)?;
        admission.port.control.get_or_init(|| handler);
        if this.has_carrier(Carrier::Tcp) {
            admission.port.listen(address, &ip_address)?;
        }

        // Replicas that dial too early complete the handshake and are told to try again. Failing it
        // would make them report a wrong key.
        let trust = Trust::Deferred(admission.credentials.clone());
        let crypto = tls::server_config(identity, trust, &tls::ALPN_WITH_CONTROL);
        let server =
            endpoint::server_config(crypto.map_err(QuicError::tls)?, this.limits(), Purpose::Main);
        for endpoint in endpoints {
            endpoint.set_server_config(Some(admission.port.adapt(endpoint, server.clone())));
            let accepting = accept_without_transport(Arc::clone(admission), endpoint.clone());
            acceptors.lock().push(tokio::spawn(accepting).abort_handle());
        }
        Ok((this, listener))
    }

    /// Creates an endpoint that only dials, from a port that the system chooses.
    pub fn dialer(credentials: ClusterCredentials, limits: Limits) -> Result<Self, QuicError> {
        Self::dialer_with(credentials, ControlOptions::new(limits))
    }

    /// Like [`ControlEndpoint::dialer`], with a choice of carriers.
    pub fn dialer_with(
        credentials: ClusterCredentials,
        options: ControlOptions,
    ) -> Result<Self, QuicError> {
        Ok(Self::open(None, "[::]:0", credentials, options.port()?, options.limits)?.0)
    }

    /// `listen` is the address as it was written, or `None` for an endpoint that only dials.
    fn open(
        listen: Option<&str>,
        ip_address: &str,
        credentials: ClusterCredentials,
        mut port: Port,
        limits: Limits,
    ) -> Result<(Self, ControlListener), QuicError> {
        tokio::runtime::Handle::try_current().map_err(|_| QuicError::NoRuntime)?;
        let send_errors = SendErrors::new();
        let sockets = Sockets::new(send_errors.runtime());
        let open = |socket| endpoint::endpoint(socket, &limits, Some(sockets.runtime()));
        let udp = if port.has(Carrier::Quic) { bind::udp(ip_address)? } else { Vec::new() };
        let mut endpoints: Vec<_> = udp.into_iter().map(open).collect::<Result<_, _>>()?;
        endpoints.extend(port.open_messages(listen, &sockets, &send_errors)?);

        let watch = || ExpiryWatch::start(credentials.identity(), "this process".to_owned());
        let expiry = credentials.derived().is_none().then(watch);
        let (streams, accepted) = mpsc::channel(BACKLOG);
        let connections = [(); 2].map(|()| Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let admission = Admission {
            credentials,
            limits,
            port: Arc::new(port),
            connections,
            streams,
            warnings: Mutex::default(),
        };
        let shared = Shared {
            admission: Arc::new(admission),
            endpoints,
            dialer_id: tls::random().map_err(QuicError::tls)? as u64,
            send_errors,
            sockets: Mutex::new(Some(sockets)),
            acceptors: Mutex::default(),
            _expiry: expiry,
        };
        Ok((Self(Arc::new(shared)), ControlListener(accepted)))
    }

    /// Returns the address of the first socket, or `None` with only a custom carrier.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        let udp = self.0.endpoints.first().and_then(|endpoint| endpoint.local_addr().ok());
        udp.filter(|at| !bind::is_made_up(*at)).or(self.port().tcp_address())
    }

    /// Returns whether it is configured with `carrier`. A custom one counts as TCP.
    pub fn has_carrier(&self, carrier: Carrier) -> bool {
        self.port().has(carrier)
    }

    /// Returns whether addresses are looked up in DNS, which they are not for a custom carrier.
    pub fn resolves_names(&self) -> bool {
        self.port().resolves_names()
    }

    pub(crate) fn port(&self) -> &Arc<Port> {
        &self.0.admission.port
    }

    /// Returns the credentials, so that they can be renewed.
    pub fn credentials(&self) -> &ClusterCredentials {
        &self.0.admission.credentials
    }

    /// Returns the limits that it was created with.
    pub fn limits(&self) -> &Limits {
        &self.0.admission.limits
    }

    /// Opens a stream to the process at `address` (`host:port`), trying all of the host's IP
    /// addresses. The other side may not see the stream before something is written to it.
    pub async fn connect(&self, address: &str) -> Result<Box<dyn ClientLink>, DialError> {
        self.open_stream(address, None).await
    }

    /// Dials only the given paths, or else all that there are.
    async fn open_stream(
        &self,
        address: &str,
        only: Option<&[LinkPath]>,
    ) -> Result<Box<dyn ClientLink>, DialError> {
        let credentials = self.credentials();
        let recheck = Recheck::new(credentials, Some(bind::host_of(address)));
        let (connection, stream) =
            self.dial(credentials, address, only).await.map_err(DialError)?;

        tokio::spawn(recheck.run(connection));
        Ok(stream)
    }

    /// Finds out whether the node at `address` still has the previous secret, even if that is not
    /// accepted at present. It sends no request.
    pub async fn secret_in_use(&self, address: &str) -> Result<SecretInUse, DialError> {
        let credentials = self.credentials().accepting_both_secrets();
        let (connection, stream) =
            self.dial(&credentials, address, None).await.map_err(DialError)?;

        let certificates = connection.certificates;
        let no_key = || DialError(Close::lost("it presented no key"));
        let (first, key) = certificates.first().zip(stream.key()).ok_or_else(no_key)?;
        let verified = credentials.policy().verify_node((first, &[]), unix_now(), None);
        Ok(SecretInUse { key, is_previous: verified.is_err() })
    }

    async fn dial(
        &self,
        credentials: &ClusterCredentials,
        address: &str,
        only: Option<&[LinkPath]>,
    ) -> Dialled {
        let trust = Trust::Node { credentials: credentials.clone(), host: bind::host_of(address) };
        let config = tls::dial_tls(credentials.identity(), trust, tls::ALPN_CONTROL);
        let config = config.map_err(|error| Close::lost(error.to_string()))?;

        let attempt = |route| self.dial_route(config.clone(), route);
        // Boxed, so that the futures of all callers stay small.
        let dialling: BoxFuture<'_, _> = match only {
            Some(paths) => Box::pin(self.port().dial_over(address, paths, attempt)),
            None => Box::pin(self.port().dial(address, attempt)),
        };
        dialling.await
    }

    async fn dial_route(&self, config: rustls::ClientConfig, route: Route<'_>) -> Dialled {
        let dialled = match route {
            Route::Quic(remotes, limits) => self.dial_quic(config, remotes, &limits).await,
            Route::Messages(messages, address, limits) => {
                let config = quic_config(config, &limits)?;
                match messages.connect(address, config, &limits, Purpose::Client).await {
                    Ok(connection) => self.0.open_stream(connection).await,
                    Err(close) => Err(close),
                }
            }
            Route::Stream(target) => stream::dial(&self.0, config, target).await,
        };
        dialled.map_err(|mut close| {
            if close.by_peer && close.is_refusal() {
                close.text = format!("it refused this process, saying: {}", close.text);
            }
            close
        })
    }

    async fn dial_quic(
        &self,
        config: rustls::ClientConfig,
        remotes: Vec<SocketAddr>,
        limits: &Limits,
    ) -> Dialled {
        let config = quic_config(config, limits)?;
        let mut attempts = JoinSet::new();
        for remote in remotes {
            let shared = Arc::clone(&self.0);
            let config = config.clone();
            attempts.spawn(async move { shared.dial(config, remote).await });
        }

        let mut failure = Close::lost("its name resolves to nothing");
        while let Some(Ok(attempt)) = attempts.join_next().await {
            match attempt {
                Err(close) if !close.is_refusal() => failure = close,
                decided => return decided,
            }
        }
        Err(failure)
    }

    /// Returns the IP addresses that [`ControlEndpoint::connect`] would try. Cancel safe.
    pub async fn resolve(address: &str) -> std::io::Result<Vec<SocketAddr>> {
        Resolver::default().lookup(address).await
    }

    /// Closes the sockets now, unless a transport has taken them.
    pub fn close(&self) {
        self.stop_accepting();
        if self.0.sockets.lock().take().is_some() {
            self.port().close();
        }
    }

    /// Gives the sockets to a transport. Fails if they were closed or given away before.
    pub(crate) fn take_sockets(&self) -> Result<(Sockets, Vec<Endpoint>, SendErrors), QuicError> {
        let sockets = self.0.sockets.lock().take().ok_or(QuicError::NoAddress)?;
        Ok((sockets, self.0.endpoints.clone(), self.0.send_errors.clone()))
    }

    /// Leaves accepting to the transport, which passes control connections to the result.
    pub(crate) fn stop_accepting(&self) -> Arc<Admission> {
        self.0.acceptors.lock().drain(..).for_each(|acceptor| acceptor.abort());
        Arc::clone(&self.0.admission)
    }
}

fn quic_config(tls: rustls::ClientConfig, limits: &Limits) -> Result<ClientConfig, Close> {
    let crypto = QuicClientConfig::try_from(tls).map_err(|error| Close::lost(error.to_string()))?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(endpoint::transport_config(limits, Purpose::Client));
    Ok(config)
}

impl Shared {
    async fn dial(&self, config: ClientConfig, remote: SocketAddr) -> Dialled {
        let limits = &self.admission.limits;
        let connection =
            dial::connect_to(&self.endpoints, &self.send_errors, limits, config, remote).await?;
        self.open_stream(connection).await
    }

    async fn open_stream(&self, connection: Connection) -> Dialled {
        let limits = &self.admission.limits;
        // The other side allows a stream only once it has accepted this side's certificate.
        let streams = timeout(limits.handshake_timeout, connection.open_bi()).await;
        let streams = streams.map_err(|_| Close::lost("timed out opening a stream"))??;

        let key = connection::key_of(&connection);
        let stream = Stream::new(connection.clone(), streams, key, None);
        Ok((ConnectionHandle::of_quic(connection), Box::new(stream)))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.acceptors.lock().iter().for_each(AbortHandle::abort);
        self.admission.port.close();
    }
}

/// Returns whether the dialling side asked for a control connection.
pub(crate) fn is_control(connection: &Connection) -> bool {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).is_some_and(|protocol| protocol == tls::ALPN_CONTROL)
}

impl Admission {
    /// Delivers the stream of a control connection, or closes it with a reason.
    pub(crate) async fn deliver(&self, connection: Connection) {
        match self.admit(&connection).await {
            // Fails only if the listener was dropped.
            Ok(stream) => drop(self.streams.send(stream).await),
            Err(close) => {
                let code = close.code.unwrap_or(Code::Protocol);
                connection.close(code.number(), close.text.as_bytes());
                self.log_failure(connection.remote_address(), &close);
            }
        }
    }

    /// Checks a caller's certificates, and takes a permit for its connection.
    fn check(&self, certificates: &[CertificateDer<'_>]) -> Result<OwnedSemaphorePermit, Close> {
        let chain = certificates.split_first();
        let chain = chain.ok_or_else(|| Close::ours(Code::Key, "it presented no key"))?;
        let is_node = self.credentials.verify_caller(chain, unix_now());
        let is_node = is_node.map_err(|why| Close::ours(Code::Key, why.to_string()))?;

        let permit = Arc::clone(&self.connections[usize::from(is_node)]).try_acquire_owned();
        permit.map_err(|_| {
            let text =
                format!("too many connections: the port takes {CONNECTIONS_MAX} of this kind");
            if self.warnings.lock().admit(paxos_env::time::now(), self.limits.refused_interval) {
                tracing::warn!(has_node_credentials = is_node, "{text}");
            }
            Close::ours(Code::Shutdown, text)
        })
    }

    async fn admit(&self, connection: &Connection) -> Result<ControlStream, Close> {
        let handle = ConnectionHandle::of_quic(connection.clone());
        let certificates = handle.certificates.clone();
        let recheck = Recheck::new(&self.credentials, None);
        let permit = self.check(&certificates)?;

        tokio::spawn(recheck.run(handle));
        tokio::spawn(refuse_lanes(connection.clone()));
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(1));
        let opened = timeout(self.limits.handshake_timeout, connection.accept_bi()).await;
        let streams = opened.map_err(|_| Close::lost("no stream was opened in time"))??;

        let key = connection::key_of(connection);
        let guard = (permit, Box::new(()) as _);
        let link = Box::new(Stream::new(connection.clone(), streams, key, Some(guard)));
        let caller = Caller { credentials: self.credentials.clone(), certificates };
        Ok(ControlStream { link, caller })
    }

    /// Logs a failed connection. Refused credentials are warnings, at a limited rate.
    fn log_failure(&self, remote: SocketAddr, close: &Close) {
        let remote = bind::unmapped(remote);
        let reason = &close.text;
        let is_due =
            || self.warnings.lock().admit(paxos_env::time::now(), self.limits.refused_interval);
        if close.code != Some(Code::Key) || !is_due() {
            return tracing::debug!(%remote, reason, "a control connection failed");
        }

        if close.by_peer {
            tracing::warn!(%remote, reason, "a process refused this node's credentials");
        } else {
            tracing::warn!(%remote, reason, "refused a process's credentials");
        }
    }
}

/// Closes a control connection that opens one of the streams that the port allows for replicas.
/// Their data would never be read.
async fn refuse_lanes(connection: Connection) {
    if connection.accept_uni().await.is_ok() {
        connection.close(Code::Protocol.number(), b"a control connection has only one stream");
    }
}

/// Accepts control connections, and asks replicas to dial again later.
async fn accept_without_transport(admission: Arc<Admission>, endpoint: Endpoint) {
    let handshakes = Handshakes::new(admission.limits.handshakes_max);
    while let Some(incoming) = endpoint.accept().await {
        let remote = incoming.remote_address();
        let reject_handshake = |_| tracing::debug!(%remote, "too many handshakes");
        let Some((incoming, handshake)) = handshakes.admit(incoming, reject_handshake) else {
            continue;
        };

        let admission = Arc::clone(&admission);
        tokio::spawn(async move {
            match timeout(admission.limits.handshake_timeout, incoming).await {
                Ok(Ok(connection)) if is_control(&connection) => {
                    admission.deliver(connection).await;
                }
                Ok(Ok(connection)) => {
                    connection.close(Code::Superseded.number(), b"the replica has not started yet");
                }
                // A replica that expects the previous holder of this address refuses its key.
                Ok(Err(error)) => {
                    let close = Close::from(error);
                    if !matches!(close.key_fault, Some(KeyFault::Unknown | KeyFault::OtherMember)) {
                        admission.log_failure(remote, &close);
                    }
                }
                Err(_) => tracing::debug!(%remote, "handshake took too long"),
            }
            drop(handshake);
        });
    }
}
