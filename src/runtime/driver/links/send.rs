//! Sends frames, and turns full transport lanes into backpressure.
//!
//! # Invariants
//!
//! - A leader proposes only while the log lanes to an accept quorum have room. A slower peer's
//!   frames wait in the backlog, which the core's flow control limits (protocol.md, F1).
//! - A follower forwards only while the log lane to the leader has room.

use core::ops::RangeInclusive;
use core::time::Duration;
use std::borrow::Cow;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::message::{Body, Message};
use paxos_core::output::Role;
use paxos_core::port::{Channel, Frame, Lane, Sent};
use paxos_core::replica::Replica;
use paxos_core::trace::{Delivery, Event};
use paxos_core::value::Value;

use super::Links;
use super::upgrade::audit_feature;
use crate::base::problem::Problem;
use crate::equal_states::audit::AuditFrame;
use crate::runtime::driver::env::packet;
use crate::runtime::driver::{Env, Timing};
use crate::runtime::shared::Closing;
use crate::runtime::wire::backlog::Outgoing;
use crate::runtime::wire::frame::{self, HostFrame};
use crate::runtime::wire::in_transit::{Exchange, LARGE_BYTES};
use crate::runtime::wire::router;

const UNSENDABLE: &str = "log_exceeds_frames";

/// Returns the slots whose values a message carries to a voter or a learner.
fn slots_in(message: &Message) -> Option<RangeInclusive<Slot>> {
    let (first, count) = if let Body::Accept(accept) = &message.body {
        (accept.first, accept.values.len())
    } else if let Body::Fetched(fetched) = &message.body {
        (fetched.first, fetched.values.len())
    } else {
        return None;
    };
    Some(first..=first.plus(count as u64).previous())
}

fn exchange_of(message: &Message) -> Exchange {
    let is_voting = matches!(message.body, Body::Accept(_) | Body::Accepted(_));
    if is_voting { Exchange::Voting } else { Exchange::Learning }
}

fn leads_at(replica: &Replica, ballot: Ballot) -> bool {
    replica.role() == Role::Leader && replica.leader() == Some(ballot)
}

/// Moves the values of `next` to `first`, if they follow its own and all fit. Returns whether it did.
fn join_accepts(first: &mut Message, next: &mut Message, bytes_max: usize) -> bool {
    let (Body::Accept(first), Body::Accept(next)) = (&mut first.body, &mut next.body) else {
        return false;
    };

    let bytes: usize = first.values.iter().chain(&next.values).map(Value::encoded_len).sum();
    let follows = first.ballot == next.ballot
        && first.committed == next.committed
        && first.first.plus(first.values.len() as u64) == next.first;
    let is_joined = follows && bytes <= bytes_max;
    if is_joined {
        first.values.append(&mut next.values);
    }
    is_joined
}

impl Links {
    /// Sends the slots that were just proposed in one `Accept`. With two, a follower would answer
    /// twice, and might begin the fsync of the first before the second arrives.
    pub(crate) fn hold_accepts(&mut self) {
        self.held_accepts.get_or_insert_default();
    }

    /// Call it once the replica has no more outputs, and before its next input.
    pub(crate) fn flush_accepts(&mut self, env: &Env, replica: &Replica, now: Time) {
        let Some(mut accepts) = self.held_accepts.take() else { return };
        // Any peer takes a page of values. The other half is for their headers.
        let bytes_max = env.config.page_bytes_max / 2;
        accepts.dedup_by(|next, first| join_accepts(first, next, bytes_max));
        for message in &accepts {
            self.broadcast(env, replica, message, now);
        }
    }

    /// Sends the delayed `Commit` if no `Accept` has replaced it in time, or the node is closing.
    pub(crate) fn flush_commit(&mut self, env: &Env, replica: &Replica, now: Time) {
        if let Some(due) = self.commit_delay.due()
            && (due <= now || env.shared.closing() != Closing::No)
            && let Some(message) = self.commit_delay.take()
            // Rule P7: a replica sends nothing for a ballot that it has given up.
            && matches!(message.body, Body::Commit(commit) if leads_at(replica, commit.ballot))
        {
            self.broadcast(env, replica, &message, now);
        }
    }

    pub(crate) fn send_one(
        &mut self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        message: &Message,
        now: Time,
    ) {
        self.send_to(env, replica, to, Cow::Owned(router::frame(message)), message, now);
    }

    pub(crate) fn send_to_all(
        &mut self,
        env: &Env,
        replica: &Replica,
        message: &Message,
        now: Time,
    ) {
        if self.commit_delay.holds(message, now) {
            return;
        }

        if let (Some(accepts), Body::Accept(_)) = (&mut self.held_accepts, &message.body) {
            accepts.push(message.clone());
        } else {
            self.broadcast(env, replica, message, now);
        }
    }

    fn broadcast(&mut self, env: &Env, replica: &Replica, message: &Message, now: Time) {
        let frame = router::frame(message);
        let Some(last) = replica.peers().len().checked_sub(1) else { return };
        for index in 0..last {
            self.send_to(env, replica, replica.peers()[index], Cow::Borrowed(&frame), message, now);
        }
        self.send_to(env, replica, replica.peers()[last], Cow::Owned(frame), message, now);
    }

    /// Returns false for a large frame whose first copy is probably still on its way.
    fn admit(
        &mut self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        message: &Message,
        bytes: usize,
        now: Time,
    ) -> bool {
        let Some(slots) = slots_in(message) else {
            return self.admit_promise(env, replica, to, message, bytes, now);
        };
        bytes < LARGE_BYTES
            || !self.is_up(to)
            || self.in_transit_to(env, replica, to).admit(exchange_of(message), slots, bytes, now)
    }

    fn send_to(
        &mut self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        frame: Cow<'_, Frame>,
        message: &Message,
        now: Time,
    ) {
        if !self.admit(env, replica, to, message, frame.len(), now) {
            return env.trace(now, || Event::Sent {
                to,
                delivery: Delivery::Full,
                packet: packet(message),
            });
        }

        let is_accept = matches!(message.body, Body::Accept(_));
        let last_slot = slots_in(message).filter(|_| is_accept).map(|slots| *slots.end());
        let delivery = match self.send_frame_to(env, to, Outgoing { frame, last_slot }) {
            Sent::Queued => Delivery::Sent,
            Sent::Down => Delivery::Cut,
            Sent::Full => Delivery::Full,
            Sent::TooLarge => {
                self.report_unsendable(env, to, message);
                Delivery::Full
            }
        };
        // The frame was dropped. If it counted as on its way, its retransmission would be held back
        // too.
        if let Some(slots) = slots_in(message).filter(|_| delivery != Delivery::Sent)
            && let Some(in_transit) = self.in_transit.get_mut(&to)
        {
            in_transit.forget_through(*slots.end());
        }
        env.trace(now, || Event::Sent { to, delivery, packet: packet(message) });
    }

    /// Reports values that were logged while the transport took larger frames.
    #[cold]
    fn report_unsendable(&mut self, env: &Env, to: ReplicaId, message: &Message) {
        let Some(last) = slots_in(message).map(|slots| *slots.end()) else { return };
        self.unsendable = self.unsendable.max(Some(last));
        env.shared.problems.report(Problem::warning(
            UNSENDABLE,
            format!("the log holds commands that are too large for the transport to {to}"),
            "run `paxosctl snapshot` and `paxosctl trim` on the nodes that are ready, so that it \
             gets a snapshot instead",
        ));
    }

    pub(crate) fn clear_unsendable(&mut self, env: &Env, trimmed: Slot) {
        if self.unsendable.take_if(|slot| *slot <= trimmed).is_some() {
            env.shared.problems.clear(UNSENDABLE);
        }
    }

    /// Sends one of the node's own frames.
    pub(crate) fn send_host(&mut self, env: &Env, to: ReplicaId, frame: Frame) -> Sent {
        self.send_frame_to(env, to, Outgoing { frame: Cow::Owned(frame), last_slot: None })
    }

    fn send_frame_to(&mut self, env: &Env, to: ReplicaId, outgoing: Outgoing<'_>) -> Sent {
        if self.is_refused(to) {
            return Sent::Down;
        }
        self.backlog.send(&mut *self.transport, to, outgoing, &env.shared.meters)
    }

    /// Sends the held frames whose lanes may have room again.
    pub(crate) fn flush_backlog(
        &mut self,
        env: &Env,
        replica: &Replica,
        timing: &Timing,
        may_send: bool,
        now: Time,
    ) {
        if !self.backlog.is_empty() && replica.role() != Role::Leader {
            // They would delay this node's forwarded commands and promises.
            self.backlog.discard_accepts(|_, _| true);
        }

        if self.needs_slow_peer(env, replica, timing, now) {
            self.discard_committed_accepts(replica);
        }

        if may_send {
            self.backlog.flush(&mut *self.transport, &env.shared.meters, now);
        }
    }

    /// Returns whether a peer has fallen silent, so that a quorum needs one whose lane is full.
    fn needs_slow_peer(&self, env: &Env, replica: &Replica, timing: &Timing, now: Time) -> bool {
        let is_silent = |id| self.heartbeats.is_silent(id, timing.timeout_for(id), now);
        !self.backlog.is_empty()
            && self.connected().any(is_silent)
            && !env.is_quorum_with(replica, |id| self.has_room(id) && !is_silent(id))
    }

    /// Lets a slow peer vote on the open slots first. It can fetch the committed ones later.
    pub(super) fn discard_committed_accepts(&mut self, replica: &Replica) {
        let committed = replica.committed();
        self.backlog.discard_accepts(|_, last_slot| last_slot <= committed);
        self.in_transit.values_mut().for_each(|in_transit| in_transit.forget_through(committed));
    }

    /// Notes what a peer's message says about the frames that it still needs.
    pub(crate) fn note_peer_needs(
        &mut self,
        timing: &Timing,
        from: ReplicaId,
        message: &Message,
        now: Time,
    ) {
        let reached = if let Body::Accepted(accepted) = &message.body {
            accepted.last
        } else if let Body::Heartbeat(heartbeat) = &message.body {
            self.backlog.on_committed(from, heartbeat.committed);
            heartbeat.committed
        } else if let Body::Fetch(fetch) = &message.body {
            self.backlog.on_committed(from, fetch.from.previous());
            fetch.from.previous()
        } else {
            if let Body::Survey(_) = message.body {
                self.commit_delay.on_peer_request(now);
            } else if let Body::Prepare(prepare) = message.body
                && let Some(in_transit) = self.in_transit.get_mut(&from)
            {
                in_transit.on_request(prepare, timing.link_delay_max(), now);
            }
            return;
        };

        if let Some(in_transit) = self.in_transit.get_mut(&from).filter(|sent| sent.has_frames()) {
            in_transit.on_reached(exchange_of(message), reached, timing.link_delay_max(), now);
        }
    }

    /// Returns whether a new proposal would wait for a full lane before it could be chosen.
    pub(crate) fn is_quorum_blocked(&self, env: &Env, replica: &Replica) -> bool {
        !self.backlog.is_empty() && !env.is_quorum_with(replica, |id| self.has_room(id))
    }

    fn has_room(&self, peer: ReplicaId) -> bool {
        self.is_up(peer) && !self.is_blocked(peer)
    }

    /// Implements [`crate::Builder::commit_delay`].
    pub(crate) fn limit_commit_delay(&mut self, limit: Duration) {
        self.commit_delay.limit = limit;
    }

    /// Notes a request from a peer whose client then waits for a slot to be committed there.
    pub(crate) fn on_peer_request(&mut self, now: Time) {
        self.commit_delay.on_peer_request(now);
    }

    pub(crate) fn send_frame(
        &mut self,
        env: &Env,
        to: ReplicaId,
        lane: Lane,
        frame: &HostFrame,
    ) -> Sent {
        let frame = Frame {
            lane,
            key: None,
            channel: Channel::Host,
            chunks: frame::encode(env.group, frame),
        };
        self.send_host(env, to, frame)
    }

    pub(crate) fn reply(&mut self, env: &Env, to: ReplicaId, frame: &HostFrame) {
        // If the reply is lost, the peer's requests time out.
        let _ = self.send_frame(env, to, Lane::Control, frame);
    }

    /// Sends a frame of an audit, unless the peer is known not to understand it.
    pub(crate) fn send_audit_frame(
        &mut self,
        env: &Env,
        to: ReplicaId,
        slot: Slot,
        frame: AuditFrame,
    ) {
        if !self.releases.omits(to, audit_feature(env)) {
            self.reply(env, to, &HostFrame::Audit { origin: env.incarnation, slot, frame });
        }
    }
}
