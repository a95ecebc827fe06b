//! Holds a hosted group's large commands back while all groups together fill the links. Rule F9.

use core::cmp::Reverse;

use paxos_core::ids::{ReplicaId, Time};

use crate::runtime::driver::Driver;
use crate::runtime::wire::in_transit::{InTransit, LARGE_BYTES, Numbered};
use crate::runtime::wire::link_load::LinkRoom;
use crate::types::cluster::replica_ids::host_in;

impl Driver {
    pub(super) fn in_transit_to(&mut self, peer: ReplicaId) -> &mut InTransit {
        self.in_transit.entry(peer).or_insert_with(|| {
            let host = host_in(self.replica.membership(), peer);
            InTransit::new(self.hosted.as_ref().map(|hosted| hosted.load_to(host)))
        })
    }

    pub(super) fn on_link_answer(&mut self, peer: ReplicaId, frame: Numbered, now: Time) {
        if let Some(in_transit) = self.in_transit.get_mut(&peer) {
            in_transit.on_answered(frame, self.timing.link_delay_max(), now);
        }
    }

    /// Returns the room in the link to a peer, if other groups share it.
    pub(super) fn room_to(&mut self, peer: ReplicaId, now: Time) -> Option<LinkRoom> {
        let has_precedence = self.queue.drain.has_precedence(now);
        Some(self.in_transit_to(peer).load.as_ref()?.room(has_precedence, now))
    }

    /// Tells the queue about the links that its commands need, once they add up to a large frame.
    #[inline]
    pub(super) fn check_links(&mut self, now: Time) {
        let is_large = self.hosted.is_some() && self.queue.pending_bytes() >= LARGE_BYTES;
        self.queue.drain.link = if is_large { self.link_room(now) } else { None };
    }

    /// Returns the room of the link to the leader, or of the fullest link of the best quorum.
    fn link_room(&mut self, now: Time) -> Option<LinkRoom> {
        if !self.leads {
            let leader = self.leader?.leader();
            return self.incarnations.contains_key(&leader).then(|| self.room_to(leader, now))?;
        }

        let peers: Vec<_> = self.incarnations.keys().copied().collect();
        let mut links: Vec<_> =
            peers.iter().filter_map(|id| Some((*id, self.room_to(*id, now)?))).collect();
        links.sort_by_key(|(_, room)| Reverse(room.bytes));

        let is_quorum = |count: &usize| {
            self.is_quorum_with(|id| links[..*count].iter().any(|(peer, _)| *peer == id))
        };
        let needed = (0..=links.len()).find(is_quorum)?;
        links[..needed].last().map(|(_, room)| *room)
    }
}
