//! Obtains a read index for each read, then passes the read to the apply task.
//!
//! The index comes from the local replica if it leads, from the leader otherwise, or from a quorum
//! read.
//!
//! # Invariants
//!
//! - Only this node's state machine answers a read, after it has applied the read index.
//! - A peer's request goes to the replica immediately, so its index is no older than the request.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::{QuorumReadLoss, ReadTicket};
use paxos_core::port::{Lane, Sent};
use paxos_core::replica::Replica;
use paxos_core::trace::Event;

use super::{Deps, Requests};
use crate::runtime::driver::{Env, Links};
use crate::runtime::history::HistoryCheck;
use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::pipeline::queue::{Request, RequestKind, SessionTag};
use crate::runtime::pipeline::reads::{PeerRead, Settled};
use crate::runtime::pipeline::reply::Waiter;
use crate::runtime::pipeline::waiters::Waiting;
use crate::runtime::shared::CHECK_INTERVAL_MAX;
use crate::runtime::wire::frame::HostFrame;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::catalog;
use crate::types::request::Consistency;

/// The requests that a replica refuses at once.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Refused {
    Nothing,
    /// The state machine's commands. Reads wait for a copy that is on its way.
    Commands,
    /// Its commands and its reads.
    Machine,
    /// Also the catalog's entries, because a second cluster claims to be this one.
    All,
}

fn is_catalog_entry(tag: &SessionTag) -> bool {
    matches!(tag, SessionTag::Explicit(catalog::ENTRY, _))
}

impl Requests {
    pub(crate) fn note_opened_session(&mut self, env: &Env) {
        if let Some(number) = env.shared.take_opened() {
            self.queue.session_opened(number);
        }
    }

    /// Queues the clients' requests.
    pub(crate) fn take_requests(
        &mut self,
        env: &Env,
        replica: &Replica,
        history: &HistoryCheck,
        requests: &mut Vec<Request>,
        refused: Refused,
        now: Time,
    ) {
        // A caller may have read the clock after this turn began.
        let usual_deadline = now.after(env.options.request_timeout).after(CHECK_INTERVAL_MAX);
        for request in requests.drain(..) {
            let (kind, waiting) = request.into_waiting();
            self.deadlines.note(&waiting);
            match kind {
                _ if refused == Refused::All => {
                    env.shared.reject(waiting, ClientError::Rejected(Rejection::NoQuorum));
                }
                // Membership changes need the catalog, which does not depend on the app's state.
                RequestKind::Command(tag, _)
                    if refused >= Refused::Commands && !is_catalog_entry(&tag) =>
                {
                    env.shared.reject(waiting, ClientError::Rejected(Rejection::Diverged));
                }
                RequestKind::Command(tag, payload) => {
                    if tag.is_for_machine() {
                        env.shared.note_command_taken();
                    }
                    // Such a caller can outwait a backlog, but a snapshot would skip its reply (N18).
                    if waiting.deadline > usual_deadline && tag.is_for_machine() {
                        env.shared.note_patient_caller(waiting.deadline);
                    }
                    self.queue.push(tag, payload, waiting, now);
                }
                RequestKind::Read(_) if refused == Refused::Machine => {
                    env.shared.reject(waiting, ClientError::Rejected(Rejection::Diverged));
                }
                RequestKind::Read(consistency) => {
                    self.take_read(env, replica, history, consistency, waiting, now);
                }
            }
        }

        // Only the client knows whether an earlier attempt may have been applied, so it decides the
        // final outcome.
        let orphaned = self.queue.take_orphaned();
        for waiting in orphaned {
            env.shared.reject(waiting, ClientError::Rejected(Rejection::SessionUnknown));
        }
    }

    fn take_read(
        &mut self,
        env: &Env,
        replica: &Replica,
        history: &HistoryCheck,
        consistency: Consistency,
        mut waiting: Waiting,
        now: Time,
    ) {
        env.shared.meters.reads.add(1);
        let known_point = match consistency {
            Consistency::Quorum => return self.quorum_reads.push(waiting),
            Consistency::Linearizable => None,
            Consistency::AtLeast(slot) => Some(slot),
            Consistency::Stale { lag_max } => self.reads.recent(lag_max, now),
        };

        match known_point {
            // A node whose history is disputed must not answer from its own state.
            Some(_) if !history.is_verified() && history.lowest_conflict(replica).is_some() => {
                env.shared.reject(waiting, ClientError::Rejected(Rejection::NoQuorum));
            }
            Some(point) => {
                if let Waiter::Query(query) = &mut waiting.waiter {
                    query.mark_stale();
                }
                env.apply_tx.send(ApplyMsg::Read(point, vec![waiting]));
            }
            None => self.reads.push(waiting),
        }
    }

    /// Tells the readers that pass the driver by what [`Requests::take_read`] would check.
    #[inline]
    pub(crate) fn publish_read_index(&self, env: &Env, history: &HistoryCheck) {
        if let Some(direct) = env.shared.direct_reads() {
            direct.publish(history.is_verified(), self.reads.newest());
        }
    }

    /// Requests a read index for the pending reads.
    pub(crate) fn dispatch_reads(
        &mut self,
        deps: &mut Deps<'_>,
        history: &HistoryCheck,
        now: Time,
    ) {
        if self.quorum_reads.wants_ticket()
            && let Ok(ticket) = deps.replica.read_quorum(now)
        {
            deps.env.trace(now, || Event::QuorumReadAsked { ticket: ticket.number() });
            self.quorum_reads.assign_ticket(ticket);
        }

        if let Some((leader, sequence)) = self.reads.take_overdue(now) {
            self.ask_for_read_index(deps, leader, sequence, now);
        }
        // A node that runs on an old copy of its directory could answer without writes that were
        // acknowledged (H5).
        if !history.is_verified() {
            return;
        }

        if deps.env.leads {
            if self.reads.wants_ticket()
                && let Ok(ticket) = deps.replica.read(now)
            {
                deps.env.trace(now, || Event::ReadAsked { ticket: ticket.number() });
                self.reads.assign_ticket(ticket, now);
            }
            return;
        }

        if !self.reads.is_request_due(now) {
            return;
        }
        let leader = deps.env.leader.map(Ballot::leader);
        let Some(leader) = leader.filter(|leader| deps.links.is_up(*leader)) else {
            return;
        };

        let sequence = self.reads.begin_request(leader, now);
        self.ask_for_read_index(deps, leader, sequence, now);
    }

    fn ask_for_read_index(
        &mut self,
        deps: &mut Deps<'_>,
        leader: ReplicaId,
        sequence: u64,
        now: Time,
    ) {
        deps.env.shared.meters.read_points_asked.add(1);

        let frame = HostFrame::AskPoint { origin: deps.env.incarnation, sequence };
        if deps.links.send_frame(deps.env, leader, Lane::Control, &frame) != Sent::Queued {
            self.on_no_read_index(deps.env, leader, sequence, now);
        }
    }

    /// Asks again after a pause.
    pub(crate) fn on_no_read_index(
        &mut self,
        env: &Env,
        leader: ReplicaId,
        sequence: u64,
        now: Time,
    ) {
        let retry_at = now.after(self.backoff(env, self.reads.refusals()));
        self.reads.refused(leader, sequence, retry_at);
    }

    /// Handles a follower's request for a read index.
    pub(crate) fn on_read_index_request(
        &mut self,
        deps: &mut Deps<'_>,
        peer_read: PeerRead,
        now: Time,
    ) {
        deps.links.on_peer_request(now);

        // The committed slot would not do as the index: a leader that was deposed does not know it
        // yet, and misses its successor's writes.
        match deps.replica.read(now) {
            Ok(ticket) => {
                deps.env.trace(now, || Event::ReadAsked { ticket: ticket.number() });
                self.reads.assign_peer_ticket(ticket, peer_read);
            }
            Err(_) => Self::refuse_read_index_requests(deps.env, deps.links, vec![peer_read]),
        }
    }

    /// Tells followers to retry with the current leader.
    pub(super) fn refuse_read_index_requests(
        env: &Env,
        links: &mut Links,
        peer_reads: Vec<PeerRead>,
    ) {
        for PeerRead { peer, origin, sequence } in peer_reads {
            links.reply(env, peer, &HostFrame::NoPoint { origin, sequence });
        }
    }

    /// Handles a read index from the leader.
    pub(crate) fn on_read_index(&mut self, env: &Env, from: ReplicaId, sequence: u64, point: Slot) {
        let waiting = self.reads.answered(from, sequence, point);
        Self::deliver_reads(env, point, waiting);
    }

    fn deliver_reads(env: &Env, point: Slot, waiting: Vec<Waiting>) {
        if !waiting.is_empty() {
            env.apply_tx.send(ApplyMsg::Read(point, waiting));
        }
    }

    /// Handles a read index from the local replica.
    pub(crate) fn on_reads_ready(
        &mut self,
        deps: &mut Deps<'_>,
        through: ReadTicket,
        point: Slot,
        now: Time,
    ) {
        deps.env.trace(now, || Event::ReadsReady { through: through.number(), point });
        let Settled { waiting, peer_reads } = self.reads.ready(through, point);
        for PeerRead { peer, origin, sequence } in peer_reads {
            deps.links.reply(deps.env, peer, &HostFrame::Point { origin, sequence, slot: point });
        }
        Self::deliver_reads(deps.env, point, waiting);
    }

    /// Refuses followers' read index requests after a loss of leadership.
    pub(crate) fn on_reads_lost(&mut self, deps: &mut Deps<'_>, through: ReadTicket, now: Time) {
        deps.env.trace(now, || Event::ReadsLost { through: through.number() });
        let peer_reads = self.reads.lost(through);
        Self::refuse_read_index_requests(deps.env, deps.links, peer_reads);
    }

    /// Handles the read index of a quorum read.
    pub(crate) fn on_quorum_reads_ready(
        &mut self,
        env: &Env,
        history: &HistoryCheck,
        through: ReadTicket,
        point: Slot,
        now: Time,
    ) {
        env.trace(now, || Event::QuorumReadsReady { through: through.number(), point });
        let waiting = self.quorum_reads.settle(through);
        if history.is_verified() {
            Self::deliver_reads(env, point, waiting);
        } else {
            // Retry in the next round. Holding the round back instead would hide a missing quorum.
            for read in waiting {
                self.quorum_reads.push(read);
            }
        }
    }

    /// Rejects quorum reads that got no read index in time.
    pub(crate) fn on_quorum_reads_lost(
        &mut self,
        env: &Env,
        through: ReadTicket,
        reason: QuorumReadLoss,
        now: Time,
    ) {
        env.trace(now, || Event::QuorumReadsLost { through: through.number(), reason });
        let rejection = match reason {
            QuorumReadLoss::Unsettled { point } => Rejection::Unsettled { slot: point },
            QuorumReadLoss::Unreached | _ => Rejection::NoQuorum,
        };
        for waiting in self.quorum_reads.settle(through) {
            env.shared.reject(waiting, ClientError::Rejected(rejection.clone()));
        }
    }

    /// Rejects reads that have timed out.
    pub(super) fn expire_reads(&mut self, env: &Env, now: Time) {
        let reason = if env.leader.is_some() { Rejection::TimedOut } else { Rejection::NoLeader };
        for waiting in self.reads.expire(now, self.deadlines.limit) {
            env.shared.reject(waiting, ClientError::Rejected(reason.clone()));
        }
        for waiting in self.quorum_reads.expire(now, self.deadlines.limit) {
            env.shared.reject(waiting, ClientError::Rejected(Rejection::TimedOut));
        }
    }
}
