//! The replica and snapshots: what may be trimmed, and a state that takes the place of a part of the log.
//!
//! Owns no state of its own. Knows what a snapshot is and no image: the host makes, fetches and keeps
//! images, and restores the state machine from them.
//! Invariants: nothing is trimmed that no durable snapshot includes (N1); an install moves the committed
//! prefix, what is applied and what is trimmed to one slot, at once (N4).
//! Source: protocol.md §14.

use std::collections::BTreeSet;

use super::Replica;
use crate::durable::Write;
use crate::ids::{LogClock, ReplicaId, Slot, Time};
use crate::membership_history::{MembershipHistory, Span};
use crate::output::{InstallError, RecoverError, TrimError};
use crate::proposer::Proposer;
use crate::snapshot::SnapshotMeta;
use crate::stored::Recovered;

/// How far a replica is that starts. Rule N3.
#[derive(Debug)]
pub(super) struct StartState {
    pub(super) committed: Slot,
    pub(super) applied: Slot,
    pub(super) trimmed: Slot,
    /// The slot of the newest snapshot.
    pub(super) snapshot: Slot,
    /// The slots on record as committed whose values are lost and not applied.
    pub(super) missing: BTreeSet<Slot>,
    /// The highest slot of which the disk holds a vote or the value, or did.
    pub(super) reach: Slot,
    pub(super) clock: LogClock,
    /// The log lacks slots that the snapshot includes, or may hold others' values there.
    pub(super) skips: bool,
    /// Who governs, as far as log and snapshot tell.
    pub(super) history: MembershipHistory,
    /// What the snapshot alone tells of that.
    pub(super) learned: Vec<Span>,
}

impl StartState {
    /// What storage remembers, and what the state machine's own durable state includes.
    pub(super) fn after(recovered: &Recovered, applied: Slot) -> Result<Self, RecoverError> {
        let (mut snapshot, mut clock) = (Slot::ZERO, recovered.clock);
        let mut history =
            MembershipHistory::recovered(&recovered.format.membership, &recovered.governs);
        let mut learned = Vec::new();
        if let Some(meta) = &recovered.snapshot {
            (snapshot, clock) = (meta.slot, clock.max(meta.clock));
            if !history.admits(meta) {
                return Err(RecoverError::SnapshotMembership { slot: snapshot });
            }
            learned = history.install(&meta.governs);
        }
        let applied = applied.max(snapshot);
        let trimmed = recovered.trimmed;
        if applied < trimmed {
            return Err(RecoverError::AppliedBelowTrim { applied, trimmed });
        }
        let skips = recovered.committed < snapshot;
        let voted = recovered.votes.last().map_or(Slot::ZERO, |vote| vote.slot);
        let chosen = recovered.chosen.last().map_or(Slot::ZERO, |(slot, _)| *slot);
        let lost = recovered.lost.last().copied().unwrap_or_default();
        // What is applied was committed, whether or not that was recorded.
        let mut committed = recovered.committed.max(applied);
        let above = recovered.lost.iter().filter(|slot| **slot > applied);
        let missing: BTreeSet<_> = above.copied().take_while(|slot| *slot <= committed).collect();
        if let Some(first) = missing.first() {
            // Rule X3.
            committed = first.previous();
        }
        history.start_at(committed);
        history.forget(snapshot);
        Ok(Self {
            committed,
            applied,
            trimmed: if skips { trimmed.max(snapshot) } else { trimmed },
            snapshot,
            missing,
            reach: recovered.committed.max(snapshot).max(voted).max(chosen).max(lost),
            clock,
            skips,
            history,
            learned,
        })
    }
}

impl Replica {
    /// A snapshot is durable, whether this replica's host made or received it: the log may be trimmed up
    /// to its slot, as far as that is applied. Calls that come again, or late, change nothing.
    pub fn handle_snapshot(&mut self, meta: &SnapshotMeta) {
        if meta.group == self.outbox.origin().group {
            self.snapshot = self.snapshot.max(meta.slot);
            self.history.forget(self.snapshot);
        }
    }

    /// Forgets every slot up to this one; one that is forgotten already changes nothing. Fails
    /// beyond what is applied, and beyond the newest durable snapshot: the one that was recovered,
    /// installed, or told with [`Replica::handle_snapshot`]. Rule N1.
    pub fn trim(&mut self, through: Slot) -> Result<(), TrimError> {
        let (applied, snapshot) = (self.log.applied(), self.snapshot);
        if through > applied || through > snapshot {
            return Err(TrimError { applied, snapshot });
        }
        if through > self.log.trimmed() && !self.halted {
            self.log.trim(through);
            self.record_committed();
            self.outbox.write(Write::Trimmed(through));
        }
        Ok(())
    }

    /// Whether [`Replica::install`] would take this snapshot: to be asked before one is fetched, and
    /// before the state machine is restored from it. Changes nothing.
    pub fn accepts_snapshot(&self, meta: &SnapshotMeta) -> Result<(), InstallError> {
        if self.halted {
            return Err(InstallError::Halted);
        }
        if meta.group != self.outbox.origin().group {
            return Err(InstallError::Foreign { group: meta.group });
        }
        if !self.history.admits(meta) {
            return Err(InstallError::Membership);
        }
        let committed = self.learner.committed();
        if meta.slot <= committed {
            return Err(InstallError::Old { committed });
        }
        Ok(())
    }

    /// The state machine was restored from this snapshot, which is durable here: its slots take the
    /// place of the log up to there. What was handed out to be applied and was not is in the state;
    /// the slots after the snapshot's are handed out next.
    ///
    /// Fails, and changes nothing, if everything in it is committed here ([`InstallError::Old`]):
    /// what is applied goes on from the log, and never back. Whether the image is equal to the
    /// state that this replica had at that slot is not looked at here.
    pub fn install(&mut self, meta: &SnapshotMeta, now: Time) -> Result<(), InstallError> {
        self.advance_time(now);
        let accepted = self.accepts_snapshot(meta);
        if matches!(accepted, Ok(()) | Err(InstallError::Old { .. })) {
            self.handle_snapshot(meta);
        }
        accepted?;
        self.skip_to(meta);
        // What was accepted or learned above it may follow at once, also where no leader was heard.
        self.extend_committed();
        self.apply_watermark();
        if self.catchup.target() > self.learner.committed() {
            self.fetch();
        }
        self.settle();
        Ok(())
    }

    fn skip_to(&mut self, meta: &SnapshotMeta) {
        let through = meta.slot;
        // Rule N5: which of its proposals the snapshot includes, nobody can say here.
        if self.learner.tallies().next().is_some_and(|(slot, _)| slot <= through) {
            self.step_down();
        }
        self.learner.skip_to(through);
        self.acceptor.forget_through(through);
        self.log.skip_to(through);
        self.loads.forget_apply();
        self.outbox.drop_applies();
        self.catchup.settle();
        self.clock = self.clock.max(meta.clock);
        self.counters.snapshots_installed += 1;
        let joined = self.history.is_joining();
        let learned = self.history.install(&meta.governs);
        self.record_memberships(learned);
        self.record_skip(through);
        self.refresh_peers();
        self.note_joined(joined);
        if let Proposer::Leading(leadership) = &self.proposer
            && leadership.is_overtaken(through)
        {
            self.step_down();
        }
        self.ask_promises();
    }

    /// The log has no record of these memberships, of which a snapshot tells. Rule M7.
    pub(super) fn record_memberships(&mut self, learned: Vec<Span>) {
        for Span { from, membership } in learned {
            self.outbox.write(Write::Governs { from, membership });
        }
    }

    /// The log lacks slots up to this one, which a snapshot includes. That they are gone is written
    /// before that they are committed: of a write that is torn, nothing may say that the log holds
    /// them. Rule N3.
    pub(super) fn record_skip(&mut self, through: Slot) {
        self.outbox.write(Write::Trimmed(through));
        // A replica that lost a slot may have more on record.
        if through > self.recorded {
            self.recorded = through;
            self.recording.push_back((self.outbox.open_batch(), through));
            self.outbox.write(Write::Committed(through));
        } else {
            self.note_repaired(through);
        }
    }

    /// The connected peers (E1), and how far each said last that its committed prefix reaches: who
    /// would need what is trimmed.
    pub fn peer_prefixes(&self) -> impl Iterator<Item = (ReplicaId, Slot)> {
        let connected = self.pacemaker.connected_peers(self.now);
        connected.into_iter().map(|peer| (peer, self.catchup.reported(peer)))
    }
}
