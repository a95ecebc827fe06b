//! Decides when a replica may delete a damaged state, to fetch a whole image in its place.

use tokio::time::sleep;

use super::meters::Place;
use super::{LocalReplica, RETRY_PAUSE_MIN, retry_pauses};

impl LocalReplica<'_> {
    pub(super) async fn keep_replacing_state(&self) -> ! {
        loop {
            self.dir.until_damaged().await;
            self.groups.damage_meters.count_found(Place::State);
            sleep(self.groups.rebuild_delays.next(self.group)).await;

            let mut backoff = retry_pauses();
            while !Box::pin(self.has_intact_source()).await {
                sleep(backoff.next_pause()).await;
            }

            tracing::warn!("replacing the damaged state of {} with a peer's", self.group);
            self.dir.allow_replacement();
            while self.node.is_incomplete() && !self.dir.awaits_source() {
                sleep(RETRY_PAUSE_MIN).await;
            }
            self.groups.damage_meters.count_repaired(Place::State);
        }
    }

    /// Returns whether a peer has read back a later state. Until then, the damaged one may be the
    /// last copy (X7).
    async fn has_intact_source(&self) -> bool {
        // A staged image that has arrived was read back too.
        let newest = self.node.status().snapshots.last;
        if newest.is_some_and(|image| !image.is_shallow && image.slot > self.node.state_slot()) {
            return true;
        }

        // All members that this replica knows may have been replaced while it was away.
        let members = self.peers();
        let mut others = self.groups.host.resources().switch.reachable_peers();
        others.retain(|host| !members.contains(host));

        for host in members.into_iter().chain(others) {
            if self.ask_to_verify(host).await == Ok(true) {
                return true;
            }
        }
        false
    }
}
