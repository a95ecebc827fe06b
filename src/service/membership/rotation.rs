//! Accepts the previous secret for as long as a member still runs with it.
//!
//! A secret is often changed because it has leaked, so a `previous_secret` that stays in the settings
//! must not keep it valid.
//!
//! # Invariants
//!
//! - Only a process that proves a member's key can keep the previous secret accepted.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Member, Membership};
use paxos_transport_quic::ControlEndpoint;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::base::problem::Problem;
use crate::service::membership::Members;

const CHECK_PAUSE: Duration = Duration::from_secs(1);
const PROBLEM: &str = "secret_change";

/// Whether each member had the previous secret when it last answered.
#[derive(Default)]
pub(crate) struct Rotation(Mutex<BTreeMap<ReplicaId, bool>>);

/// Runs until it is cancelled. Returns at once without a previous secret.
pub(crate) async fn follow(members: Arc<Members>) {
    if !members.state.endpoint.credentials().has_previous_secret()
        || members.state.started().await.is_err()
    {
        return;
    }
    loop {
        refresh(&members).await;
        sleep(CHECK_PAUSE).await;
    }
}

/// Asks the members that are not known to have switched, and decides on the previous secret.
pub(crate) async fn refresh(members: &Members) {
    let state = &members.state;
    let Some(node) = state.node() else { return };
    let membership = node.membership();
    let behind =
        members.rotation.refresh(&state.endpoint, node.identity.replica, &membership).await;
    if behind.is_empty() {
        return state.problems.clear(PROBLEM);
    }

    let behind: Vec<_> = behind.iter().map(ReplicaId::to_string).collect();
    let cause = format!("the previous secret is still accepted, for {}", behind.join(", "));
    let remedy = "restart those members with the new secret, or remove them";
    state.problems.report(Problem::warning(PROBLEM, cause, remedy));
}

impl Rotation {
    /// Returns the members that have the previous secret.
    async fn refresh(
        &self,
        endpoint: &ControlEndpoint,
        own: ReplicaId,
        membership: &Membership,
    ) -> Vec<ReplicaId> {
        let mut has_previous = self.0.lock().await;
        has_previous.retain(|id, _| membership.contains(*id));

        let mut probes = Vec::new();
        for member in membership.members() {
            if member.id != own && has_previous.get(&member.id) != Some(&false) {
                probes.push(probe(endpoint, member));
            }
        }
        let answers = join_all(probes).await;
        has_previous.extend(answers.into_iter().flatten());

        let behind: Vec<_> = has_previous
            .iter()
            .filter_map(|(id, has_previous)| has_previous.then_some(*id))
            .collect();
        endpoint.credentials().accept_previous_secret(!behind.is_empty());
        behind
    }
}

/// Returns whether a member has the previous secret, if it answers.
async fn probe(endpoint: &ControlEndpoint, member: &Member) -> Option<(ReplicaId, bool)> {
    let limit = endpoint.limits().handshake_timeout * 2;
    for address in &member.addresses {
        if let Ok(Ok(secret)) = timeout(limit, endpoint.secret_in_use(address)).await
            && member.keys.contains(&secret.key)
        {
            return Some((member.id, secret.is_previous));
        }
    }
    None
}
