//! The system under load: in-process nodes, apps or hosts, or running servers.

use std::error::Error;

use paxos::bench::{Bench, Caller};
use paxos::low_level::remote::{RemoteClient, RemoteOptions, ServeOptions, Serving};
use paxos::quic::{ClientKeys, Identity, ListenOptions, QuicConnector, QuicListener};
use paxos::types::cluster::Member;
use paxos_benches::cluster::{CLUSTER, Cluster, Plan, REQUEST_TIMEOUT, Sink};
use paxos_benches::kv::Connection;

use crate::apps::Apps;
use crate::client::{self, Mix};
use crate::consumers::Consumers;
use crate::created::CreatedGroups;
use crate::etcd::Etcd;
use crate::groups::Hosts;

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

impl Placement {
    /// Returns the indexes of the chosen nodes among `count`.
    fn nodes(self, leader: usize, count: usize) -> Vec<usize> {
        match self {
            Self::After(offset) => vec![(leader + offset) % count],
            Self::Spread => (0..count).collect(),
            Self::Followers => (0..count).filter(|index| *index != leader).collect(),
        }
    }
}

pub(crate) enum Target {
    Apps {
        apps: Box<dyn Apps>,
        is_remote: bool,
    },
    Nodes(Cluster),
    /// In-process nodes, reached through their client ports.
    ClientPorts(Cluster, ClientPorts),
    /// In-process hosts of many groups.
    Hosts(Hosts),
    /// The same, with groups of an `App`.
    Created(Box<CreatedGroups>),
    /// Addresses of `kv` servers.
    Kv(Vec<String>),
    Etcd(Etcd),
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
            Self::Apps { .. } | Self::Hosts(_) | Self::Created(_) | Self::Kv(_) | Self::Etcd(_) => {
                None
            }
        }
    }

    pub(crate) fn cluster_mut(&mut self) -> Option<&mut Cluster> {
        match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => Some(cluster),
            Self::Apps { .. } | Self::Hosts(_) | Self::Created(_) | Self::Kv(_) | Self::Etcd(_) => {
                None
            }
        }
    }

    /// Adds the costs of the in-process nodes to the results.
    pub(crate) fn watch(&self, bench: Bench) -> Bench {
        match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => {
                cluster.nodes.chunks(1).fold(bench, Bench::watch)
            }
            Self::Apps { apps, .. } => apps.watch(bench),
            Self::Hosts(hosts) => hosts.watch(bench),
            Self::Created(groups) => groups.watch(bench),
            Self::Kv(_) | Self::Etcd(_) => bench,
        }
    }

    /// Creates the callers of `count` clients. Network clients share `links` connections.
    pub(crate) async fn callers(
        &self,
        count: usize,
        placement: Placement,
        links: Option<usize>,
        mix: &Mix,
    ) -> Result<Vec<Caller>, String> {
        let links = links_of(count, links);
        let mut callers = Vec::new();
        match self {
            Self::Nodes(cluster) => {
                let nodes = placement.nodes(cluster.leader().await?, cluster.nodes.len());
                // The node sees these as distinct clients and schedules them fairly.
                for &index in nodes.iter().cycle().take(count) {
                    callers.push(client::local(cluster.nodes[index].client(), mix));
                }
            }
            Self::Apps { apps, is_remote: true } => {
                for _ in 0..links {
                    callers.push(apps.connect(mix).await?);
                }
            }
            Self::Apps { apps, is_remote: false } => {
                for index in placement.nodes(apps.leader().await?, apps.count()) {
                    callers.push(apps.caller(index, mix));
                }
            }
            Self::Hosts(hosts) => return hosts.callers(count, mix),
            Self::Created(groups) => return groups.callers(count, mix),
            Self::Etcd(etcd) => return etcd.callers(links, mix).await,
            Self::ClientPorts(_, ports) => {
                for _ in 0..links {
                    callers.push(client::remote(ports.connect().await?, mix));
                }
            }
            Self::Kv(addresses) => {
                for address in addresses.iter().cycle().take(links) {
                    callers.push(client::kv(
                        Connection::open(address, mix.payload.clone()).await?,
                        mix,
                    ));
                }
            }
        }
        Ok(callers)
    }

    /// Creates the callers that follow the writes.
    pub(crate) async fn consumers(
        &self,
        consumers: Consumers,
        links: Option<usize>,
    ) -> Result<Vec<Caller>, Box<dyn Error>> {
        let links = links_of(consumers.count, links);
        match self {
            Self::Apps { apps, is_remote } => {
                apps.consumers(consumers, is_remote.then_some(links)).await
            }
            Self::Etcd(etcd) => etcd.watchers(consumers, links).await,
            Self::Nodes(_)
            | Self::ClientPorts(..)
            | Self::Hosts(_)
            | Self::Created(_)
            | Self::Kv(_) => Err("--consumers needs --app or --etcd".into()),
        }
    }

    /// Returns the metrics of the leader of a single group.
    pub(crate) async fn metrics(&self) -> Result<Option<paxos::types::metrics::Metrics>, String> {
        Ok(match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => {
                Some(cluster.nodes[cluster.leader().await?].metrics())
            }
            Self::Apps { apps, .. } => apps.metrics(apps.leader().await?),
            Self::Hosts(_) | Self::Created(_) | Self::Kv(_) | Self::Etcd(_) => None,
        })
    }

    /// Shuts the in-process nodes down. Fails if one had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        match self {
            Self::Nodes(cluster) | Self::ClientPorts(cluster, _) => cluster.stop().await,
            Self::Apps { apps, .. } => apps.stop().await,
            Self::Hosts(hosts) => hosts.stop().await,
            Self::Created(groups) => groups.stop().await,
            Self::Kv(_) | Self::Etcd(_) => Ok(()),
        }
    }
}

/// Returns the number of connections that `count` network clients share.
fn links_of(count: usize, chosen: Option<usize>) -> usize {
    chosen.unwrap_or(count.div_ceil(CLIENTS_PER_LINK)).clamp(1, LINKS_MAX)
}

/// The nodes' client ports, and the identity that they accept.
pub(crate) struct ClientPorts {
    members: Vec<Member>,
    key: Identity,
    _serving: Vec<Serving>,
}

impl ClientPorts {
    fn open(cluster: &Cluster) -> Result<Self, Box<dyn Error>> {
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
