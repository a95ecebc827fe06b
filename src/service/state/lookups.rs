//! Limits how long the checks of a start wait for names.
//!
//! Slow name servers should not make a check miss a node. But a site's name servers may fail together
//! with its node, so a name that takes too long counts as a node that does not answer.

use core::time::Duration;

use paxos_core::membership::Membership;
use tokio::time::{Instant, timeout_at};

use super::State;
use crate::service::control::peers;
use crate::service::protocol::addresses::has_address;

/// How long all checks wait together. The system's resolver turns to its second name server after 5 s.
const START_PATIENCE: Duration = Duration::from_secs(6);

impl State {
    /// Waits for the first lookups of `needed` of the names, within [`START_PATIENCE`].
    pub(crate) async fn look_up_at_start(&self, names: &[String], needed: usize) {
        let began = *self.discovery.lookups_began.get_or_init(Instant::now);
        let lookups = peers::look_up(&self.endpoint, names, needed);
        let _ = timeout_at(began + START_PATIENCE, lookups).await;
    }

    /// Waits for the names of enough other voters to make a majority with this one. If there are no
    /// other voters, the listed peers take their place.
    pub(crate) async fn look_up_majority(&self, membership: &Membership) {
        let own_id = self.format.get().map(|format| format.replica);
        let own = membership.members().find(|member| Some(member.id) == own_id);
        let is_other = |address: &&String| own.is_none_or(|own| !has_address(own, address));

        let voters = membership.voters().iter().flat_map(|voter| &voter.addresses);
        let mut names: Vec<_> = voters.filter(is_other).cloned().collect();
        if names.is_empty() {
            names.extend(self.discovery.peers.iter().filter(is_other).cloned());
        }

        // This begins the lookups of the peers, which the checks ask too.
        peers::count_looked_up(&self.endpoint, &self.discovery.peers);
        self.look_up_at_start(&names, names.len().div_ceil(2)).await;
    }
}
