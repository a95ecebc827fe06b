//! The checks before a stored replica starts: for a copied directory, and for a restored one.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::service::control::{exchange, peers};
use crate::service::lineage::Disputes;
use crate::service::lineage::first_start::{FirstStart, Inquiry};
use crate::service::protocol::description::Round;
use crate::service::protocol::profile::Origin;
use crate::service::protocol::waiting::Waiting;
use crate::service::reporter::Reporter;
use crate::service::state::{FOUNDING_DELAY, Phase, State};
use crate::types::options::timeouts::STRETCH_MAX;

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Election timeouts after which the peers have noticed that a process is gone, even if they have
/// stretched theirs.
const DISCONNECT_TIMEOUTS: u32 = STRETCH_MAX + 2;

/// Looks for another process that runs this replica, and returns the evidence. `recorded` is the
/// address at which the directory last ran. Rule J11.
pub(crate) async fn find_original(
    state: &State,
    recorded: Option<&String>,
    election_timeout: Duration,
) -> Option<String> {
    let own = state.describe();
    let view = own.view()?;
    let recorded = recorded.or(view.own_address());
    let addresses: BTreeSet<_> =
        view.addresses().chain(recorded).chain(&state.discovery.peers).collect();
    state.look_up_majority(&view.membership).await;
    let limit = state.endpoint.limits().handshake_timeout / 2;
    let probe = async |address: &String| {
        let node = timeout(limit, exchange::describe(&state.endpoint, address, None)).await;
        Some((address.clone(), node.ok()?.ok()?))
    };

    let mut waited = Duration::ZERO;
    loop {
        let is_last_round = waited >= election_timeout * DISCONNECT_TIMEOUTS;
        let began = Instant::now();
        let probes: Vec<_> = addresses.iter().map(|address| probe(address)).collect();
        let mut witness = None;
        for (address, node) in join_all(probes).await.into_iter().flatten() {
            let Some(theirs) = node.view().filter(|theirs| theirs.cluster == view.cluster) else {
                continue;
            };
            if own.is_copy_of(&node) && (theirs.leader.is_some() || recorded == Some(&address)) {
                return Some(format!("{} is already running at {address}", view.replica));
            }
            if node.profile.is_some_and(|profile| profile.connected.contains(&view.replica)) {
                witness = Some(format!("{address} is connected to a running {}", view.replica));
            }
        }

        if witness.is_none() || is_last_round {
            return witness;
        }

        // A witness that took long to answer may have been suspended, with its clock stopped.
        sleep(ROUND_PAUSE).await;
        waited += began.elapsed().min(election_timeout.max(ROUND_PAUSE));
    }
}

/// Waits until a restored or recovered node may go on. Rule J9. Cancel safe.
pub(crate) async fn first_start(disputes: &Disputes) -> FirstStart {
    let state = &disputes.state;
    let discovery = &state.discovery;
    let mut reporter = Reporter::default();
    let mut addresses = BTreeSet::new();
    let mut earlier = BTreeSet::new();
    loop {
        let expected_peers = discovery.expected_peers;
        let names: Vec<_> = discovery.peers.iter().chain(&addresses).cloned().collect();
        state.look_up_at_start(&names, names.len()).await;
        let listed = peers::resolve(&state.endpoint, &discovery.peers, expected_peers).await;
        let looked_up = peers::count_looked_up(&state.endpoint, &discovery.peers);
        addresses.extend(listed.iter().cloned());
        for sighting in &discovery.lineage.borrow().seen {
            addresses.insert(sighting.address.clone());
            earlier.insert(sighting.id());
        }

        let round = probe_all(state, &addresses).await;
        if looked_up < peers::count_looked_up(&state.endpoint, &discovery.peers) {
            continue;
        }

        let asked = addresses.len();
        for node in round.values().flatten().filter(|node| node.process != state.process) {
            let Some(view) = node.view() else { continue };
            disputes.note_rival(node);
            addresses.extend(view.leader_address().map(|address| state.spell(address)));
        }

        let own = state.describe();
        let inquiry = Inquiry { own, round, listed, expected_peers, earlier: earlier.clone() };
        addresses.extend(inquiry.voters_to_ask());

        // Members that list this node call it within the delay.
        let is_complete = addresses.len() == asked && state.opened_at.elapsed() >= FOUNDING_DELAY;
        match conclude(disputes, Arc::new(inquiry), is_complete).await {
            Ok(Some(decision)) => return decision,
            Ok(None) => {}
            Err(reason) => {
                reporter.warn(&format!("waiting: {}", reason.text));
                state.phase.send_replace(Phase::Waiting(reason));
            }
        }
        sleep(ROUND_PAUSE).await;
    }
}

async fn probe_all(state: &State, addresses: &BTreeSet<String>) -> Round {
    let probes: Vec<_> = addresses.iter().map(|address| state.introduce(address)).collect();
    let mut round: Round = addresses.iter().cloned().zip(join_all(probes).await).collect();

    // Behind NAT, a node may be unable to reach itself at the address that others use.
    let own = state.describe();
    let reached_itself = round.values().flatten().any(|node| node.process == own.process);
    if let Some(address) = state.own_address(&own).filter(|_| !reached_itself)
        && !matches!(round.get(&address), Some(Ok(_)))
    {
        round.insert(address, Ok(own));
    }
    round
}

/// Records a round, and returns the decision or the reason to wait. Cancel safe.
async fn conclude(
    disputes: &Disputes,
    inquiry: Arc<Inquiry>,
    may_run: bool,
) -> Result<Option<FirstStart>, Waiting> {
    let discovery = &disputes.state.discovery;
    let recorded = Arc::clone(&inquiry);
    let recording = discovery.lineage.update(move |lineage| recorded.record(lineage));
    recording.await.map_err(|error| Waiting::new("cannot_record", error.to_string()))?;

    // A caller is either in this lineage, or is told that this node has started.
    let lineage = discovery.lineage.borrow();
    let decision = inquiry
        .decide(&lineage)
        .map_err(|wait| Waiting::new(wait.name(), disputes.advice.explain(&wait)))?;
    match decision {
        FirstStart::Run if !may_run => return Ok(None),
        FirstStart::Run => announce_start(&disputes.state),
        FirstStart::Join { .. } => {}
    }
    Ok(Some(decision))
}

fn announce_start(state: &State) {
    let founded_at = state.discovery.now();
    let mut known = state.discovery.known();
    known.origin = known.origin.map(|origin| Origin { founded_at, ..origin });

    let format = known.unstarted.clone().expect("the replica has not started");
    state.format.set(format).expect("the replica starts once");
}
