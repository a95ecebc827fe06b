//! In-process hosts of many groups, for `--groups`.

use std::error::Error;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use paxos::host::Host;
use paxos::storage::{MemoryStorage, Wal, WalOptions};
use paxos::{GroupId, Membership, MemoryNetwork, Node, ReplicaId};

use crate::client::Client;
use crate::cluster::{NodeSetup, Plan, Sink, node_options};

/// The time allowed for electing and balancing the leaders.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Hosts that all run the same groups.
pub(crate) struct Hosts {
    hosts: Vec<Host>,
    /// For each host, the node of each group.
    nodes: Vec<Vec<Node<Sink>>>,
}

impl Hosts {
    /// Starts the groups, and waits until their leaders have settled.
    pub(crate) async fn start(plan: &Plan, groups: usize) -> Result<Self, Box<dyn Error>> {
        let (network, mut hosts) = (MemoryNetwork::new(), Vec::new());
        for mut setup in NodeSetup::all(plan)? {
            let (id, builder) =
                (setup.format.replica, Host::builder().node_options(node_options()));
            let builder = match setup.transport()? {
                None => builder.transport(network.transport(id)),
                Some(transport) => builder.transport(transport),
            };
            let builder = match &plan.disk {
                None => builder.storage(MemoryStorage::formatted(setup.format)),
                Some(dir) => {
                    // Each number of groups has new keys, and so needs new directories.
                    let dir = tempfile::tempdir_in(dir)?.keep();
                    builder.storage(Wal::open_or_format(dir, &setup.format, WalOptions::default())?)
                }
            };
            hosts.push(builder.open().await?);
        }
        let members = Membership::voters_only((1..=plan.replicas).map(ReplicaId::new))?;
        let start = async |host: &Host, group| {
            // The storage is formatted with group 0.
            if group != GroupId::default() {
                host.create(group, members.clone()).await?;
            }
            host.group(group).start(Sink::default()).await
        };
        let ids = || (0..groups as u64).map(GroupId::new);
        let all = hosts.iter().map(|host| try_join_all(ids().map(|group| start(host, group))));
        let nodes = try_join_all(all).await?;
        let (started, begin) = (Self { hosts, nodes }, Instant::now());
        while !started.is_settled() {
            if begin.elapsed() > TIMEOUT {
                return Err(format!("the groups' leaders did not settle in {TIMEOUT:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(started)
    }

    /// Returns whether every group has a leader and is quiescent, so that none is about to move.
    fn is_settled(&self) -> bool {
        (0..self.nodes[0].len()).all(|group| self.leader(group).is_some())
            && self.hosts.iter().flat_map(Host::status).all(|group| group.is_quiescent)
    }

    fn leader(&self, group: usize) -> Option<&Node<Sink>> {
        self.nodes.iter().map(|nodes| &nodes[group]).find(|node| node.watch().borrow().is_leader)
    }

    /// Spreads `count` clients over the groups, each on its group's leader.
    pub(crate) fn clients(&self, count: usize) -> Result<Vec<Client>, String> {
        let client = |place: usize| {
            let group = place % self.nodes[0].len();
            let leader =
                self.leader(group).ok_or_else(|| format!("group {group} has no leader"))?;
            Ok(Client::Node(leader.client()))
        };
        (0..count).map(client).collect()
    }

    /// Shuts the hosts down. Fails if a node had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        if let Some(reason) = self.nodes.iter().flatten().find_map(|node| node.status().stopped) {
            return Err(format!("a node stopped: {reason}"));
        }
        futures::future::join_all(self.hosts.iter().map(Host::shutdown)).await;
        Ok(())
    }
}
