//! A time-independent view of a replica, for model checking. See protocol.md §2.
//!
//! # Invariants
//!
//! - Given the same input, two replicas with equal views produce the same effects and still have
//!   equal views. This holds if the same timers are due, a leader's election timer is not among
//!   them, no peer is at its flow control limit, and no votes are shared.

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
use crate::shared_votes::SharedVotes;

/// The events that a model can still generate. [`SafetyState`] omits state that matters only for
/// other events.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct ModelScope {
    /// Whether the membership may change. If not, an elected leader requests no more promises (M2),
    /// so the set of promisers is omitted.
    pub changes: bool,
    /// The replica that may restart. Other replicas' disk reports are omitted, because they are
    /// consulted only after a restart (D7).
    pub starts: Option<ReplicaId>,
}

/// A view of a replica that a model checker can use to recognize equivalent states.
///
/// Comparing whole replicas is too strict: receiving a message twice, or at a different time, makes
/// them differ permanently. This view omits clock readings, counters and random state. It keeps
/// which timers are armed, each peer's durable prefix, the highest ballot seen and which peers are
/// probed. Write batches are numbered from the last proof, and waiting messages are deduplicated.
///
/// With leases, time matters. Their remaining time is rounded to whole seconds, so a model must
/// advance its clocks in whole seconds, apart from small steps that total less than half a second.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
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
    shared_votes: &'a SharedVotes,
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
    /// Returns the view by which to compare replicas, given the events in `scope`.
    pub fn safety_state(&self, scope: ModelScope) -> SafetyState<'_> {
        let ModelScope { changes, starts } = scope;
        let proved = self.outbox.proved();
        let committed = self.learner.committed();
        // The watermark's slot is irrelevant once it is committed.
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
            shared_votes: &self.shared_votes,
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
