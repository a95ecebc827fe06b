//! Groups of an `App` that a running cluster creates, for `--app` with `--groups`.

use std::error::Error;
use std::time::Instant;

use futures::future::try_join_all;
use paxos::bench::{Bench, Caller};
use paxos::low_level::host::Host;
use paxos::service::Service;
use paxos::types::cluster::GroupId;
use paxos::{Group, HostService, Kinds, Opener, Settings, TestCluster};
use paxos_benches::cluster::Plan;

use crate::apps::{self, AppPlan};
use crate::client::Mix;
use crate::groups::{POLL_INTERVAL, TIMEOUT, settle};
use crate::records::Records;

const KIND: &str = "records";

pub(crate) struct CreatedGroups {
    plan: AppPlan,
    ids: Vec<GroupId>,
    /// Each host, with its handle of each group.
    hosts: Vec<(HostService, Vec<Group<Records>>)>,
    _cluster: TestCluster,
}

impl CreatedGroups {
    /// Creates and fills the groups, and waits until their leaders have settled.
    pub(crate) async fn start(
        plan: &Plan,
        app: AppPlan,
        count: usize,
    ) -> Result<Self, Box<dyn Error>> {
        let cluster = apps::cluster(plan, app)?;
        let open = |settings: Settings| async move {
            let kinds = Kinds::new().app(KIND, move |_| Records::small(app.forks));
            let node = Opener::new(settings).kinds(kinds).app(Records::small(false)).await?;
            Ok(Service::clone(&node))
        };
        let nodes = cluster.start_with(open).await?;

        let ids: Vec<_> = (1..=count as u64).map(GroupId::new).collect();
        let first = nodes[0].host();
        try_join_all(ids.iter().map(|id| create(&first, *id))).await?;

        let mut hosts = Vec::new();
        for host in nodes.iter().map(Service::host) {
            let groups = try_join_all(ids.iter().map(|id| host.group::<Records>(*id))).await?;
            hosts.push((host, groups));
        }

        // Only so many groups start at a time, so the last may take longer than a request may.
        let patient: Vec<_> =
            hosts[0].1.iter().map(|group| group.clone().with_timeout(TIMEOUT)).collect();
        try_join_all(patient.iter().map(|group| apps::fill(group, app.entries))).await?;

        let started = Self { plan: app, ids, hosts, _cluster: cluster };
        settle(|| started.is_settled()).await?;
        Ok(started)
    }

    /// Returns whether every group has a leader and is quiescent, so that none is about to move.
    fn is_settled(&self) -> bool {
        let replicas = self.hosts.iter().filter_map(|(host, _)| host.host()).flat_map(Host::status);
        (0..self.ids.len()).all(|index| self.at_leader(index).is_some())
            && replicas
                .filter(|replica| self.ids.binary_search(&replica.group).is_ok())
                .all(|replica| replica.is_quiescent)
    }

    fn at_leader(&self, index: usize) -> Option<&Group<Records>> {
        let (_, groups) = self.hosts.iter().find(|(host, _)| host.leads(self.ids[index]))?;
        Some(&groups[index])
    }

    /// Leaves out the main group, which has no load.
    pub(crate) fn watch(&self, bench: Bench) -> Bench {
        self.hosts.iter().fold(bench, |bench, (_, groups)| {
            let replicas: Vec<_> = groups.iter().filter_map(Group::node).collect();
            bench.watch(replicas.iter().map(AsRef::as_ref))
        })
    }

    /// Spreads `count` callers over the groups, each on its group's leader.
    pub(crate) fn callers(&self, count: usize, mix: &Mix) -> Result<Vec<Caller>, String> {
        let caller = |index: usize| {
            let group = self.at_leader(index % self.ids.len()).ok_or("a group has no leader")?;
            Ok(apps::caller(group.clone(), self.plan, mix, false))
        };
        (0..count).map(caller).collect()
    }

    /// Shuts the hosts down. Fails if one had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        let stopped = try_join_all(self.hosts.iter().map(|(host, _)| host.shutdown())).await;
        stopped.map(drop).map_err(|error| format!("a node stopped: {error}"))
    }
}

/// Retries, because a new cluster refuses groups until it knows that every member has kinds.
async fn create(host: &HostService, id: GroupId) -> Result<(), Box<dyn Error>> {
    let begin = Instant::now();
    loop {
        match host.create(id, KIND).await {
            Err(error) if error.is_retryable() && begin.elapsed() < TIMEOUT => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            outcome => return Ok(outcome?),
        }
    }
}
