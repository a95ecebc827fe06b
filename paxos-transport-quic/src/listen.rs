//! The sockets where peers come in.
//!
//! Owns: which addresses are listened on, for which carriers. Knows no peers.
//! Invariants: nothing is listened on but what was given, or what the membership says of this replica.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use quinn::{Endpoint, Runtime};

use crate::bind;
use crate::carrier::Carrier;
use crate::endpoint;
use crate::identity::Identity;
use crate::options::{Limits, QuicError};
#[cfg(feature = "tcp")]
use crate::tcp;
use crate::tls::SharedRoster;

/// What a transport was told to listen on.
#[derive(Debug)]
pub(crate) struct Told {
    /// Without repetition, the one that peers are dialled over first.
    pub(crate) carriers: Vec<Carrier>,
    /// Each is for every carrier.
    pub(crate) names: Vec<String>,
    pub(crate) udp: Vec<UdpSocket>,
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    #[cfg(feature = "tcp")]
    pub(crate) tcp: Vec<std::net::TcpListener>,
    /// Its first address in the membership is listened on where nothing else was told.
    pub(crate) replica: ReplicaId,
}

pub(crate) struct Doors {
    pub(crate) endpoints: Vec<Endpoint>,
    #[cfg(feature = "tcp")]
    pub(crate) tcp: Vec<tcp::Door>,
    /// The address of the first.
    pub(crate) first: Option<SocketAddr>,
}

impl Doors {
    #[cfg_attr(
        not(feature = "tcp"),
        expect(unused_variables, reason = "QUIC's configuration comes with the start")
    )]
    pub(crate) fn open(
        told: Told,
        limits: &Limits,
        identity: &Identity,
        roster: &SharedRoster,
    ) -> Result<Self, QuicError> {
        let mut doors = Self {
            endpoints: Vec::new(),
            #[cfg(feature = "tcp")]
            tcp: Vec::new(),
            first: None,
        };
        let Told { carriers, names, mut udp, runtime, replica, .. } = told;
        let members = roster.current();
        #[cfg(feature = "tcp")]
        let mut tcp = told.tcp;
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
                        doors.endpoints.push(endpoint);
                    }
                    doors.endpoints.first().and_then(|endpoint| endpoint.local_addr().ok())
                }
                #[cfg(feature = "tcp")]
                Carrier::Tcp | Carrier::TcpPlain => {
                    for name in names(!tcp.is_empty())? {
                        tcp.extend(bind::each(&name, |at| tcp::listen(at, limits))?);
                    }
                    for listener in tcp.drain(..) {
                        doors.tcp.push(tcp::Door::new(listener, carrier, identity, roster)?);
                    }
                    doors.tcp.first().and_then(tcp::Door::local_addr)
                }
            };
            doors.first = doors.first.or(first);
        }
        Ok(doors)
    }
}
