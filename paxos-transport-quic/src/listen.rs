//! Opens the sockets on which a transport accepts peers.
//!
//! Only the configured addresses are bound or, without any, the replica's first address in the
//! membership.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use quinn::{Endpoint, Runtime};

use crate::bind;
use crate::carrier::Carrier;
use crate::closable::Sockets;
use crate::control::ControlEndpoint;
use crate::endpoint;
use crate::error::QuicError;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::send_errors::SendErrors;
use crate::tcp;
use crate::tls::SharedRoster;

/// The addresses and sockets that a transport is configured to listen on.
#[derive(Debug)]
pub(crate) struct ListenSpec {
    /// Distinct carriers. The first is used for dialling.
    pub(crate) carriers: Vec<Carrier>,
    /// Addresses to bind for every carrier.
    pub(crate) names: Vec<String>,
    pub(crate) udp: Vec<UdpSocket>,
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    pub(crate) tcp: Vec<std::net::TcpListener>,
    /// This replica. Its first address in the membership is the default.
    pub(crate) replica: ReplicaId,
}

pub(crate) struct Listeners {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) sockets: Sockets,
    pub(crate) send_errors: SendErrors,
    pub(crate) tcp: Vec<tcp::Acceptor>,
    /// The address of the first socket.
    pub(crate) first: Option<SocketAddr>,
}

impl Listeners {
    /// Takes over the sockets of a control endpoint.
    pub(crate) fn of_control(control: &ControlEndpoint) -> Result<Self, QuicError> {
        let (sockets, endpoints, send_errors) = control.take_sockets()?;
        Ok(Self { endpoints, sockets, send_errors, tcp: Vec::new(), first: control.local_addr() })
    }

    pub(crate) fn open(
        spec: ListenSpec,
        limits: &Limits,
        identity: &Identity,
        roster: &SharedRoster,
    ) -> Result<Self, QuicError> {
        let ListenSpec { carriers, names, mut udp, runtime, replica, .. } = spec;
        let send_errors = SendErrors::new();
        let sockets = Sockets::new(runtime.unwrap_or_else(|| send_errors.runtime()));
        let runtime = Some(sockets.runtime());
        let mut listeners =
            Self { endpoints: Vec::new(), sockets, send_errors, tcp: Vec::new(), first: None };
        let members = roster.current();
        let mut tcp = spec.tcp;

        let names = |has_socket: bool| match members.addresses(replica) {
            _ if has_socket || !names.is_empty() => Ok(members.listen_addresses(replica, &names)),
            [] => Err(QuicError::NoAddress),
            own => Ok(members.listen_addresses(replica, &own[..1])),
        };

        for carrier in carriers {
            let first = match carrier {
                Carrier::Quic => {
                    for name in names(!udp.is_empty())? {
                        udp.extend(bind::udp(&name)?);
                    }
                    for socket in udp.drain(..) {
                        let endpoint = endpoint::endpoint(socket, limits, runtime.clone())?;
                        listeners.endpoints.push(endpoint);
                    }
                    listeners.endpoints.first().and_then(|endpoint| endpoint.local_addr().ok())
                }
                Carrier::Tcp | Carrier::TcpPlain => {
                    for name in names(!tcp.is_empty())? {
                        tcp.extend(bind::each(&name, |at| tcp::listen(at, limits))?);
                    }
                    for listener in tcp.drain(..) {
                        listeners
                            .tcp
                            .push(tcp::Acceptor::new(listener, carrier, identity, roster)?);
                    }
                    listeners.tcp.first().and_then(tcp::Acceptor::local_addr)
                }
            };
            listeners.first = listeners.first.or(first);
        }
        Ok(listeners)
    }
}
