//! Asks another member for what only it knows: a lease's timer, or how far it has caught up.
//!
//! Members of `serve` do not answer, so every caller has a fallback.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use paxos::Service;
use paxos::types::cluster::ReplicaId;
use serde::{Deserialize, Serialize};

use crate::member::machine::Machine;
use crate::member::{Member, NodeHandle, Views};
use crate::store::entry::LeaseId;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A question, which is sent as JSON. The answer is a number, or null.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Question {
    /// The whole seconds until a lease expires.
    Remaining(LeaseId),
    /// The last applied slot.
    Applied,
}

/// Answers the other members' questions until the service stops.
pub(crate) fn serve(service: &Service<Machine>, views: Views) {
    let clocks = Arc::clone(&views.clocks);
    service.host().serve_calls(move |_, request| {
        let answer = serde_json::from_slice(&request).ok().and_then(|question| match question {
            Question::Remaining(id) => clocks.remaining(id).map(|time| time.as_secs()),
            Question::Applied => Some(views.applied().number()),
        });
        std::future::ready(serde_json::json!(answer).to_string().into()).boxed()
    });
}

pub(crate) async fn ask(member: &Member, peer: ReplicaId, question: Question) -> Option<u64> {
    let NodeHandle::Service(service) = &member.node else { return None };
    let request = serde_json::to_vec(&question).expect("a question serializes to JSON");
    let reply = service.host().call(peer, request.into(), CALL_TIMEOUT).await.ok()?;
    serde_json::from_slice(&reply).ok()?
}
