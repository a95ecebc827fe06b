//! Counters on a [`TestCluster`], with a query for their totals.

use std::time::Duration;

use paxos::app::Query;
use paxos::{
    App, AppNode, Changes, ClientError, Context, GroupId, HostService, Kinds, TestCluster,
};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

/// The sum of all commands. Panics if it overflows.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Counter(pub(crate) u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, amount: u64) -> u64 {
        self.0 = self.0.checked_add(amount).expect("the counter overflows");
        self.0
    }
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Total;

impl Query<Counter> for Total {
    type Answer = u64;

    fn answer(self, counter: &Counter) -> u64 {
        counter.0
    }
}

/// Returns a cluster whose timers suit a loaded machine.
pub(crate) fn patient_cluster(size: usize) -> TestCluster {
    let mut cluster = TestCluster::new(size).unwrap();
    let settings = cluster.settings_mut();
    settings.node.request_timeout = PATIENCE;
    settings.config.heartbeat_interval = Duration::from_millis(200);
    settings.config.election_timeout = Duration::from_millis(1500);
    settings.network = paxos::Settings::default().network;
    cluster
}

pub(crate) async fn start_counters(cluster: &TestCluster) -> Vec<AppNode<Counter>> {
    let nodes = cluster.start(Counter::default).await.unwrap();
    nodes.iter().for_each(AppNode::serve_queries::<Total>);
    nodes
}

/// Starts hosts with group 1, whose only replica is on the first.
pub(crate) async fn sparse_hosts(cluster: &mut TestCluster) -> Vec<HostService> {
    cluster.settings_mut().group_replicas = 1;
    let open = |settings| async {
        let kinds = Kinds::new().app("counter", |_| Counter(0)).queries::<Counter, Total>();
        let node = paxos::Opener::new(settings).kinds(kinds).app(Counter(0)).await?;
        node.serve_queries::<Total>();
        Ok(paxos::Service::clone(&node))
    };
    let nodes = cluster.start_with(open).await.unwrap();
    let mut hosts: Vec<_> = nodes.iter().map(paxos::Service::host).collect();

    let group = GroupId::new(1);
    eventually("a group", async || hosts[0].create(group, "counter").await.ok()).await;
    let voter = hosts[0].placement(group).unwrap().voters[0];
    hosts.sort_by_key(|host| host.id() != Some(voter));
    hosts
}

pub(crate) async fn next(changes: &mut Changes<u64>) -> Result<u64, ClientError> {
    timeout(PATIENCE, changes.next()).await.expect("a change")
}

/// A later release of [`Counter`], which supports the given level and ignores an overflow.
#[derive(Deserialize, Serialize)]
pub(crate) struct Release<const LEVEL: u32>(pub(crate) u64);

impl<const LEVEL: u32> App for Release<LEVEL> {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &Context, amount: u64) {
        self.0 = self.0.checked_add(amount).unwrap_or(self.0);
    }

    fn level(&self) -> u32 {
        LEVEL
    }
}
