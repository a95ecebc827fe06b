//! The system under load: in-process nodes, the same nodes over QUIC, or running `kv` servers.

use bytes::Bytes;
use paxos::quic::{ClientKeys, Identity, ListenOptions, QuicConnector, QuicListener};
use paxos::{Member, Node, RemoteClient, RemoteOptions, ServeOptions, Serving};

use crate::client::Client;
use crate::cluster::{CLUSTER, Cluster, Counts, Plan, REQUEST_TIMEOUT, Sink};
use crate::groups::Hosts;
use crate::kv::Connection;

/// The default number of clients per connection.
const CLIENTS_PER_LINK: usize = 64;
/// The maximum number of connections, which is a node's limit per client key.
pub(crate) const LINKS_MAX: usize = 64;
/// High enough for all clients to have a request in flight on one connection.
const UNANSWERED_MAX: usize = 65_536;

/// The assignment of clients to nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Placement {
    /// On the node at this offset from the leader.
    After(usize),
    /// On all nodes, round-robin.
    Spread,
    /// On all but the leader.
    Followers,
}

pub(crate) enum Target {
    Nodes(Cluster),
    /// In-process nodes, reached through their client ports.
    ClientPorts(Cluster, ClientPorts),
    /// In-process hosts of many groups.
    Hosts(Hosts),
    /// Addresses of `kv` servers.
    Kv(Vec<String>),
}

impl Target {
    /// Starts the nodes and waits for a leader. With `is_remote`, also opens their client ports.
    pub(crate) async fn start(plan: &Plan, is_remote: bool) -> Result<Self, String> {
        let cluster = Cluster::start(plan).await?;
        cluster.leader().await?;
        if !is_remote {
            return Ok(Self::Nodes(cluster));
        }
        let ports = ClientPorts::open(&cluster).map_err(|error| error.to_string())?;
        Ok(Self::ClientPorts(cluster, ports))
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => Some(cluster),
            Self::Hosts(_) | Self::Kv(_) => None,
        }
    }

    pub(crate) fn counts(&self) -> Option<Counts> {
        if let Self::Hosts(hosts) = self {
            Some(hosts.counts())
        } else {
            self.cluster().map(Cluster::counts)
        }
    }

    pub(crate) fn cluster_mut(&mut self) -> Option<&mut Cluster> {
        match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => Some(cluster),
            Self::Hosts(_) | Self::Kv(_) => None,
        }
    }

    /// Creates `count` clients. Network clients share `links` connections.
    pub(crate) async fn clients(
        &self,
        count: usize,
        placement: Placement,
        links: Option<usize>,
        payload: &Bytes,
    ) -> Result<Vec<Client>, String> {
        let links = links.unwrap_or(count.div_ceil(CLIENTS_PER_LINK)).clamp(1, LINKS_MAX);
        let mut distinct = Vec::new();
        match self {
            Self::Nodes(cluster) => {
                let nodes = client_nodes(cluster, placement).await?;
                // The node sees these as distinct clients and schedules them fairly.
                let client = |place: usize| Client::Node(nodes[place % nodes.len()].client());
                return Ok((0..count).map(client).collect());
            }
            Self::Hosts(hosts) => return hosts.clients(count),
            Self::ClientPorts(_, ports) => {
                for _ in 0..links {
                    distinct.push(Client::Remote(ports.connect().await?));
                }
            }
            Self::Kv(addresses) => {
                for place in 0..links {
                    let address = &addresses[place % addresses.len()];
                    distinct.push(Client::Kv(Connection::open(address, payload.clone()).await?));
                }
            }
        }
        Ok(distinct.iter().cycle().take(count).cloned().collect())
    }
}

async fn client_nodes(cluster: &Cluster, placement: Placement) -> Result<Vec<&Node<Sink>>, String> {
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes.iter().enumerate();
    let count = cluster.nodes.len();
    let setups = nodes.filter(|(place, _)| match placement {
        Placement::After(after) => *place == (leader + after) % count,
        Placement::Spread => true,
        Placement::Followers => *place != leader,
    });
    Ok(setups.map(|(_, node)| node).collect())
}

/// The nodes' client ports, and the identity that they accept.
pub(crate) struct ClientPorts {
    members: Vec<Member>,
    key: Identity,
    _serving: Vec<Serving>,
}

impl ClientPorts {
    fn open(cluster: &Cluster) -> Result<Self, Box<dyn std::error::Error>> {
        let key = Identity::generate()?;
        let (mut members, mut serving) = (Vec::new(), Vec::new());
        for (node, (setup, _)) in cluster.nodes.iter().zip(&cluster.setups) {
            let allowed = ClientKeys::Pinned(vec![key.pin()]);
            let options = ListenOptions::new(&setup.format, setup.identity.clone(), allowed);
            let listener = QuicListener::new(options.listen("127.0.0.1:0"))?;
            members.push(Member {
                id: setup.format.replica,
                addresses: vec![listener.local_addr()?.to_string()],
                keys: vec![setup.identity.pin()],
            });
            let options = ServeOptions {
                requests_max: UNANSWERED_MAX,
                request_bytes_max: 64 << 20,
                answer_bytes_max: 64 << 20,
                sessions_per_minute_max: 4096,
                ..ServeOptions::default()
            };
            serving.push(node.serve(listener, options)?);
        }
        Ok(Self { members, key, _serving: serving })
    }

    /// Connects a client over a new connection.
    async fn connect(&self) -> Result<RemoteClient<Sink>, String> {
        let connector = QuicConnector::new(&self.members, self.key.clone());
        let connector = connector.map_err(|error| error.to_string())?;
        let mut options = RemoteOptions::new(CLUSTER);
        options.requests_max = UNANSWERED_MAX;
        options.request_timeout = REQUEST_TIMEOUT;
        RemoteClient::connect(connector, options).await.map_err(|error| error.to_string())
    }
}
