//! Asks all members for their reports, for `paxosctl` and the console.
//!
//! This folder owns [`Surveyor`]. It only reads the other parts, and nothing depends on its findings.

mod history;
mod tolerance;
mod verdict;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{join, join_all};
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_env::fs;
use tokio::time::{Instant, sleep, timeout};

use crate::base::blocking::spawn_blocking;
use crate::operations::admin::{
    Activity, ClusterReport, NodeReport, StatusReport, SurveyedMember, TroubledGroup,
};
use crate::service::backups::Backups;
use crate::service::control::exchange;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::admin::AdminForward;
use crate::service::protocol::message::{Request, Response, is_unknown_request};
use crate::service::protocol::own_report::{OwnReport, TROUBLED_GROUPS_MAX};
use crate::service::state::State;
use crate::service::survey::history::{History, Totals};
use crate::types::capacity::resident_bytes;

/// The time that a member has to answer, so that a survey ends within two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

pub(crate) struct Surveyor {
    state: Arc<State>,
    backups: Arc<Backups>,
    dir: PathBuf,
    pub(crate) has_console: bool,
    measured: Mutex<Measured>,
}

#[derive(Default)]
struct Measured {
    own: History,
    disk_free_bytes: Option<u64>,
    memory_bytes: Option<u64>,
    /// The history that each member last sent, and when, so that the charts keep a dead one's share.
    histories: BTreeMap<ReplicaId, (Instant, Vec<Activity>)>,
}

enum Reply {
    Report(Box<OwnReport>),
    EarlierRelease,
    Silence(String),
}

impl Surveyor {
    pub(crate) fn new(
        state: Arc<State>,
        backups: Arc<Backups>,
        dir: &Path,
        has_console: bool,
    ) -> Self {
        Self { state, backups, dir: dir.to_owned(), has_console, measured: Mutex::default() }
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples this node until it is cancelled. A disk that hangs delays only its own figure.
    pub(crate) async fn keep_measuring(self: Arc<Self>) {
        let activity = async {
            loop {
                let totals = self.state.groups.get().map(|groups| Totals::of(&groups.host));
                self.measured().own.record(totals.unwrap_or_default());
                sleep(Activity::PERIOD).await;
            }
        };
        let resources = async {
            loop {
                let dir = self.dir.clone();
                let read = spawn_blocking(move || (fs::space(dir).ok(), resident_bytes()));
                let (space, memory_bytes) = read.await.unwrap_or_default();
                self.measured().disk_free_bytes = space.map(|space| space.free_bytes);
                self.measured().memory_bytes = memory_bytes;
                sleep(Activity::PERIOD).await;
            }
        };
        join(activity, resources).await;
    }

    /// Returns this node's report, once its replica runs. Never waits.
    pub(crate) fn own_report(&self) -> Option<Box<OwnReport>> {
        let forward = Box::new(AdminForward(Arc::clone(&self.state)));
        let status = self.state.node()?.admin_handler(forward).status();
        let health = self.state.report();
        let groups = self.state.groups.get()?;
        let (replicas, leads) = groups.share();
        let troubled_groups = groups.troubled_groups();

        let measured = self.measured();
        let Measured { disk_free_bytes, memory_bytes, .. } = *measured;
        Some(Box::new(OwnReport {
            node: NodeReport { status, health, disk_free_bytes, memory_bytes, replicas, leads },
            troubled_groups,
            backups: self.backups.age(),
            history: measured.own.periods(),
        }))
    }

    pub(crate) async fn survey(&self) -> ClusterReport {
        let Some((node, own)) = self.state.node().zip(self.own_report()) else {
            return verdict::waiting(&self.state.report());
        };
        let membership = node.membership();
        let mut members: Vec<_> = membership.members().collect();
        members.sort_by_key(|member| member.id);

        let asked = members.iter().map(|member| self.ask(member, &own.node.status));
        let replies = join_all(asked).await;
        let reports = || {
            replies.iter().filter_map(|(reply, _)| match reply {
                Reply::Report(report) => Some(&**report),
                Reply::EarlierRelease | Reply::Silence(_) => None,
            })
        };

        let prefixes = reports().map(|report| report.node.status.committed);
        let committed = prefixes.max().unwrap_or_default();
        let describe = |(member, reply)| surveyed(member, reply, node, &membership, committed);
        let mut report = ClusterReport {
            cluster: Some(own.node.status.cluster),
            replica: Some(own.node.status.replica),
            members: members.iter().copied().zip(&replies).map(describe).collect(),
            troubled_groups: merge_troubled_groups(reports()),
            backups: reports()
                .filter_map(|report| report.backups)
                .min_by_key(|backups| backups.age.unwrap_or(Duration::MAX)),
            history: self.merge_histories(reports()),
            ..verdict::waiting(&own.node.health)
        };
        self.count_tolerance(&mut report, &membership);
        verdict::judge(report)
    }

    /// Returns a member's reply, and the round trip to it.
    async fn ask(&self, member: &Member, own: &StatusReport) -> (Reply, Option<Duration>) {
        if member.id == own.replica {
            let stopping = Reply::Silence("it is stopping".to_owned());
            return (self.own_report().map_or(stopping, Reply::Report), None);
        }

        let address = member.addresses.first().map_or("", String::as_str);
        let mut round_trip = None;
        let reply = timeout(ANSWER_TIMEOUT, self.exchange(address, &mut round_trip)).await;
        let reply = match reply.unwrap_or_else(|_| Err(format!("no answer in {ANSWER_TIMEOUT:?}")))
        {
            Ok(Reply::Report(report))
                if (report.node.status.cluster, report.node.status.replica)
                    != (own.cluster, member.id) =>
            {
                let StatusReport { replica, cluster, .. } = report.node.status;
                Reply::Silence(format!("{replica} of cluster {cluster} has its address"))
            }
            Ok(reply) => reply,
            Err(reason) => Reply::Silence(reason),
        };
        let round_trip = round_trip.filter(|_| !matches!(reply, Reply::Silence(_)));
        (reply, round_trip)
    }

    async fn exchange(
        &self,
        address: &str,
        round_trip: &mut Option<Duration>,
    ) -> Result<Reply, String> {
        let connected = self.state.endpoint.connect(address).await;
        let mut link = connected.map_err(|error| error.to_string())?;

        let began = Instant::now();
        exchange::write(&mut *link, &Request::Report).await.map_err(|error| error.to_string())?;
        let mut response = exchange::read(&mut *link).await;
        *round_trip = Some(began.elapsed());
        if matches!(response, Ok(Response::Accepted)) {
            response = exchange::read(&mut *link).await;
        }

        match response.map_err(|error| error.to_string())? {
            Response::Report(report) => Ok(Reply::Report(report)),
            Response::Failed(error) if is_unknown_request(&error) => Ok(Reply::EarlierRelease),
            Response::Failed(error) => Err(error.to_string()),
            other @ (Response::Description(_)
            | Response::Accepted
            | Response::Changed(_)
            | Response::Transferred(_)
            | Response::Gossip(_)) => Err(exchange::failure(Ok(other)).to_string()),
        }
    }

    fn merge_histories<'a>(&self, reports: impl Iterator<Item = &'a OwnReport>) -> Vec<Activity> {
        let now = Instant::now();
        let histories = &mut self.measured().histories;
        for report in reports {
            histories.insert(report.node.status.replica, (now, report.history.clone()));
        }

        histories.retain(|_, (received, _)| now - *received < history::SPAN);
        history::merge(
            histories.values().map(|(received, periods)| (now - *received, &periods[..])),
        )
    }

    /// Sets the number of groups, and the failures that all of them survive.
    fn count_tolerance(&self, report: &mut ClusterReport, hosts: &Membership) {
        let up = report.members.iter().filter(|member| verdict::can_vote(member));
        let up: Vec<_> = up.map(|member| member.id).collect();

        report.tolerates = tolerance::failures_survived(hosts, &up);
        if let Some(groups) = self.state.groups.get() {
            groups.for_each_membership(|membership| {
                report.groups += 1;
                report.tolerates =
                    report.tolerates.min(tolerance::failures_survived(membership, &up));
            });
        }

        // A member knows of single replicas that are behind or stopped.
        let mut reports = report.members.iter().filter_map(|member| member.report.as_ref());
        if reports.any(|report| report.health.live && !report.health.can_stop) {
            report.tolerates = report.tolerates.min(Some(0));
        }
    }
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
    let (is_connected, prefix, level) = node.shared().published(|published| {
        let status = &published.status;
        let prefix = published.progress.peer_prefixes.iter().find(|(peer, _)| *peer == id);
        let level = published.levels.iter().find(|(peer, _)| *peer == id);
        (
            id == status.replica || status.connected_peers.contains(&id),
            prefix.map(|(_, prefix)| *prefix),
            level.and_then(|(_, level)| *level),
        )
    });

    let report = if let Reply::Report(report) = reply { Some(&report.node) } else { None };
    let applied = report.map(|report| report.status.applied).or(prefix);
    SurveyedMember {
        id,
        address: member.addresses.first().cloned().unwrap_or_default(),
        is_voter: membership.voter_index(id).is_some(),
        is_connected,
        is_earlier_release: matches!(reply, Reply::EarlierRelease),
        silence: if let Reply::Silence(reason) = reply { Some(reason.clone()) } else { None },
        round_trip_us: round_trip.map(|time| time.as_micros() as u64),
        behind: applied.map(|applied| committed.max(applied).distance_from(applied)),
        known: report.map(|report| report.status.known).or(level.map(Into::into)),
        report: report.cloned().map(Box::new),
    }
}

/// Lists each group once, with the worst problem that a host reports for it.
fn merge_troubled_groups<'a>(reports: impl Iterator<Item = &'a OwnReport>) -> Vec<TroubledGroup> {
    let mut groups: Vec<_> = reports.flat_map(|report| report.troubled_groups.clone()).collect();
    groups.sort_by_key(|troubled| {
        (!troubled.is_unavailable, troubled.problem == "groups_under_replicated", troubled.group)
    });

    let mut listed = BTreeSet::new();
    groups.retain(|troubled| listed.insert(troubled.group));
    groups.truncate(TROUBLED_GROUPS_MAX);
    groups
}
