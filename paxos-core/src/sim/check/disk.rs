//! Checks for writes, durability proofs, crashes and recoveries.

use super::damage::DurableState;
use super::round::Rounds;
use super::snapshot::newest_of;
use super::{Check, Invariant, index_of};
use crate::ballot::Ballot;
use crate::durable::{Write, WriteBatch, WriteSequence};
use crate::ids::{ReplicaId, Slot};
use crate::port::Recovered;
use crate::sim::env::disk::FaultImpact;
use crate::value::Value;

/// Returns the ballot that a write promises, explicitly or by voting.
fn promise_of(write: &Write) -> Option<Ballot> {
    match write {
        Write::Promised(ballot) | Write::Accepted { ballot, .. } => Some(*ballot),
        Write::Chosen { .. }
        | Write::Committed(_)
        | Write::Governs { .. }
        | Write::Trimmed(_)
        | Write::Refused { .. }
        | Write::Peer { .. } => None,
    }
}

impl Check {
    /// Checks a write batch that a replica passes to its storage.
    pub(crate) fn handed_out(&mut self, by: ReplicaId, batch: &WriteBatch) {
        for write in batch.writes() {
            self.check_write(by, write);
            let replica = self.replica(by);
            replica.promised = replica.promised.max(promise_of(write));
        }
        let writes = batch.writes().iter().map(|write| (batch.sequence(), write.clone()));
        self.replica(by).pending.extend(writes);
    }

    fn check_write(&mut self, by: ReplicaId, write: &Write) {
        let promised = self.replica(by).promised;
        match write {
            Write::Promised(ballot) => {
                let holds = Some(*ballot) >= promised;
                self.require(holds, Invariant::PromiseMonotonic, || {
                    format!("{by} promises {ballot} after {promised:?}")
                });
            }
            Write::Accepted { slot, ballot, value } => {
                let holds = Some(*ballot) >= promised;
                self.require(holds, Invariant::VoteAtPromise, || {
                    format!("{by} votes at {ballot} in {slot} after promising {promised:?}")
                });

                let agrees =
                    self.replica(by).held.chosen(*slot).is_none_or(|chosen| chosen == value);
                self.require(agrees, Invariant::ChosenStable, || {
                    format!("{by} votes in {slot} against the chosen value in its log")
                });

                if ballot.leader() == by {
                    self.use_ballot(*ballot, by);
                }

                if self.note_proposal(*slot, *ballot, value) {
                    let own = ballot.leader() == by;
                    self.require(own, Invariant::Validity, || {
                        format!("{by} votes in {slot} for a value that {ballot} never proposed")
                    });
                    self.check_safe(*slot, *ballot, value);
                }
            }
            Write::Chosen { slot, value } => self.require_chosen(by, *slot, value),
            Write::Committed(slot) => self.require_prefix(by, *slot, "records"),
            Write::Trimmed(slot) => {
                let replica = self.replica(by);
                let applied = replica.applied;
                let snapshot = replica.snapshot;
                self.require(*slot <= applied, Invariant::AppliedInOrder, || {
                    format!("{by} trims {slot} but applied {applied}")
                });
                self.require(*slot <= snapshot, Invariant::SnapshotFirst, || {
                    format!("{by} trims {slot} but its newest snapshot is of {snapshot}")
                });
            }
            Write::Governs { from, membership } => self.check_governs(by, *from, membership),
            Write::Peer { .. } | Write::Refused { .. } => {}
        }
    }

    pub(super) fn require_chosen(&mut self, by: ReplicaId, slot: Slot, value: &Value) {
        let holds = self.chosen(slot) == Some(value);
        self.require(holds, Invariant::CommittedPrefix, || {
            format!("{by} treats a value as chosen in {slot} that is not")
        });
    }

    pub(super) fn require_prefix(&mut self, by: ReplicaId, slot: Slot, verb: &str) {
        let prefix = self.chosen_prefix;
        self.require(slot <= prefix, Invariant::CommittedPrefix, || {
            format!("{by} {verb} {slot} as committed, but the chosen prefix ends at {prefix}")
        });
    }

    /// Records that a replica's batches up to `through` are durable.
    pub(crate) fn attested(&mut self, by: ReplicaId, through: WriteSequence) {
        while self.replica(by).pending.front().is_some_and(|(sequence, _)| *sequence <= through)
            && let Some((_, write)) = self.replica(by).pending.pop_front()
        {
            self.note_durable(by, &write);
        }
    }

    fn note_durable(&mut self, by: ReplicaId, write: &Write) {
        let replica = self.replica(by);
        replica.durable_promised = replica.durable_promised.max(promise_of(write));
        replica.held.note(write);

        match write {
            Write::Accepted { slot, ballot, value } => self.note_vote(by, *slot, *ballot, value),
            Write::Committed(slot) => {
                replica.durable_committed = replica.durable_committed.max(*slot);
            }
            Write::Promised(_)
            | Write::Chosen { .. }
            | Write::Governs { .. }
            | Write::Trimmed(_)
            | Write::Refused { .. }
            | Write::Peer { .. } => {}
        }
    }

    /// Records that a replica's directory was wiped, so no earlier write is expected at recovery.
    pub fn wiped(&mut self, id: ReplicaId) {
        let replica = self.replica(id);
        replica.pending.clear();
        replica.promised = None;
        replica.promised_once = replica.promised_once.max(replica.durable_promised.take());
        replica.told_once = replica.told();
        replica.durable_committed = Slot::ZERO;
        replica.durable_vote = Slot::ZERO;
        replica.held = DurableState::default();
        replica.snapshot = Slot::ZERO;
        replica.incarnation = None;
        replica.wiped = true;
    }

    /// Checks the state that a replica recovered. Its state machine includes every slot up to
    /// `applied`.
    pub fn recovered(
        &mut self,
        by: ReplicaId,
        recovered: &Recovered,
        applied: Slot,
        window_bytes_max: usize,
    ) {
        self.check_recovered(by, recovered);
        self.check_snapshot(by, recovered, applied);
        for vote in &recovered.votes {
            // An unacknowledged vote may have survived the crash. It counts from now on.
            self.note_vote(by, vote.slot, vote.ballot, &vote.value);
        }

        let state = self.state_at(applied);
        self.require_prefix(by, recovered.committed, "recovers");

        let replica = self.replica(by);
        replica.pending.clear();
        replica.incarnation = Some(recovered.incarnation);
        replica.promised = recovered.promised;
        replica.durable_promised = recovered.promised;
        replica.told_once = replica.told();
        replica.durable_committed = recovered.committed;

        let chosen = recovered.chosen.last().map_or(Slot::ZERO, |(slot, _)| *slot);
        let lost = recovered.lost.last().copied().unwrap_or_default();
        let reach = recovered.committed.max(newest_of(recovered)).max(chosen).max(lost);
        replica.durable_vote = replica.durable_vote.max(reach);
        replica.snapshot = newest_of(recovered);
        replica.committed = Slot::ZERO;
        replica.applied = applied;
        replica.reads.clear();
        replica.quorum_reads.clear();

        replica.rounds = Rounds::default();
        replica.formatted = Some(recovered.format.membership.epoch());
        replica.began = (recovered.committed, applied);
        replica.is_refused = false;
        replica.state = state;
        replica.window_bytes_max = window_bytes_max;
        replica.held.begin(recovered);
        replica.lost_once.extend(&recovered.lost);
        replica.harms.remove(&FaultImpact::Amnesia);
        self.require_stable("a replica starts");
    }

    fn check_recovered(&mut self, by: ReplicaId, recovered: &Recovered) {
        let replica = self.replica(by);
        let promised = replica.durable_promised;
        let written = replica.promised;
        let committed = replica.durable_committed;
        let incarnation = replica.incarnation;
        let wiped = replica.wiped;
        let missing = replica.held.forgotten(recovered, &replica.harms);
        let is_known = |slot: &Slot| replica.held.may_call_lost(*slot);
        let explained = !replica.harms.is_empty() || recovered.lost.iter().all(is_known);
        self.require(explained, Invariant::DamageNamed, || {
            format!("{by} reports lost slots without a fault: {:?}", recovered.lost)
        });
        self.require(missing.is_none(), Invariant::RecoveryExact, || {
            format!("{by} does not recover {}", missing.unwrap_or_default())
        });

        let holds = recovered.promised >= promised && recovered.promised <= written;
        self.require(holds, Invariant::PromiseMonotonic, || {
            let found = recovered.promised;
            format!("{by} recovers promise {found:?}, durable {promised:?}, written {written:?}")
        });

        let newer =
            incarnation.is_none_or(|incarnation| incarnation.boot() < recovered.incarnation.boot());
        self.require(newer && recovered.committed >= committed, Invariant::RecoveryExact, || {
            format!("{by} recovers an older incarnation or committed prefix")
        });

        let index = index_of(by);
        let mut lost = None;
        let above = recovered.committed.max(recovered.trimmed).next();
        for (slot, history) in self.slots.range(above..) {
            let votes = history.votes.iter().filter(|v| v.voters.contains(index));
            let highest = votes.map(|vote| vote.ballot).max();
            let found = recovered.votes.iter().find(|vote| vote.slot == *slot);
            let is_repaired = self.replicas[index].lost_once.contains(slot)
                && recovered.chosen.iter().any(|(at, _)| at == slot);
            let settled = is_repaired || super::damage::needs_no_vote(recovered, *slot);
            if found.map(|vote| vote.ballot) < highest && !wiped && !settled {
                lost = Some(*slot);
            }
        }

        self.require(lost.is_none(), Invariant::RecoveryExact, || {
            format!("{by} lost a durable vote in {lost:?}")
        });

        for vote in &recovered.votes {
            let history = self.slots.get(vote.slot);
            let known = history.is_some_and(|history| {
                let same = |(b, v): &(Ballot, Value)| *b == vote.ballot && *v == vote.value;
                history.proposed.iter().any(same)
            });
            let slot = vote.slot;
            self.require(known, Invariant::RecoveryExact, || {
                format!("{by} recovers a vote in {slot} that was never made")
            });
        }
    }
}
