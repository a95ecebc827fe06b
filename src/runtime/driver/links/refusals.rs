//! Refuses the peers of releases before 0.1.8, and remembers why the transport refused a link, for
//! as long as that explains a missing member.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::output::Status;
use paxos_core::replica::Replica;

use super::Links;
use crate::base::problem::Problem;
use crate::runtime::driver::Env;
use crate::runtime::wire::{OUTDATED, UPGRADE_STEPS};

const OUTDATED_PEER: &str = "outdated_peer";
/// A transport repeats a lasting refusal within this time.
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Refusal {
    peer: Option<ReplicaId>,
    reason: String,
    at: Time,
}

impl Links {
    /// Treats the link as down until the transport ends or replaces it.
    #[cold]
    pub(crate) fn refuse_outdated(&mut self, env: &Env, peer: ReplicaId) {
        self.on_link_down(env, peer, OUTDATED);
        self.outdated.insert(peer);
        self.report_outdated(env);
    }

    pub(crate) fn is_refused(&self, peer: ReplicaId) -> bool {
        self.outdated.contains(&peer)
    }

    /// The next link may lead to another release.
    pub(super) fn forget_outdated(&mut self, env: &Env, peer: ReplicaId) {
        if self.outdated.remove(&peer) {
            self.report_outdated(env);
        }
    }

    fn report_outdated(&self, env: &Env) {
        let causes: Vec<_> = self.outdated.iter().map(|id| format!("{id} {OUTDATED}")).collect();
        let problems = &env.shared.problems;
        if causes.is_empty() {
            problems.clear(OUTDATED_PEER);
        } else {
            problems.report(Problem::warning(OUTDATED_PEER, causes.join("; "), UPGRADE_STEPS));
        }
    }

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
