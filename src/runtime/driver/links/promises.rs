//! Lets an election end on a link that is full. Rules E21 and E22.

use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::message::{Body, Message, Prepare, Promise};
use paxos_core::output::Role;
use paxos_core::replica::Replica;

use super::Links;
use crate::runtime::driver::{Env, Timing};
use crate::runtime::wire::in_transit::LARGE_BYTES;

impl Links {
    /// Returns whether to send a message of `bytes`, unless it repeats a large promise page or the
    /// request for one.
    pub(super) fn admit_promise(
        &mut self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        message: &Message,
        bytes: usize,
        now: Time,
    ) -> bool {
        if let Body::Promise(promise) = &message.body {
            return bytes < LARGE_BYTES
                || !self.is_up(to)
                || self.in_transit_to(env, replica, to).admit_page(promise, bytes, now);
        }

        let Body::Prepare(prepare) = message.body else { return true };
        let in_transit = self.in_transit.get_mut(&to);
        if in_transit.is_none_or(|in_transit| in_transit.promises.admit_request(prepare, now)) {
            return true;
        }

        // Without a sign of life, the voter would start a campaign of its own (E12).
        let body = Prepare { from: Slot::MAX, ..prepare }.into();
        self.send_one(env, replica, to, &Message { origin: message.origin, body }, now);
        false
    }

    /// Notes a promise page of `bytes` before the replica handles it. Returns whether it is large, and
    /// its campaign has ended.
    pub(crate) fn note_promise(
        &mut self,
        env: &Env,
        replica: &Replica,
        from: ReplicaId,
        promise: &Promise,
        bytes: usize,
        now: Time,
    ) -> bool {
        if env.leader.is_some() {
            return false;
        }

        self.in_transit_to(env, replica, from).promises.on_page(promise, bytes, now);
        bytes >= LARGE_BYTES
            && (replica.role() != Role::Candidate
                || replica.summary().promised != Some(promise.ballot))
    }

    /// Forgets the pages of an election that has ended.
    pub(crate) fn forget_promises(&mut self, timing: &Timing, now: Time) {
        for in_transit in self.in_transit.values_mut() {
            in_transit.forget_promises(timing.link_delay_max(), now);
        }
    }
}
