//! A member's dealings with other clusters: it reports them, refuses requests or stops, and shares
//! and delivers its own cluster's orders.

use core::time::Duration;
use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ClusterId;
use paxos_core::membership::Membership;
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::problem::Problem;
use crate::service::control::{exchange, peers};
use crate::service::lineage::conflict::Conflict;
use crate::service::lineage::contest::{order_after_meeting, with_earlier_meetings};
use crate::service::lineage::verdict::{Verdict, judge};
use crate::service::lineage::{Disputes, tokens};
use crate::service::protocol::description::{Description, NodeState, Round, answers};
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::Rival;
use crate::service::state::State;

/// How long a node of another cluster is probed and reported after it was last heard of.
pub(crate) const RIVAL_MEMORY: Duration = Duration::from_secs(5);
/// How long silent peers delay the start of a member.
const START_PATIENCE: Duration = Duration::from_millis(500);
/// The pause between attempts to deliver explicit orders.
const DELIVERY_INTERVAL: Duration = Duration::from_secs(3);
pub(crate) const OTHER_CLUSTER: &str = "other_cluster";
const CONTESTED: &str = "contested";

/// Asks the peers of a restarted member once whether its cluster has been replaced, and if so
/// requests the stop. `membership` is the newest in its log. Call it before clients can reach it.
pub(crate) async fn ask_before_serving(disputes: &Disputes, membership: Membership) {
    let state = &disputes.state;
    let discovery = &state.discovery;
    let own_id = state.format.get().map(|format| format.replica);
    let others = membership.voters().iter().filter(|voter| Some(voter.id) != own_id);
    let mut addresses: BTreeSet<_> =
        others.flat_map(|voter| &voter.addresses).map(|address| state.spell(address)).collect();
    disputes.note_membership(&membership);

    // A majority is not enough: the survivor that was recovered without it is the minority.
    let names: Vec<_> = addresses.iter().chain(&discovery.peers).cloned().collect();
    state.look_up_at_start(&names, names.len()).await;
    let resolved = peers::resolve_for_member(&state.endpoint, &discovery.peers, &membership).await;
    addresses.extend(resolved.iter().filter(|peer| !state.is_bound_to(peer)).cloned());
    discovery.known().resolved_peers = resolved;

    let own = state.describe();
    let deadline = Instant::now() + START_PATIENCE;
    let probe = async |address: String| {
        let probe = exchange::describe(&state.endpoint, &address, None).await;
        (address, probe)
    };
    let mut probes: FuturesUnordered<_> = addresses.into_iter().map(probe).collect();
    let mut round = Round::new();
    while let Ok(Some((address, probe))) = timeout_at(deadline, probes.next()).await {
        round.insert(address, probe);
    }

    for node in round.values().flatten() {
        if node.cluster() == own.cluster() {
            learn_from_member(disputes, node).await;
        }
    }
    for (address, node) in answers(&round) {
        if node.cluster() != own.cluster() && !own.is_unrelated_to(node) {
            meet(disputes, address, node, &round).await;
        }
    }
}

/// Takes the orders, the membership and any refusal that a member of this cluster reports.
pub(crate) async fn learn_from_member(disputes: &Disputes, node: &Description) {
    let Some((view, profile)) = node.view().zip(node.profile.as_ref()) else { return };
    let discovery = &disputes.state.discovery;
    disputes.note_membership(&view.membership);
    let contradiction = discovery.known().names.contradiction(&profile.names);
    if let Some(contradiction) = contradiction {
        tracing::warn!("{} has other names than this node: {contradiction}", view.replica);
    }

    if let Some(theirs) = profile.lineage.clone().filter(Lineage::is_worth_sharing)
        && let Err(error) = discovery.lineage.update(move |own| own.merge(&theirs)).await
    {
        tracing::debug!(%error, "cannot record the orders of another member");
    }
    if let Some(rival) = &profile.contested_by
        && view.is_leader()
        && node.process != disputes.state.process
    {
        discovery.known().contest = Some((rival.clone(), Instant::now() + RIVAL_MEMORY));
    }
}

/// Acts on a node of another, related cluster. `round` has the latest answers to this node's probes.
pub(crate) async fn meet(disputes: &Disputes, address: &str, node: &Description, round: &Round) {
    let state = &disputes.state;
    let Some(cluster) = node.cluster() else { return };
    let discovery = &state.discovery;
    disputes.note_rival(node);

    let mut own = state.describe();
    let NodeState::Member(view) = &mut own.node_state else { return };
    view.membership = disputes.note_membership(&view.membership);
    let own_cluster = view.cluster;

    let listed = discovery.known().resolved_peers.clone();
    let rival = Rival { cluster, address: address.to_owned() };
    // It would have stopped by then if its probes reached this cluster.
    let is_overdue =
        || disputes.stop_expected_since().get_or_insert_with(Instant::now).elapsed() > RIVAL_MEMORY;
    let verdict = with_earlier_meetings(judge(&own, node, round, &listed), &own, node, is_overdue);
    if let Some(order) = order_after_meeting(&own, node, address, verdict)
        && let Err(error) = discovery.lineage.update(move |lineage| lineage.add(order)).await
    {
        tracing::error!(%error, "cannot record whether cluster {cluster} still serves");
    }

    match verdict {
        Verdict::Obey => disputes.stop(Conflict::Cluster { winner: rival, is_ordered: true }),
        Verdict::Yield => disputes.stop(Conflict::Cluster { winner: rival, is_ordered: false }),
        Verdict::Refuse => discovery.known().contest = Some((rival, Instant::now() + RIVAL_MEMORY)),
        Verdict::Continue => {
            let floor = node.lineage().map_or(0, |lineage| lineage.round_floor);
            let is_higher = floor > discovery.lineage.borrow().round_floor;
            let their_verdict = judge(node, &own, &Round::new(), &listed);
            if is_higher && matches!(their_verdict, Verdict::Yield | Verdict::Refuse) {
                tokens::raise_floor(state, floor).await;
            }

            let remedy = if node.is_unstarted() {
                "that node was restored or recovered, and waits; its health gives the choices"
                    .into()
            } else {
                remedy(disputes, own_cluster, cluster)
            };
            state.problems.report(Problem::warning(
                OTHER_CLUSTER,
                cause(own_cluster, &rival),
                remedy,
            ));
        }
    }
}

fn cause(own: ClusterId, rival: &Rival) -> String {
    let address = rival.address.escape_debug();
    format!("the node at {address} belongs to cluster {}, but this node to {own}", rival.cluster)
}

fn remedy(disputes: &Disputes, own: ClusterId, other: ClusterId) -> String {
    let is_named = disputes.rival(other).is_some_and(|node| node.order_for(own).is_some());
    disputes.advice.choose(own, other, &disputes.state.discovery.lineage.borrow(), is_named)
}

/// Makes every local replica refuse requests for as long as another cluster contests this one.
pub(crate) async fn enforce_contest(disputes: &Disputes, own: ClusterId) {
    let state = &disputes.state;
    let rival =
        |(cluster, address): (ClusterId, &String)| Rival { cluster, address: address.clone() };
    let recorded = state.discovery.lineage.borrow().open_contest().map(rival);
    if let Some(rival) = recorded {
        state.discovery.known().contest = Some((rival, Instant::now() + RIVAL_MEMORY));
    }

    let Some((rival, until)) = state.discovery.known().contest.clone() else { return };
    let is_contested = until > Instant::now();
    for (_, node) in state.groups.get().iter().flat_map(|groups| groups.host.nodes()) {
        node.set_rival(is_contested);
    }

    if is_contested {
        let cause = cause(own, &rival) + ", and requests are refused until one of them is chosen";
        state.problems.report(Problem::unready(
            CONTESTED,
            cause,
            remedy(disputes, own, rival.cluster),
        ));
    } else {
        state.discovery.known().contest = None;
        state.problems.clear(CONTESTED);
        tokens::raise_floor(state, 0).await;
    }
}

/// Keeps looking for the clusters that explicit orders name, which may not probe this one.
pub(crate) async fn deliver_orders(state: &State) {
    // Any other node may have the address by now, and must not take this for a contact.
    let deliver = async |cluster: ClusterId, address: String| {
        let probe = exchange::describe(&state.endpoint, &address, None).await;
        if probe.is_ok_and(|node| node.cluster() == Some(cluster)) {
            drop(state.introduce(&address).await);
        }
    };

    while state.started().await.is_ok()
        && let Some(view) = state.view()
    {
        let orders = state.discovery.lineage.borrow().orders.clone();
        let mut deliveries = Vec::new();
        for order in orders.into_iter().filter(|_| view.is_leader()) {
            let foreign = order.addresses.into_iter().filter(|address| !view.has_address(address));
            deliveries.extend(foreign.map(|address| deliver(order.cluster, address)));
        }

        join_all(deliveries).await;
        sleep(DELIVERY_INTERVAL).await;
    }
}
