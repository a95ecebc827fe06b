//! Probes an empty node's peers until it has a place in a cluster.

use core::time::Duration;

use futures::future::join_all;
use paxos_core::ids::{ClusterId, Epoch};
use paxos_core::port::Format;
use tokio::time::sleep;

use crate::runtime::wire::{OUTDATED, UPGRADE_STEPS};
use crate::service::control::{exchange, peers};
use crate::service::error::ServiceError;
use crate::service::membership::plan::{Planner, Step};
use crate::service::protocol::addresses::canonical;
use crate::service::protocol::description::{Description, Round};
use crate::service::protocol::message::{Request, Response};
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::{Origin, Source};
use crate::service::protocol::waiting::Waiting;
use crate::service::reporter::Reporter;
use crate::service::state::{Phase, State};

/// The pause between rounds of probes. Each probe costs a TLS handshake.
const ROUND_PAUSE: Duration = Duration::from_millis(300);
/// A wait shorter than this is normal, and is logged only at debug level.
const QUIET_FOR: Duration = Duration::from_secs(2);

/// Runs until this empty node has a place in a cluster, and returns the format of its replica.
/// Cancel safe.
pub(crate) async fn find_cluster(
    state: &State,
    mut planner: Planner,
    as_observer: bool,
) -> Result<Format, ServiceError> {
    let mut reporter = Reporter::default();
    loop {
        let unlisted_founder = update_peers(state, &mut planner).await;
        let looked_up = peers::count_looked_up(&state.endpoint, &state.discovery.peers);
        let round = probe_all(state, &planner).await;
        if looked_up < peers::count_looked_up(&state.endpoint, &state.discovery.peers) {
            continue;
        }

        let step = refuse_outdated(&round).map_or_else(|| planner.step(&round), Step::Wait);
        let reason = match step {
            Step::Probe => continue,
            Step::Delay => {
                state.phase.send_replace(Phase::Waiting(Waiting::new(
                    "starting",
                    "about to found a cluster",
                )));
                sleep(ROUND_PAUSE).await;
                continue;
            }
            Step::Format(format) => {
                adopt_origin(state, &round, &format);
                adopt_orders(state, round, format.cluster).await?;
                return Ok(format);
            }
            Step::WrongCodec(found) => {
                let holder = "the cluster".to_owned();
                return Err(ServiceError::Codec { holder, found, configured: state.codec });
            }
            Step::Wait(reason) => explain_wait(reason, unlisted_founder),
            Step::Join { leader, address } => {
                let request = Request::Join { address, key: state.key, as_observer };
                let call =
                    exchange::call(&state.endpoint, &leader, &request, state.operation_timeout());
                let error = match call.await {
                    Ok((Response::Accepted, _)) => continue,
                    other => exchange::failure(other),
                };
                let text = format!("the leader at {leader} has not added this node: {error}");
                Waiting::new("not_added", text)
            }
        };
        if state.opened_at.elapsed() >= QUIET_FOR {
            reporter.warn(&format!("waiting: {}", reason.text));
        } else {
            tracing::debug!("waiting: {}", reason.text);
        }
        state.phase.send_replace(Phase::Waiting(reason));
        sleep(ROUND_PAUSE).await;
    }
}

/// Returns why to wait if a node of a release before 0.1.8 has answered. Leaving it out of the round
/// instead could hide a cluster that exists.
fn refuse_outdated(round: &Round) -> Option<Waiting> {
    let (address, _) =
        round.iter().find(|(_, probe)| probe.as_ref().is_ok_and(|node| node.paths().is_none()))?;
    Some(Waiting::new("outdated_peer", format!("{address} {OUTDATED}; {UPGRADE_STEPS}")))
}

/// Resolves the peers for the next round. Returns the restored node that this one must join, if the
/// settings do not list it.
async fn update_peers(state: &State, planner: &mut Planner) -> Option<String> {
    let expected = state.discovery.expected_peers;
    let mut resolved = peers::resolve(&state.endpoint, &state.discovery.peers, expected).await;

    // A node that gave up its backup must not found an empty cluster with the listed peers.
    let joins_at = state.discovery.lineage.borrow().joins_at.as_ref().map(|at| state.spell(at));
    let unlisted_founder = joins_at.filter(|address| !resolved.contains(address));
    resolved.extend(unlisted_founder.clone());
    resolved.sort_by_key(|address| canonical(address));
    resolved.dedup();

    state.discovery.known().resolved_peers.clone_from(&resolved);
    planner.set_peers(resolved, expected);
    unlisted_founder
}

/// Adds the remedy if the obstacle to founding is a restored node that the peers do not list.
fn explain_wait(reason: Waiting, unlisted_founder: Option<String>) -> Waiting {
    let Some(address) = unlisted_founder.filter(|_| reason.name == "cannot_found") else {
        return reason;
    };

    let text = format!(
        "this node gave up its copy of a backup to join {}, and counts that node among its peers. \
         Start it; if it is lost, move all directories away and restore the backup again. {}",
        address.escape_debug(),
        reason.text
    );
    Waiting { text, ..reason }
}

/// Takes the names and the origin of the cluster that this node founds or joins after `round`.
fn adopt_origin(state: &State, round: &Round, format: &Format) {
    let own = state.discovery.profile(false, Vec::new());
    let members: Vec<_> = round.values().flatten().filter(|node| node.view().is_some()).collect();
    let profiles = || members.iter().filter_map(|node| node.profile.as_ref());

    let is_founder = format.membership.epoch() == Epoch::FIRST;
    let founded = is_founder.then_some(Origin { founded_at: own.now, source: Source::Empty });
    let mut known = state.discovery.known();
    known.origin = profiles().find_map(|profile| own.origin_of(profile)).or(founded);
    known.names = profiles().fold(own.names.clone(), |names, profile| names.or(&profile.names));
}

/// Stores the orders of the cluster that this node founds or joins after `round`.
async fn adopt_orders(state: &State, round: Round, cluster: ClusterId) -> Result<(), ServiceError> {
    let adopt = move |lineage: &mut Lineage| {
        // This node stays a witness of other restores until its replica exists.
        *lineage = Lineage { cluster: Some(cluster), ..lineage.of_empty_node() };
        for theirs in round.values().flatten().filter_map(Description::lineage) {
            lineage.merge(theirs);
        }
    };
    state.discovery.lineage.update(adopt).await
}

async fn probe_all(state: &State, planner: &Planner) -> Round {
    let names = state.discovery.known().names.clone();
    let mut addresses = planner.addresses();
    addresses.extend(state.discovery.known().contacts.iter().cloned());
    addresses.extend(planner.advertised().map(str::to_owned));

    let probe = async |address: String| {
        let mut probe = exchange::describe(&state.endpoint, &address, None).await;
        // Behind NAT, a node may be unable to reach itself at the address that others use.
        if probe.is_err() && planner.advertised() == Some(&address) {
            probe = Ok(state.describe());
        }

        let probe = probe.and_then(|node| match (node.is_host, state.is_host) {
            (true, false) => Err("it runs another application, which has no main group".to_owned()),
            (false, true) => Err("it runs another application, which has a main group".to_owned()),
            (true, true) | (false, false) => {
                let theirs = node.profile.as_ref().map(|profile| &profile.names);
                theirs.and_then(|theirs| names.contradiction(theirs)).map_or(Ok(node), Err)
            }
        });
        (address, probe)
    };

    let round: Round = join_all(addresses.into_iter().map(probe)).await.into_iter().collect();
    let is_empty =
        |address: &String| matches!(round.get(address), Some(Ok(node)) if node.view().is_none());
    state.discovery.known().contacts.retain(|address| !is_empty(address));
    round
}
