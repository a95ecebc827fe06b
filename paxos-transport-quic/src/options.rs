//! The configuration of a transport.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use quinn::Runtime;

use crate::authority::Authority;
use crate::carrier::Carrier;
use crate::control::ControlEndpoint;
use crate::identity::{Form, Identity};
use crate::limits::Limits;

/// The configuration of a [`crate::QuicTransport`].
#[derive(Debug)]
pub struct QuicOptions {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    pub(crate) authority: Option<Authority>,
    pub(crate) form: Form,
    /// A custom runtime for quinn. See the `runtime` module.
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    /// Distinct carriers. The first is used for dialling.
    pub(crate) carriers: Vec<Carrier>,
    pub(crate) listen: Vec<String>,
    pub(crate) sockets: Vec<UdpSocket>,
    pub(crate) tcp_listeners: Vec<TcpListener>,
    pub(crate) control: Option<ControlEndpoint>,
    pub(crate) limits: Limits,
    pub(crate) dials_on_request: bool,
}

impl QuicOptions {
    /// Creates options for the replica that `format` names, which authenticates with `identity`. By
    /// default it uses QUIC and listens on its first address in the membership.
    pub fn new(format: &Format, identity: Identity) -> Self {
        Self {
            cluster: format.cluster,
            replica: format.replica,
            membership: format.membership.clone(),
            identity,
            authority: None,
            form: Form::default(),
            runtime: None,
            carriers: vec![Carrier::default()],
            listen: Vec::new(),
            sockets: Vec::new(),
            tcp_listeners: Vec::new(),
            control: None,
            limits: Limits::default(),
            dials_on_request: false,
        }
    }

    /// Accepts certificates from this authority for members whose keys the membership does not pin.
    /// Give every replica the same authority.
    #[must_use]
    pub fn authority(mut self, authority: Authority) -> Self {
        self.authority = Some(authority);
        self
    }

    /// Uses raw public keys (RFC 7250) instead of certificates between replicas. The pins do not
    /// change.
    ///
    /// Set this on all replicas or on none: mixed replicas do not link, and both report why. It
    /// cannot be combined with an authority. Client ports still use certificates.
    #[must_use]
    pub fn raw_public_keys(mut self) -> Self {
        self.form = Form::Raw;
        self
    }

    /// Accepts links from all members, but dials one only on [`crate::QuicHandle::dial`]. This suits
    /// a transport that runs beside another one.
    #[must_use]
    pub fn dial_on_request(mut self) -> Self {
        self.dials_on_request = true;
        self
    }

    /// Sets the carrier for dialling and listening. All replicas must use the same one, except
    /// during a migration ([`QuicOptions::also_listen`]).
    #[must_use]
    pub fn carrier(mut self, carrier: Carrier) -> Self {
        self.carriers[0] = carrier;
        self.once_each()
    }

    /// Also accepts peers over `carrier`, at the same addresses.
    ///
    /// This lets a cluster change its carrier with three rolling restarts: first also listen on the
    /// new carrier, then dial the new one and also listen on the old, then drop the old. To switch
    /// between TCP with and without TLS, go through QUIC, as both would use the same port.
    #[must_use]
    pub fn also_listen(mut self, carrier: Carrier) -> Self {
        self.carriers.push(carrier);
        self.once_each()
    }

    fn once_each(mut self) -> Self {
        let mut seen = Vec::new();
        self.carriers.retain(|carrier| {
            let new = !seen.contains(carrier);
            seen.push(*carrier);
            new
        });
        self
    }

    /// Listens on `address` (`host:port`, port 0 for any) instead of this replica's address in the
    /// membership. Call it again to add more. Peers still dial the address in the membership, which
    /// may differ, for example behind NAT.
    ///
    /// `[::]` listens on all interfaces over IPv6 and IPv4, or over IPv4 where IPv6 is off. If the
    /// replica's own host name resolves to loopback, such as 127.0.1.1, it is treated as `[::]`
    /// unless all peers are on loopback too. `localhost` and IP addresses are never widened.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen.push(address.into());
        self
    }

    /// Listens for QUIC on an already bound socket, such as one inherited from a supervisor.
    #[must_use]
    pub fn socket(mut self, socket: UdpSocket) -> Self {
        self.sockets.push(socket);
        self
    }

    /// Listens for TCP on an already bound socket.
    #[must_use]
    pub fn tcp_listener(mut self, listener: TcpListener) -> Self {
        self.tcp_listeners.push(listener);
        self
    }

    /// Runs on the sockets of `endpoint`, which keeps accepting control connections, and takes its
    /// limits. This overrides the carrier, the addresses to listen on and raw public keys.
    #[must_use]
    pub fn control(mut self, endpoint: &ControlEndpoint) -> Self {
        self.control = Some(endpoint.clone());
        self
    }

    /// Sets the current membership, if it differs from the one the directory was formatted with.
    #[must_use]
    pub fn membership(mut self, membership: Membership) -> Self {
        self.membership = membership;
        self
    }

    /// Sets custom limits.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }
}
