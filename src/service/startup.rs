//! The checks before a stored replica starts: for a copied directory, and for a restored one.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BTreeSet;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::service::message::{self, Description};
use crate::service::peers;
use crate::service::profile::{Millis, Origin, Source};
use crate::service::reporter::Reporter;
use crate::service::state::{FOUNDING_DELAY, Phase, State};

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Election timeouts after which the peers have noticed that a process is gone.
const DISCONNECT_TIMEOUTS: u32 = 4;
/// Election timeouts without a leader after which another cluster counts as having no quorum.
const LEADERLESS_TIMEOUTS: u32 = 10;

/// A backup that is restored later than this after a cluster started from it is meant to undo that
/// cluster's writes.
const SAME_RESTORE: Millis = 3_600_000;

/// Looks for another process that runs this replica, and returns the evidence. `recorded` is the
/// address at which the directory last ran. Rule J11.
pub(super) async fn find_original(
    state: &State,
    recorded: Option<&String>,
    election_timeout: Duration,
) -> Option<String> {
    let own = state.describe();
    let view = own.view()?;
    let recorded = recorded.or(view.own_address());
    let addresses: BTreeSet<_> =
        view.addresses().chain(recorded).chain(&state.discovery.peers).collect();
    let limit = state.endpoint.limits().handshake_timeout / 2;
    let probe = async |address: &String| {
        let node = timeout(limit, message::describe(&state.endpoint, address, None)).await;
        Some((address.clone(), node.ok()?.ok()?))
    };

    let deadline = Instant::now() + election_timeout * DISCONNECT_TIMEOUTS;
    loop {
        let is_last_round = Instant::now() >= deadline;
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
        sleep(ROUND_PAUSE).await;
    }
}

/// What to do with a restored or recovered replica that has never run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FirstStart {
    Run,
    /// Another node already runs the same backup: join that one.
    Join,
}

/// Waits until a restored or recovered node may go on. Rule J9. Cancel safe.
pub(super) async fn first_start(state: &State, election_timeout: Duration) -> FirstStart {
    let discovery = &state.discovery;
    let mut reporter = Reporter::default();
    let mut leader_seen_at = Instant::now();
    let mut addresses = BTreeSet::new();
    loop {
        let peers = peers::resolve(&state.endpoint, &discovery.peers, discovery.expected_peers);
        addresses.extend(peers.await);
        let probes: Vec<_> = addresses.iter().map(|address| state.introduce(address)).collect();
        let answers = addresses.iter().cloned().zip(join_all(probes).await);
        let mut nodes: Vec<_> =
            answers.filter_map(|(address, probe)| Some((address, probe.ok()?))).collect();

        let reason = {
            // A caller is either seen here, or is told that this node has started.
            let mut callers = discovery.callers();
            addresses.extend(callers.keys().cloned());
            nodes.extend(core::mem::take(&mut *callers));

            let own = state.describe();
            nodes.retain(|(_, node)| node.process != own.process && !own.is_unrelated_to(node));
            if nodes.iter().any(|(_, node)| node.view().is_some_and(|view| view.leader.is_some())) {
                leader_seen_at = Instant::now();
            }
            let may_have_quorum = leader_seen_at.elapsed() < election_timeout * LEADERLESS_TIMEOUTS;
            match decide(&own, &nodes, discovery.expected_peers, may_have_quorum) {
                Ok(FirstStart::Run) if state.opened_at.elapsed() < FOUNDING_DELAY => None,
                Ok(FirstStart::Run) => {
                    announce_start(state);
                    return FirstStart::Run;
                }
                Ok(FirstStart::Join) => return FirstStart::Join,
                Err(reason) => Some(reason),
            }
        };

        if let Some(reason) = reason {
            reporter.warn(&format!("waiting: {reason}"));
            state.phase.send_replace(Phase::Waiting(reason));
        }
        sleep(ROUND_PAUSE).await;
    }
}

fn announce_start(state: &State) {
    let founded_at = state.discovery.now();
    let mut known = state.discovery.known();
    known.origin = known.origin.map(|origin| Origin { founded_at, ..origin });

    let format = known.unstarted.clone().expect("the replica has not started");
    state.format.set(format).expect("the replica starts once");
}

/// Returns what the unstarted node `own` does, given the other nodes, or why it waits.
fn decide(
    own: &Description,
    nodes: &[(String, Description)],
    expected_peers: usize,
    may_have_quorum: bool,
) -> Result<FirstStart, String> {
    let backup_of = |node: &Description| match node.profile.as_ref()?.origin?.source {
        Source::Backup { cluster, last } => Some((cluster, last)),
        Source::Empty | Source::Survivor => None,
    };
    let is_same_restore = |node: &Description| {
        let profiles = own.profile.as_ref().zip(node.profile.as_ref());
        let origins = profiles.and_then(|(own, theirs)| own.origin.zip(own.origin_of(theirs)));
        origins.is_some_and(|(own, theirs)| {
            own.founded_at.saturating_sub(theirs.founded_at) < SAME_RESTORE
        })
    };
    let own_cluster = own.view().expect("the directory holds a replica").cluster;

    let mut obstacle = None;
    for (address, node) in nodes {
        let Some(view) = node.view().filter(|view| view.cluster != own_cluster) else { continue };
        let address = address.escape_debug();
        let is_unstarted = node.profile.as_ref().is_some_and(|profile| profile.is_unstarted);
        let backups = backup_of(own).zip(backup_of(node)).filter(|(own, theirs)| own.0 == theirs.0);
        match backups {
            Some((own, theirs)) if is_unstarted => {
                let goes_first = (theirs, Reverse(view.cluster)) > (own, Reverse(own_cluster));
                if goes_first {
                    obstacle = Some(format!("{address} was restored too, and starts first"));
                }
            }
            Some((own, theirs)) if theirs >= own && is_same_restore(node) => {
                return Ok(FirstStart::Join);
            }
            _ if is_unstarted || may_have_quorum => {
                obstacle = Some(format!(
                    "this node was restored or recovered, but {address} has other data, of cluster \
                     {}. Stop the nodes whose data is obsolete, move their directories away, and \
                     start them again",
                    view.cluster
                ));
            }
            _ => {}
        }
    }

    let processes: BTreeSet<_> = nodes.iter().map(|(_, node)| node.process).collect();
    let running = processes.len() + 1;
    if obstacle.is_none() && running <= expected_peers / 2 {
        obstacle = Some(format!(
            "{running} of the {expected_peers} expected peers answer; start a majority of them"
        ));
    }
    obstacle.map_or(Ok(FirstStart::Run), Err)
}
