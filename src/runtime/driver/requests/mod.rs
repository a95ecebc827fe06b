//! The clients' requests, from their arrival until the apply task has them: queues, batches,
//! proposes and forwards commands, obtains read indexes, and keeps the deadlines.

mod admission;
mod deadlines;
mod dispatch;
mod reads;

pub(super) use self::dispatch::Proposing;
pub(super) use self::reads::Refused;

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::ReadTicket;
use paxos_core::replica::Replica;

use self::admission::Backlogs;
use self::deadlines::Deadlines;
use self::dispatch::ForwardedBatch;
use crate::base::clock::earliest;
use crate::runtime::driver::{ClockWatch, Env, Links, Log, Timing, client_id};
use crate::runtime::pipeline::bottleneck::Bottleneck;
use crate::runtime::pipeline::failover::Failover;
use crate::runtime::pipeline::forward::{Forwarder, ReplayWindow};
use crate::runtime::pipeline::queue::{PendingBatch, Queue, Request};
use crate::runtime::pipeline::quorum_reads::QuorumReads;
use crate::runtime::pipeline::reads::Reads;
use crate::runtime::pipeline::session::OwnSession;
use crate::types::error::{ClientError, Rejection};

pub(super) struct Requests {
    queue: Queue,
    deadlines: Deadlines,
    reads: Reads,
    quorum_reads: QuorumReads,
    forwarder: Forwarder<ForwardedBatch>,
    replay_window: ReplayWindow,
    failover: Failover,
    backlogs: Backlogs,
    slow_commands: Bottleneck,
    slow_queries: Bottleneck,
    /// Slots proposed here and not yet committed.
    rounds: VecDeque<Round>,
    random: u64,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) timing: &'a mut Timing,
    pub(super) clocks: &'a mut ClockWatch,
    pub(super) log: &'a Log,
}

/// A proposal in flight.
#[derive(Debug)]
struct Round {
    slot: Slot,
    begin: Time,
    bytes: usize,
    /// The bytes that each peer contributed by forwarding.
    forwards: Vec<(ReplicaId, usize)>,
}

impl Round {
    fn of(proposal: &PendingBatch, slot: Slot, begin: Time) -> Self {
        let forwards = proposal.forwards.iter().map(|forwarded| (forwarded.from, forwarded.bytes));
        Self { slot, begin, bytes: proposal.bytes, forwards: forwards.collect() }
    }
}

impl Requests {
    pub(super) fn new(env: &Env) -> Self {
        let Env { config, options, shared, .. } = env;
        let client = client_id(env.id, env.incarnation);
        let session = OwnSession::new(
            client,
            options.session_ttl,
            config.election_timeout,
            &shared.numbering,
        );
        Self {
            queue: Queue::new(
                client,
                config.batch_bytes_max,
                session,
                Arc::clone(&shared.admission),
            ),
            deadlines: Deadlines::default(),
            reads: Reads::new(config.election_timeout),
            quorum_reads: QuorumReads::new(),
            forwarder: Forwarder::new(options.forwards_max),
            replay_window: ReplayWindow::default(),
            failover: Failover::new(config.election_timeout),
            backlogs: Backlogs::default(),
            slow_commands: Bottleneck::default(),
            slow_queries: Bottleneck::default(),
            rounds: VecDeque::new(),
            random: env.clock.seed() | 1, // Xorshift never leaves zero.
        }
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Returns the number of forwarded batches that the leader has not answered.
    pub(super) fn unanswered(&self) -> usize {
        self.forwarder.unanswered()
    }

    /// Returns whether a request waits that keeps a group from becoming quiescent.
    pub(super) fn is_busy(&self) -> bool {
        !self.queue.is_empty() || !self.reads.is_empty() || self.forwarder.unanswered() > 0
    }

    #[cfg(feature = "sim")]
    pub(super) fn oldest_in_flight(&self) -> Option<Slot> {
        self.rounds.front().map(|round| round.slot)
    }

    /// Keeps a run of commands small enough for whichever peer may lead.
    pub(super) fn limit_runs(&mut self, links: &Links) {
        self.queue.limit_runs(links.peer_configs().lowest_batch_bytes().unwrap_or(usize::MAX));
    }

    /// Sets how long a request waits for a leader that may have failed.
    pub(super) fn set_patience(&mut self, election_timeout: Duration) {
        self.failover.set_grace(election_timeout);
        self.queue.set_open_timeout(election_timeout);
    }

    pub(super) fn fit_queue(&mut self, env: &Env, timing: &Timing) {
        self.queue.drain.set_applies_singly(env.audit_subject().is_some());
        // A stretched timeout would allow a longer queue, which lengthens the round trip in turn.
        self.queue.drain.set_timeout(timing.configured_request_timeout(), timing.latency());
    }

    /// Returns the next retry. One that is overdue waits for an event, and must not make the driver spin.
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        let ahead = |at: Option<Time>| at.filter(|at| *at > now);
        earliest([
            ahead(self.queue.retry_at()),
            ahead(Some(self.queue.drain.link_retry_at())),
            self.backlogs.wake_at(now),
            ahead(self.reads.wake_at()),
            self.failover.due(),
        ])
    }

    /// Ends the proposals that are committed, applied or not. Returns whether there were any.
    pub(super) fn end_committed_rounds(&mut self, env: &Env, committed: Slot, now: Time) -> bool {
        self.queue.drain.on_committed(committed);
        !self.rounds.is_empty() && self.end_rounds(env, committed, now)
    }

    pub(super) fn on_new_leader(
        &mut self,
        deps: &mut Deps<'_>,
        leader: Option<Ballot>,
        leads: bool,
        now: Time,
    ) {
        self.reads.abandon_request_if(|peer| leader.map(Ballot::leader) != Some(peer));
        if let Some(ballot) = leader {
            self.failover.on_leader(ballot, now);
            self.queue.cancel_backoff();
        }

        if !leads {
            // This node may never see its proposals committed. Left in flight, they would hold back
            // the batches of its next leadership.
            self.rounds.clear();
            self.queue.forget_peers();
            let peer_reads = self.reads.lost(ReadTicket::MAX);
            Self::refuse_read_index_requests(deps.env, deps.links, peer_reads);
        }
        self.queue.drain.on_leader_change();
    }

    /// Rejects the requests of a node that stops: those that have `arrived`, and all that are queued.
    pub(super) fn reject_all(
        &mut self,
        env: &Env,
        links: &mut Links,
        arrived: impl Iterator<Item = Request>,
    ) {
        let rejected = ClientError::Rejected(Rejection::Stopped);
        let arrived = arrived.map(|request| request.into_waiting().1);
        let (readers, peer_reads) = self.reads.drain();
        let readers = readers.into_iter().chain(self.quorum_reads.drain());
        let waiting: Vec<_> = arrived.chain(self.queue.drain_pending()).chain(readers).collect();
        for waiting in waiting {
            env.shared.reject(waiting, rejected.clone());
        }
        Self::refuse_read_index_requests(env, links, peer_reads);
    }

    /// Completes the proposals up to slot `last` and releases their in-flight bytes. Returns
    /// whether there were any.
    pub(super) fn end_rounds(&mut self, env: &Env, last: Slot, now: Time) -> bool {
        let before = self.rounds.len();
        while self.rounds.front().is_some_and(|round| round.slot <= last) {
            let Some(round) = self.rounds.pop_front() else { break };
            env.shared.meters.round.record_duration(now.since(round.begin));
            for (peer, bytes) in round.forwards {
                self.queue.complete_bytes(peer, bytes);
            }
        }
        self.rounds.len() < before
    }

    pub(super) fn has_queued_requests(&self) -> bool {
        !self.queue.is_empty() || !self.reads.is_empty() || !self.quorum_reads.is_empty()
    }
}

#[cfg(test)]
mod tests;
