//! Replaces the groups that have lost their quorum, while group 0 still has one. Rules B9 and B10.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use paxos_core::ids::{Epoch, GroupId, ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use super::calls::{Call, ask};
use super::images::open_snapshot;
use super::layout::founder_format;
use super::{Backups, down_hosts, running_groups, text};
use crate::base::blocking::spawn_blocking;
use crate::operations::admin::{LeaderContact, LostGroupReport, RecoveryRequest};
use crate::operations::backup::online::{copy_survivor, create_group};
use crate::operations::backup::{Backup, Progress};
use crate::runtime::mailbox::{Control, OpenSnapshot};
use crate::runtime::status::Receiving;
use crate::service::groups::{Groups, RestoreStep};
use crate::service::state::State;
use crate::types::machine::catalog;

/// A running replica. The greater of two without a leader is the more advanced.
#[derive(Clone, Copy, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct ReplicaState {
    has_leader: bool,
    committed: Slot,
    uncommitted: usize,
}

/// The data that a successor starts with.
enum Seed {
    Survivor(Option<OpenSnapshot>),
    File(Backup),
    Empty,
}

/// Returns the state of this host's replica, unless it has none that has received any data.
pub(super) fn probe(groups: &Groups, group: GroupId) -> Option<ReplicaState> {
    let node = groups.running(group)?.access();
    if node.is_incomplete() {
        return None;
    }

    let status = node.status().replica;
    let state = ReplicaState {
        has_leader: node.diagnosis().leader == LeaderContact::Connected,
        committed: status.committed,
        uncommitted: status.votes_held + status.values_ahead,
    };

    let is_empty_joiner = status.committed == Slot::ZERO && status.epoch > Epoch::FIRST;
    (state.has_leader || !is_empty_joiner).then_some(state)
}

/// The committed slots in a replica's log.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Extent {
    trimmed: Slot,
    /// The end of the prefix, or the slot of a snapshot that is arriving.
    committed: Slot,
}

pub(super) fn extent_here(groups: &Groups, group: GroupId) -> Option<Extent> {
    let status = groups.running(group)?.access().status();
    let arriving = arriving_slot(status.snapshots.receiving, &status.replica.connected_peers);
    Some(Extent {
        trimmed: status.replica.trimmed,
        committed: status.replica.committed.max(arriving),
    })
}

/// Returns the slot of a snapshot whose download can finish. One from a lost peer stays open.
fn arriving_slot(receiving: Option<Receiving>, connected: &[ReplicaId]) -> Slot {
    receiving
        .filter(|snapshot| {
            snapshot.held_bytes >= snapshot.bytes || connected.contains(&snapshot.from)
        })
        .map_or(Slot::ZERO, |snapshot| snapshot.slot)
}

/// The epoch of a membership, and the hosts of its voters.
type Voters = (Epoch, Vec<ReplicaId>);

/// What the reachable hosts know of their replicas.
#[derive(Default)]
struct HostReports {
    /// The replicas whose on-disk state is unusable, by group and host. They count as lost.
    damaged: BTreeSet<(GroupId, ReplicaId)>,
    /// The newest voters that a replica without a leader knows.
    last_voters: BTreeMap<GroupId, Voters>,
}

/// Returns the groups whose state on this host is damaged or incomplete.
pub(super) fn unusable_here(groups: &Groups) -> BTreeSet<GroupId> {
    let mut all: BTreeSet<_> = groups.catalog().entries().map(|(group, _)| group).collect();
    all.retain(|group| groups.running(*group).is_some_and(|node| node.access().is_incomplete()));
    &all | &groups.damaged_groups()
}

/// Returns the last voters of each group whose replica on this host has no leader.
pub(super) fn last_voters_here(groups: &Groups) -> Vec<(GroupId, Voters)> {
    let all: Vec<_> = groups.catalog().entries().map(|(group, _)| group).collect();
    let last_voters = |group| groups.running(group)?.access().diagnosis().last_voters;
    all.into_iter().filter_map(|group| Some((group, last_voters(group)?))).collect()
}

impl HostReports {
    /// A host that does not answer reports nothing.
    async fn collect(state: &State, groups: &Groups) -> Self {
        let mut reports = Self::default();
        for host in state.up_members() {
            let reply = ask(groups, host, Call::Damaged).await.unwrap_or_default();
            let damaged: Vec<GroupId> = postcard::from_bytes(&reply).unwrap_or_default();
            reports.damaged.extend(damaged.into_iter().map(|group| (group, host)));

            let Ok(reply) = ask(groups, host, Call::LastVoters).await else {
                continue;
            };
            let known: Vec<(GroupId, Voters)> = postcard::from_bytes(&reply).unwrap_or_default();
            for (group, voters) in known {
                if reports.last_voters.get(&group).is_none_or(|newest| newest.0 < voters.0) {
                    reports.last_voters.insert(group, voters);
                }
            }
        }
        reports
    }

    /// Returns whether a host is up, and its files of `group` are not known to be damaged.
    fn is_live(&self, state: &State, group: GroupId, host: ReplicaId) -> bool {
        state.up_members().contains(&host) && !self.damaged.contains(&(group, host))
    }

    /// Returns a group's live voters and its lost ones. These are the catalog's, unless those have a
    /// majority and the group has lost its leader before that could report a change.
    fn split_voters(
        &self,
        state: &State,
        group: GroupId,
    ) -> Result<(Vec<ReplicaId>, Vec<ReplicaId>), String> {
        let entry = running_groups(state)?.catalog().entry(group).map_err(text)?.clone();
        let split = |voters: &[ReplicaId]| -> (Vec<_>, Vec<_>) {
            voters.iter().partition(|host| self.is_live(state, group, **host))
        };

        let (live, lost) = split(&entry.placement(group).voters);
        Ok(match self.last_voters.get(&group) {
            Some((epoch, voters)) if *epoch > entry.epoch() && live.len() > lost.len() => {
                split(voters)
            }
            Some(_) | None => (live, lost),
        })
    }
}

/// Returns whether only damaged replicas are ahead of the intact ones, and all of those have trimmed
/// the next slot. They may elect a leader, but no state can ever apply its log.
async fn is_stranded(
    state: &State,
    group: GroupId,
    host_reports: &HostReports,
) -> Result<bool, String> {
    if host_reports.damaged.iter().all(|(damaged, _)| *damaged != group) {
        return Ok(false);
    }

    let groups = running_groups(state)?;
    let mut intact_through = Slot::ZERO;
    let mut damaged = Vec::new();
    let mut hosts = groups.hosts_of(group).await.map_err(text)?;
    hosts.retain(|host| state.up_members().contains(host));
    for host in hosts {
        let reply = ask(groups, host, Call::Extent(group)).await.map_err(|error| {
            format!("cannot tell whether {group} can repair its damaged replicas: {error}")
        })?;
        let extent: Option<Extent> = postcard::from_bytes(&reply).map_err(text)?;
        if host_reports.damaged.contains(&(group, host)) {
            damaged.extend(extent);
        } else if let Some(extent) = extent {
            intact_through = intact_through.max(extent.committed);
        }
    }

    damaged.retain(|log| log.committed > intact_through);
    Ok(!damaged.is_empty() && damaged.iter().all(|log| log.trimmed > intact_through))
}

/// Describes a group if it has lost its quorum, or every state that could catch up.
async fn examine(
    state: &State,
    group: GroupId,
    host_reports: &HostReports,
) -> Result<Option<LostGroupReport>, String> {
    let groups = running_groups(state)?;
    let placement = groups.catalog().entry(group).map_err(text)?.placement(group);
    let (live, lost) = host_reports.split_voters(state, group)?;
    let is_stranded = is_stranded(state, group, host_reports).await == Ok(true);
    if live.len() > lost.len() && !is_stranded {
        return Ok(None);
    }

    let is_damaged = |host: &ReplicaId| host_reports.damaged.contains(&(group, *host));
    // Such voters still elect a leader, which an empty joiner follows without ever getting a state.
    let has_no_source = is_stranded || (live.is_empty() && lost.iter().all(is_damaged));
    let counts = |replica: &ReplicaState| !has_no_source || replica.committed > Slot::ZERO;

    let hosts: BTreeSet<_> =
        groups.hosts_of(group).await.map_err(text)?.into_iter().chain(live).collect();
    let mut best: Option<(ReplicaState, ReplicaId)> = None;
    for host in hosts {
        if host_reports.is_live(state, group, host) {
            let reply = ask(groups, host, Call::Probe(group)).await?;
            let replica: Option<ReplicaState> = postcard::from_bytes(&reply).map_err(text)?;
            if let Some(mut replica) = replica.filter(counts) {
                replica.has_leader &= !is_stranded;
                best = best.max(Some((replica, host)));
            }
        }
    }

    let has_leader = best.is_some_and(|(replica, _)| replica.has_leader);
    Ok((!has_leader).then(|| LostGroupReport {
        group,
        kind: placement.kind,
        damaged: lost.iter().copied().filter(is_damaged).collect(),
        lost,
        survivor: best.map(|(_, host)| host),
        committed: best.map_or(Slot::ZERO, |(replica, _)| replica.committed),
        successor: None,
        error: None,
    }))
}

/// Finds the lost groups, and replaces them if the request is confirmed.
pub(super) async fn recover(
    backups: &Backups,
    request: &RecoveryRequest,
    progress: &Progress,
) -> Result<Vec<LostGroupReport>, String> {
    let state = &backups.state;
    let groups = running_groups(state)?;
    if request.file.is_some() && request.only.is_none() {
        return Err("name the group that the file is for".to_owned());
    }
    groups.refresh().await.map_err(|error| {
        format!("{error}. If group 0 has lost its quorum too, use `paxosctl recover`")
    })?;

    let all = || groups.catalog().entries().map(|(group, _)| group).collect();
    let host_reports = HostReports::collect(state, groups).await;
    let mut reports = Vec::new();
    let candidates = request.only.map_or_else(all, |group| vec![groups.current_id(group)]);
    for &group in &candidates {
        reports.extend(examine(state, group, &host_reports).await?);
    }
    if reports.is_empty() {
        // An empty list must not hide that a host could not be asked.
        for group in candidates {
            is_stranded(state, group, &host_reports).await?;
        }
    }
    if !reports.is_empty() && groups.hosts.level().library < catalog::LEVEL {
        return Err("this cluster's level was not raised after its upgrade, so its groups cannot \
                    be replaced while it runs; stop all hosts and use `paxosctl recover`"
            .to_owned());
    }

    let total = reports.len();
    for (done, report) in reports.iter_mut().enumerate().filter(|_| request.confirmed) {
        progress.set_step(format!("recovering {}, {} of {total}", report.group, done + 1));
        match recover_one(backups, request, report, &host_reports).await {
            Ok(successor) => report.successor = Some(successor),
            Err(error) => report.error = Some(error),
        }
    }
    Ok(reports)
}

async fn recover_one(
    backups: &Backups,
    request: &RecoveryRequest,
    report: &LostGroupReport,
    host_reports: &HostReports,
) -> Result<GroupId, String> {
    let state = &backups.state;
    let groups = running_groups(state)?;
    let group = report.group;
    if request.only.is_none() && !report.damaged.is_empty() {
        return Err("name it with --group to give up its damaged replicas".to_owned());
    }

    let seed = match (&request.file, report.survivor) {
        (Some(file), _) => Seed::File(open_file(state, groups, group, file.clone()).await?),
        (None, Some(host)) => {
            check_live_voters_run(groups, group, host_reports.split_voters(state, group)?.0)
                .await?;
            let reply = ask(groups, host, Call::Recover(group)).await?;
            groups.refresh().await.map_err(text)?;
            return postcard::from_bytes(&reply).map_err(text);
        }
        (None, None) if request.allow_empty => {
            // A replica that is starting, or has stopped, may still have the data.
            check_live_voters_run(groups, group, host_reports.split_voters(state, group)?.0)
                .await?;
            Seed::Empty
        }
        (None, None) => return Err("no replica of it runs; use --from or --allow-empty".to_owned()),
    };
    replace(backups, group, seed).await
}

/// Protects a voter that is starting or has stopped, and may have more than the chosen survivor.
async fn check_live_voters_run(
    groups: &Groups,
    group: GroupId,
    voters: Vec<ReplicaId>,
) -> Result<(), String> {
    for host in voters {
        let reply = ask(groups, host, Call::Probe(group)).await?;
        let replica: Option<ReplicaState> = postcard::from_bytes(&reply).map_err(text)?;
        replica.ok_or_else(|| not_running(host))?;
    }
    Ok(())
}

fn not_running(host: ReplicaId) -> String {
    format!("{host} stores a replica that is not running; check its health")
}

/// Verifies a backup file, and that it is one of `group`, in this cluster or one that it has replaced.
async fn open_file(
    state: &State,
    groups: &Groups,
    group: GroupId,
    file: String,
) -> Result<Backup, String> {
    let backup = spawn_blocking(|| Backup::open(file)).await.map_err(text)?.map_err(text)?;
    let origin = backup.info().origin;
    let is_replaced = state.discovery.lineage.borrow().order_for(origin.cluster).is_some();
    let is_related = origin.cluster == groups.host.cluster() || is_replaced;
    if !is_related || groups.current_id(origin.group) != group {
        return Err(format!("the file holds {} of cluster {}", origin.group, origin.cluster));
    }
    Ok(backup)
}

pub(super) async fn replace_with_survivor(
    backups: &Backups,
    group: GroupId,
) -> Result<GroupId, String> {
    let node = running_groups(&backups.state)?.running(group).ok_or("the replica has stopped")?;
    // A durable state or its record may be ahead of the prefix, and no leader can confirm the rest.
    node.access().request(Control::CommitApplied);
    let snapshot = open_snapshot(&node.access()).await.map_err(|error| {
        format!("{error}; if that lasts, stop all hosts and use `paxosctl recover`")
    })?;
    replace(backups, group, Seed::Survivor(snapshot)).await
}

/// Bootstraps a successor of `old` on this host, and lists it in place of `old`.
async fn replace(backups: &Backups, old: GroupId, seed: Seed) -> Result<GroupId, String> {
    let state = &backups.state;
    let groups = running_groups(state)?;
    let _turn = backups.recovering.lock().await;
    groups.refresh().await.map_err(text)?;
    let new = groups.catalog().unused_ids().next().expect("ids do not run out");
    groups.restore_step(RestoreStep::Reserve { old, new, founder: groups.host.id() }).await?;

    if let Err(error) = bootstrap(state, groups, old, new, seed).await {
        // Frees the space. Otherwise that happens at a restart after the next attempt.
        let _retired = groups.host.retire(new).await;
        return Err(error);
    }

    let avoid = down_hosts(state, groups);
    groups.restore_step(RestoreStep::Replace { old, new, avoid }).await?;
    tracing::warn!("forced recovery: {new} replaces {old}, and may lack acknowledged writes");
    Ok(new)
}

/// Creates the replica of `new`. Fails if `old` has made progress or has a quorum again.
async fn bootstrap(
    state: &State,
    groups: &Arc<Groups>,
    old: GroupId,
    new: GroupId,
    seed: Seed,
) -> Result<(), String> {
    let committed = async || {
        let host_reports = HostReports::collect(state, groups).await;
        let report = examine(state, old, &host_reports).await?.ok_or("it has a quorum again")?;
        Ok::<_, String>(report.committed)
    };
    let before = committed().await?;

    let host = groups.host.clone();
    let format = founder_format(host.cluster(), new, host.id());
    let creating = spawn_blocking(move || {
        create_group(&host, format, |sink| match seed {
            Seed::Survivor(snapshot) => copy_survivor(&host, old, snapshot, sink),
            Seed::File(backup) => backup.copy_to(sink),
            Seed::Empty => Ok(()),
        })
    });
    creating.await.map_err(text)?.map_err(text)?;

    if committed().await? != before {
        return Err("it has committed more slots meanwhile; try again".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn download_from_a_lost_peer_counts_only_if_it_is_complete() {
        let from = ReplicaId::new(1);
        let slot = Slot::new(9);
        let download = |held_bytes| Some(Receiving { from, slot, held_bytes, bytes: 100 });

        assert_eq!(arriving_slot(download(99), &[ReplicaId::new(2)]), Slot::ZERO);
        assert_eq!(arriving_slot(download(99), &[from]), slot);
        assert_eq!(arriving_slot(download(100), &[]), slot);
    }
}
