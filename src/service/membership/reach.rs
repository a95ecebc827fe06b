//! Names the members that this node cannot dial, where their links would not show it.
//!
//! Replication can work while a node cannot dial a member: over a transport adapter, or on a link
//! that the member has dialled. A transfer, a change of members or the replacement of a node then
//! fails, perhaps months after a firewall rule or a bug has cut the way.
//!
//! # Invariants
//!
//! - It only warns. It never makes a node unready, and nothing is refused because of it.
//! - A member is named only after several dials in a row have failed, and only on evidence that it
//!   is more than down: it is linked, or the carrier's own `send` fails and this node has no link at all.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use tokio::time::sleep;

use crate::base::problem::Problem;
use crate::service::control::exchange;
use crate::service::error::OperationError;
use crate::service::protocol::message::DESCRIBE;
use crate::service::state::State;

/// The pause between two rounds of dials. A round tries the next member, and those that failed in
/// the last one. Trying all would cost 50 hosts 800 handshakes a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// One dial may fail because a member restarts, or is too busy for a handshake.
const FAILURES_MIN: u32 = 3;

#[derive(Clone, Copy, Eq, PartialEq)]
enum Obstacle {
    Port,
    Carrier,
}

impl Obstacle {
    fn name(self) -> &'static str {
        match self {
            Self::Port => "port_unreachable",
            Self::Carrier => "carrier_failed",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Port => {
                "open the nodes' port between them: transfers, changes of members and the \
                 replacement of a node need it beside an adapter"
            }
            Self::Carrier => "check this node's carrier, or start the members if all are down",
        }
    }
}

/// Returns whether this node's links can hide that it cannot dial a member.
pub(crate) fn may_be_hidden(state: &State) -> bool {
    state.discovery.transports.adapter.is_some() || state.endpoint.carries_messages()
}

/// Runs until it is cancelled.
pub(crate) async fn run(state: Arc<State>) {
    let mut failures = BTreeMap::<ReplicaId, u32>::new();
    let mut round = 0_usize;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(view) = state.view() else { continue };
        let others = view.membership.members().filter(|member| member.id != view.replica);
        let others: Vec<_> = others.collect();
        let next = others.get(round % others.len().max(1)).map(|member| member.id);
        round = round.wrapping_add(1);
        let is_due =
            |member: &&Member| next == Some(member.id) || failures.contains_key(&member.id);
        let due = others.into_iter().filter(is_due);
        let checks: Vec<_> = due.map(|member| check(&state, member)).collect();
        let mut found: Vec<_> = join_all(checks).await.into_iter().flatten().collect();

        let in_a_row = |id| failures.get(&id).map_or(1, |count: &u32| count.saturating_add(1));
        failures = found.iter().map(|(id, ..)| (*id, in_a_row(*id))).collect();
        found.retain(|(id, ..)| failures[id] >= FAILURES_MIN);

        for obstacle in [Obstacle::Port, Obstacle::Carrier] {
            let causes = found.iter().filter(|(_, its, _)| *its == obstacle);
            let causes: Vec<_> = causes.map(|(.., cause)| cause.as_str()).collect();
            if causes.is_empty() {
                state.problems.clear(obstacle.name());
            } else {
                let problem =
                    Problem::warning(obstacle.name(), causes.join("; "), obstacle.remedy());
                // The text of a panic in the carrier may quote anything.
                let is_private = state.endpoint.carries_messages();
                state.problems.report(if is_private { problem.quoting_data() } else { problem });
            }
        }
    }
}

/// Dials `member` if a failure would mean something. Returns what is in the way, and the cause.
async fn check(state: &State, member: &Member) -> Option<(ReplicaId, Obstacle, String)> {
    let endpoint = &state.endpoint;
    let id = member.id;
    let address = state.spell(member.addresses.first()?);
    let is_on_adapter = || {
        state.connected().contains(&id)
            && state.links.get().is_some_and(|links| links.on_adapter.lock().contains(&id))
    };
    // A `send` to a member that is down fails too, and other problems name that.
    let carrier_fault = || {
        let connected = state.connected();
        endpoint.carrier_fault(&address).filter(|_| connected.is_empty() || connected.contains(&id))
    };
    if !is_on_adapter() && carrier_fault().is_none() {
        return None;
    }

    // A member that refuses this node's credentials has been reached, and other problems name that.
    let limit = endpoint.limits().handshake_timeout;
    let call = exchange::call_with(endpoint, &address, &DESCRIBE, limit, OperationError::Refused);
    let Err(OperationError::Unavailable(error)) = call.await else { return None };

    // It is asked again, because the member may have stopped during the dial.
    if is_on_adapter() {
        let cause = format!(
            "{id} is linked over the adapter, but its port at {address} cannot be reached ({error})"
        );
        return Some((id, Obstacle::Port, cause));
    }
    let fault = carrier_fault()?;
    Some((id, Obstacle::Carrier, format!("{id} cannot be dialled at {address}: {fault}")))
}
