//! Probes other nodes: an empty node to become a member, and a member to be found by empty nodes.

use core::time::Duration;
use std::path::PathBuf;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use paxos_core::port::Format;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::machine::StateMachine;
use crate::service::error::ServiceError;
use crate::service::message::{self, Probe, Request, Response};
use crate::service::plan::{self, Planner, Round, Step, canonical};
use crate::service::state::{Phase, State};

/// The pause between an empty node's rounds of probes.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// How often a member contacts the addresses of members that it is not connected to.
pub(super) const CONTACT_INTERVAL: Duration = Duration::from_millis(500);
/// A wait shorter than this is normal, and is logged only at debug level.
const QUIET_FOR: Duration = Duration::from_secs(2);
/// How often the same reason is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Logs the reasons for a wait: each new one, and the same one now and then.
#[derive(Debug, Default)]
struct Reporter {
    last: Option<(String, Instant)>,
}

impl Reporter {
    fn warn(&mut self, reason: &str) {
        let is_due = self.last.as_ref().is_none_or(|(last, at)| {
            at.elapsed() >= if last == reason { REPEAT_INTERVAL } else { QUIET_FOR }
        });
        if is_due {
            tracing::warn!("{reason}");
            self.last = Some((reason.to_owned(), Instant::now()));
        }
    }
}

/// Runs until this empty node has a place in a cluster, and returns the format of its replica.
/// Cancel safe.
pub(super) async fn find_cluster<M: StateMachine>(
    state: &State<M>,
    mut planner: Planner,
) -> Result<Format, ServiceError> {
    let mut reporter = Reporter::default();
    loop {
        let round = probe_all(state, &planner).await;
        let reason = match planner.step(&round) {
            Step::Probe => continue,
            Step::Format(format) => return Ok(format),
            Step::WrongCodec(found) => {
                let holder = "the cluster".to_owned();
                return Err(ServiceError::Codec { holder, found, configured: state.codec });
            }
            Step::Wait(reason) => reason,
            Step::Join { leader, address } => {
                let request = Request::Join { address, key: state.key };
                let asked =
                    message::call(&state.endpoint, &leader, &request, state.operation_timeout);
                let error = match asked.await {
                    Ok((Response::Accepted, _)) => continue,
                    other => message::failure(other),
                };
                format!("the leader at {leader} has not added this node: {error}")
            }
        };
        if state.opened_at.elapsed() >= QUIET_FOR {
            reporter.warn(&format!("waiting: {reason}"));
        } else {
            tracing::debug!("waiting: {reason}");
        }
        state.phase.send_replace(Phase::Waiting(reason));
        sleep(ROUND_PAUSE).await;
    }
}

async fn probe_all<M: StateMachine>(state: &State<M>, planner: &Planner) -> Round {
    let mut addresses = planner.addresses();
    addresses.extend(state.contacts().iter().cloned());
    addresses.extend(planner.advertised().map(str::to_owned));
    let probe = async |address: String| {
        let mut probe = message::describe(&state.endpoint, &address, None).await;
        // Behind NAT, a node may be unable to reach itself at the address that others use.
        if probe.is_err() && planner.advertised() == Some(&address) {
            probe = Ok(state.describe());
        }
        (address, probe)
    };
    let round: Round = join_all(addresses.into_iter().map(probe)).await.into_iter().collect();
    let is_empty =
        |address: &String| matches!(round.get(address), Some(Ok(node)) if node.view().is_none());
    state.contacts().retain(|address| !is_empty(address));
    round
}

/// Contacts the addresses of disconnected members until it is cancelled. An empty node there then
/// knows that a cluster exists (rule J6). Also reports a quorum that was lost to such nodes.
pub(super) async fn contact_missing_members<M: StateMachine>(state: Arc<State<M>>, dir: PathBuf) {
    let mut ticks = interval(CONTACT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probes, mut round) = (FuturesUnordered::new(), Round::new());
    let mut reporter = Reporter::default();
    let probe = async |address: String, own: Option<String>| -> (String, Probe) {
        let probe = message::describe(&state.endpoint, &address, own).await;
        (address, probe)
    };
    loop {
        tokio::select! {
            Some((address, probe)) = probes.next() => {
                round.insert(address, probe);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let Some(view) = state.view() else { continue };
        let connected = state.node().map(|node| node.status().replica.connected_peers);
        let connected = connected.unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) =
            view.membership.members().partition(|member| member.id == view.replica);
        let own = own.first().and_then(|own| own.addresses.first());
        let missing = others.iter().filter(|member| !connected.contains(&member.id));
        let mut missing: Vec<_> =
            missing.flat_map(|member| &member.addresses).map(|at| canonical(at)).collect();
        if others.is_empty() {
            // A recovered or restored node, which its empty peers may not have on their list.
            missing.extend(state.founders.iter().filter(|peer| Some(*peer) != own).cloned());
        }
        round.retain(|address, _| missing.contains(address));
        if view.leader.is_none() && plan::has_lost_quorum(&view, &round) {
            reporter.warn(&plan::leaderless(&view, &round, Some(&dir)));
        } else if let Some(warning) = plan::estranged(&view, &round) {
            reporter.warn(&warning);
        }
        // Each probe has a time limit, so only a few per address are pending.
        probes.extend(missing.into_iter().map(|address| probe(address, own.cloned())));
    }
}
