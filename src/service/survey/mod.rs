//! Asks all members for their reports, for `paxosctl` and the console.
//!
//! This folder owns [`Surveyor`]. It only reads the other parts, and only health depends on its findings.

mod asking;
mod events;
mod history;
mod picture;
mod reports;
#[cfg(test)]
mod tests;
mod tolerance;
mod updates;
mod verdict;

use core::time::Duration;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::{join, join_all, join3};
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_env::fs;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::base::blocking::spawn_blocking;
use crate::base::floor::slots_between;
use crate::operations::admin::{Activity, ClusterEvent, ClusterReport, NodeReport, SurveyedMember};
use crate::service::backups::Backups;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::admin::AdminForward;
use crate::service::membership::transports::own_transport;
use crate::service::protocol::own_report::{OwnReport, Run, Subject};
use crate::service::state::{Phase, State};
use crate::service::survey::events::{Events, Sample};
use crate::service::survey::history::{History, Totals};
use crate::service::survey::reports::Reply;
use crate::service::survey::tolerance::Tolerance;
use crate::settings::Settings;
use crate::types::capacity::resident_bytes;

/// The longest pause between two looks at the members. A change of leader is noted at once.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Surveyor {
    state: Arc<State>,
    backups: Arc<Backups>,
    dir: PathBuf,
    cluster_name: Option<String>,
    pub(crate) has_console: bool,
    began: Instant,
    measured: Mutex<Measured>,
}

#[derive(Default)]
struct Measured {
    history: History,
    events: Events,
    disk_free_bytes: Option<u64>,
    memory_bytes: Option<u64>,
    /// The members that have last reported that they are not ready.
    unready: BTreeSet<ReplicaId>,
    /// The members that have answered the last update.
    in_touch: BTreeSet<ReplicaId>,
}

impl Surveyor {
    pub(crate) fn new(
        state: Arc<State>,
        backups: Arc<Backups>,
        dir: &Path,
        settings: &Settings,
    ) -> Self {
        Self {
            state,
            backups,
            dir: dir.to_owned(),
            cluster_name: settings.cluster_name.clone(),
            has_console: settings.console,
            began: Instant::now(),
            measured: Mutex::default(),
        }
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock()
    }

    /// Brings this node's share of the history up to date.
    fn measure(&self) -> MutexGuard<'_, Measured> {
        // Locked first, so that totals are recorded in order.
        let mut measured = self.measured();
        let totals = self.state.groups.get().map(|groups| Totals::of(&groups.host));
        measured.history.record(totals.unwrap_or_default(), self.began.elapsed());
        measured
    }

    /// Samples this node until it is cancelled. A disk that hangs delays only its own figure.
    pub(crate) async fn keep_measuring(self: Arc<Self>) {
        let activity = async {
            let mut end = self.began;
            loop {
                end += Activity::PERIOD;
                sleep_until(end).await;
                drop(self.measure());
            }
        };
        let resources = async {
            // The real process's memory would differ between runs of a seed.
            while !paxos_env::is_simulated() {
                let dir = self.dir.clone();
                let read = spawn_blocking(move || (fs::space(dir).ok(), resident_bytes()));
                let (space, memory_bytes) = read.await.unwrap_or_default();
                self.measured().disk_free_bytes = space.map(|space| space.free_bytes);
                self.measured().memory_bytes = memory_bytes;
                sleep(Activity::PERIOD).await;
            }
        };
        let members = async {
            let Ok(node) = self.state.started().await else { return };
            let Some(groups) = self.state.groups.get() else { return };
            join(self.keep_observing(node), self.keep_exchanging_updates(node, groups)).await;
        };
        join3(activity, resources, members).await;
    }

    async fn keep_observing(&self, node: &AnyReplica) {
        let mut leadership = node.watch_leadership();
        loop {
            self.observe(node);
            // The channel stays open: `node` holds the sender.
            let _changed = timeout(SAMPLE_PAUSE, leadership.changed()).await;
        }
    }

    fn observe(&self, node: &AnyReplica) {
        let has_caught_up = matches!(*self.state.phase.borrow(), Phase::Serving);
        let access = node.access();
        // Locked first, so that samples are recorded in order.
        let mut measured = self.measured();
        let sample = access.published(|published| Sample {
            own: published.status.replica,
            leader: published.status.leader,
            handed_over: published.handed_over,
            shut_down: published.shut_down,
            connected: published.status.connected_peers.clone(),
            membership: published.membership.clone(),
            has_caught_up,
        });
        measured.events.observe(sample, access.now());
    }

    /// Returns this node's report, once its replica runs. Never waits.
    pub(crate) fn own_report(&self) -> Option<Box<OwnReport>> {
        let forward = Box::new(AdminForward(Arc::clone(&self.state)));
        let node = self.state.node()?;
        let status = node.admin_handler(forward).status();
        let health = self.state.report();
        let groups = self.state.groups.get()?;
        let (replicas, leads) = groups.share();
        let troubled_groups = groups.troubled_groups();
        let of_groups = groups.problems();
        let can_vote = reports::can_vote(&health, |problem| of_groups.contains(problem));
        let is_drained = groups.host.is_draining();

        self.observe(node);
        let run = run_of(node);
        let measured = self.measure();
        let now = node.access().now();
        let Measured { disk_free_bytes, memory_bytes, .. } = *measured;
        Some(Box::new(OwnReport {
            public_causes: health.problems.iter().map(|problem| problem.is_public).collect(),
            node: NodeReport {
                status,
                health,
                disk_free_bytes,
                memory_bytes,
                replicas,
                leads,
                is_drained,
                transport: Some(own_transport(&self.state)),
            },
            troubled_groups,
            backups: self.backups.age(),
            history: measured.history.own_periods(),
            share: Some(measured.history.own_share(run, true)),
            can_vote,
            events: measured.events.seen(now),
            absences: measured.events.absences(now),
        }))
    }

    pub(crate) async fn survey(&self) -> ClusterReport {
        let name = self.cluster_name.clone();
        let (Some(node), Some(groups), Some(own)) =
            (self.state.node(), self.state.groups.get(), self.own_report())
        else {
            return ClusterReport { name, ..ClusterReport::waiting(&self.state.report()) };
        };
        let membership = node.membership();
        let mut members: Vec<_> = membership.members().collect();
        members.sort_by_key(|member| member.id);

        let switch = &groups.host.resources().switch;
        let asked = members.iter().map(|member| self.ask(switch, member, &own.node.status));
        let replies = join_all(asked).await;
        let reports = replies.iter().filter_map(|(reply, _)| match reply {
            Reply::Report(report) => Some(&**report),
            Reply::Starting(_) | Reply::Silence(_) => None,
        });
        let reports: Vec<_> = reports.collect();
        let (history, events) = self.recent_past(run_of(node), &reports);

        let prefixes = reports.iter().map(|report| report.node.status.committed);
        let committed = prefixes.max().unwrap_or_default();
        let describe = |(member, reply)| surveyed(member, reply, node, &membership, committed);
        let mut cluster = ClusterReport {
            name,
            cluster: Some(own.node.status.cluster),
            replica: Some(own.node.status.replica),
            members: members.iter().copied().zip(&replies).map(describe).collect(),
            backups: reports
                .iter()
                .filter_map(|report| report.backups)
                .min_by_key(|backups| backups.age.unwrap_or(Duration::MAX)),
            history,
            events,
            ..ClusterReport::waiting(&own.node.health)
        };

        let links = reports::add_links(&mut cluster.members, &reports, &switch.links());
        let up = reports::voting(&mut cluster.members, &reports, committed);
        let answering = reports::answering(&cluster.members, &up);
        let unknown = reports::select(&cluster.members, |member| member.report.is_none());
        let tolerance_of = |membership: &Membership| {
            Tolerance::of(membership, &links, &up, &unknown).with_answers(membership, &answering)
        };
        let mut tolerance = tolerance_of(&membership);
        groups.for_each_membership(|membership| {
            cluster.groups += 1;
            tolerance = tolerance.min(tolerance_of(membership));
        });
        reports::conclude(&mut cluster, &reports, &links, tolerance);
        cluster
    }

    fn recent_past(&self, own: Run, reports: &[&OwnReport]) -> (Vec<Activity>, Vec<ClusterEvent>) {
        let seen = events::merge(reports.iter().flat_map(|report| &report.events));
        let elections = seen.iter().filter(|seen| matches!(seen.subject, Subject::Election(_)));
        let ages: Vec<_> = elections.map(|seen| seen.event.age).collect();

        for report in reports {
            self.keep_report(own, report);
        }
        let history = self.measure().history.sum(&ages, self.began.elapsed());
        (history, seen.into_iter().map(|seen| seen.event).collect())
    }
}

fn run_of(node: &AnyReplica) -> Run {
    let life = node.access().published(|published| published.status.incarnation);
    Run { replica: node.identity.replica, life }
}

/// Joins a member's reply with what this node knows from its heartbeats.
fn surveyed(
    member: &Member,
    (reply, round_trip): &(Reply, Option<Duration>),
    node: &AnyReplica,
    membership: &Membership,
    committed: Slot,
) -> SurveyedMember {
    let id = member.id;
    let (is_connected, prefix, level) = node.access().published(|published| {
        let status = &published.status;
        let prefix = published.progress.peer_prefixes.iter().find(|(peer, _)| *peer == id);
        let level = published.levels.iter().find(|(peer, _)| *peer == id);
        (
            id == status.replica || status.connected_peers.contains(&id),
            prefix.map(|(_, prefix)| *prefix),
            level.and_then(|(_, level)| *level),
        )
    });

    let joining = membership.joining().iter().find(|joining| joining.replaces == Some(id));
    let replaced_by = joining.map(|joining| joining.id);
    let (own_report, silence) = match (reply, replaced_by) {
        (Reply::Report(report), _) => (Some(report), None),
        (_, Some(successor)) => (None, Some(format!("{successor} is taking its place"))),
        (Reply::Starting(reason) | Reply::Silence(reason), None) => (None, Some(reason.clone())),
    };
    let report = own_report.map(|report| &report.node);
    let applied = report.map(|report| report.status.applied).or(prefix);
    let behind = applied.and_then(|applied| slots_between(applied, committed));

    SurveyedMember {
        id,
        address: member.addresses.first().cloned().unwrap_or_default(),
        is_voter: membership.voter_index(id).is_some(),
        is_voting: false,
        is_connected,
        is_earlier_release: false,
        silence,
        round_trip_us: round_trip.map(|time| time.as_micros() as u64),
        behind,
        awaits_copy: applied.is_some() && behind.is_none(),
        is_starting: matches!(reply, Reply::Starting(_)),
        replaced_by,
        known: report.map(|report| report.status.known).or(level.map(Into::into)),
        report: own_report.map(|report| Box::new(report.declared_node())),
        links: Vec::new(),
        absence: None,
    }
}
