//! Where the load goes: to nodes of this process, to the same from outside over QUIC, or to `kv` servers that
//! run already.
//!
//! Owns: [`Site`], and how clients come to it.

use bytes::Bytes;
use paxos::quic::{ClientKeys, Identity, ListenOptions, QuicConnector, QuicListener};
use paxos::{Member, Node, RemoteClient, RemoteOptions, ServeOptions, Serving};

use crate::client::Client;
use crate::cluster::{CLUSTER, Cluster, Plan, Sink};
use crate::resp::Connection;

/// So many clients share a link, unless it is said otherwise.
const CLIENTS_PER_LINK: usize = 64;
/// Links from this process at most: a node lets one key have so many.
pub(crate) const LINKS_MAX: usize = 64;
/// A link of this program may have all its clients waiting.
const UNANSWERED_MAX: usize = 65_536;

/// Where clients are put.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Seating {
    /// On the node that is so many after the leader.
    After(usize),
    /// On all nodes in turn.
    Spread,
    /// On all but the leader.
    Followers,
}

pub(crate) enum Site {
    Nodes(Cluster),
    /// With the ports for clients.
    Doors(Cluster, Doors),
    /// Addresses of `kv` servers.
    Kv(Vec<String>),
}

impl Site {
    /// Starts nodes; `is_remote`: with clients that reach them over QUIC.
    pub(crate) async fn start(plan: &Plan, is_remote: bool) -> Result<Self, String> {
        let cluster = Cluster::start(plan).await?;
        cluster.leader().await?;
        if !is_remote {
            return Ok(Self::Nodes(cluster));
        }
        let doors = Doors::open(&cluster).map_err(|error| error.to_string())?;
        Ok(Self::Doors(cluster, doors))
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match self {
            Self::Nodes(cluster) | Self::Doors(cluster, _) => Some(cluster),
            Self::Kv(_) => None,
        }
    }

    pub(crate) fn cluster_mut(&mut self) -> Option<&mut Cluster> {
        match self {
            Self::Nodes(cluster) | Self::Doors(cluster, _) => Some(cluster),
            Self::Kv(_) => None,
        }
    }

    /// So many clients, over so many links where there are any.
    pub(crate) async fn clients(
        &self,
        count: usize,
        seating: Seating,
        links: Option<usize>,
        payload: &Bytes,
    ) -> Result<Vec<Client>, String> {
        let links = links.unwrap_or(count.div_ceil(CLIENTS_PER_LINK)).clamp(1, LINKS_MAX);
        let mut distinct = Vec::new();
        match self {
            Self::Nodes(cluster) => {
                let nodes = seated(cluster, seating).await?;
                // Each is another client to its node, which takes turns among them.
                let client = |place: usize| Client::Node(nodes[place % nodes.len()].client());
                return Ok((0..count).map(client).collect());
            }
            Self::Doors(_, doors) => {
                for _ in 0..links {
                    distinct.push(Client::Remote(doors.enter().await?));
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

async fn seated(cluster: &Cluster, seating: Seating) -> Result<Vec<&Node<Sink>>, String> {
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes.iter().enumerate();
    let count = cluster.nodes.len();
    let seats = nodes.filter(|(place, _)| match seating {
        Seating::After(after) => *place == (leader + after) % count,
        Seating::Spread => true,
        Seating::Followers => *place != leader,
    });
    Ok(seats.map(|(_, node)| node).collect())
}

/// The nodes' ports for clients, and the key that opens them.
pub(crate) struct Doors {
    members: Vec<Member>,
    key: Identity,
    _serving: Vec<Serving>,
}

impl Doors {
    fn open(cluster: &Cluster) -> Result<Self, Box<dyn std::error::Error>> {
        let key = Identity::generate()?;
        let (mut members, mut serving) = (Vec::new(), Vec::new());
        for (node, (seat, _)) in cluster.nodes.iter().zip(&cluster.seats) {
            let allowed = ClientKeys::Pinned(vec![key.pin()]);
            let options = ListenOptions::new(&seat.format, seat.identity.clone(), allowed);
            let listener = QuicListener::new(options.listen("127.0.0.1:0"))?;
            members.push(Member {
                id: seat.format.replica,
                addresses: vec![listener.local_addr()?.to_string()],
                keys: vec![seat.identity.pin()],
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

    /// A client with a link of its own.
    async fn enter(&self) -> Result<RemoteClient<Sink>, String> {
        let connector = QuicConnector::new(&self.members, self.key.clone());
        let connector = connector.map_err(|error| error.to_string())?;
        let mut options = RemoteOptions::new(CLUSTER);
        options.requests_max = UNANSWERED_MAX;
        RemoteClient::connect(connector, options).await.map_err(|error| error.to_string())
    }
}
