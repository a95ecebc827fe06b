//! In-process hosts of many groups, for `--groups`.

use std::error::Error;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use paxos::bench::{Bench, Caller};
use paxos::low_level::host::{Host, HostError};
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::low_level::node::Node;
use paxos::storage::{MemoryStorage, Wal, WalOptions};
use paxos::types::cluster::{GroupId, Membership, ReplicaId};
use paxos_benches::cluster::{NodeSetup, Plan, Sink, node_options};

use crate::client::{self, Mix};
use crate::runtime::OwnRuntime;

/// The time allowed for electing and balancing the leaders.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the groups' leaders have settled.
pub(crate) async fn settle(is_settled: impl Fn() -> bool) -> Result<(), String> {
    let begin = Instant::now();
    while !is_settled() {
        if begin.elapsed() > TIMEOUT {
            return Err(format!("the groups' leaders did not settle in {TIMEOUT:?}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Hosts that all run the same groups.
pub(crate) struct Hosts {
    handles: Vec<Host>,
    /// For each host, the node of each group.
    nodes: Vec<Vec<Node<Sink>>>,
    runtimes: Vec<OwnRuntime>,
}

impl Hosts {
    /// Starts the groups, and waits until their leaders have settled.
    pub(crate) async fn start(
        plan: &Plan,
        groups: usize,
        threads: usize,
    ) -> Result<Self, Box<dyn Error>> {
        let network = MemoryNetwork::new();
        let mut hosts = Vec::new();
        let mut runtimes = Vec::new();
        for mut setup in NodeSetup::all(plan)? {
            let runtime = OwnRuntime::new(threads)?;
            let transport = {
                let _entered = runtime.handle().enter();
                setup.transport()?
            };
            let builder = Host::builder().node_options(node_options());
            let builder = match transport {
                None => builder.transport(network.transport(setup.format.replica)),
                Some(transport) => builder.transport(transport),
            };
            let builder = match &plan.disk {
                None => builder.storage(MemoryStorage::formatted(setup.format)),
                Some(dir) => {
                    let dir = dir.join(setup.format.replica.number().to_string());
                    builder.storage(Wal::open_or_format(dir, &setup.format, WalOptions::default())?)
                }
            };
            hosts.push(runtime.handle().spawn(builder.open()).await??);
            runtimes.push(runtime);
        }

        let members = Membership::voters_only((1..=plan.replicas).map(ReplicaId::new))?;
        let tasks = hosts.iter().zip(&runtimes).map(|(host, runtime)| {
            let start = |group| start_group(host.clone(), GroupId::new(group), members.clone());
            runtime.handle().spawn(try_join_all((0..groups as u64).map(start)))
        });
        let nodes = try_join_all(tasks).await?.into_iter().collect::<Result<_, _>>()?;

        let started = Self { handles: hosts, nodes, runtimes };
        settle(|| started.is_settled()).await?;
        Ok(started)
    }

    /// Returns whether every group has a leader and is quiescent, so that none is about to move.
    fn is_settled(&self) -> bool {
        (0..self.nodes[0].len()).all(|group| self.leader(group).is_some())
            && self.handles.iter().flat_map(Host::status).all(|group| group.is_quiescent)
    }

    /// Returns the index of the host that leads a group.
    fn leader(&self, group: usize) -> Option<usize> {
        self.nodes.iter().position(|nodes| nodes[group].watch().borrow().is_leader)
    }

    pub(crate) fn watch(&self, bench: Bench) -> Bench {
        self.nodes.iter().fold(bench, Bench::watch)
    }

    /// Spreads `count` callers over the groups, each on its group's leader.
    pub(crate) fn callers(&self, count: usize, mix: &Mix) -> Result<Vec<Caller>, String> {
        let caller = |index: usize| {
            let group = index % self.nodes[0].len();
            let leader =
                self.leader(group).ok_or_else(|| format!("group {group} has no leader"))?;
            let runtime = self.runtimes[leader].handle().clone();
            Ok(client::local(self.nodes[leader][group].client(), mix).on(runtime))
        };
        (0..count).map(caller).collect()
    }

    /// Shuts the hosts down. Fails if a node had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        if let Some(reason) = self.nodes.iter().flatten().find_map(|node| node.status().stopped) {
            return Err(format!("a node stopped: {reason}"));
        }
        futures::future::join_all(self.handles.iter().map(Host::shutdown)).await;
        Ok(())
    }
}

async fn start_group(
    host: Host,
    group: GroupId,
    members: Membership,
) -> Result<Node<Sink>, HostError> {
    // The storage is formatted with group 0.
    if group != GroupId::default() {
        host.create(group, members).await?;
    }
    host.group(group).start(Sink::default()).await
}
