//! Reports connected voters that have another secret than this node.
//!
//! Replication uses the members' keys, so it goes on with a node that missed a change of the secret.
//! A secret changes only with a restart, so one successful handshake per connection is enough.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use paxos_transport_quic::ControlEndpoint;
use tokio::time::{sleep, timeout};

use crate::base::problem::Problem;
use crate::service::membership::Members;

const CHECK_PAUSE: Duration = Duration::from_secs(3);
const PROBLEM: &str = "secret_mismatch";

#[derive(Clone, Copy, Eq, PartialEq)]
enum Handshake {
    Accepted,
    /// A member with both secrets needs a moment to accept the previous one again.
    RefusedOnce,
    RefusedAgain,
}

/// Runs until it is cancelled. Returns at once with certificates.
pub(crate) async fn run(members: Arc<Members>) {
    let state = &members.state;
    if state.endpoint.credentials().derived().is_none() || state.started().await.is_err() {
        return;
    }

    let mut handshakes = BTreeMap::<ReplicaId, Handshake>::new();
    loop {
        sleep(CHECK_PAUSE).await;
        let Some(node) = state.node() else { continue };
        let membership = node.membership();
        let connected = state.connected();
        handshakes.retain(|id, _| connected.contains(id) && membership.voter_index(*id).is_some());

        let mut probes = Vec::new();
        for voter in membership.voters() {
            let last = handshakes.get(&voter.id).copied();
            if connected.contains(&voter.id) && last != Some(Handshake::Accepted) {
                probes.push(probe(&state.endpoint, voter, last));
            }
        }
        let answers = join_all(probes).await;
        handshakes.extend(answers.into_iter().flatten());

        match problem(node.identity.replica, &handshakes) {
            Some(problem) => state.problems.report(problem),
            None => state.problems.clear(PROBLEM),
        }
    }
}

/// Returns `None` if the voter does not answer.
async fn probe(
    endpoint: &ControlEndpoint,
    voter: &Member,
    last: Option<Handshake>,
) -> Option<(ReplicaId, Handshake)> {
    let limit = endpoint.limits().handshake_timeout * 2;
    let mut is_refused = false;
    for address in &voter.addresses {
        match timeout(limit, endpoint.secret_in_use(address)).await {
            Ok(Ok(_)) => return Some((voter.id, Handshake::Accepted)),
            Ok(Err(error)) => is_refused |= error.is_about_credentials(),
            Err(_) => {}
        }
    }

    let refused = if last.is_some() { Handshake::RefusedAgain } else { Handshake::RefusedOnce };
    is_refused.then_some((voter.id, refused))
}

fn problem(own: ReplicaId, handshakes: &BTreeMap<ReplicaId, Handshake>) -> Option<Problem> {
    let refused = handshakes.iter().filter(|(_, last)| **last == Handshake::RefusedAgain);
    let others: Vec<_> = refused.map(|(id, _)| id.to_string()).collect();
    if others.is_empty() {
        return None;
    }

    let cause = format!(
        "the secret of {own} differs from that of {}, so joins, remote clients and forwarded \
         commands can fail",
        others.join(", ")
    );
    let remedy = "restart each node that missed a change of the secret, with the new one as \
                  `secret` and its old one as `previous_secret`";
    Some(Problem::warning(PROBLEM, cause, remedy))
}
