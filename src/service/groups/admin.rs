//! A host's answers to the admin requests about its groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::membership::Membership;

use crate::low_level::host::Host;
use crate::operations::admin::{
    Fault, FaultCode, GroupAdmin, GroupReport, GroupsReport, Handler, HostReport, MoveReport,
    RetireReport,
};
use crate::service::groups::catalog::Entry;
use crate::service::groups::replicas::Started;
use crate::service::groups::{Command, GroupError, Groups, MAIN_KIND, Placement};
use crate::types::metrics::Page;

fn fault(error: &GroupError) -> Fault {
    let is_elsewhere = matches!(error, GroupError::NotHere { .. });
    let code = if is_elsewhere { FaultCode::NoReplica } else { FaultCode::Failed };
    Fault { code, reason: error.to_string() }
}

/// `node` is `None` while the replica is starting.
fn report(placement: Placement, node: Option<Started>) -> GroupReport {
    let Placement { group, kind, voters, target, is_moving, replicas } = placement;
    let mut report = GroupReport {
        group,
        kind,
        voters,
        replicas,
        moving_to: is_moving.then_some(target),
        ballot: None,
        applied: Slot::ZERO,
        quiescent: false,
        stopped: None,
    };

    match node.map(|node| node.map(|node| node.access())) {
        Some(Ok(access)) => {
            let ballot = access.events().leader;
            report.ballot = ballot.map(|of| Ballot::new(of.round(), access.host_of(of.leader())));
            report.applied = access.applied();
            report.quiescent = access.published(|published| published.is_quiescent);
            report.stopped = access.stop_reason().as_ref().map(ToString::to_string);
        }
        Some(Err(error)) => report.stopped = Some(error.to_string()),
        None => {}
    }
    report
}

fn main_placement(membership: &Membership) -> Placement {
    let voters: Vec<_> = membership.voters().iter().map(|voter| voter.id).collect();
    Placement {
        group: GroupId::default(),
        kind: MAIN_KIND.to_owned(),
        target: voters.clone(),
        is_moving: false,
        replicas: voters.len(),
        voters,
    }
}

impl GroupAdmin for Groups {
    fn host(&self) -> &Host {
        &self.host
    }

    fn has_only_main_group(&self) -> bool {
        self.main.is_some() && self.catalog().entries().len() == 0
    }

    fn report(&self) -> GroupsReport {
        let describe = |(group, node)| {
            let placement = self.catalog().entry(group).ok()?.placement(group);
            Some(report(placement, node))
        };
        let groups = self.replicas().into_iter().filter_map(describe).collect();
        let total = self.catalog().entries().len();
        let replica = self.host.id();
        let draining = self.host.is_draining();
        let unreachable = self.unreachable_hosts();

        let membership = self.hosts.membership();
        let hosts = self.host_reports(membership.members().map(|host| host.id).collect());
        let main =
            self.main.clone().map(|node| report(main_placement(&membership), Some(Ok(node))));
        GroupsReport {
            replica,
            draining,
            unreachable,
            total,
            groups,
            main: main.map(Box::new),
            hosts,
        }
    }

    fn handler(self: Arc<Self>, group: GroupId) -> BoxFuture<'static, Result<Handler, Fault>> {
        let group = self.current_id(group);
        async move { Ok(self.node(group).await.map_err(|error| fault(&error))?.handler()) }.boxed()
    }

    fn move_replica(
        self: Arc<Self>,
        group: GroupId,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    ) -> BoxFuture<'static, Result<MoveReport, Fault>> {
        let group = self.current_id(group);
        let moving = async move {
            self.execute(Command::Move { group, from, to }).await?;
            let target = self.catalog().entry(group)?.placement(group).target;
            Ok(MoveReport { group, target })
        };
        moving.map(|moved| moved.map_err(|error| fault(&error))).boxed()
    }

    fn retire(self: Arc<Self>, group: GroupId) -> BoxFuture<'static, Result<RetireReport, Fault>> {
        let retiring = async move {
            self.refresh().await?;
            // A mistyped id must not be used up.
            if matches!(self.catalog().entry(group), Err(GroupError::Unknown(_))) {
                return Err(GroupError::Refused(format!("{group} does not exist")));
            }
            self.execute(Command::Retire(group)).await.map(|()| RetireReport { group })
        };
        retiring.map(|retired| retired.map_err(|error| fault(&error))).boxed()
    }
}

impl Groups {
    pub(crate) fn host_reports(&self, hosts: BTreeSet<ReplicaId>) -> Vec<HostReport> {
        let catalog = self.catalog();
        let roster = catalog.roster();
        let counts = catalog.replica_counts();

        let report = |replica| HostReport {
            replica,
            zone: roster.zone(replica).map(str::to_owned),
            groups: counts.get(&replica).copied().unwrap_or(0),
            dead: roster.dead.contains(&replica),
            leaving: roster.leaving.contains(&replica),
        };
        hosts.into_iter().map(report).collect()
    }

    pub(crate) fn metrics(&self) -> Page {
        let is_failed = |(_, node): &(_, _)| matches!(node, Some(Err(GroupError::Failed { .. })));
        let failed = self.replicas().into_iter().filter(is_failed).count();
        let count = |holds: fn(&Entry) -> bool| {
            self.catalog().entries().filter(|(_, entry)| holds(entry)).count()
        };
        let survey = self.survey();
        let mut page = self.host.page();

        for (name, help, value) in [
            ("catalog_groups", "Groups in the cluster, on any host.", count(|_| true)),
            (
                "catalog_groups_moving",
                "Groups in the cluster whose voters are being changed.",
                count(Entry::is_moving),
            ),
            (
                "catalog_groups_degraded",
                "Groups in the cluster for whose replicas too few hosts are available.",
                count(Entry::is_degraded),
            ),
            (
                "catalog_groups_under_replicated",
                "Groups in the cluster with a voter that is down, stopped or behind.",
                survey.under_replicated.len(),
            ),
            (
                "catalog_groups_unavailable",
                "Groups in the cluster whose live voters are no quorum.",
                survey.unavailable.len(),
            ),
            ("groups_failed", "Groups that could not start on this host.", failed),
        ] {
            page.gauge(name, help, value);
        }
        page
    }
}
