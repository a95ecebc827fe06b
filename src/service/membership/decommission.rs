//! Starts, follows and cancels the decommissioning of hosts (rule G6).
//!
//! The catalog records that they are leaving. Group 0's leader then moves their replicas
//! (`groups::repair`) and removes them (`voters`), whether or not the caller still waits.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, FORMER_MAX, Membership};
use paxos_core::output::Halt;
use paxos_core::quorum::QuorumRule;
use tokio::time::{Instant, sleep};

use crate::operations::admin::{DecommissionReport, DecommissionStep};
use crate::service::error::OperationError;
use crate::service::groups::{Command, GroupError, Groups, RosterChange};
use crate::service::membership::admit;
use crate::service::membership::forward::{self, group_error};
use crate::service::state::State;
use crate::types::cluster::standby::is_standby;
use crate::types::error::StopReason;

/// The longest time for which [`DecommissionStep::Wait`] holds its report.
const WAIT_MAX: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Carries out one step, and reports the progress.
pub(crate) async fn run(
    state: &State,
    hosts: &[ReplicaId],
    step: DecommissionStep,
) -> Result<DecommissionReport, OperationError> {
    let waiting = || OperationError::Unavailable(state.health().to_string());
    let groups = state.groups.get().ok_or_else(waiting)?;
    let membership = groups.hosts.membership();
    if let Some(host) = hosts.iter().find(|host| was_never_member(&membership, **host)) {
        return Err(OperationError::Refused(format!("{host} is not a member")));
    }

    let named = members(groups, hosts)?;
    match step {
        _ if named.is_empty() => {}
        DecommissionStep::Start => start(state, groups, named).await?,
        DecommissionStep::Wait => wait(groups, hosts).await?,
        DecommissionStep::Cancel => {
            refresh(groups).await?;
            if groups.catalog().is_elastic() {
                let stay = Command::Roster(RosterChange::Stay(named));
                groups.execute(stay).await.map_err(group_error)?;
            }
        }
    }

    let remaining = members(groups, hosts)?;
    let obstacle = groups.obstacle_to_leaving(&remaining);
    Ok(DecommissionReport { remaining: groups.host_reports(remaining), obstacle })
}

/// Catches up with the cluster. The error does not name the catalog, which many programs lack.
async fn refresh(groups: &Arc<Groups>) -> Result<(), OperationError> {
    groups.refresh().await.map_err(|error| {
        let GroupError::Unavailable(why) = error else { return group_error(error) };
        OperationError::Unavailable(format!(
            "nothing was changed, because the cluster does not serve ({why}): see `paxosctl health`"
        ))
    })
}

fn was_never_member(membership: &Membership, id: ReplicaId) -> bool {
    let former = membership.former();
    let is_known = membership.contains(id) || former.iter().any(|former| former.id == id);
    let may_be_forgotten = former.len() == FORMER_MAX && id < admit::highest_id(membership);
    !(is_known || may_be_forgotten)
}

/// Returns those of `hosts` whose removal has not taken effect.
fn members(groups: &Groups, hosts: &[ReplicaId]) -> Result<BTreeSet<ReplicaId>, OperationError> {
    let stopped = groups.hosts.stop_reason().clone();
    let memberships = groups.hosts.memberships();
    let mut members: BTreeSet<_> = hosts.iter().copied().collect();
    members.retain(|host| memberships.iter().any(|(_, membership)| membership.contains(*host)));
    if matches!(stopped, Some(StopReason::Halt(Halt::Removed { .. }))) {
        members.remove(&groups.host.id());
    }

    match stopped.filter(|_| !members.is_empty()) {
        Some(reason) => Err(OperationError::Unknown(format!(
            "this host has stopped ({reason}); repeat the request on another"
        ))),
        None => Ok(members),
    }
}

async fn start(
    state: &State,
    groups: &Arc<Groups>,
    hosts: BTreeSet<ReplicaId>,
) -> Result<(), OperationError> {
    refresh(groups).await?;
    groups.report_hosts().await.map_err(group_error)?;
    let leaving = &groups.catalog().roster().leaving | &hosts;
    check_voters(&groups.hosts.membership(), &leaving).map_err(OperationError::Refused)?;

    if groups.catalog().is_elastic() {
        let leave = Command::Roster(RosterChange::Leave(hosts));
        return groups.execute(leave).await.map_err(group_error);
    }
    if groups.catalog().entries().len() > 0 {
        return Err(OperationError::Refused(
            "decommissioning needs library level 1: upgrade every host, and run `paxosctl raise`"
                .to_owned(),
        ));
    }

    // There is nothing to move. This host goes last, because it then stops.
    let mut hosts = Vec::from_iter(hosts);
    hosts.sort_by_key(|host| *host == groups.host.id());
    for host in hosts {
        forward::reconfigure(state, Change::Remove(host)).await?;
    }
    Ok(())
}

/// Requires that group 0 can do without the votes of the `leaving` hosts.
fn check_voters(membership: &Membership, leaving: &BTreeSet<ReplicaId>) -> Result<(), String> {
    let is_majority = *membership.quorums().rule() == QuorumRule::Majority;
    let voter = membership.voters().iter().find(|voter| leaving.contains(&voter.id));
    if let Some(voter) = voter.filter(|_| !is_majority) {
        return Err(format!(
            "{} votes under a quorum rule other than a majority; first make it an observer with \
             `paxosctl set`",
            voter.id
        ));
    }

    let standbys = membership.observers().iter().filter(|observer| is_standby(observer));
    if membership.voters().iter().chain(standbys).all(|host| leaving.contains(&host.id)) {
        return Err("no voter would remain; add a host first".to_owned());
    }
    Ok(())
}

/// Waits briefly for the removals. A host that is itself removed can then still report that.
async fn wait(groups: &Groups, hosts: &[ReplicaId]) -> Result<(), OperationError> {
    let deadline = Instant::now() + WAIT_MAX;
    while !members(groups, hosts)?.is_empty() && Instant::now() < deadline {
        sleep(POLL_PAUSE).await;
    }

    let catalog = groups.catalog();
    let mut named = catalog.listed_hosts().filter(|host| hosts.contains(host));
    match named.find(|host| catalog.is_elastic() && !catalog.roster().leaving.contains(host)) {
        Some(host) => {
            Err(OperationError::Refused(format!("the decommissioning of {host} was cancelled")))
        }
        None => Ok(()),
    }
}
