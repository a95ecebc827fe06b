//! Holds a hosted group's large commands back while all groups together fill the links. Rule F9.

use core::cmp::Reverse;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::replica::Replica;

use super::Links;
use crate::runtime::driver::{Env, Timing};
use crate::runtime::wire::in_transit::{InTransit, Numbered};
use crate::runtime::wire::link_load::LinkRoom;
use crate::types::cluster::replica_ids::host_in;

impl Links {
    pub(super) fn in_transit_to(
        &mut self,
        env: &Env,
        replica: &Replica,
        peer: ReplicaId,
    ) -> &mut InTransit {
        self.in_transit.entry(peer).or_insert_with(|| {
            let host = host_in(replica.membership(), peer);
            InTransit::new(env.host_link().filter(|_| env.is_hosted).map(|link| link.load_to(host)))
        })
    }

    pub(crate) fn on_link_answer(
        &mut self,
        timing: &Timing,
        peer: ReplicaId,
        frame: Numbered,
        now: Time,
    ) {
        if let Some(in_transit) = self.in_transit.get_mut(&peer) {
            in_transit.on_answered(frame, timing.link_delay_max(), now);
        }
    }

    /// Returns the room in the link to a peer, if other groups share it.
    pub(crate) fn room_to(
        &mut self,
        env: &Env,
        replica: &Replica,
        peer: ReplicaId,
        has_precedence: bool,
        now: Time,
    ) -> Option<LinkRoom> {
        Some(self.in_transit_to(env, replica, peer).load.as_ref()?.room(has_precedence, now))
    }

    /// Returns the room of the link to the leader, or of the fullest link of the best quorum.
    pub(crate) fn link_room(
        &mut self,
        env: &Env,
        replica: &Replica,
        has_precedence: bool,
        now: Time,
    ) -> Option<LinkRoom> {
        if !env.leads {
            let leader = env.leader?.leader();
            return self
                .is_up(leader)
                .then(|| self.room_to(env, replica, leader, has_precedence, now))?;
        }

        let peers: Vec<_> = self.connected().collect();
        let mut rooms: Vec<_> = peers
            .iter()
            .filter_map(|id| Some((*id, self.room_to(env, replica, *id, has_precedence, now)?)))
            .collect();
        rooms.sort_by_key(|(_, room)| Reverse(room.bytes));

        let is_quorum = |count: &usize| {
            env.is_quorum_with(replica, |id| rooms[..*count].iter().any(|(peer, _)| *peer == id))
        };
        let needed = (0..=rooms.len()).find(is_quorum)?;
        rooms[..needed].last().map(|(_, room)| *room)
    }

    /// Counts a large frame until [`Self::on_link_answer`] reports its answer.
    pub(crate) fn on_large_frame(
        &mut self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        frame: Numbered,
        bytes: usize,
        now: Time,
    ) {
        self.in_transit_to(env, replica, to).on_sent(frame, bytes, now);
    }
}
