//! A member's probes of the members and listed peers that it is not connected to.
//!
//! They tell an empty node at such an address that a cluster exists (rule J6), find members that
//! have moved, and reveal a second cluster (rule J10). Connected members are probed only to tell
//! them of orders, refusals and this node's new address.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::base::problem::Problem;
use crate::service::control::{exchange, peers};
use crate::service::directory::Directory;
use crate::service::lineage::conflict::{self, Conflict};
use crate::service::lineage::rivals::{self, OTHER_CLUSTER, RIVAL_MEMORY};
use crate::service::membership::{Members, newcomers, plan, transports};
use crate::service::protocol::addresses::{has_address, is_same};
use crate::service::protocol::description::{Description, NodeState, Round, View};
use crate::service::state::State;

/// How often the member checks which others it is connected to.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time between the starts of two probes of a silent address. The endpoint paces their dials, so
/// that a node which starts there is contacted within about a second.
const SILENT_INTERVAL: Duration = Duration::from_millis(400);
/// The time after which a probe that is under way no longer holds up the next.
const PENDING_MAX: Duration = Duration::from_millis(2250);
/// The pause after an answer from a member, while this cluster refuses requests.
const CONTESTED_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an answer, so that handshakes add little load to a cluster that is overloaded.
const ANSWERED_INTERVAL: Duration = Duration::from_secs(3);
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is cancelled.
pub(crate) async fn run(members: Arc<Members>, directory: Arc<Directory>) {
    futures::join!(
        probe_missing(&members, &directory),
        keep_peers_resolved(&members),
        rivals::deliver_orders(&members.state),
    );
}

/// The addresses of other clusters' nodes, each with the time until which it is probed.
type Rivals = BTreeMap<String, Instant>;

async fn probe_missing(members: &Members, directory: &Directory) {
    let state = &members.state;
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut probes = FuturesUnordered::new();
    let mut round = Round::new();
    let mut due = BTreeMap::new();
    let mut rivals = Rivals::new();
    let mut lineage = state.discovery.lineage.subscribe();
    // The addresses that have answered since this node's orders last changed.
    let mut informed = BTreeSet::new();
    let mut up_members = state.up_members();
    let probe = async |address: String| {
        let began = Instant::now();
        let probe = state.introduce(&address).await;
        (address, began, probe)
    };

    loop {
        tokio::select! {
            Some((address, began, probe)) = probes.next() => {
                round.insert(String::clone(&address), probe);
                if let Ok(node) = &round[&address] {
                    let pause = examine(members, &address, node, &round, &mut rivals).await;
                    due.insert(address.clone(), Instant::now() + pause);
                    informed.insert(address);
                } else if let Some(at) = due.get_mut(&address) {
                    *at = Instant::min(*at, began + SILENT_INTERVAL);
                }
                continue;
            }
            _ = ticks.tick() => {}
        }
        let is_running = state.node().is_some();
        let Some(view) = state.view() else { continue };

        let callers = core::mem::take(&mut *members.callers());
        for (address, node) in &callers {
            examine(members, address, node, &round, &mut rivals).await;
        }
        let now = Instant::now();
        expire_rivals(members, &mut rivals, now);
        rivals::enforce_contest(&members.disputes, view.cluster).await;

        let mut missing = missing_addresses(state, &view);
        missing.extend(rivals.keys().cloned());
        let is_contested = view.is_leader() && state.discovery.known().contest.is_some();
        // A node that is far behind cannot record its new address until the members dial it there.
        let is_moving = state.discovery.known().new_address.is_some();
        let informs_again = is_contested || is_moving;
        if lineage.borrow_and_update().has_changed() {
            informed.clear();
            due.clear();
        }
        if is_running && (informs_again || lineage.borrow().is_worth_sharing()) {
            let others = view.addresses().filter(|address| view.own_address() != Some(address));
            let others = others.map(|address| state.spell(address));
            missing.extend(others.filter(|address| informs_again || !informed.contains(address)));
        }

        round.retain(|address, _| missing.contains(address));
        // Until the replica runs, the view has the membership that the directory was created with.
        if is_running {
            report_need(state, plan::needs_operator(&view, &round, directory.path()).as_ref());
        }

        // A pause that began while a member was connected must not delay its probe (rule J6).
        if has_lost_member(state, &view, &mut up_members) {
            due.clear();
        }

        due.retain(|address, at| *at > now && missing.contains(address));
        for address in missing {
            if !due.contains_key(&address) {
                due.insert(address.clone(), now + PENDING_MAX);
                probes.push(probe(address));
            }
        }
    }
}

/// Updates `up_members`, and ends the backoff of those that have returned.
fn has_lost_member(state: &State, view: &View, up_members: &mut Vec<ReplicaId>) -> bool {
    let were_up = core::mem::replace(up_members, state.up_members());
    let has_returned = |id| up_members.contains(&id) && !were_up.contains(&id);
    for member in view.membership.members().filter(|member| has_returned(member.id)) {
        member.addresses.iter().for_each(|at| state.endpoint.note_contact(&state.spell(at)));
    }
    were_up.iter().any(|id| !up_members.contains(id))
}

fn expire_rivals(members: &Members, rivals: &mut Rivals, now: Instant) {
    rivals.retain(|_, until| *until > now);
    if rivals.is_empty() {
        members.disputes.forget_rivals();
        members.state.problems.clear(OTHER_CLUSTER);
    }
}

/// Shows in the node's health why it needs an operator, for as long as it does.
fn report_need(state: &State, need: Option<&Problem>) {
    for name in [plan::QUORUM_LOST, plan::REMOVED] {
        match need {
            Some(problem) if problem.name == name => state.problems.report(problem.clone()),
            Some(_) | None => state.problems.clear(name),
        }
    }
}

fn missing_addresses(state: &State, view: &View) -> BTreeSet<String> {
    let up = state.up_members();
    let down = view.membership.members().filter(|member| !up.contains(&member.id));
    let mut missing: BTreeSet<_> =
        down.flat_map(|member| &member.addresses).map(|address| state.spell(address)).collect();

    // While a member is missing, it may have exchanged addresses with this one.
    let is_own = |peer: &String| view.own_address().is_some_and(|own| is_same(own, peer));
    let may_have_moved = |peer: &String| !missing.is_empty() && is_own(peer);
    let mut peers = state.discovery.known().resolved_peers.clone();
    peers.retain(|peer| !view.has_address(peer) || may_have_moved(peer));
    missing.extend(peers.into_iter().filter(|peer| !state.is_bound_to(peer)));
    missing
}

/// Acts on the description of the node at `address`. Returns the time until its next probe.
async fn examine(
    members: &Members,
    address: &str,
    node: &Description,
    round: &Round,
    rivals: &mut Rivals,
) -> Duration {
    let state = &members.state;
    let own = state.describe();
    // Restored nodes that list only one empty peer can meet only through it.
    if let NodeState::Empty { contact: Some(contact), .. } = &node.node_state
        && own.view().is_some_and(|view| view.voter_count() == 1 && !view.has_address(contact))
    {
        rivals.insert(state.spell(contact), Instant::now() + RIVAL_MEMORY);
    }

    let Some((view, their_view)) = own.view().zip(node.view()) else { return ANSWERED_INTERVAL };
    if state.node().is_none() {
        return CHECK_INTERVAL;
    }

    if their_view.cluster == view.cluster {
        if conflict::is_later_copy(&own, node) {
            members.disputes.stop(Conflict::Identity { address: address.to_owned() });
        }
        rivals::learn_from_member(&members.disputes, node).await;
        note_location(members, view, node, address);
        newcomers::admit(state, view, their_view);
        transports::link_on_port(state, view, node);

        // A name that leads to a connected member is no exception: it may be corrected at any time.
        let is_contested = state.discovery.known().contest.is_some();
        return if is_contested { CONTESTED_INTERVAL } else { ANSWERED_INTERVAL };
    }
    if own.is_unrelated_to(node) {
        return ANSWERED_INTERVAL;
    }

    rivals::meet(&members.disputes, address, node, round).await;

    // Without an order, the two leaders decide.
    for address in their_view.leader_address().map(String::as_str).into_iter().chain([address]) {
        rivals.insert(state.spell(address), Instant::now() + RIVAL_MEMORY);
    }
    CHECK_INTERVAL * 2
}

/// Lets the transport dial a member where it was found. Keys are pinned, so a wrong address costs
/// only a failed handshake.
fn note_location(members: &Members, view: &View, node: &Description, address: &str) {
    let mut others = view.membership.members().filter(|member| member.id != view.replica);
    let Some(member) = others.find(|member| member.keys.contains(&node.key)) else { return };
    if has_address(member, address) {
        return;
    }

    members.found_at().insert(member.id, address.to_owned());
    if !members.state.connected().contains(&member.id) {
        members.state.discovery.known().unlinked.insert(address.to_owned());
    }
    if let Some(links) = members.state.links.get() {
        links.port.suggest_address(member.id, address);
    }
}

/// Follows the records of shared names, and looks for a copy of this node at its former address.
async fn keep_peers_resolved(members: &Members) {
    let state = &members.state;
    let discovery = &state.discovery;
    while state.started().await.is_ok()
        && let Some(view) = state.view()
    {
        let resolved =
            peers::resolve_for_member(&state.endpoint, &discovery.peers, &view.membership).await;
        discovery.known().resolved_peers = resolved;

        // Any other node may have that address by now, and must not take this for a contact.
        let former_address = discovery.known().former_address.clone();
        if let Some(address) = former_address.filter(|address| !view.has_address(address))
            && let Ok(node) = exchange::describe(&state.endpoint, &address, None).await
            && state.describe().is_copy_of(&node)
            && let Ok(node) = state.introduce(&address).await
        {
            members.note_caller(address, node);
        }
        sleep(RESOLVE_INTERVAL).await;
    }
}
