//! A member's probes of the members that it is not connected to.
//!
//! They tell an empty node at such an address that a cluster exists (rule J6), and show whether the
//! cluster needs an operator.

use core::time::Duration;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::machine::StateMachine;
use crate::service::message::{self, View};
use crate::service::plan::{self, Round, canonical};
use crate::service::reporter::Reporter;
use crate::service::state::State;

/// How often the member checks which others it is connected to.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time between attempts to reach a silent address. With the retransmissions of each attempt, a
/// node that starts there is contacted within about half a second.
const SILENT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an answer, so that handshakes add little load to a cluster that is overloaded.
const ANSWERED_INTERVAL: Duration = Duration::from_secs(3);

/// Runs until it is cancelled.
pub(super) async fn contact_missing_members<M: StateMachine>(state: Arc<State<M>>, dir: PathBuf) {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probes, mut round) = (FuturesUnordered::new(), Round::new());
    let (mut due, mut reporter) = (BTreeMap::new(), Reporter::default());
    let probe = async |address: String, own: Option<String>| {
        let probe = message::describe(&state.endpoint, &address, own).await;
        (address, probe)
    };
    loop {
        tokio::select! {
            Some((address, probe)) = probes.next() => {
                if Result::is_ok(&probe) {
                    due.insert(String::clone(&address), Instant::now() + ANSWERED_INTERVAL);
                }
                round.insert(address, probe);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let is_running = state.node().is_some();
        let Some(view) = state.view() else { continue };
        let own = view.membership.members().find(|member| member.id == view.replica);
        let own = own.and_then(|own| own.addresses.first());
        let missing = missing_addresses(&state, &view, own);
        round.retain(|address, _| missing.contains(address));
        // Until the replica runs, the view has the membership that the directory was created with.
        if is_running && let Some(warning) = plan::needs_operator(&view, &round, &dir) {
            reporter.warn(&warning);
        }
        let now = Instant::now();
        due.retain(|address, at| *at > now && missing.contains(address));
        // Each probe has a time limit, so only a few per address are pending.
        for address in missing {
            if !due.contains_key(&address) {
                due.insert(address.clone(), now + SILENT_INTERVAL);
                probes.push(probe(address, own.cloned()));
            }
        }
    }
}

fn missing_addresses<M: StateMachine>(
    state: &State<M>,
    view: &View,
    own: Option<&String>,
) -> Vec<String> {
    if view.membership.members().count() == 1 {
        // A recovered or restored node, which its empty peers may not have on their list.
        return state.founders.iter().filter(|peer| Some(*peer) != own).cloned().collect();
    }
    let connected = state.node().map(|node| node.status().replica.connected_peers);
    let connected = connected.unwrap_or_default();
    let others = view.membership.members().filter(|member| member.id != view.replica);
    let missing = others.filter(|member| !connected.contains(&member.id));
    missing.flat_map(|member| &member.addresses).map(|address| canonical(address)).collect()
}
