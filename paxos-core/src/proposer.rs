//! The proposer: candidate and leader state (Paxos phases 1a and 2a).
//!
//! It picks the value and slot of each proposal. It uses no clock and sends nothing. See
//! protocol.md §8 and Lamport, "Paxos Made Simple", §2.2 and §3. The rules below
//! are numbered as in protocol.md, not as in that paper.
//!
//! # Invariants
//!
//! - In each slot the value with the highest ballot is adopted, and gaps become no-ops (P2).
//! - Nothing is proposed within a committed prefix that a promise reported (P3).
//! - New commands go above every slot named in a promise (P4).
//! - Slots are proposed in order, each only after a prepare quorum of its membership has promised
//!   (M2).

mod promises;

pub(crate) use promises::{Page, Promises};

use std::collections::BTreeSet;

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::{ReplicaId, Slot};
use crate::membership::Membership;
use crate::membership_history::MembershipHistory;
use crate::message::Promise;
use crate::value::Value;

/// The proposer's state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Proposer {
    /// Neither candidate nor leader.
    Idle,
    /// Collecting promises.
    Preparing(Campaign),
    /// Elected.
    Leading(LeaderState),
}

impl Proposer {
    /// Returns a copy for state comparison, with write sequences relative to `proved`. A leader's
    /// set of promisers is kept only if the membership may change.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence, changes: bool) -> Self {
        let mut proposer = self.clone();
        match &mut proposer {
            Self::Preparing(campaign) => campaign.written = campaign.written.since(proved),
            Self::Leading(leadership) => {
                // This field depends on a timer.
                leadership.watched = None;
                if !changes {
                    leadership.promises.forget_promisers();
                }
            }
            Self::Idle => {}
        }
        proposer
    }

    /// Returns the ballot of the candidate or leader.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Idle => None,
            Self::Preparing(campaign) => Some(campaign.ballot()),
            Self::Leading(leadership) => Some(leadership.ballot()),
        }
    }
}

/// A candidate's attempt to collect promises for one ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Campaign {
    promises: Promises,
    /// The ballot of the leader that is transferring leadership here, if any. That leader's
    /// heartbeats do not cancel the campaign.
    after: Option<Ballot>,
    /// The first slot requested: the one after the candidate's committed prefix.
    from: Slot,
    /// The batch with the candidate's own promise. No `Prepare` is sent before it is durable.
    written: WriteSequence,
}

/// The effect of a promise page on a campaign.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    /// The page is a duplicate or out of order.
    Stale,
    /// The sender has more pages, from this slot on.
    NextPage(Slot),
    /// The sender's promise is complete, but more promises are needed.
    Waiting,
    /// The campaign is won.
    Won,
    /// The page contradicts itself or another promise.
    Invalid,
}

impl Campaign {
    pub(crate) fn new(
        ballot: Ballot,
        after: Option<Ballot>,
        committed: Slot,
        window: u64,
        written: WriteSequence,
    ) -> Self {
        let promises = Promises::new(ballot, committed, window);
        Self { promises, after, from: committed.next(), written }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.promises.ballot()
    }

    pub(crate) fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Returns whether this campaign takes over from `leader` by a leadership transfer.
    pub(crate) fn succeeds(&self, leader: Ballot) -> bool {
        self.after.is_some_and(|after| leader <= after)
    }

    /// Returns the batch that must be durable before any `Prepare` is sent.
    pub(crate) fn written(&self) -> WriteSequence {
        self.written
    }

    /// Returns the first slot requested.
    pub(crate) fn from(&self) -> Slot {
        self.from
    }

    /// Handles one page of a promise. The campaign is won once a value may be proposed in the slot
    /// after the committed prefix. Rules P1, P5, Q2 and M2.
    pub(crate) fn on_promise(
        &mut self,
        replica: ReplicaId,
        promise: Promise,
        history: &MembershipHistory,
        committed: Slot,
    ) -> Step {
        match self.promises.on_page(replica, self.from, promise) {
            Page::Stale => Step::Stale,
            Page::Invalid => Step::Invalid,
            Page::Next(slot) => Step::NextPage(slot),
            Page::Last if self.is_won(history, committed) => Step::Won,
            Page::Last => Step::Waiting,
        }
    }

    fn is_won(&self, history: &MembershipHistory, committed: Slot) -> bool {
        let here = history.effective_at(committed.next());
        let ours = |slot: Slot| history.effective_at(slot).epoch() == here.epoch();
        let mut lost_slots = self.promises.lost_slots();
        self.promises.is_quorum_of(here)
            && lost_slots.all(|slot| {
                slot <= self.promises.reported() || !ours(slot) || self.promises.cover(slot, here)
            })
    }

    /// Turns a won campaign into leader state. The leader first proposes the values named in its
    /// promises, in slot order. Rules P2, P3 and P4.
    pub(crate) fn into_leader_state(self) -> LeaderState {
        let mut promises = self.promises;
        let reported = promises.reported();
        let next = reported.next();
        promises.forget_below(next);
        let begin = next.max(promises.named().next());
        let settled = BTreeSet::new();
        LeaderState { promises, begin, next, reported, settled, watched: None, target: None }
    }
}

/// A value that a new leader must propose.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Adoption {
    pub(crate) slot: Slot,
    pub(crate) value: Value,
    pub(crate) origin: AdoptedFrom,
}

/// The source of an adopted value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum AdoptedFrom {
    /// A promise named it.
    Promise,
    /// It is a no-op for an empty slot below a named one.
    Gap,
}

/// The state of an elected leader.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct LeaderState {
    promises: Promises,
    /// The first slot above everything inherited from earlier leaders. Reads wait until the slots
    /// below it are committed.
    begin: Slot,
    /// The next slot to propose in. Every lower slot was proposed, reported as committed, or found
    /// to be chosen (M2).
    next: Slot,
    /// The longest committed prefix reported in a promise. Its values are fetched, not proposed.
    reported: Slot,
    /// Named slots from `next` on that have since been found to be chosen.
    settled: BTreeSet<Slot>,
    /// The committed prefix at the last progress check.
    watched: Option<Slot>,
    /// The target of a leadership transfer in progress.
    target: Option<TransferTarget>,
}

/// The replica to which leadership is being transferred.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct TransferTarget {
    replica: ReplicaId,
    /// Whether `Transfer` has been sent to it.
    notified: bool,
}

impl LeaderState {
    pub(crate) fn ballot(&self) -> Ballot {
        self.promises.ballot()
    }

    pub(crate) fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Handles a promise page that arrives after the election. `from` is the first slot requested
    /// of its sender. Entries for slots that this leader has already proposed in are ignored.
    pub(crate) fn on_promise(&mut self, replica: ReplicaId, from: Slot, promise: Promise) -> Page {
        let page = self.promises.on_page(replica, from, promise);
        if self.promises.reported() >= self.next {
            self.reported = self.promises.reported();
            self.next = self.reported.next();
        }

        self.promises.forget_below(self.next);
        self.begin = self.begin.max(self.top());
        page
    }

    /// Returns the first slot above the reported prefix and all named slots not yet proposed.
    fn top(&self) -> Slot {
        if self.promises.named() < self.next { Slot::ZERO } else { self.promises.named().next() }
            .max(self.reported.next())
    }

    /// Starts a leadership transfer. No new slot is assigned during it (E7).
    pub(crate) fn begin_transfer(&mut self, replica: ReplicaId) {
        self.target = Some(TransferTarget { replica, notified: false });
    }

    /// Cancels the transfer and resumes leading.
    pub(crate) fn cancel_transfer(&mut self) {
        self.target = None;
    }

    pub(crate) fn transfer_target(&self) -> Option<ReplicaId> {
        self.target.map(|target| target.replica)
    }

    /// Returns the transfer target if `Transfer` has not been sent yet.
    pub(crate) fn unnotified_target(&self) -> Option<ReplicaId> {
        self.target.filter(|target| !target.notified).map(|target| target.replica)
    }

    pub(crate) fn note_notified(&mut self) {
        if let Some(target) = &mut self.target {
            target.notified = true;
        }
    }

    /// Returns whether all named slots are proposed and the reported prefix is committed here.
    pub(crate) fn has_adopted(&self, committed: Slot) -> bool {
        self.promises.named() < self.next && !self.is_behind(committed)
    }

    /// Returns whether a promise named a slot that is not yet proposed.
    pub(crate) fn has_slots_to_adopt(&self) -> bool {
        self.promises.named() >= self.next
    }

    /// Takes the next value to adopt, skipping slots known to be chosen. Returns `None` if its slot
    /// is outside the window or lacks promises, or if the value exceeds `bytes_max`.
    pub(crate) fn next_adoption(
        &mut self,
        committed: Slot,
        history: &MembershipHistory,
        bytes_max: usize,
    ) -> Option<Adoption> {
        while self.next <= self.promises.named()
            && (self.next <= committed || self.settled.remove(&self.next))
        {
            self.next = self.next.next();
        }

        let slot = self.next;
        if slot > self.promises.named() || !self.may_propose(slot, history, committed) {
            return None;
        }

        let adoption = self.promises.adoption(slot);
        if adoption.value.encoded_len() > bytes_max {
            return None;
        }

        self.next = slot.next();
        self.promises.forget_below(self.next);
        Some(adoption)
    }

    /// Returns whether the slot's voters are known, and have promised. Beyond the window, a
    /// membership that is not committed here may govern it (M2, Q3).
    fn may_propose(&self, slot: Slot, history: &MembershipHistory, committed: Slot) -> bool {
        slot.distance_from(committed) <= history.window()
            && self.promises.cover(slot, history.effective_at(slot))
    }

    /// Returns whether a prepare quorum of `membership` has promised, and covers each of its open
    /// slots in which a vote was lost. Rules M2 and P5.
    pub(crate) fn has_promises_of(
        &self,
        membership: &Membership,
        history: &MembershipHistory,
    ) -> bool {
        let governed = |slot: &Slot| history.effective_at(*slot).epoch() == membership.epoch();
        let mut lost_slots = self.promises.lost_slots().filter(governed);
        self.promises.is_quorum_of(membership)
            && lost_slots.all(|slot| slot < self.next || self.promises.cover(slot, membership))
    }

    /// Returns whether a slot was chosen beyond this leader's proposals, which implies another
    /// leader.
    pub(crate) fn is_overtaken(&self, committed: Slot) -> bool {
        self.next.max(self.top()) <= committed
    }

    /// Returns whether values that promises reported as committed are still missing here.
    pub(crate) fn is_behind(&self, committed: Slot) -> bool {
        committed < self.reported
    }

    /// Returns whether every inherited slot is committed here, and a prepare quorum of the next
    /// slot's membership has promised. Rule R1.
    pub(crate) fn can_serve_reads(&self, history: &MembershipHistory, committed: Slot) -> bool {
        self.begin <= committed.next()
            && self.promises.is_quorum_of(history.effective_at(committed.next()))
    }

    /// Returns whether progress depends on peers: either the reported prefix is missing, or
    /// promises for the next slot are missing and its voters may have granted a lease to another
    /// leader.
    pub(crate) fn waits(&self, history: &MembershipHistory, committed: Slot) -> bool {
        let here = history.effective_at(committed.next());
        let may_refuse = history.longest_lease().is_some();
        // A voter that lost its vote in the next slot does not count until others cover it.
        self.is_behind(committed) || may_refuse && !self.promises.cover(committed.next(), here)
    }

    /// Sets the committed prefix from which progress is measured.
    pub(crate) fn watch(&mut self, committed: Slot) {
        self.watched = Some(committed);
    }

    /// Returns whether this leader is waiting and has made no progress since the last check.
    pub(crate) fn is_stuck(&mut self, history: &MembershipHistory, committed: Slot) -> bool {
        self.waits(history, committed) && self.watched.replace(committed) == Some(committed)
    }

    /// Records that a slot awaiting adoption is already chosen.
    pub(crate) fn settle(&mut self, slot: Slot) {
        if (self.next..=self.promises.named()).contains(&slot) {
            self.settled.insert(slot);
        }
    }

    /// Returns the next slot to propose in.
    pub(crate) fn next(&self) -> Slot {
        self.next
    }

    /// Returns the slot for a new value, if adoption is complete, the window has space, and the
    /// slot's membership has promised. Rules V1, P4, M2 and Q3.
    pub(crate) fn peek_next(&self, history: &MembershipHistory, committed: Slot) -> Option<Slot> {
        let may = self.has_adopted(committed) && self.may_propose(self.next, history, committed);
        may.then_some(self.next)
    }

    /// Takes the slot that [`LeaderState::peek_next`] returned.
    pub(crate) fn take_next(&mut self) -> Slot {
        let slot = self.next;
        self.next = slot.next();
        slot
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use std::sync::Arc;

    use super::*;
    use crate::ids::Epoch;
    use crate::learner::tests::value;
    use crate::membership::{Change, Member};
    use crate::message::{PromiseEntry, SlotState};
    use crate::quorum::QuorumRule;

    const OWN: Ballot = Ballot::new(9, ReplicaId::new(1));
    const OLD: Ballot = Ballot::new(1, ReplicaId::new(3));

    fn voters(count: u16) -> MembershipHistory {
        let voters = (1..=count).map(ReplicaId::new);
        MembershipHistory::recovered(&Membership::voters_only(voters).unwrap(), &[])
    }

    /// Returns a single-page promise with this committed prefix and these entries.
    fn tells(committed: u64, said: &[(u64, SlotState)]) -> Promise {
        let entry = |(slot, state): &(u64, SlotState)| PromiseEntry {
            slot: Slot::new(*slot),
            state: state.clone(),
        };
        let committed = Slot::new(committed);
        let entries = said.iter().map(entry).collect();
        Promise { ballot: OWN, committed, from: Slot::FIRST, through: Slot::MAX, entries }
    }

    fn voted(slot: u64) -> (u64, SlotState) {
        (slot, SlotState::Accepted(OLD, value(slot)))
    }

    /// Returns replica 1's campaign after these promises from replicas 1, 2 and so on.
    fn campaign(history: &MembershipHistory, told: Vec<Promise>) -> (Campaign, Step) {
        let written = WriteSequence::default();
        let mut campaign = Campaign::new(OWN, None, Slot::ZERO, history.window(), written);
        let mut step = Step::Stale;
        for (promise, number) in told.into_iter().zip(1..) {
            step = campaign.on_promise(ReplicaId::new(number), promise, history, Slot::ZERO);
        }
        (campaign, step)
    }

    /// Returns replica 1's leader state after these promises.
    fn leadership(history: &MembershipHistory, told: Vec<Promise>) -> LeaderState {
        let (campaign, step) = campaign(history, told);
        assert_eq!(step, Step::Won);
        campaign.into_leader_state()
    }

    /// Rules P3 and P5: a slot in a reported prefix is fetched, so a lost vote there is harmless.
    #[test]
    fn lost_vote_in_reported_prefix_does_not_block_election() {
        let history = voters(5);
        let after = |committed| {
            let lost = tells(0, &[(1, SlotState::Unknown(OLD))]);
            campaign(&history, vec![tells(0, &[]), lost, tells(committed, &[])]).1
        };
        assert_eq!(after(0), Step::Waiting, "only two of five report slot 1 as empty");
        assert_eq!(after(1), Step::Won);
    }

    /// Rule P4, and R1 for slots named after the election.
    #[test]
    fn adopted_slots_precede_new_values_and_reads() {
        let history = voters(3);
        let mut leadership = leadership(&history, vec![tells(0, &[]), tells(0, &[voted(1)])]);
        assert_eq!(leadership.peek_next(&history, Slot::ZERO), None, "slot 1 is to be adopted");
        assert!(leadership.next_adoption(Slot::ZERO, &history, usize::MAX).is_some());
        assert_eq!(leadership.peek_next(&history, Slot::ZERO), Some(Slot::new(2)));
        assert!(leadership.can_serve_reads(&history, Slot::FIRST));

        for named in [2, 4] {
            let mut leadership = leadership.clone();
            let page =
                leadership.on_promise(ReplicaId::new(3), Slot::FIRST, tells(0, &[voted(named)]));
            assert_eq!(page, Page::Last);
            assert!(
                !leadership.can_serve_reads(&history, Slot::new(named - 1)),
                "{named} may be chosen"
            );
            assert!(leadership.can_serve_reads(&history, Slot::new(named)));
        }
    }

    /// Rule P2: slots are adopted in order, except those already known to be chosen.
    #[test]
    fn adopts_in_order_and_skips_chosen_slots() {
        let history = voters(3);
        let named = [1, 2, 3, 4, 5].map(voted);
        let mut leadership = leadership(&history, vec![tells(0, &[]), tells(0, &named)]);
        leadership.settle(Slot::new(2));

        let mut next = |committed, bytes_max| {
            let adoption = leadership.next_adoption(Slot::new(committed), &history, bytes_max);
            adoption.map(|adoption| adoption.slot.number())
        };
        assert_eq!(next(0, usize::MAX), Some(1));
        assert_eq!(next(0, usize::MAX), Some(3), "slot 2 is chosen beyond a gap");

        let fits = value(5).encoded_len();
        assert_eq!(next(4, fits - 1), None, "it goes in the next message");
        assert_eq!(next(4, fits), Some(5), "slot 4 is committed");
        assert_eq!(next(4, usize::MAX), None);
    }

    /// Rules M2 and P5, for a membership that enters the leader's window.
    #[test]
    fn new_voter_with_lost_vote_does_not_count_for_that_slot() {
        let members =
            |ids: [u16; 3]| ids.iter().map(|id| Member::new(ReplicaId::new(*id))).collect();
        let epoch = Epoch::FIRST;
        let rule = QuorumRule::Majority;
        let first = Membership::new(epoch, members([1, 2, 3]), Vec::new(), rule.clone(), 8);
        let first = first.unwrap();
        let change = Change::Set { voters: members([1, 4, 5]), observers: Vec::new(), rule };
        let next = Arc::new(first.changed(change).unwrap());
        let mut history = MembershipHistory::recovered(&first, &[]);
        assert_eq!(history.on_committed(Slot::FIRST, &next), Some(Slot::new(9)));

        let mut leadership = leadership(&history, vec![tells(0, &[]); 2]);
        while leadership.take_next() < Slot::new(8) {}
        assert!(
            leadership.has_promises_of(&first, &history)
                && !leadership.has_promises_of(&next, &history)
        );

        let lost = tells(8, &[(11, SlotState::Unknown(OLD))]);
        assert_eq!(leadership.on_promise(ReplicaId::new(4), Slot::new(9), lost), Page::Last);
        assert!(
            !leadership.has_promises_of(&next, &history),
            "only replica 1 reports slot 11 as empty"
        );

        let none = tells(8, &[]);
        assert_eq!(leadership.on_promise(ReplicaId::new(5), Slot::new(9), none), Page::Last);
        assert!(leadership.has_promises_of(&next, &history));
    }

    #[test]
    fn waiting_leader_is_stuck_without_progress() {
        let history = voters(3);
        let mut leadership = leadership(&history, vec![tells(0, &[]), tells(9, &[])]);
        let stuck =
            [3, 5, 5, 9, 9].map(|committed| leadership.is_stuck(&history, Slot::new(committed)));
        assert_eq!(stuck, [false, false, true, false, false]);
    }
}
