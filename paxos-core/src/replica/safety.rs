//! What of a replica bears on what it will say: everything but time.
//!
//! Owns: [`SafetyState`], a view for comparing. Reads every part and changes none.
//! Invariant: of two replicas with equal views, the same input gets the same effects and leaves
//! equal views, as long as the same timers are due, a leader's election timer is not among them,
//! and no peer's flow is at its bound.
//! Source: protocol.md §2.

use std::collections::BTreeSet;

use super::Replica;
use crate::acceptor::Acceptor;
use crate::ballot::Ballot;
use crate::catchup::{Catchup, Loads};
use crate::ids::{LogClock, ReplicaId, Slot};
use crate::incarnations::IncarnationsState;
use crate::learner::Learner;
use crate::log::Log;
use crate::membership_history::MembershipHistory;
use crate::outbox::OutboxState;
use crate::pacemaker::{Leases, TIMERS};
use crate::proposer::Proposer;
use crate::quorum_read::QuorumReads;
use crate::read::Reads;
use crate::retransmit::Retransmits;

/// What may still happen to the replicas that are compared. They need not differ in what would matter
/// only to something that will not happen.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct ModelScope {
    /// The membership may change. If not, a leader that has its prepare quorum asks nobody else (M2), and
    /// it is left out who that was.
    pub changes: bool,
    /// The replica that may start again. What the others told of their disks is left out, as it is looked
    /// at when another life of theirs is heard (D7), and at no other time.
    pub starts: Option<ReplicaId>,
}

/// A replica without the readings of its clock, its counters and its random numbers: of timers it
/// says which are armed, of peers which prefix they hold, of what was heard the ballot that a campaign would outbid, of what is on its
/// way to peers which of them are probed. Write batches are numbered from the last proof on, and a message that waits several times is named once.
///
/// Replicas compare whole, too, but two that took in one message twice, or at different times,
/// then differ for ever. A model that visits every state compares by this.
///
/// Where a membership has leases, time does matter: what is left of them is counted in whole seconds, for a
/// model whose clocks go on by whole seconds, but for moments that do not add up to half of one.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct SafetyState<'a> {
    scope: ModelScope,
    acceptor: Acceptor,
    learner: Learner,
    proposer: Proposer,
    log: Log,
    incarnations: IncarnationsState<'a>,
    catchup: Catchup,
    loads: &'a Loads,
    outbox: OutboxState<'a>,
    clock: LogClock,
    watermark: Option<(Ballot, Slot)>,
    recorded: Slot,
    missing: &'a BTreeSet<Slot>,
    snapshot: Slot,
    announced: Slot,
    retransmits: &'a Retransmits,
    reads: &'a Reads,
    quorum_reads: QuorumReads,
    leases: Leases,
    probed: Vec<bool>,
    outbid: Option<Ballot>,
    history: &'a MembershipHistory,
    durable_committed: Slot,
    peers_durable_committed: Vec<(ReplicaId, Slot)>,
    armed: [bool; TIMERS.len()],
    halted: bool,
}

impl Replica {
    /// What to compare replicas by when time does not matter, and no more than this is to come.
    pub fn safety_state(&self, scope: ModelScope) -> SafetyState<'_> {
        let ModelScope { changes, starts } = scope;
        let (proved, committed) = (self.outbox.proved(), self.learner.committed());
        // What it says of committed slots is needed no more.
        let watermark = self
            .watermark
            .map(|(ballot, slot)| (ballot, if slot > committed { slot } else { Slot::ZERO }));
        SafetyState {
            scope,
            acceptor: self.acceptor.normalized(proved),
            learner: self.learner.normalized(proved),
            proposer: self.proposer.normalized(proved, changes),
            log: self.log.normalized(proved),
            incarnations: self.incarnations.normalized(proved, starts),
            catchup: self.catchup.normalized(committed),
            loads: &self.loads,
            outbox: self.outbox.state(),
            clock: self.clock,
            watermark,
            recorded: self.recorded,
            missing: &self.missing,
            snapshot: self.snapshot,
            announced: self.announced,
            retransmits: &self.retransmits,
            reads: &self.reads,
            quorum_reads: self.quorum_reads.normalized(),
            leases: self.pacemaker.leases(self.now),
            probed: self.flows.probed(),
            outbid: self.acceptor.promised().max(self.pacemaker.seen()),
            history: &self.history,
            durable_committed: self.durable_committed,
            peers_durable_committed: self.pacemaker.peers_durable_committed(),
            armed: TIMERS.map(|timer| self.pacemaker.is_armed(timer)),
            halted: self.halted,
        }
    }
}
