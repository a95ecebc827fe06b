//! Trims the log and installs snapshots.
//!
//! The replica sees only snapshot metadata. The host creates, fetches and stores the images, and
//! restores the state machine from them. See protocol.md §14.
//!
//! # Invariants
//!
//! - Only slots in a durable snapshot are trimmed (N1).
//! - An install moves the committed, applied and trimmed positions to one slot at once (N4).

use std::collections::BTreeSet;

use super::Replica;
use crate::durable::Write;
use crate::ids::{LogClock, ReplicaId, Slot, Time};
use crate::membership_history::{MembershipHistory, Span};
use crate::output::{InstallError, RecoverError, TrimError};
use crate::proposer::Proposer;
use crate::snapshot::SnapshotMeta;
use crate::stored::Recovered;

/// A replica's log positions at startup. Rule N3.
#[derive(Debug)]
pub(super) struct StartState {
    pub(super) committed: Slot,
    pub(super) applied: Slot,
    pub(super) trimmed: Slot,
    /// The slot of the newest snapshot.
    pub(super) snapshot: Slot,
    /// Unapplied slots that are recorded as committed and whose values are lost.
    pub(super) missing: BTreeSet<Slot>,
    /// The highest slot for which the disk holds, or once held, a vote or a value.
    pub(super) reach: Slot,
    pub(super) clock: LogClock,
    /// Whether the snapshot is ahead of the log's committed prefix, and so replaces it.
    pub(super) skips: bool,
    /// The memberships known from the log and the snapshot.
    pub(super) history: MembershipHistory,
    /// The memberships known only from the snapshot.
    pub(super) learned: Vec<Span>,
}

impl StartState {
    /// Computes the positions from the stored state and the state machine's last durable slot.
    pub(super) fn after(recovered: &Recovered, applied: Slot) -> Result<Self, RecoverError> {
        let mut snapshot = Slot::ZERO;
        let mut clock = recovered.clock;
        let mut history =
            MembershipHistory::recovered(&recovered.format.membership, &recovered.governs);
        let mut learned = Vec::new();
        if let Some(meta) = &recovered.snapshot {
            snapshot = meta.slot;
            clock = clock.max(meta.clock);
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

        // Applied slots are committed, even if that was never recorded.
        let mut committed = recovered.committed.max(applied);
        let above = recovered.lost.iter().filter(|slot| **slot > applied);
        let missing: BTreeSet<_> = above.copied().take_while(|slot| *slot <= committed).collect();
        if let Some(first) = missing.first() {
            // The value is lost, so neither it nor any later slot can be applied until a peer has
            // sent it again (X3).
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
    /// Records that a created or received snapshot is durable. The log may then be trimmed up to
    /// its slot, as far as it is applied. Duplicate and late calls have no effect.
    pub fn handle_snapshot(&mut self, meta: &SnapshotMeta) {
        if meta.group == self.outbox.origin().group {
            self.snapshot = self.snapshot.max(meta.slot);
            self.history.forget(self.snapshot);
        }
    }

    /// Commits the stored values up to `through`, stopping at the first that is missing. It lets a
    /// replica without a quorum replay its log as far as its durable state, for a forced recovery.
    ///
    /// An earlier incarnation of this same replica must have delivered these slots from its log
    /// (D6). Even then it can break agreement, so the group must be replaced afterwards.
    pub fn commit_applied(&mut self, through: Slot, now: Time) {
        self.advance_time(now);
        while !self.halted && self.learner.committed() < through {
            let slot = self.learner.committed().next();
            let Some(vote) = self.acceptor.vote(slot) else { break };
            self.choose_voted(slot, vote.value.clone());
            self.extend_committed();
        }
        self.settle();
    }

    /// Trims every slot up to `through`. Slots that are already trimmed are ignored. Rule N1.
    ///
    /// # Errors
    ///
    /// Fails if `through` is beyond the applied slot, or beyond the newest snapshot that was
    /// recovered, installed or passed to [`Replica::handle_snapshot`].
    pub fn trim(&mut self, through: Slot) -> Result<(), TrimError> {
        let applied = self.log.applied();
        let snapshot = self.snapshot;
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

    /// Checks whether [`Replica::install`] would accept this snapshot. Call it before fetching the
    /// snapshot and before restoring the state machine from it.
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

    /// Replaces the log up to a snapshot's slot with that snapshot.
    ///
    /// The snapshot must be durable here, and the state machine must already be restored from it.
    /// Values that were delivered but not applied are superseded, and delivery resumes after the
    /// snapshot's slot. The image's contents are not checked.
    ///
    /// # Errors
    ///
    /// Fails as [`Replica::accepts_snapshot`] does. In particular it returns [`InstallError::Old`]
    /// if the slot is already committed, because the state machine never moves backwards.
    pub fn install(&mut self, meta: &SnapshotMeta, now: Time) -> Result<(), InstallError> {
        self.advance_time(now);
        let accepted = self.accepts_snapshot(meta);
        if matches!(accepted, Ok(()) | Err(InstallError::Old { .. })) {
            self.handle_snapshot(meta);
        }

        accepted?;
        self.skip_to(meta);
        // Values accepted or learned above the snapshot may commit now, even without a leader.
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
        // Rule N5: the leader cannot tell which of its proposals the snapshot includes.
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

    /// Writes the memberships learned from a snapshot to the log. Rule M7.
    pub(super) fn record_memberships(&mut self, learned: Vec<Span>) {
        for Span { from, membership } in learned {
            self.outbox.write(Write::Governs { from, membership });
        }
    }

    /// Records that a snapshot replaces the slots up to `through`. `Trimmed` is written before
    /// `Committed`, so that a torn write never claims that the log holds those slots. Rule N3.
    pub(super) fn record_skip(&mut self, through: Slot) {
        self.outbox.write(Write::Trimmed(through));
        // A replica under repair may already have a longer prefix on record.
        if through > self.recorded {
            self.recorded = through;
            self.recording.push_back((self.outbox.open_batch(), through));
            self.outbox.write(Write::Committed(through));
        } else {
            self.note_repaired(through);
        }
    }

    /// Returns the connected peers (E1) with their last reported committed prefixes. This shows
    /// which peers still need slots that are about to be trimmed.
    pub fn peer_prefixes(&self) -> impl Iterator<Item = (ReplicaId, Slot)> {
        let connected = self.pacemaker.connected_peers(self.now);
        connected.into_iter().map(|peer| (peer, self.catchup.reported(peer)))
    }
}
