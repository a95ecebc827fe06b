//! Checks that the running nodes elect a leader and distribute the votes, without the operator.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;

use crate::operations::admin::has_quorum;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::outcome::{Broken, Check};
use crate::sim::cluster::plan::{Action, Naming};
use crate::sim::cluster::site::Site;
use crate::types::cluster::standby::is_standby;

/// How long a check waits for the members that are starting.
const START_TIME: Duration = Duration::from_secs(5);

/// The time in which a quorum must elect a leader, and a leader must return a vote.
const REACTION_TIME: Duration = Duration::from_secs(20);

/// Returns the running members of the cluster of `node`, with the newest membership first.
pub(crate) fn running_members<'a>(site: &'a Site, node: &Node) -> Vec<&'a Node> {
    let mut nodes = site.wanted();
    nodes.retain(|other| other.seen().is_some() && other.cluster() == node.cluster());
    nodes.sort_by_key(|other| core::cmp::Reverse(other.seen().map(|seen| seen.membership.epoch())));
    nodes
}

/// Returns whether the running members are a quorum of every membership that `paxosctl members`
/// shows as in effect on the most current one.
pub(crate) fn has_running_quorum(site: &Site, node: &Node) -> bool {
    let running = running_members(site, node);
    let is_repairing = |node: &Node| {
        node.health().is_some_and(|health| {
            health.problems.iter().any(|problem| problem.name == "log_repair")
        })
    };
    let ids: Vec<_> =
        running.iter().filter(|node| !is_repairing(node)).filter_map(|node| node.id()).collect();

    let memberships = running.first().and_then(|newest| {
        newest.with_host(|host| Some(host.parts.state.node()?.memberships()))?
    });
    memberships.is_some_and(|all| {
        all.iter().all(|(_, membership)| has_quorum(membership, |id| ids.contains(&id)))
    })
}

/// Fails if `is_wrong` holds for some node throughout [`REACTION_TIME`], without any new fault.
async fn check_ends(
    site: &Site,
    class: &str,
    is_wrong: impl Fn(&Node) -> bool,
) -> Result<(), Broken> {
    let is_starting = |node: &Node| {
        node.process().is_some()
            && node.seen().is_none()
            && node.data.borrow().member_since.is_some()
    };
    site.wait(START_TIME, || !site.nodes.iter().any(is_starting)).await;

    let began = site.now();
    let has_ended = || site.calm_since() > began || !site.wanted().into_iter().any(&is_wrong);
    if site.wait(REACTION_TIME, has_ended).await {
        return Ok(());
    }
    let detail: String = site.wanted().into_iter().map(Node::summary).collect();
    Err(Check::Remedies.broken(class, detail))
}

/// Checks that an intact majority elects a leader, although the other nodes are down.
pub(crate) async fn check_election(site: &Site) -> Result<(), Broken> {
    // After a move, nodes are promised to find each other only with current lists of peers.
    let is_findable = |node: &&Node| {
        !site.has_begun(Action::Move) || node.config.borrow().peers == site.config().peers
    };
    let leads = |node: &&Node| {
        let up = node.with_host(|host| host.parts.state.up_members()).unwrap_or_default();
        node.seen().is_some_and(|seen| {
            seen.leads_since.is_some() && has_quorum(&seen.membership, |id| up.contains(&id))
        })
    };
    let is_stuck = |node: &Node| {
        let members = running_members(site, node);
        !members.iter().any(leads)
            && members.iter().all(is_findable)
            && has_running_quorum(site, node)
    };
    check_ends(site, "an intact majority elects no leader", is_stuck).await
}

pub(crate) async fn check_votes(site: &Site) -> Result<(), Broken> {
    check_ends(site, "a joiner keeps a listed member's vote", |node| owes_vote(site, node)).await
}

/// Returns whether `node` leads, and has yet to return a vote to a member that it lists. Rule J14.
pub(crate) fn owes_vote(site: &Site, node: &Node) -> bool {
    // Zones and the records of a shared name also bear on the votes.
    if site.setup.layout.created.is_some() || site.setup.naming == Naming::SharedName {
        return false;
    }
    let Some(seen) = node.seen().filter(|seen| seen.leads_since.is_some()) else { return false };
    let membership = &seen.membership;

    let is_listed = |member: &Member| node.config.borrow().peers.contains(&member.addresses[0]);
    let is_senior = |id: ReplicaId| membership.members().filter(|other| other.id < id).count() < 3;
    let must_yield = |voter: &Member| {
        voter.id != seen.replica
            && !is_listed(voter)
            && (is_senior(seen.replica) || !is_senior(voter.id))
    };
    let is_owed = |member: &Member| {
        let runs_it = |other: &&Node| other.id() == Some(member.id) && other.is_ready();
        is_standby(member) && is_listed(member) && running_members(site, node).iter().any(runs_it)
    };
    membership.voters().iter().any(must_yield) && membership.observers().iter().any(is_owed)
}
