//! Applies committed memberships and retires old ones.
//!
//! Keeps the peers, timers and flows in step with the membership history. The leader's side of a
//! change is in `reconfigure`. See protocol.md §4.
//!
//! # Invariants
//!
//! - Only the committed prefix determines which membership is in effect (M1).
//! - A membership is recorded before anything depends on it (M7).
//! - A removed replica halts only after an accept quorum of the next membership durably holds the
//!   old membership's slots (M6).

use std::sync::Arc;

use super::Replica;
use crate::ballot::Ballot;
use crate::durable::{Write, WriteSequence};
use crate::ids::{Epoch, ReplicaId, Slot};
use crate::membership::{FormerMember, Joining, Member, Membership};
use crate::message::{Connectivity, Message, Origin, Removed};
use crate::output::{Halt, JoiningStatus, Recipients};
use crate::proposer::Proposer;
use crate::snapshot::EffectiveMembership;

impl Replica {
    /// Returns the memberships in effect above the applied slot `slot`, for a snapshot of that
    /// slot.
    ///
    /// Returns `None` if they are unknown, in which case no snapshot of the slot can be made. For a
    /// slot above the newest durable snapshot, this happens only on a joining replica that has not
    /// yet committed the membership that added it.
    pub fn memberships_above(&self, slot: Slot) -> Option<Vec<EffectiveMembership>> {
        self.history.above(slot)
    }

    /// Returns the retained memberships, oldest first, each with its first slot.
    ///
    /// There is more than one from the commit of a change until the old membership is retired. The
    /// slot is `None` on a joining replica that does not know it yet.
    pub fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.history.memberships()
    }

    /// Returns the epochs of the oldest and newest retained memberships.
    pub fn epochs(&self) -> (Epoch, Epoch) {
        self.history.epochs()
    }

    /// Returns the members of all [`Replica::memberships`], including this replica. Each has its
    /// addresses and keys from all of them, newest first.
    pub fn members(&self) -> Vec<Member> {
        self.history.members()
    }

    /// Returns the removed members and the message that notifies them of their removal (M6).
    /// Returns `None` if there are none, or while they may still be needed.
    pub fn removal_notice(&self) -> Option<(&[FormerMember], Message)> {
        let (from, membership) = self.settled()?;
        let removed = Removed { epoch: membership.epoch(), from };
        let message = Message { origin: self.outbox.origin(), body: removed.into() };
        Some((membership.former(), message)).filter(|(former, _)| !former.is_empty())
    }

    /// Returns the observers awaiting promotion, with their last known progress.
    pub(super) fn joining(&self) -> Vec<JoiningStatus> {
        let joining = self.history.newest().joining().iter();
        let status = |joining: &Joining| {
            let Joining { id, replaces } = *joining;
            let own = id == self.outbox.replica();
            let held =
                if own { self.durable_committed } else { self.pacemaker.durable_committed(id) };
            JoiningStatus { id, replaces, held }
        };
        joining.map(status).collect()
    }

    /// Returns whether this replica could lead. One that misses a quorum of any open slot would win
    /// an election and then commit nothing (E2).
    pub(crate) fn connectivity(&self) -> Connectivity {
        let mut open = self.history.open(self.learner.committed());
        if open.all(|membership| self.pacemaker.reaches(membership, self.now)) {
            Connectivity::Quorum
        } else {
            Connectivity::Partial
        }
    }

    /// Returns whether this replica votes in any retained membership.
    pub(super) fn is_voter(&self) -> bool {
        debug_assert_eq!(self.is_voter, self.history.is_voter(self.outbox.replica()));
        self.is_voter
    }

    /// Returns whether this replica knows the memberships of the open slots, votes in one of them,
    /// and is not under repair. Rule M8.
    pub(super) fn may_campaign(&self) -> bool {
        let own = self.outbox.replica();
        let committed = self.learner.committed();
        let mut open = self.history.open(committed);
        self.history.is_exact(committed)
            && !self.is_incomplete()
            && open.any(|membership| membership.voter_index(own).is_some())
    }

    /// Returns the distinct voters of the memberships in effect for the open slots.
    pub(super) fn open_voters(&self) -> Vec<ReplicaId> {
        let mut voters = Vec::new();
        for membership in self.history.open(self.learner.committed()) {
            for member in membership.voters() {
                if !voters.contains(&member.id) {
                    voters.push(member.id);
                }
            }
        }
        voters
    }

    /// Returns whether to process messages from `from`: it is a member, or claims a later epoch
    /// than is known here. Any other sender gets a removal notice if it was removed. Rule M6.
    pub(super) fn listens_to(&mut self, from: ReplicaId, theirs: Origin) -> bool {
        if self.peers.contains(&from) {
            return true;
        }

        let newest = self.outbox.origin().epoch;
        if from == self.outbox.replica() {
            return false;
        }
        if theirs.epoch > newest {
            return true;
        }

        if self.history.is_exact(self.learner.committed())
            && newest > Epoch::FIRST
            && self.settled().is_some_and(|(_, membership)| !membership.contains(from))
        {
            let from_slot = self.history.newest_from();
            let epoch = newest;
            let removed = Removed { epoch, from: from_slot };
            self.outbox.send(Recipients::One(from), removed);
        }
        false
    }

    /// Returns the current membership and its first slot, if no earlier membership is still needed.
    /// Rule M6.
    pub(super) fn settled(&self) -> Option<(Slot, &Arc<Membership>)> {
        let (from, membership) = self.history.oldest()?;
        let alone = membership.epoch() == self.history.newest().epoch();
        (alone && self.is_durable_at_quorum(from, membership)).then_some((from, membership))
    }

    /// Returns whether an accept quorum of `membership` has durably committed every slot before
    /// `from`. Rule M6.
    fn is_durable_at_quorum(&self, from: Slot, membership: &Membership) -> bool {
        let own = self.outbox.replica();
        let held = |id| {
            if id == own { self.durable_committed } else { self.pacemaker.durable_committed(id) }
        };
        let holding = membership.voters_where(|id| held(id) >= from.previous());
        membership.quorums().is_accept_quorum(holding)
    }

    /// Handles a committed membership. If it takes effect, returns the batch that records this.
    /// Rules M1 and M7.
    pub(super) fn on_membership_committed(
        &mut self,
        slot: Slot,
        membership: &Arc<Membership>,
    ) -> Option<WriteSequence> {
        let joined = self.history.is_joining();
        let from = self.history.on_committed(slot, membership)?;
        self.counters.memberships += 1;
        self.outbox.write(Write::Governs { from, membership: membership.clone() });
        self.refresh_peers();
        self.note_joined(joined);
        self.ask_promises();
        Some(self.outbox.open_batch())
    }

    /// Restarts pending quorum reads if this replica has just finished joining. Until then it only
    /// guessed the voters, and a different membership may have been chosen for that epoch. Rule
    /// R10.
    pub(super) fn note_joined(&mut self, joined: bool) {
        if joined && !self.history.is_joining() && self.quorum_reads.is_busy() {
            self.quorum_reads.ask_again();
        }
    }

    /// Updates the peer lists from the retained memberships.
    pub(super) fn refresh_peers(&mut self) {
        let own = self.outbox.replica();
        let peers = self.history.peers(own);
        self.pacemaker.set_peers(&peers, &self.history);
        self.flows.set_peers(&peers);
        self.catchup.set_peers(&peers);
        self.outbox.set_membership(self.history.newest());
        self.peers = peers;
        self.is_voter = self.history.is_voter(own);
    }

    /// Advances the durable committed prefix after a durability proof.
    pub(super) fn note_durable_committed(&mut self) {
        while let Some((written, slot)) = self.recording.front().copied()
            && self.outbox.is_durable(written)
        {
            self.durable_committed = slot;
            self.recording.pop_front();
        }
    }

    /// Retires the old membership once the new voters hold its slots, and halts if this replica was
    /// only in the old one. Rules M6 and M10.
    pub(super) fn review_members(&mut self) {
        let committed = self.learner.committed();
        if self.history.has_obsolete(committed) {
            // This replica missed several changes. The voters that could confirm them may be gone
            // too.
            while self.history.has_obsolete(committed) {
                self.history.retire_oldest();
            }
            self.refresh_peers();
        }

        let outgoing = self.history.outgoing(committed).filter(|_| !self.follows_removed_leader());
        if outgoing.is_some_and(|(from, membership)| self.is_durable_at_quorum(from, membership)) {
            let own = self.outbox.replica();
            let leaves = !self.history.newest().contains(own);
            if leaves && (self.transferring().is_some() || self.transfer_to_best()) {
                // Wait for the leadership transfer to complete or time out.
                return;
            }

            // A joining replica may pass through memberships from before it was added.
            let was_member = self.history.oldest().is_some_and(|(_, oldest)| oldest.contains(own));
            self.history.retire_oldest();
            self.reads.ask_others();
            self.refresh_peers();

            if was_member && !self.history.contains(own) {
                let epoch = self.history.newest().epoch();
                let from = self.history.newest_from();
                self.step_down();
                self.halt(Halt::Removed { epoch, from });
                return;
            }
        }
        self.lead_change();
    }

    /// Returns whether this replica follows a leader that has been removed. That leader remains a
    /// peer until it has transferred leadership (M10).
    fn follows_removed_leader(&self) -> bool {
        let own = self.outbox.replica();
        let leader = self.leader().map(Ballot::leader).filter(|leader| *leader != own);
        leader.is_some_and(|leader| !self.history.newest().contains(leader))
    }

    /// Halts on a notice that this replica was removed. Rule M6.
    pub(super) fn on_removed(&mut self, removed: Removed) {
        let newest = self.history.newest();
        let of_now = removed.epoch == newest.epoch();
        if removed.epoch < newest.epoch() || of_now && newest.contains(self.outbox.replica()) {
            // The notice is outdated.
            self.counters.dropped_stale += 1;
            return;
        }

        let Removed { epoch, from } = removed;
        if matches!(self.proposer, Proposer::Preparing(_) | Proposer::Leading(_)) {
            self.step_down();
        }
        self.halt(Halt::Removed { epoch, from });
    }
}
