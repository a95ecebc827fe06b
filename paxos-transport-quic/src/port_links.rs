//! Replicas' links on the sockets of a control endpoint's port.
//!
//! While a cluster changes its carrier, a node with only QUIC or a custom carrier can dial one with
//! only TCP, but not the other way round. The first therefore keeps one reverse socket open to the
//! second, and treats it as an accepted socket once the second uses it.

use std::net::SocketAddr;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use rustls::ServerConfig;
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use crate::close::Close;
use crate::connection::Connection;
use crate::dial::{self, Backoff};
use crate::error::QuicError;
use crate::hello;
use crate::peer::Peer;
use crate::port::{Handler, Incoming, Port, Route};
use crate::shared::Shared;
use crate::stream_carrier::Socket;
use crate::tcp::{self, Pairing};
use crate::tls::{self, Trust};
use crate::wire::Code;

/// Returns the handler for the sockets that members open.
pub(crate) fn handler(shared: &Arc<Shared>) -> Result<Handler, QuicError> {
    let trust = Trust::Members { roster: shared.roster.clone(), expected: None };
    let config = tls::server_tls(&shared.identity, trust, &[tls::ALPN_TCP_REVERSE, tls::ALPN_TCP]);
    let config = Arc::new(config.map_err(QuicError::tls)?);
    let pairing = Pairing::default();
    let shared = Arc::downgrade(shared);

    Ok(Box::new(move |incoming| {
        let shared = shared.upgrade();
        let config = Arc::clone(&config);
        let pairing = pairing.clone();
        Box::pin(async move {
            let Some(shared) = shared else { return };
            let remote = incoming.remote;
            let connecting = accept(&shared, incoming, config, &pairing);
            hello::answer(Arc::clone(&shared), remote, connecting).await;
        })
    }))
}

/// Returns `None` for a reverse socket, and for one that joins another's connection.
async fn accept(
    shared: &Shared,
    incoming: Incoming,
    config: Arc<ServerConfig>,
    pairing: &Pairing,
) -> Result<Option<Connection>, Close> {
    let remote = incoming.remote;
    let is_reverse = incoming.asks_for(tls::ALPN_TCP_REVERSE);
    let registration = shared.tcp.enter();

    let stream = incoming.secure(config).await?;
    let (socket, session) = stream.get_ref();
    let key = tcp::key_of(session.peer_certificates())?;
    tcp::tune(socket, &shared.limits);

    if let Some(port) = shared.port.as_ref().filter(|_| is_reverse) {
        let roster = shared.roster.current();
        let member = roster.owner(&key).ok_or_else(|| Close::lost("it is a former member"))?;
        port.reverse.put(member, &roster, Box::new(stream));
        return Ok(None);
    }

    let joined = pairing.welcome(Box::new(stream), Some(key), remote, registration, &shared.limits);
    Ok(joined.await?.map(Connection::Tcp))
}

/// Keeps a reverse socket open to the peer whenever its link runs over a carrier that this process
/// does not listen on.
pub(crate) async fn offer_reverse_sockets(shared: Arc<Shared>, peer: Arc<Peer>) {
    let Some(port) = shared.port.as_ref().filter(|port| port.falls_back_to_tcp()) else { return };
    let mut linked = peer.watch();
    loop {
        let is_needed = peer.link().as_ref().is_some_and(|link| {
            matches!(link.connection, Connection::Tcp(_))
                && port.is_fallback(link.connection.remote_address())
        });
        tokio::select! {
            // Cannot fail: this task holds the peer, which owns the sender.
            _ = linked.changed() => {}
            () = keep_offering(&shared, port, peer.id), if is_needed => {}
        }
    }
}

async fn keep_offering(shared: &Shared, port: &Arc<Port>, peer: ReplicaId) {
    tracing::info!(%peer, "the peer does not answer on this node's transport, so its link runs over TCP");
    let mut backoff = Backoff::new(&shared.limits);
    loop {
        match offer(shared, port, peer).await {
            Ok((socket, remote)) => {
                backoff.reset();
                port.accept(socket, remote);
            }
            Err(close) => {
                tracing::debug!(%peer, error = %close.text, "a reverse socket failed");
                sleep(backoff.next()).await;
            }
        }
    }
}

/// Opens a reverse socket, and waits until the peer uses it.
async fn offer(
    shared: &Shared,
    port: &Port,
    peer: ReplicaId,
) -> Result<(Socket, SocketAddr), Close> {
    let attempt =
        |name: String| async move { port.dial(&name, |route| open(shared, peer, route)).await };
    let (mut socket, remote) = dial::first_name(&shared.roster, peer, attempt).await?;

    match socket.read_u8().await.map_err(|error| Close::of_socket(&error))? {
        tcp::TAKEN => Ok((socket, remote)),
        _ => Err(Close::ours(Code::Protocol, "a reverse socket began with the wrong byte")),
    }
}

async fn open(
    shared: &Shared,
    peer: ReplicaId,
    route: Route<'_>,
) -> Result<(Socket, SocketAddr), Close> {
    let Route::Stream(target) = route else { return Err(Close::lost("no socket was opened")) };
    let config = tls::client_tls(&shared.identity, &shared.roster, peer, tls::ALPN_TCP_REVERSE);
    let config = config.map_err(|error| Close::lost(error.to_string()))?;

    let opening = async {
        let socket = target.connect().await?;
        tcp::client::watch(&socket, &shared.limits);
        tcp::secure(socket, target.mark(config)).await
    };
    let opened = timeout(shared.limits.handshake_timeout, opening).await;
    let (socket, _) = opened
        .map_err(|_| target.timed_out(shared.limits.handshake_timeout))?
        .map_err(|error| Close::of_socket(&error))?;
    Ok((socket, target.remote()))
}
