//! Keeps the host's [`Links`] up to date. Rule E17.

use std::sync::Arc;

use paxos_core::ids::Time;

use crate::base::links::{Link, Links};
use crate::runtime::switch::state::State;

impl State {
    /// Joins this host's links with its neighbours' lists, and returns its own. Call it once per
    /// heartbeat interval.
    pub(super) fn update_links(&mut self, now: Time) -> Arc<[Link]> {
        let counters = self.transport.as_ref().map(|transport| transport.counters());
        let traffic_bytes = counters.map_or(0, |of| of.bytes_sent.wrapping_add(of.bytes_received));

        let mut own = Vec::new();
        let mut lists = Vec::new();
        for (&to, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.link.is_some()) {
            let Some(liveness) = &mut peer.liveness else {
                own.push(Link { to, round_trip: None });
                continue;
            };

            let round_trip = liveness.settle(traffic_bytes, now);
            if liveness.epoch(now).is_some() {
                own.push(Link { to, round_trip });
                lists.extend(liveness.links.clone().map(|links| (to, links)));
            }
        }

        let own: Arc<[Link]> = own.into();
        lists.push((self.replica, Arc::clone(&own)));
        self.links = Arc::new(Links::from_iter(lists));
        own
    }
}
