//! Detects the coverage marks of one run.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "most events, including future ones, are not marks"
)]

use std::collections::{BTreeMap, BTreeSet};

use super::{Mark, Marks};
use crate::ballot::Ballot;
use crate::durable::{Write, WriteBatch, WriteSequence};
use crate::ids::{ReplicaId, Slot};
use crate::message::{Accept, Body, Message, Promise, SlotState};
use crate::output::{Counters, Halt, NotProposed, Role, StatusSummary};
use crate::stored::Recovered;
use crate::trace::Event;
use crate::value::Value;

/// The observed state of a replica's current incarnation.
#[derive(Debug, Default)]
struct Seen {
    role: Option<Role>,
    in_flight: usize,
    window_is_full: bool,
    applied: Slot,
    /// Its own proposals whose vote is not durable yet.
    unproved: Vec<(WriteSequence, Slot)>,
    /// Lost slots within its recorded prefix.
    lacks: BTreeSet<Slot>,
}

/// The marks hit so far, and the state needed to detect them.
#[derive(Debug, Default)]
pub(crate) struct MarkDetector {
    marks: Marks,
    /// Indexed by replica number.
    replicas: Vec<Seen>,
    /// The proposals of each ballot in slots beyond the chosen prefix.
    proposed: BTreeMap<Slot, Vec<(Ballot, Value)>>,
    /// For each leader's ballot, the ballots from which it adopted values.
    sources: BTreeMap<Ballot, BTreeSet<Ballot>>,
    /// Lost promises, as promiser, ballot and first slot.
    lost: BTreeSet<(ReplicaId, Ballot, Slot)>,
    chosen: BTreeSet<Slot>,
    chosen_prefix: Slot,
}

impl MarkDetector {
    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    fn seen(&mut self, id: ReplicaId) -> &mut Seen {
        let index = usize::from(id.number());
        if self.replicas.len() <= index {
            self.replicas.resize_with(index + 1, Seen::default);
        }
        &mut self.replicas[index]
    }

    /// Counts a mark that the cluster detected itself.
    pub(crate) fn hit(&mut self, mark: Mark) {
        self.marks.hit(mark);
    }

    /// Counts several hits of a mark that the cluster detected itself.
    pub(crate) fn hit_times(&mut self, mark: Mark, times: u64) {
        self.marks.hit_times(mark, times);
    }

    /// Observes a start with a state machine that has applied up to `applied`.
    pub(crate) fn started(&mut self, id: ReplicaId, recovered: &Recovered, applied: Slot) {
        let lost = recovered.lost.iter().copied();
        let lacks = lost.filter(|slot| *slot > applied && *slot <= recovered.committed);
        self.seen(id).lacks = lacks.collect();
    }

    /// Observes a sent message.
    pub(crate) fn sent(&mut self, from: ReplicaId, message: &Message) {
        match &message.body {
            Body::Accept(accept) => self.sent_accept(accept),
            Body::Promise(promise) => self.sent_promise(from, promise),
            Body::Reject(_) => self.marks.hit(Mark::Rejected),
            Body::Fetched(fetched) if fetched.values.is_empty() => {
                self.marks.hit(Mark::FetchedNothing);
            }
            Body::Heartbeat(heartbeat) if heartbeat.released > 0 => {
                self.marks.hit(Mark::LeaseReleased);
            }
            Body::Removed(_) => self.marks.hit(Mark::RemovedTold),
            Body::Heartbeat(_)
            | Body::Prepare(_)
            | Body::Accepted(_)
            | Body::Commit(_)
            | Body::Fetch(_)
            | Body::Fetched(_)
            | Body::Refused(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }
    }

    fn sent_promise(&mut self, from: ReplicaId, promise: &Promise) {
        if promise.through != Slot::MAX {
            self.marks.hit(Mark::PromisePaged);
        }
        if promise.committed >= promise.from {
            self.marks.hit(Mark::PromiseAhead);
        }

        let mut entries = promise.entries.iter();
        if entries.any(|entry| matches!(entry.state, SlotState::Chosen(_))) {
            self.marks.hit(Mark::PromiseChosen);
        }
        if promise.entries.iter().any(|entry| matches!(entry.state, SlotState::Unknown(_))) {
            self.marks.hit(Mark::DoubtTold);
        }

        if self.lost.remove(&(from, promise.ballot, promise.from)) {
            self.marks.hit(Mark::PromiseRetried);
        }
    }

    /// Observes a message that was lost or cut.
    pub(crate) fn lost(&mut self, from: ReplicaId, message: &Message) {
        if let Body::Promise(promise) = &message.body {
            self.lost.insert((from, promise.ballot, promise.from));
        }
    }

    fn sent_accept(&mut self, accept: &Accept) {
        if accept.values.len() > 1 {
            self.marks.hit(Mark::AcceptOfSeveral);
        }

        let mut slot = accept.first;
        for value in &accept.values {
            self.propose(slot, accept.ballot, value);
            slot = slot.next();
        }
    }

    /// Observes a proposal, which may be a retransmission.
    fn propose(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        if slot <= self.chosen_prefix {
            return;
        }

        let before = self.proposed.entry(slot).or_default();
        if before.iter().any(|(known, _)| *known == ballot) {
            return;
        }

        let lower = || before.iter().filter(|(known, _)| *known < ballot);
        let source = lower().filter(|(_, known)| known == value).map(|(known, _)| *known).max();
        let rivals = lower().any(|(_, known)| known != value);
        before.push((ballot, value.clone()));

        let ballots = before.len();
        if ballots >= 3 {
            self.marks.hit(Mark::ThirdBallot);
        }

        let Some(source) = source else { return };
        if rivals {
            self.marks.hit(Mark::AdoptedAmongSeveral);
        }

        let sources = self.sources.entry(ballot).or_default();
        if sources.insert(source) && sources.len() == 2 {
            self.marks.hit(Mark::AdoptedFromSeveral);
        }
    }

    /// Observes a replica's status after a step. `apply_max` is its limit on slots being applied.
    pub(crate) fn observed(
        &mut self,
        id: ReplicaId,
        glance: &StatusSummary,
        window: u32,
        apply_max: u32,
    ) {
        let role = glance.role;
        let in_flight = glance.slots_in_flight;
        let seen = self.seen(id);
        let before = seen.role.replace(role);
        let flew = seen.in_flight;
        seen.in_flight = in_flight;
        seen.window_is_full = in_flight >= window as usize;
        seen.applied = glance.applied;

        match (before, role) {
            (Some(Role::Leader), Role::Follower | Role::Candidate) if flew > 0 => {
                self.marks.hit(Mark::DeposedInFlight);
            }
            (Some(Role::Candidate), Role::Follower) => self.marks.hit(Mark::CampaignLost),
            (Some(Role::Candidate) | None, Role::Leader) => {
                let leaders = self.replicas.iter().filter(|s| s.role == Some(Role::Leader));
                if leaders.count() > 1 {
                    self.marks.hit(Mark::TwoLeaders);
                }
            }
            _ => {}
        }

        if glance.slots_being_applied >= apply_max as usize {
            self.marks.hit(Mark::ApplyFull);
        }
    }

    /// Observes a trace event.
    pub(crate) fn event(&mut self, id: ReplicaId, event: &Event) {
        match event {
            Event::Crashed { .. } => {
                let seen = core::mem::take(self.seen(id));
                match seen.role {
                    Some(Role::Leader) if seen.in_flight > 0 => {
                        self.marks.hit(Mark::CrashedInFlight);
                    }
                    Some(Role::Candidate) => self.marks.hit(Mark::CandidateCrashed),
                    _ => {}
                }
            }
            Event::Paused { .. } if self.seen(id).role == Some(Role::Leader) => {
                self.marks.hit(Mark::LeaderPaused);
            }
            Event::Durable { through } => {
                self.seen(id).unproved.retain(|(sequence, _)| sequence > through);
            }
            Event::Chosen { slot, ballot, value } => self.choose(*slot, *ballot, value),
            Event::NotProposed { reason } => self.refuse(id, *reason),
            Event::Load { from, .. } => {
                let served = *from <= self.seen(id).applied;
                self.marks.hit(if served { Mark::LogServed } else { Mark::LogReplayed });
            }
            Event::Halted { reason: Halt::Refused { .. } } => self.marks.hit(Mark::LifeRefused),
            _ => {}
        }
    }

    /// Observes a write batch.
    pub(crate) fn handed_out(&mut self, id: ReplicaId, batch: &WriteBatch) {
        for write in batch.writes() {
            match write {
                Write::Accepted { slot, ballot, .. } if ballot.leader() == id => {
                    self.seen(id).unproved.push((batch.sequence(), *slot));
                }
                Write::Chosen { slot, .. } => {
                    self.marks.hit(Mark::LearnedWithoutVote);
                    if self.seen(id).lacks.remove(slot) {
                        self.marks.hit(Mark::PrefixRepaired);
                    }
                }
                _ => {}
            }
        }
    }

    fn choose(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        let leader = self.seen(ballot.leader());
        if leader.unproved.iter().any(|(_, unproved)| *unproved == slot) {
            self.marks.hit(Mark::LeaderVotedLate);
        }
        if *value == Value::Noop {
            self.marks.hit(Mark::NoopChosen);
        }

        self.chosen.insert(slot);
        if slot > self.chosen_prefix.next() {
            self.marks.hit(Mark::ChosenOutOfOrder);
        }
        while self.chosen.remove(&self.chosen_prefix.next()) {
            self.chosen_prefix = self.chosen_prefix.next();
            self.proposed.remove(&self.chosen_prefix);
        }
    }

    fn refuse(&mut self, id: ReplicaId, reason: NotProposed) {
        let mark = match reason {
            NotProposed::NotLeader { hint: Some(_) } => Mark::NotLeaderHint,
            NotProposed::NotLeader { hint: None } => Mark::NotLeader,
            NotProposed::Busy if self.seen(id).window_is_full => Mark::WindowFull,
            NotProposed::Busy => Mark::WindowBytesFull,
            NotProposed::Transferring { .. } => Mark::Transferring,
            // Random runs do not cause these. Unit tests cover them.
            NotProposed::TooLarge { .. } | NotProposed::Empty | NotProposed::Halted => return,
        };
        self.marks.hit(mark);
    }

    /// Adds the marks that an incarnation's counters imply.
    pub(crate) fn counted(&mut self, counters: &Counters) {
        self.marks.hit_times(Mark::StaleLife, counters.dropped_stale_life);
        self.marks.hit_times(Mark::StaleBallot, counters.dropped_stale);
        self.marks.hit_times(Mark::TransferDone, counters.transfers_done);
        self.marks.hit_times(Mark::TransferGivenUp, counters.transfers_given_up);
        self.marks.hit_times(Mark::TransferIgnored, counters.transfers_ignored);
        self.marks.hit_times(Mark::BeyondWindow, counters.dropped_beyond_window);
        self.marks.hit_times(Mark::LeaseRead, counters.lease_reads);
        self.marks.hit_times(Mark::PrepareWithheld, counters.prepares_withheld);
        self.marks.hit_times(Mark::Promoted, counters.promotions);
        self.marks.hit_times(Mark::WindowFilled, counters.slots_filled);
    }
}
