//! The proposer: a campaign for promises, then a reign (Paxos, phases 1a and 2a; Leader and
//! Followers).
//!
//! Owns: the choice of values, and the next slot; what promises said is in a module of its own. Knows
//! no clock and sends nothing; the replica routes.
//! Invariants: the value of the highest ballot is adopted, holes become no-ops (P2); nothing is
//! proposed at or below a reported prefix (P3); new commands come above everything named (P4); nothing
//! is proposed before those who govern the slot have promised, and slots are taken in order (M2).
//! Source: protocol.md §8; Lamport, "Paxos Made Simple", §2.2 (P2c) and §3.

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

/// What this replica does about leading.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Proposer {
    /// Nothing.
    Idle,
    /// It asks for promises.
    Preparing(Campaign),
    /// It has them.
    Leading(LeaderState),
}

impl Proposer {
    /// The same for comparing: with its writes numbered from `proved` on, and without who promised a
    /// leader, unless others may come to vote.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence, changes: bool) -> Self {
        let mut proposer = self.clone();
        match &mut proposer {
            Self::Preparing(campaign) => campaign.written = campaign.written.since(proved),
            Self::Leading(leadership) => {
                // It goes with a timer.
                leadership.watched = None;
                if !changes {
                    leadership.promises.forget_promisers();
                }
            }
            Self::Idle => {}
        }
        proposer
    }

    /// The ballot of the campaign or reign.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Idle => None,
            Self::Preparing(campaign) => Some(campaign.ballot()),
            Self::Leading(leadership) => Some(leadership.ballot()),
        }
    }
}

/// The time in which a candidate gathers promises for one ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Campaign {
    promises: Promises,
    /// The leader that makes way, if one does: its heartbeats do not make the campaign needless.
    after: Option<Ballot>,
    /// The first slot asked for: after the candidate's committed prefix.
    from: Slot,
    /// The write of the candidate's own promise: before it is durable, nobody is asked.
    written: WriteSequence,
}

/// What a page led to in a campaign.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    /// It was of no use: repeated, or not the page that is missing.
    Stale,
    /// The promiser has more pages, from this slot on.
    NextPage(Slot),
    /// The promiser is done; others are missing.
    Waiting,
    /// Enough promises.
    Won,
    /// It contradicts itself or what others said.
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

    /// Whether the leader of this ballot makes way for the campaign.
    pub(crate) fn succeeds(&self, leader: Ballot) -> bool {
        self.after.is_some_and(|after| leader <= after)
    }

    /// The write that has to be durable before anybody is asked.
    pub(crate) fn written(&self) -> WriteSequence {
        self.written
    }

    /// The first slot asked for.
    pub(crate) fn from(&self) -> Slot {
        self.from
    }

    /// Takes in one page of a replica's promise. It is won once the slot after the committed prefix
    /// may be proposed in. Rules P1, P5, Q2 and M2.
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

    /// What the new leader proposes before anything else is what its promises named, in rising order of
    /// slots. Rules P2, P3 and P4.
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

/// A value that a new leader has to propose.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Adoption {
    pub(crate) slot: Slot,
    pub(crate) value: Value,
    pub(crate) origin: AdoptedFrom,
}

/// Why a new leader proposes a value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum AdoptedFrom {
    /// A promise named it.
    Promise,
    /// Nobody named the slot, and a later one is named.
    Gap,
}

/// The time in which this replica proposes.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct LeaderState {
    promises: Promises,
    /// The first slot above everything that was named or reported and not proposed by then.
    begin: Slot,
    /// The lowest slot in which nothing was proposed: every lower one was, or is reported as committed,
    /// or was found to be chosen. Slots are proposed in rising order (M2).
    next: Slot,
    /// The highest committed prefix that a promise reported: to be fetched, not proposed.
    reported: Slot,
    /// Slots from `next` on that were named, and then found to be chosen.
    settled: BTreeSet<Slot>,
    /// The committed prefix when it was last looked at whether it grows.
    watched: Option<Slot>,
    /// For whom this reign makes way.
    target: Option<TransferTarget>,
}

/// Somebody who is to lead next.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct TransferTarget {
    replica: ReplicaId,
    /// It was told so.
    notified: bool,
}

impl LeaderState {
    pub(crate) fn ballot(&self) -> Ballot {
        self.promises.ballot()
    }

    pub(crate) fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Takes in one page of a promise that comes after the reign began; its sender was first asked for
    /// the slots from `from` on. What it says of slots in which this reign has proposed was settled by
    /// other promises.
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

    /// The first slot above everything that was named or reported, as far as it is not proposed.
    fn top(&self) -> Slot {
        if self.promises.named() < self.next { Slot::ZERO } else { self.promises.named().next() }
            .max(self.reported.next())
    }

    /// Begins to make way: no new slot is assigned (E7).
    pub(crate) fn begin_transfer(&mut self, replica: ReplicaId) {
        self.target = Some(TransferTarget { replica, notified: false });
    }

    /// The heir has not taken over: this reign goes on.
    pub(crate) fn cancel_transfer(&mut self) {
        self.target = None;
    }

    pub(crate) fn transfer_target(&self) -> Option<ReplicaId> {
        self.target.map(|target| target.replica)
    }

    /// The heir, if it was not told yet.
    pub(crate) fn unnotified_target(&self) -> Option<ReplicaId> {
        self.target.filter(|target| !target.notified).map(|target| target.replica)
    }

    pub(crate) fn note_notified(&mut self) {
        if let Some(target) = &mut self.target {
            target.notified = true;
        }
    }

    /// Whether everything that promises named is proposed.
    pub(crate) fn has_adopted(&self, committed: Slot) -> bool {
        self.promises.named() < self.next && !self.is_behind(committed)
    }

    /// The next adopted value that may be proposed: not known to be chosen, within the window, with
    /// the promises of those who govern its slot, and no longer than `bytes_max`.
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

    /// Rules M2 and Q3.
    fn may_propose(&self, slot: Slot, history: &MembershipHistory, committed: Slot) -> bool {
        slot.distance_from(committed) <= history.window()
            && self.promises.cover(slot, history.effective_at(slot))
    }

    /// Whether a membership has said enough for every slot that it governs: as a quorum, and without those who
    /// lost a vote that nobody else named. Rules M2 and P5.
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

    /// Whether something was chosen where this reign has proposed nothing: another leads.
    pub(crate) fn is_overtaken(&self, committed: Slot) -> bool {
        self.next.max(self.top()) <= committed
    }

    /// Whether the values that promises reported as committed are still missing.
    pub(crate) fn is_behind(&self, committed: Slot) -> bool {
        committed < self.reported
    }

    /// Whether everything that was named or reported is committed here, and those who govern the next
    /// slot have said all that they know. Rule R1.
    pub(crate) fn can_serve_reads(&self, history: &MembershipHistory, committed: Slot) -> bool {
        self.begin <= committed.next()
            && self.promises.is_quorum_of(history.effective_at(committed.next()))
    }

    /// Whether nothing new can be chosen before others say more: the values that were reported as committed
    /// are missing, or the promises of those who govern the next slot, who may have granted a lease.
    pub(crate) fn waits(&self, history: &MembershipHistory, committed: Slot) -> bool {
        let here = history.effective_at(committed.next());
        let may_refuse = history.longest_lease().is_some();
        // Whoever lost a vote in the next slot leaves it open until others say more.
        self.is_behind(committed) || may_refuse && !self.promises.cover(committed.next(), here)
    }

    /// Progress is measured from this prefix on.
    pub(crate) fn watch(&mut self, committed: Slot) {
        self.watched = Some(committed);
    }

    /// Looks at the progress of a reign that waits; returns whether there is none.
    pub(crate) fn is_stuck(&mut self, history: &MembershipHistory, committed: Slot) -> bool {
        self.waits(history, committed) && self.watched.replace(committed) == Some(committed)
    }

    /// A slot that waits to be adopted turned out to be chosen.
    pub(crate) fn settle(&mut self, slot: Slot) {
        if (self.next..=self.promises.named()).contains(&slot) {
            self.settled.insert(slot);
        }
    }

    /// The lowest slot in which nothing was proposed.
    pub(crate) fn next(&self) -> Slot {
        self.next
    }

    /// The slot for a new value, if the reported prefix is here, everything adopted is proposed, the
    /// window allows it, and those who govern it have promised. Rules V1, P4, M2 and Q3.
    pub(crate) fn peek_next(&self, history: &MembershipHistory, committed: Slot) -> Option<Slot> {
        let may = self.has_adopted(committed) && self.may_propose(self.next, history, committed);
        may.then_some(self.next)
    }

    /// Takes the slot that [`Reign::peek_next`] named.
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

    /// The only page of a promise: a committed prefix, and what is said of some slots.
    fn tells(committed: u64, said: &[(u64, SlotState)]) -> Promise {
        let entry = |(slot, state): &(u64, SlotState)| PromiseEntry {
            slot: Slot::new(*slot),
            state: state.clone(),
        };
        let (committed, entries) = (Slot::new(committed), said.iter().map(entry).collect());
        Promise { ballot: OWN, committed, from: Slot::FIRST, through: Slot::MAX, entries }
    }

    fn voted(slot: u64) -> (u64, SlotState) {
        (slot, SlotState::Accepted(OLD, value(slot)))
    }

    /// Replica 1 after these promises of replicas 1, 2 and so on.
    fn campaign(history: &MembershipHistory, told: Vec<Promise>) -> (Campaign, Step) {
        let written = WriteSequence::default();
        let mut campaign = Campaign::new(OWN, None, Slot::ZERO, history.window(), written);
        let mut step = Step::Stale;
        for (promise, number) in told.into_iter().zip(1..) {
            step = campaign.on_promise(ReplicaId::new(number), promise, history, Slot::ZERO);
        }
        (campaign, step)
    }

    /// The reign of replica 1 after such promises.
    fn leadership(history: &MembershipHistory, told: Vec<Promise>) -> LeaderState {
        let (campaign, step) = campaign(history, told);
        assert_eq!(step, Step::Won);
        campaign.into_leader_state()
    }

    /// Rules P3 and P5: a slot within a reported prefix is fetched, so that nobody's lost vote matters.
    #[test]
    fn a_vote_that_was_lost_in_a_reported_prefix_is_not_missed() {
        let history = voters(5);
        let after = |committed| {
            let lost = tells(0, &[(1, SlotState::Unknown(OLD))]);
            campaign(&history, vec![tells(0, &[]), lost, tells(committed, &[])]).1
        };
        assert_eq!(after(0), Step::Waiting, "two of five know of no vote in slot 1");
        assert_eq!(after(1), Step::Won);
    }

    /// Rule P4, and R1 for what is named when the reign has begun.
    #[test]
    fn what_was_named_comes_before_new_values_and_before_reads() {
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

    /// Rule P2: one after the other, but for what is known to be chosen by then.
    #[test]
    fn what_was_named_is_adopted_in_order_unless_it_is_settled() {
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
        assert_eq!(next(4, fits - 1), None, "it is for the next message");
        assert_eq!(next(4, fits), Some(5), "slot 4 is committed");
        assert_eq!(next(4, usize::MAX), None);
    }

    /// Rules M2 and P5, for a membership that comes into the window of a reign.
    #[test]
    fn a_new_voter_that_lost_a_vote_does_not_speak_for_its_slot() {
        let members =
            |ids: [u16; 3]| ids.iter().map(|id| Member::new(ReplicaId::new(*id))).collect();
        let (epoch, rule) = (Epoch::FIRST, QuorumRule::Majority);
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
            "1 alone knows of no vote in slot 11"
        );
        let none = tells(8, &[]);
        assert_eq!(leadership.on_promise(ReplicaId::new(5), Slot::new(9), none), Page::Last);
        assert!(leadership.has_promises_of(&next, &history));
    }

    #[test]
    fn a_reign_is_stuck_when_what_it_waits_for_does_not_come_nearer() {
        let history = voters(3);
        let mut leadership = leadership(&history, vec![tells(0, &[]), tells(9, &[])]);
        let stuck =
            [3, 5, 5, 9, 9].map(|committed| leadership.is_stuck(&history, Slot::new(committed)));
        assert_eq!(stuck, [false, false, true, false, false]);
    }
}
