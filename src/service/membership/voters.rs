//! Makes the automatic changes of the membership, as the [`Policy`] decides them.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Membership};
use paxos_core::quorum::QuorumRule;
use tokio::time::sleep;

use crate::base::problem::Problem;
use crate::service::control::exchange;
use crate::service::error::OperationError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::policy::Policy;
use crate::service::membership::{Members, forward};
use crate::service::protocol::presence::Presence;
use crate::service::reporter::Reporter;
use crate::service::state::State;
use crate::types::cluster::standby::is_standby;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const PROBLEM: &str = "awaiting_replacement";

/// Returns this node's policy, with what its catalog says about the hosts.
pub(super) fn policy(members: &Members) -> Policy {
    let mut policy = members.policy.clone();
    policy.resolved_peers.clone_from(&members.state.discovery.known().resolved_peers);
    let catalog = members.state.catalog_groups().map(|groups| groups.catalog());
    let Some(catalog) = catalog.filter(|catalog| catalog.is_elastic()) else { return policy };

    let roster = policy.roster.insert(catalog.roster().clone());
    if !roster.leaving.is_empty() {
        let counts = catalog.replica_counts();
        policy.emptied.extend(roster.leaving.iter().filter(|host| !counts.contains_key(host)));
    }
    policy
}

/// Updates and returns the leader's record of who is up.
pub(crate) fn observe(members: &Members, membership: &Membership, elapsed: Duration) -> Presence {
    let up = members.state.up_members();
    let mut presence = members.presence();
    presence.observe(membership, &up, elapsed);
    presence.clone()
}

/// Makes the changes that are due while this node leads. Runs until it is cancelled.
pub(crate) async fn maintain(members: Arc<Members>) {
    let state = &members.state;
    let Ok(node) = state.started().await else { return };
    let mut reporter = Reporter::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        if !node.watch_events().borrow().is_leader {
            *members.presence() = Presence::default();
            continue;
        }

        // Counting intervals keeps a pause of this process from passing for a member's absence.
        let membership = node.membership();
        let presence = observe(&members, &membership, CHECK_INTERVAL);
        let policy = policy(&members);
        for (change, line) in policy.due_changes(&membership, &presence, node.identity.replica) {
            if let Change::Remove(id) = change
                && !policy.emptied.contains(&id)
                && is_running(state, &membership, id).await
            {
                members.presence().forget(id);
                continue;
            }

            match make_change(state, node, &membership, change).await {
                Ok(()) => {
                    tracing::info!("changed the membership to {line}");
                    break;
                }
                Err(error) if error.is_retryable() => tracing::debug!(%error, "cannot {line} yet"),
                Err(error) => reporter.warn(&format!("cannot {line}: {error}")),
            }
        }
    }
}

/// Returns whether a member answers at its address, as one does that is only starting or overloaded.
async fn is_running(state: &State, membership: &Membership, id: ReplicaId) -> bool {
    let Some(member) = membership.members().find(|member| member.id == id) else { return false };
    let Some(address) = member.addresses.first() else { return false };
    let probe = exchange::describe(&state.endpoint, address, None).await;
    probe.is_ok_and(|node| member.keys.contains(&node.key))
}

/// Makes an automatic change, unless it endangers a group or `membership` is no longer the newest.
pub(in crate::service) async fn make_change(
    state: &State,
    node: &AnyReplica,
    membership: &Membership,
    change: Change,
) -> Result<(), OperationError> {
    let check_not_needed = || {
        let next = membership.changed(change.clone());
        if next.is_ok_and(|next| node.access().drops_needed_member(&next)) {
            let reason = "only the member that would be removed may have applied a command";
            return Err(OperationError::Unavailable(reason.to_owned()));
        }
        Ok(())
    };
    check_not_needed()?;
    forward::check_groups(state, node, &change).await?;
    // The leader may have met a panic meanwhile.
    check_not_needed()?;

    let changed = node.access().reconfigure_from(change, Some(membership.epoch())).await;
    changed.map(drop).map_err(forward::change_error)
}

/// Waits while a member is down whose place this node has yet to take, so that a rollout does not
/// stop another one. `is_additional` says that it has just joined at a new address. Cancel safe.
pub(crate) async fn wait_for_role(state: &State, is_additional: bool) {
    while let Some(problem) = awaited_replacement(state, is_additional) {
        state.problems.report(problem);
        sleep(CHECK_INTERVAL).await;
    }
    state.problems.clear(PROBLEM);
}

fn awaited_replacement(state: &State, is_additional: bool) -> Option<Problem> {
    let view = state.view()?;
    let up = state.up_members();

    let down_voter = view.membership.voters().iter().find(|voter| !up.contains(&voter.id));
    let is_majority = *view.membership.quorums().rule() == QuorumRule::Majority;
    if let Some(voter) = down_voter.filter(|_| is_majority && view.own().is_some_and(is_standby)) {
        let cause = format!("{} is down, and this standby has not taken its vote yet", voter.id);
        return Some(Problem::unready(PROBLEM, cause, "wait, or start that member"));
    }

    let groups = state.groups.get().filter(|_| is_additional)?;
    let is_replaced = |id| view.membership.joining().iter().any(|new| new.replaces == Some(id));
    let host =
        groups.target_hosts().into_iter().find(|id| !up.contains(id) && !is_replaced(*id))?;
    let cause = format!("{host} is down, and this new host has not taken over its replicas");
    let remedy =
        "start that host. If it is gone, run `paxosctl remove`, or wait for `host.dead_after`";
    Some(Problem::unready(PROBLEM, cause, remedy))
}
