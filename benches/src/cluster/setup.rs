//! Creates the format, identity and loopback socket of each in-process replica.

use std::error::Error;
use std::net::{TcpListener, UdpSocket};

use paxos::core::membership::LeaseTerms;
use paxos::quic::{Carrier, Identity, Limits, QuicError, QuicOptions, QuicTransport};
use paxos::{ClusterId, Format, GroupId, Member, Membership, ReplicaId, Settings};

use super::{Plan, relay};

/// The id of every benchmark cluster.
pub const CLUSTER: ClusterId = ClusterId::new(0x6265_6e63);

/// The smallest allowed drift, since all replicas share one clock.
const DRIFT_PPM: u32 = 1;

/// A replica's listening socket.
#[derive(Debug)]
enum Listens {
    /// None: the transport is in memory.
    Nowhere,
    Udp(UdpSocket),
    Tcp(TcpListener, Carrier),
}

/// What a replica needs to start.
#[derive(Debug)]
pub struct NodeSetup {
    /// Its ids and the membership.
    pub format: Format,
    /// Its key.
    pub identity: Identity,
    listens: Listens,
    limits: Limits,
}

impl NodeSetup {
    /// Creates the setups of a plan's voters. Without a carrier, no sockets are bound. The
    /// transports follow the `PAXOS_NETWORK_*` variables.
    pub fn all(plan: &Plan) -> Result<Vec<Self>, Box<dyn Error>> {
        let variables = std::env::vars_os()
            .filter(|(name, _)| name.to_string_lossy().starts_with("PAXOS_NETWORK_"));
        let limits = Settings::default().with_vars(variables)?.network;

        let mut voters = Vec::new();
        let mut own = Vec::new();
        for number in 1..=plan.replicas {
            let (listens, addresses) = listen(plan)?;
            let identity = Identity::generate()?;
            let id = ReplicaId::new(number);
            voters.push(Member { id, addresses, keys: vec![identity.pin()] });
            own.push((id, identity, listens));
        }
        let mut membership = Membership::majority(voters)?;
        if let Some(lease) = plan.lease {
            let terms = LeaseTerms::new(lease, DRIFT_PPM)?;
            membership = membership.with_lease(terms);
        }
        let setup = |(replica, identity, listens)| {
            let group = GroupId::default();
            let membership = membership.clone();
            let format = Format { cluster: CLUSTER, group, replica, membership };
            Self { format, identity, listens, limits: limits.clone() }
        };
        Ok(own.into_iter().map(setup).collect())
    }

    /// Creates the replica's network transport. Returns `None` for memory, and on later calls.
    pub fn transport(&mut self) -> Result<Option<QuicTransport>, QuicError> {
        let options =
            QuicOptions::new(&self.format, self.identity.clone()).limits(self.limits.clone());
        let options = match std::mem::replace(&mut self.listens, Listens::Nowhere) {
            Listens::Nowhere => return Ok(None),
            Listens::Udp(socket) => options.socket(socket),
            Listens::Tcp(listener, carrier) => options.carrier(carrier).tcp_listener(listener),
        };
        QuicTransport::new(options).map(Some)
    }
}

fn listen(plan: &Plan) -> std::io::Result<(Listens, Vec<String>)> {
    let any = "127.0.0.1:0";
    Ok(match plan.carrier {
        None => (Listens::Nowhere, Vec::new()),
        Some(Carrier::Quic) => {
            let socket = UdpSocket::bind(any)?;
            let mut address = socket.local_addr()?;
            if let Some(round_trip) = plan.round_trip {
                address = relay::start(address, round_trip / 2)?;
            }
            (Listens::Udp(socket), vec![address.to_string()])
        }
        Some(carrier) => {
            let listener = TcpListener::bind(any)?;
            let address = listener.local_addr()?.to_string();
            (Listens::Tcp(listener, carrier), vec![address])
        }
    })
}
