//! The client and metrics ports: binding, connection limits and TLS handshakes.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use paxos::Service;
use paxos::core::pacing::Throttle;
use server_kit::acceptor::{Accepted, Acceptor, REFUSAL_TIMEOUT};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, lookup_host};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::url::Url;
use crate::member::Member;
use crate::member::machine::Machine;
use crate::server::drain::{Lingering, Stopping};
use crate::server::tls::{self, Tls};
use crate::server::{self, Scope, Security};

const BACKLOG: u32 = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// HTTP/1 has no pings, so only TCP keep-alive ends an idle watch whose client has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(30));
/// The least time between two warnings about failed handshakes on one port.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A bound port that refuses connections until [`Port::listen`], so that clients try another member.
#[derive(Debug)]
pub(crate) struct Port {
    url: Url,
    socket: TcpSocket,
}

/// A listening port.
pub(crate) struct Listener {
    acceptor: Acceptor,
    handshakes: Option<Arc<Handshakes>>,
}

struct Handshakes {
    tls: Tls,
    warnings: Mutex<Throttle<Instant>>,
}

/// The server behind a port.
#[derive(Clone)]
pub(crate) enum Backend {
    Member(Member, Scope),
    /// Answers probes for a node that has not joined or caught up yet.
    Starting(Service<Machine>),
}

fn cannot_listen(url: &Url, error: &io::Error) -> String {
    format!("cannot listen for clients on {}: {error}", url.address)
}

impl Port {
    pub(crate) async fn bind(url: &Url) -> Result<Self, String> {
        let bind = |address: SocketAddr| {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(address).map(|()| socket)
        };

        let found = lookup_host(&url.address).await.map_err(|error| cannot_listen(url, &error))?;
        // As in etcd, `localhost` means 127.0.0.1 if it has both kinds of address.
        let address = found.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound.into());
        let socket = address.and_then(bind).map_err(|error| cannot_listen(url, &error))?;
        Ok(Self { url: url.clone(), socket })
    }

    /// Starts listening. Each connection takes a permit of `slots`. An https port needs `tls`.
    pub(crate) fn listen(
        self,
        slots: Arc<Semaphore>,
        tls: Option<&Tls>,
    ) -> Result<Listener, String> {
        let listener = self.socket.listen(BACKLOG);
        let listener = listener.map_err(|error| cannot_listen(&self.url, &error))?;
        let handshakes = self.url.is_https.then(|| {
            let tls = tls.expect("an https URL is accepted only with a certificate").clone();
            Arc::new(Handshakes { tls, warnings: Mutex::default() })
        });
        Ok(Listener { acceptor: Acceptor::new(listener, slots), handshakes })
    }
}

impl Listener {
    /// Serves up to `clients_max` clients without TLS.
    pub(crate) fn plain(listener: TcpListener, clients_max: usize) -> Self {
        let acceptor = Acceptor::new(listener, Arc::new(Semaphore::new(clients_max)));
        Self { acceptor, handshakes: None }
    }

    /// Serves each connection with the backend that `backend` returns for it. Returns when the
    /// member stops and all have ended. Dropping the future closes them.
    pub(crate) async fn serve(mut self, backend: impl Fn() -> Backend, stopping: &Stopping) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = self.acceptor.next() => accepted,
                () = stopping.begun() => break,
            };
            let (stream, backend, permit) = match accepted {
                Accepted::Admitted(stream, permit) => (stream, Some(backend()), permit),
                Accepted::Surplus(stream, Some(permit)) => (stream, None, permit),
                Accepted::Surplus(_, None) => continue,
            };

            // Responses are small and latency-sensitive.
            let _set = stream.set_nodelay(true);
            let _set = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
            let remote = stream.peer_addr().ok();
            let stream = Lingering::new(stream, stopping.clone());
            let handshakes = self.handshakes.clone();
            connections.spawn(async move {
                match handshakes {
                    Some(handshakes) => handshakes.accept(stream, remote, backend).await,
                    None => answer(stream, backend, Security::Plain).await,
                }
                drop(permit);
            });
            while connections.try_join_next().is_some() {}
        }

        drop(self);
        while connections.join_next().await.is_some() {}
    }
}

impl Handshakes {
    async fn accept(
        &self,
        stream: Lingering,
        remote: Option<SocketAddr>,
        backend: Option<Backend>,
    ) {
        let mut tls = self.tls.clone();
        let acceptor = tls.borrow_and_update().acceptor.clone();
        let remote = remote.map(|at| at.to_string());
        let limit = if backend.is_some() { HANDSHAKE_TIMEOUT } else { REFUSAL_TIMEOUT };
        match timeout(limit, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                if !tls.borrow().policy.admits(&chain) {
                    let error = "its certificate names no host of --client-cert-allowed-hostname";
                    return self.warn(remote.as_deref(), error);
                }

                tokio::select! {
                    () = answer(stream, backend, Security::Tls) => {}
                    error = tls::revoked(tls, &chain) => {
                        tracing::info!(remote, %error, "disconnecting a client");
                    }
                }
            }
            // Other errors come from port scans and from load balancers' TCP checks.
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                let mut error = error.to_string();
                if error.contains("UnsupportedCertVersion") {
                    "its certificate must be X.509 version 3".clone_into(&mut error);
                }
                self.warn(remote.as_deref(), &error);
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }

    fn warn(&self, remote: Option<&str>, error: &str) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.admit(Instant::now(), WARNING_INTERVAL) {
            tracing::warn!(remote, %error, "a client's TLS handshake failed");
        }
    }
}

/// Serves one connection, or refuses it if there is no backend for it.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    backend: Option<Backend>,
    security: Security,
) {
    match backend {
        Some(Backend::Member(member, scope)) => {
            server::connection(stream, member, scope, security).await;
        }
        Some(Backend::Starting(service)) => answer_probe(stream, &service).await,
        None => server::refuse(stream).await,
    }
}

/// Reports that the node is live but not ready, and why.
async fn answer_probe(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    service: &Service<Machine>,
) {
    let health = service.health().to_string();
    let reason = format!("not ready: {}\n", health.trim_start_matches("not ready: "));
    let metrics = service.prometheus();
    let answer = service_fn(move |request: Request<Incoming>| {
        let (status, text) = match request.uri().path() {
            "/livez" | "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
            "/metrics" => (StatusCode::OK, metrics.clone()),
            _ => (StatusCode::SERVICE_UNAVAILABLE, reason.clone()),
        };
        let mut response = Response::new(Full::new(Bytes::from(text)));
        *response.status_mut() = status;
        let kind = http::HeaderValue::from_static(paxos::metrics::CONTENT_TYPE);
        response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
        async move { Ok::<_, Infallible>(response) }
    });

    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().keep_alive(false);
    let _ended =
        timeout(REFUSAL_TIMEOUT, server.serve_connection(TokioIo::new(stream), answer)).await;
}
