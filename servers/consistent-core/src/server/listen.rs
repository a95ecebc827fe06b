//! The client and metrics ports: binding, connection limits and TLS handshakes.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use paxos::Service;
use paxos::process::Port;
use paxos::process::acceptor::{Accepted, Acceptor, REFUSAL_TIMEOUT};
use paxos::process::tls::Tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, lookup_host};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::config::url::Url;
use crate::member::Member;
use crate::member::machine::Machine;
use crate::server::drain::{Lingering, Stopping};
use crate::server::{self, Scope, Security};

const BACKLOG: u32 = 1024;

/// A bound port that refuses connections until [`BoundPort::listen`], so that clients try another member.
#[derive(Debug)]
pub(crate) struct BoundPort {
    url: Url,
    socket: TcpSocket,
}

/// A listening port.
pub(crate) struct Listener {
    acceptor: Acceptor,
    port: Port,
    tls: Option<Arc<Tls>>,
    /// Whether the oldest connection is closed to keep room for a new one.
    displaces: bool,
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

impl BoundPort {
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

    /// Starts listening, within the limit of `port`. An https URL also uses its certificates.
    pub(crate) fn listen(self, port: Port) -> Result<Listener, String> {
        let listener = self.socket.listen(BACKLOG);
        let listener = listener.map_err(|error| cannot_listen(&self.url, &error))?;
        let tls = self.url.is_https.then(|| {
            Arc::clone(port.tls().expect("an https URL is accepted only with a certificate"))
        });
        Ok(Listener { tls, ..Listener::plain(listener, port) })
    }
}

impl Listener {
    /// Serves clients without TLS.
    pub(crate) fn plain(listener: TcpListener, port: Port) -> Self {
        Self {
            acceptor: Acceptor::for_port(listener, port.clone()),
            port,
            tls: None,
            displaces: false,
        }
    }

    /// Keeps idle connections from locking probes out. No other listener may share the limit.
    pub(crate) fn for_probes(self) -> Self {
        Self { displaces: true, ..self }
    }

    /// Serves each connection with the backend that `backend` returns for it. Returns when the
    /// member stops and all have ended. Dropping the future closes them.
    pub(crate) async fn serve(mut self, backend: impl Fn() -> Backend, stopping: &Stopping) {
        let mut connections = JoinSet::new();
        let mut by_age = VecDeque::<AbortHandle>::new();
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

            let remote = stream.peer_addr().ok();
            let stream = Lingering::new(stream, stopping.clone());
            let tls = self.tls.clone();
            let connection = connections.spawn(async move {
                match tls {
                    Some(tls) => answer_tls(&tls, stream, remote, backend).await,
                    None => answer(stream, backend, Security::Plain).await,
                }
                drop(permit);
            });
            while connections.try_join_next().is_some() {}

            if self.displaces {
                by_age.push_back(connection);
                by_age.retain(|connection| !connection.is_finished());
                while self.port.is_full()
                    && let Some(oldest) = by_age.pop_front()
                {
                    oldest.abort();
                    connections.join_next().await;
                }
            }
        }

        drop(self);
        while connections.join_next().await.is_some() {}
    }
}

async fn answer_tls(
    tls: &Tls,
    stream: Lingering,
    remote: Option<SocketAddr>,
    backend: Option<Backend>,
) {
    let handshake = Box::pin(tls.accept(stream, remote));
    let stream = match backend {
        Some(_) => handshake.await.ok(),
        None => timeout(REFUSAL_TIMEOUT, handshake).await.ok().and_then(Result::ok),
    };

    if let Some(stream) = stream {
        answer(stream, backend, Security::Tls).await;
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
        let kind = http::HeaderValue::from_static(paxos::types::metrics::CONTENT_TYPE);
        response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
        async move { Ok::<_, !>(response) }
    });

    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().keep_alive(false);
    let _ended =
        timeout(REFUSAL_TIMEOUT, server.serve_connection(TokioIo::new(stream), answer)).await;
}
