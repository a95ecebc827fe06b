//! Remembers why the transport refused a link, for as long as that explains a missing member.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::output::Status;
use paxos_core::replica::Replica;

use super::Links;
use crate::runtime::driver::Env;

/// A transport repeats a lasting refusal within this time.
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Refusal {
    peer: Option<ReplicaId>,
    reason: String,
    at: Time,
}

impl Links {
    pub(crate) fn on_link_refused(
        &mut self,
        env: &Env,
        peer: Option<ReplicaId>,
        reason: String,
        now: Time,
    ) {
        // A host logs it once for all groups.
        if !env.shares_transport() {
            let peer = peer.map_or("unknown".to_owned(), |peer| peer.to_string());
            tracing::warn!(replica = env.id.number(), peer, reason, "link refused");
        }
        self.refusal = Some(Refusal { peer, reason, at: now });
    }

    /// Describes the last refusal, if it is recent and may concern a member that is not connected.
    pub(crate) fn lasting_refusal(
        &self,
        replica: &Replica,
        status: &Status,
        now: Time,
    ) -> Option<String> {
        let Refusal { peer, reason, at } = self.refusal.as_ref()?;
        let is_concerned = |id: &ReplicaId| {
            peer.is_none_or(|peer| peer == *id) && !status.connected_peers.contains(id)
        };
        if now.since(*at) > LIFETIME || !replica.peers().iter().any(is_concerned) {
            return None;
        }

        let peer = peer.map_or("a peer".to_owned(), |peer| peer.to_string());
        Some(format!("the link with {peer} was refused: {reason}"))
    }
}
