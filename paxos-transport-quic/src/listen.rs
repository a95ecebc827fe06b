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
use crate::endpoint;
use crate::error::QuicError;
use crate::identity::Identity;
use crate::options::Limits;
#[cfg(feature = "tcp")]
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
    #[cfg(feature = "tcp")]
    pub(crate) tcp: Vec<std::net::TcpListener>,
    /// This replica. Its first address in the membership is the default.
    pub(crate) replica: ReplicaId,
}

pub(crate) struct Listeners {
    pub(crate) endpoints: Vec<Endpoint>,
    #[cfg(feature = "tcp")]
    pub(crate) tcp: Vec<tcp::Acceptor>,
    /// The address of the first socket.
    pub(crate) first: Option<SocketAddr>,
}

impl Listeners {
    #[cfg_attr(
        not(feature = "tcp"),
        expect(unused_variables, reason = "QUIC is configured in `start`")
    )]
    pub(crate) fn open(
        spec: ListenSpec,
        limits: &Limits,
        identity: &Identity,
        roster: &SharedRoster,
    ) -> Result<Self, QuicError> {
        let mut listeners = Self {
            endpoints: Vec::new(),
            #[cfg(feature = "tcp")]
            tcp: Vec::new(),
            first: None,
        };
        let ListenSpec { carriers, names, mut udp, runtime, replica, .. } = spec;
        let members = roster.current();
        #[cfg(feature = "tcp")]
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
                #[cfg(feature = "tcp")]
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
