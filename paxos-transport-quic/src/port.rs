//! The carriers of a control endpoint, which a transport on that endpoint shares.
//!
//! A port accepts TCP or custom sockets and dispatches them by ALPN, and it chooses the routes over
//! which an address is dialled. A carrier of messages takes the place of TCP in the configuration,
//! as one of streams does, but its connections are QUIC's.
//!
//! # Invariants
//!
//! - It listens only on the configured carriers.
//! - Two ports with a custom carrier never fall back to TCP between them.
//! - Once [`Port::close`] returns, its listeners are closed and it dials nothing.
//! - Handshakes are limited in time and in number. A socket counts only once it has spoken.

use core::fmt;
use core::future::poll_fn;
use core::task::Poll;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use quinn::Endpoint;
use rustls::ServerConfig;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

use crate::carrier::Carrier;
use crate::closable::Sockets;
use crate::close::Close;
use crate::dialler::Dialler;
use crate::error::QuicError;
use crate::handshakes::Handshakes;
use crate::limits::Limits;
use crate::messages::Messages;
use crate::paths::{LinkPath, Paths};
use crate::resolve::Resolver;
use crate::send_errors::SendErrors;
use crate::stream_carrier::{BoxFuture, CustomCarrier, Socket};
use crate::tcp::{self, NO_ADDRESS, ReverseSockets, Target};
use crate::wire::Code;
use crate::{bind, dial, tls};

/// Completes the handshake of a socket, within a time limit of its own.
pub(crate) type Handler = Box<dyn Fn(Incoming) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Port {
    /// Not empty, and in the order of preference.
    carriers: Vec<Carrier>,
    /// Takes the place of TCP.
    custom: Option<CustomCarrier>,
    /// The endpoint on `custom`, if that carries messages.
    messages: Option<Messages>,
    /// Whether a member dials TCP where the custom carrier fails and allows it.
    has_custom_fallback: bool,
    limits: Limits,
    handshakes: Arc<Handshakes>,
    pub(crate) paths: Paths,
    pub(crate) resolver: Resolver,
    pub(crate) dialler: Dialler,
    /// Takes control connections, and all others until `replicas` is set.
    pub(crate) control: OnceLock<Handler>,
    pub(crate) replicas: OnceLock<Handler>,
    pub(crate) reverse: ReverseSockets,
    /// The accept loops. They are not tasks, because aborting a task frees its listener only later.
    listeners: Mutex<Vec<BoxFuture<'static, ()>>>,
    tcp_address: OnceLock<SocketAddr>,
    is_closed: watch::Sender<bool>,
}

/// An accepted socket whose TLS `ClientHello` has arrived.
pub(crate) struct Incoming {
    handshake: StartHandshake<Socket>,
    pub(crate) remote: SocketAddr,
}

impl Incoming {
    pub(crate) fn asks_for(&self, protocol: &[u8]) -> bool {
        let hello = self.handshake.client_hello();
        hello.alpn().is_some_and(|mut offered| offered.any(|name| name == protocol))
    }

    pub(crate) async fn secure(
        self,
        config: Arc<ServerConfig>,
    ) -> Result<TlsStream<Socket>, Close> {
        self.handshake.into_stream(config).await.map_err(|error| Close::of_socket(&error))
    }
}

/// One way to reach an address.
pub(crate) enum Route<'a> {
    /// QUIC, at any of the name's IP addresses, with the limits for that connection.
    Quic(Vec<SocketAddr>, Box<Limits>),
    /// QUIC inside a carrier's messages to the address, with the limits for that connection.
    Messages(&'a Messages, &'a str, Box<Limits>),
    Stream(Target<'a>),
}

impl Route<'_> {
    fn path(&self, paths: &Paths) -> LinkPath {
        match self {
            Self::Quic(..) => LinkPath::Quic,
            Self::Messages(..) => LinkPath::Carrier,
            Self::Stream(target) => paths.of_socket(target.remote()),
        }
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port").field("carriers", &self.carriers).finish_non_exhaustive()
    }
}

impl Port {
    pub(crate) fn new(
        carriers: Vec<Carrier>,
        spare: Option<Carrier>,
        custom: Option<CustomCarrier>,
        limits: Limits,
    ) -> Self {
        let is_custom = custom.as_ref().is_some_and(|custom| !custom.stands_for_tcp());
        let streams = if is_custom { LinkPath::Carrier } else { LinkPath::Tcp };
        Self {
            paths: Paths::new(&carriers, spare, streams),
            carriers,
            custom,
            messages: None,
            has_custom_fallback: false,
            // A connection has at most two sockets.
            handshakes: Handshakes::new(limits.handshakes_max.saturating_mul(2)),
            resolver: Resolver::default(),
            dialler: Dialler::default(),
            limits,
            control: OnceLock::new(),
            replicas: OnceLock::new(),
            reverse: ReverseSockets::default(),
            listeners: Mutex::default(),
            tcp_address: OnceLock::new(),
            is_closed: watch::Sender::new(false),
        }
    }

    /// Lets a custom carrier fall back to TCP, if `listen` shows that its addresses are those of an
    /// IP network.
    pub(crate) fn with_fallback_for(mut self, listen: &str) -> Self {
        self.has_custom_fallback = self.custom.is_some()
            && !paxos_env::is_simulated()
            && listen.parse::<SocketAddr>().is_ok();
        self
    }

    /// Opens the custom carrier if it carries messages, and returns its endpoint. `listen` is `None`
    /// for a port that only dials.
    pub(crate) fn open_messages(
        &mut self,
        listen: Option<&str>,
        sockets: &Sockets,
        errors: &SendErrors,
    ) -> Result<Option<Endpoint>, QuicError> {
        let Some(carrier) = self.custom.as_ref().and_then(CustomCarrier::messages) else {
            return Ok(None);
        };
        let listen = listen.filter(|_| self.has(Carrier::Tcp));
        let messages = Messages::open(carrier, listen, &self.limits, sockets, errors)?;
        Ok(Some(self.messages.insert(messages).endpoint.clone()))
    }

    /// Returns `server` as one of the port's QUIC endpoints needs it.
    pub(crate) fn adapt(
        &self,
        endpoint: &Endpoint,
        mut server: quinn::ServerConfig,
    ) -> quinn::ServerConfig {
        if let Some(messages) = &self.messages {
            messages.adapt(endpoint, &mut server);
        }
        server
    }

    /// Implements [`crate::ControlEndpoint::carrier_fault`].
    pub(crate) fn carrier_fault(&self, address: &str) -> Option<String> {
        self.messages.as_ref()?.fault(self.custom.as_ref()?.spell(address))
    }

    pub(crate) fn carries_messages(&self) -> bool {
        self.messages.is_some()
    }

    /// Returns whether it may dial a kind of socket that it does not listen on.
    pub(crate) fn falls_back_to_tcp(&self) -> bool {
        !self.has(Carrier::Tcp) || self.has_custom_fallback
    }

    /// Returns whether a socket to `remote` is of such a kind.
    pub(crate) fn is_fallback(&self, remote: SocketAddr) -> bool {
        !self.has(Carrier::Tcp) || (self.has_custom_fallback && remote != NO_ADDRESS)
    }

    pub(crate) fn has(&self, carrier: Carrier) -> bool {
        self.carriers.contains(&carrier)
    }

    pub(crate) fn resolves_names(&self) -> bool {
        self.streams_use_ip() || self.has(Carrier::Quic)
    }

    /// The carrier of a simulated process stands for TCP, so it is given IP addresses too.
    pub(crate) fn streams_use_ip(&self) -> bool {
        self.custom.as_ref().is_none_or(CustomCarrier::stands_for_tcp)
    }

    pub(crate) fn tcp_address(&self) -> Option<SocketAddr> {
        self.tcp_address.get().copied()
    }

    fn listeners(&self) -> MutexGuard<'_, Vec<BoxFuture<'static, ()>>> {
        self.listeners.lock()
    }

    /// Accepts sockets until the port is closed: at `address` of the custom carrier if there is
    /// one, and otherwise at `ip_address`.
    pub(crate) fn listen(
        self: &Arc<Self>,
        address: &str,
        ip_address: &str,
    ) -> Result<(), QuicError> {
        if self.carries_messages() {
            return Ok(());
        }

        if let Some(custom) = &self.custom {
            let serve = |address: &str| {
                let port = Arc::clone(self);
                custom.serve(address, Box::new(move |socket| port.accept(socket, NO_ADDRESS)))
            };
            if self.streams_use_ip() {
                for (bound, serving) in
                    bind::each(ip_address, |at| Ok((at, serve(&at.to_string())?)))?
                {
                    self.tcp_address.get_or_init(|| bound);
                    self.listeners().push(serving);
                }
            } else {
                let failed = |source| QuicError::Socket { address: address.to_owned(), source };
                let serving = serve(address).map_err(failed)?;
                self.listeners().push(serving);
            }
        } else {
            for listener in bind::each(ip_address, |at| tcp::listen(at, &self.limits))? {
                if let Ok(bound) = listener.local_addr() {
                    self.tcp_address.get_or_init(|| bound);
                }
                let serving = Arc::clone(self).serve_tcp(tcp::adopt(listener)?);
                self.listeners().push(Box::pin(serving));
            }
        }

        let port = Arc::clone(self);
        self.spawn(poll_fn(move |cx| {
            port.listeners().retain_mut(|listener| listener.as_mut().poll(cx).is_pending());
            Poll::Pending
        }));
        Ok(())
    }

    async fn serve_tcp(self: Arc<Self>, listener: tokio::net::TcpListener) {
        loop {
            let (stream, remote) = tcp::next(&listener).await;
            // Fails only on a socket that is already reset, as its handshake will.
            let _ = stream.set_nodelay(true);
            self.accept(Box::new(stream), remote);
        }
    }

    /// Runs the handshake of an incoming socket in the background.
    pub(crate) fn accept(self: &Arc<Self>, socket: Socket, remote: SocketAddr) {
        let silent = self.handshakes.silent(remote);
        let port = Arc::clone(self);
        self.spawn(async move {
            let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket);
            let Some(Ok(handshake)) = silent.until(port.limits.handshake_timeout, hello).await
            else {
                return tracing::debug!(%remote, "a connection did not begin a TLS handshake");
            };
            let Some(slot) = port.handshakes.begin(remote) else {
                return tracing::debug!(%remote, "too many handshakes");
            };

            let incoming = Incoming { handshake, remote };
            if port.custom.is_some() && incoming.asks_for(tls::ALPN_FALLBACK) {
                return tracing::debug!("a connection bypassed the carrier");
            }

            let replicas = port.replicas.get().filter(|_| !incoming.asks_for(tls::ALPN_CONTROL));
            if let Some(handler) = replicas.or(port.control.get()) {
                handler(incoming).await;
            }
            drop(slot);
        });
    }

    /// Runs `task` until it ends or the port is closed.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closed = self.closed();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = closed => {}
                () = task => {}
            }
        });
    }

    /// Returns a future that resolves once the port is closed or dropped.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_closed = self.is_closed.subscribe();
        async move { drop(is_closed.wait_for(|is_closed| *is_closed).await) }
    }

    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
        self.listeners().clear();
        self.reverse.clear();
        self.dialler.close();
    }

    /// Looks `address` up, waits for its turn, and dials it. Begins again if the name moves meanwhile.
    pub(crate) async fn dial<'a, C, A: Future<Output = Result<C, Close>>>(
        &'a self,
        address: &'a str,
        attempt: impl Fn(Route<'a>) -> A,
    ) -> Result<C, Close> {
        let mut remotes = self.remotes(address).await?;
        // A name server may rotate among many addresses, so one move is the limit.
        let mut former = remotes.clone();
        loop {
            let routes = self.routes(address, remotes);
            let dialling = self.dialler.pace(address, self.try_routes(address, routes, &attempt));
            remotes = tokio::select! {
                biased;
                dialled = dialling => return dialled,
                moved = self.resolver.moved(address, &former) => moved,
            };
            former.clear();
        }
    }

    async fn remotes(&self, address: &str) -> Result<Vec<SocketAddr>, Close> {
        if !self.resolves_names() {
            return Ok(Vec::new());
        }
        // A custom carrier needs no lookup, and DNS may never answer for its names.
        if !self.streams_use_ip()
            && timeout(dial::ATTEMPT_DELAY, self.resolver.first_lookup(address)).await.is_err()
        {
            return Ok(Vec::new());
        }
        match self.resolver.lookup(address).await {
            Ok(found) => Ok(found),
            Err(_) if !self.streams_use_ip() => Ok(Vec::new()),
            Err(error) => Err(Close::lost(format!("its name cannot be resolved: {error}"))),
        }
    }

    /// Dials `address` only over `paths`. It takes no turn, because other callers would share its
    /// failure although another path may work for them.
    pub(crate) async fn dial_over<'a, C, A: Future<Output = Result<C, Close>>>(
        &'a self,
        address: &'a str,
        paths: &[LinkPath],
        attempt: impl Fn(Route<'a>) -> A,
    ) -> Result<C, Close> {
        let mut routes = self.routes(address, self.remotes(address).await?);
        routes.retain(|route| {
            paths.contains(&route.path(&self.paths))
                && !matches!(route, Route::Stream(Target::Reverse(..)))
        });
        self.race(routes, attempt).await?
    }

    /// Calls `attempt` with the routes, each with a head start on the next, until a node answers.
    /// The inner error is its refusal.
    async fn race<'a, C, A: Future<Output = Result<C, Close>>>(
        &self,
        routes: Vec<Route<'a>>,
        attempt: impl Fn(Route<'a>) -> A,
    ) -> Result<Result<C, Close>, Close> {
        if *self.is_closed.borrow() {
            return Ok(Err(Close::lost("this process has closed its port")));
        }

        let is_fallback = !self.has(Carrier::Tcp);
        let mut attempts = Vec::new();
        for route in routes {
            let is_quic = matches!(route, Route::Quic(..) | Route::Messages(..));
            let attempt = attempt(route);
            attempts.push(async move {
                match attempt.await {
                    Ok(connection) => Ok(Ok(connection)),
                    // A node has answered, and would say the same over another route.
                    Err(close) if is_quic && (close.by_peer || close.code.is_some()) => {
                        Ok(Err(close))
                    }
                    // The TCP port is normally closed, or belongs to another program. So a refused
                    // key is only quoted, and does not count as the node's answer.
                    Err(close) if !is_quic && is_fallback => Err((close.code == Some(Code::Key))
                        .then(|| Close::lost(format!("over TCP: {}", close.text)))),
                    Err(close) => Err(Some(close)),
                }
            });
        }

        let unresolved = || Close::lost("its name resolves to nothing");
        dial::race(attempts).await.map_err(|close| close.unwrap_or_else(unresolved))
    }

    /// Tries the routes. A member with a custom carrier tries TCP after all of them have failed.
    async fn try_routes<'a, C, A: Future<Output = Result<C, Close>>>(
        &'a self,
        address: &'a str,
        routes: Vec<Route<'a>>,
        attempt: impl Fn(Route<'a>) -> A,
    ) -> Result<C, Close> {
        let (last, first) =
            routes.into_iter().partition(|route| self.paths.comes_last(route.path(&self.paths)));
        let failure = match self.race(first, &attempt).await {
            Ok(answer) => return answer,
            Err(close) => close,
        };
        if let Ok(answer) = self.race(last, &attempt).await {
            return answer;
        }

        let may_fall_back = self.has_custom_fallback
            && self.replicas.get().is_some()
            && self.custom.as_ref().is_some_and(|custom| custom.allows_tcp_fallback(address));
        if !may_fall_back {
            return Err(failure);
        }

        let lookup = timeout(self.limits.handshake_timeout, self.resolver.lookup(address));
        let Ok(Ok(remotes)) = lookup.await else { return Err(failure) };
        let mut attempts = Vec::new();
        for remote in remotes {
            let attempt = attempt(Route::Stream(Target::Fallback(remote)));
            attempts.push(async move { attempt.await.map_err(|_| None) });
        }
        dial::race(attempts).await.map_err(|_| failure)
    }

    /// Returns the routes over the configured carriers, followed by those that reach a node with the
    /// other carrier.
    fn routes<'a>(&'a self, address: &'a str, remotes: Vec<SocketAddr>) -> Vec<Route<'a>> {
        let limits = || Box::new(self.dialler.limits_for(address, &self.limits));
        let mut routes = match &self.custom {
            Some(custom) if let Some(messages) = &self.messages => {
                vec![Route::Messages(messages, custom.spell(address), limits())]
            }
            Some(custom) if self.streams_use_ip() => remotes
                .iter()
                .map(|remote| Route::Stream(Target::Simulated(custom, *remote)))
                .collect(),
            Some(custom) => vec![Route::Stream(Target::Custom(custom, address))],
            None => remotes.iter().map(|remote| Route::Stream(Target::Tcp(*remote))).collect(),
        };
        if self.has(Carrier::Quic) {
            let place = if self.carriers[0] == Carrier::Quic { 0 } else { routes.len() };
            routes.insert(place, Route::Quic(remotes, limits()));
        }

        let member = self.reverse.member_at(address, self.limits.handshake_timeout);
        routes.extend(member.map(|member| Route::Stream(Target::Reverse(&self.reverse, member))));
        routes
    }
}

#[cfg(test)]
mod tests {
    use core::cell::Cell;
    use core::future::{pending, ready};
    use std::io;

    use tokio::io::DuplexStream;

    use super::*;
    use crate::stream_carrier::StreamCarrier;

    /// Has only the required methods.
    struct Silent;

    impl StreamCarrier for Silent {
        type Stream = DuplexStream;
        type Listener = ();

        fn listen(&self, _: &str) -> io::Result<()> {
            Ok(())
        }

        async fn accept(&self, (): &mut ()) -> io::Result<DuplexStream> {
            pending().await
        }

        async fn connect(&self, _: &str) -> io::Result<DuplexStream> {
            pending().await
        }
    }

    /// Returns whether a member tries TCP after its carrier has failed. It opens no socket.
    async fn falls_back(listen: &str, address: &str) -> bool {
        let custom = Some(CustomCarrier::new(Silent));
        let port = Port::new(vec![Carrier::Tcp], None, custom, Limits::default());
        let port = port.with_fallback_for(listen);
        let handler: Handler = Box::new(|_| Box::pin(async {}));
        port.replicas.get_or_init(|| handler);

        let is_fallback = Cell::new(false);
        let dialling = port.dial(address, |route| {
            is_fallback.set(matches!(route, Route::Stream(Target::Fallback(_))));
            ready(Err::<(), _>(Close::lost("it is down")))
        });
        assert_eq!(dialling.await, Err(Close::lost("it is down")));
        is_fallback.get()
    }

    #[tokio::test]
    async fn carrier_falls_back_only_between_ip_addresses_by_default() {
        assert!(falls_back("127.0.0.1:1", "127.0.0.1:2").await);
        assert!(!falls_back("127.0.0.1:1", "localhost:2").await);
        assert!(!falls_back("localhost:1", "127.0.0.1:2").await);
    }
}
