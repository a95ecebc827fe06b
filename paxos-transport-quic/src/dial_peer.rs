//! Dials a peer over the carriers of a transport.

use std::net::SocketAddr;

use paxos_core::ids::ReplicaId;

use crate::carrier::Carrier;
use crate::close::Close;
use crate::connection::Connection;
use crate::endpoint::Purpose;
use crate::limits::Limits;
use crate::peer::Peer;
use crate::port::{Port, Route};
use crate::shared::Shared;
use crate::tcp::{self, Target};
use crate::{dial, tls};

/// Connects to the first of the peer's addresses that authenticates as the peer.
pub(crate) async fn connect(
    shared: &Shared,
    peer: &Peer,
    purpose: Purpose,
) -> Result<Connection, Close> {
    let dialer = Dialer { shared, peer: peer.id, purpose };
    let roster = &shared.roster;
    match (&shared.port, shared.carrier) {
        (Some(port), _) => {
            // Otherwise a transfer would return to the spare path whenever that connects faster.
            let has_moved = port.paths.spare.is_some()
                && peer.link().as_ref().is_some_and(|link| port.paths.is_own(&link.connection));
            if has_moved
                && let Ok(connection) = connect_over_own_path(shared, port, peer, purpose).await
            {
                return Ok(connection);
            }
            dial::first_name(roster, peer.id, |name| dialer.over_port(port, name)).await
        }
        (None, Carrier::Quic) => {
            dial::first_that_answers(&shared.resolver, roster, peer.id, |remote| {
                dialer.over_quic(remote, &shared.limits)
            })
            .await
        }
        (None, Carrier::Tcp | Carrier::TcpPlain) => {
            let attempt = |remote| dialer.over_stream(Target::Tcp(remote));
            dial::first_that_answers(&shared.resolver, roster, peer.id, attempt).await
        }
    }
}

/// Opens a connection that runs on one of the port's own paths.
pub(crate) async fn connect_over_own_path(
    shared: &Shared,
    port: &Port,
    peer: &Peer,
    purpose: Purpose,
) -> Result<Connection, Close> {
    let dialer = Dialer { shared, peer: peer.id, purpose };
    let attempt = |name: String| async move {
        port.dial_over(&name, &port.paths.own, |route| dialer.over_route(route)).await
    };
    dial::first_name(&shared.roster, peer.id, attempt).await
}

#[derive(Clone, Copy)]
struct Dialer<'a> {
    shared: &'a Shared,
    peer: ReplicaId,
    purpose: Purpose,
}

impl Dialer<'_> {
    async fn over_port(self, port: &Port, name: String) -> Result<Connection, Close> {
        let dialled = port.dial(&name, |route| self.over_route(route)).await;
        dialled.map_err(|close| Close {
            text: format!("{}: {}", name.escape_debug(), close.text),
            ..close
        })
    }

    async fn over_route(self, route: Route<'_>) -> Result<Connection, Close> {
        match route {
            Route::Quic(remotes, limits) => {
                let limits = &*limits;
                let mut attempts = Vec::new();
                for remote in remotes {
                    attempts
                        .push(async move { self.over_quic(remote, limits).await.map_err(Some) });
                }
                let unresolved = || Close::lost("its name resolves to nothing");
                dial::race(attempts).await.map_err(|close| close.unwrap_or_else(unresolved))
            }
            Route::Messages(messages, address, limits) => {
                let Shared { identity, roster, .. } = self.shared;
                let config = dial::quic_config(identity, roster, &limits, self.peer, self.purpose)?;
                messages.connect(address, config, &limits, self.purpose).await.map(Connection::Quic)
            }
            // The peer opens reverse sockets only while the main connection exists.
            Route::Stream(Target::Reverse(..)) if self.purpose == Purpose::Main => {
                Err(Close::lost(
                    "it last listened only on another transport, so it has to dial this node",
                ))
            }
            Route::Stream(target) => self.over_stream(target).await,
        }
    }

    async fn over_quic(self, remote: SocketAddr, own_limits: &Limits) -> Result<Connection, Close> {
        let Shared { identity, roster, limits, endpoints, send_errors, .. } = self.shared;
        let config = dial::quic_config(identity, roster, own_limits, self.peer, self.purpose)?;
        dial::connect_to(endpoints, send_errors, limits, config, remote).await.map(Connection::Quic)
    }

    async fn over_stream(self, target: Target<'_>) -> Result<Connection, Close> {
        let Shared { identity, roster, limits, carrier, .. } = self.shared;
        let config = (*carrier != Carrier::TcpPlain)
            .then(|| tls::client_tls(identity, roster, self.peer, tls::ALPN_TCP));
        let config = config.transpose().map_err(|error| Close::lost(error.to_string()))?;

        let dialled = tcp::dial(config, limits, &self.shared.tcp, self.peer, self.purpose, target);
        dialled.await.map(Connection::Tcp)
    }
}
