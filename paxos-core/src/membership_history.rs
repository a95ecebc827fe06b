//! Tracks which membership is in effect for each slot.
//!
//! A membership is *retained* while it may still be needed, and *retired* afterwards. α is the
//! window. See protocol.md §4 and Lamport, Malkhi, Zhou, "Reconfiguring a State Machine".
//!
//! # Invariants
//!
//! - A slot's membership is determined by the log up to α slots before it (M1).
//! - Memberships start at least α slots apart, so any α consecutive slots have at most two.
//! - A membership is retained until all its slots are chosen and the next membership's voters
//!   durably hold them (M6).

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use crate::ids::{Epoch, ReplicaId, Slot};
use crate::membership::{LeaseTerms, Member, Membership};
use crate::snapshot::{EffectiveMembership, SnapshotMeta};

/// Maximum retired memberships kept for snapshots of older slots.
const PAST_MAX: usize = 16;

/// A membership and the first slot for which it is in effect.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Span {
    pub(crate) from: Slot,
    pub(crate) membership: Arc<Membership>,
}

/// The memberships of the committed prefix.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct MembershipHistory {
    /// The retained memberships, oldest first. The last may not be in effect yet.
    spans: Vec<Span>,
    /// The retired memberships just before those, kept for snapshots of their slots.
    past: VecDeque<Span>,
    /// The epoch and first slot of the newest committed membership.
    newest: (Epoch, Slot),
    /// On a joining replica, the membership it was formatted with. Its first slot is unknown until
    /// it is committed here, and until then it is used for every slot.
    joins: Option<Arc<Membership>>,
    window: u32,
}

impl MembershipHistory {
    /// Builds the history from the formatted membership and the log's records, in slot order.
    pub(crate) fn recovered(format: &Membership, governs: &[EffectiveMembership]) -> Self {
        let format = Arc::new(format.clone());
        let mut history = Self {
            spans: Vec::new(),
            past: VecDeque::new(),
            newest: (Epoch::FIRST, Slot::FIRST),
            joins: None,
            window: format.window(),
        };

        if format.epoch() == Epoch::FIRST {
            history.spans.push(Span { from: Slot::FIRST, membership: format });
        } else {
            history.joins = Some(format);
        }

        history.install(governs);
        history
    }

    /// Retires all memberships older than the predecessor of the one in effect after `committed`.
    /// The leader that proposed each change had already checked that they were unneeded (M4).
    pub(crate) fn start_at(&mut self, committed: Slot) {
        let here = self.spans.iter().rposition(|span| span.from <= committed.next());
        for _ in 1..here.unwrap_or_default() {
            self.retire_oldest();
        }
    }

    /// Adds memberships from the log or a snapshot, in slot order. Returns those that are new.
    pub(crate) fn install(&mut self, governs: &[EffectiveMembership]) -> Vec<Span> {
        let mut learned = Vec::new();
        for EffectiveMembership { from, membership } in governs {
            let span = Span { from: *from, membership: Arc::new(membership.clone()) };
            if self.add(span.clone()) {
                learned.push(span);
            }
        }
        learned
    }

    /// Returns whether a snapshot's memberships satisfy M1, cover the slot after the snapshot, and
    /// agree with those known here.
    pub(crate) fn admits(&self, meta: &SnapshotMeta) -> bool {
        let (Some(first), Some(last)) = (meta.governs.first(), meta.governs.last()) else {
            return false;
        };

        let follows = meta.governs.windows(2).all(|pair| {
            pair[1].from >= pair[0].from.plus(self.window())
                && pair[1].membership.epoch() == pair[0].membership.epoch().next()
        });

        // Ignore `joins`: a different membership may have been chosen for its epoch.
        let known = |epoch| self.spans.iter().find(|span| span.membership.epoch() == epoch);
        let fits = |EffectiveMembership { membership, .. }: &EffectiveMembership| {
            self.belongs_to_cluster(membership)
                && known(membership.epoch())
                    .is_none_or(|known| known.membership.digest() == membership.digest())
        };

        let end = meta.slot.plus(self.window());
        first.from <= meta.slot.next()
            && last.from <= end
            && follows
            && meta.governs.iter().all(fits)
    }

    /// Returns α.
    pub(crate) fn window(&self) -> u64 {
        u64::from(self.window)
    }

    /// Handles a membership committed in `slot`. Returns the slot from which it is in effect, or
    /// `None` if it never takes effect. Rule M1.
    pub(crate) fn on_committed(
        &mut self,
        slot: Slot,
        membership: &Arc<Membership>,
    ) -> Option<Slot> {
        if !self.may_follow(slot, membership) {
            return None;
        }
        let from = slot.plus(self.window());
        self.add(Span { from, membership: membership.clone() });
        Some(from)
    }

    /// Returns whether a membership that was chosen in `slot` takes effect. Of two changes that
    /// were made for the same membership, only the first may (M1).
    fn may_follow(&self, slot: Slot, membership: &Membership) -> bool {
        let (epoch, from) = self.newest;
        membership.epoch() == epoch.next() && slot >= from
    }

    /// Returns whether a membership has this cluster's window and initial digest. Rule M12.
    pub(crate) fn belongs_to_cluster(&self, membership: &Membership) -> bool {
        membership.window() == self.window
            && membership.initial_digest() == self.newest().initial_digest()
    }

    /// Adds a membership and returns whether it is new.
    fn add(&mut self, span: Span) -> bool {
        let epoch = span.membership.epoch();
        if epoch <= self.newest.0 {
            return false;
        }

        if epoch != self.newest.0.next() {
            // Epochs were skipped, so all earlier memberships are obsolete (M4).
            self.spans.clear();
            self.past.clear();
        }

        self.newest = (epoch, span.from);
        self.spans.push(span);
        if self.joins.take_if(|joins| epoch >= joins.epoch()).is_some() {
            while self.spans.len() > 2 {
                self.retire_oldest();
            }
        }
        true
    }

    /// Returns whether the memberships of the slots after `committed` are known. A joining replica
    /// knows them once its own membership is in effect, or once it has also learned the previous
    /// one.
    pub(crate) fn is_exact(&self, committed: Slot) -> bool {
        let knows = |span: &Span| span.from <= committed.next();
        self.joins.is_none() && self.spans.first().is_some_and(knows)
    }

    /// Returns whether the membership this replica was formatted with is not yet committed here.
    pub(crate) fn is_joining(&self) -> bool {
        self.joins.is_some()
    }

    /// Returns the membership in effect for `slot`, which must be within α after the committed
    /// prefix.
    pub(crate) fn effective_at(&self, slot: Slot) -> &Arc<Membership> {
        if let Some(joins) = &self.joins {
            return joins;
        }
        let span = self.spans.iter().rfind(|span| span.from <= slot);
        let span = span.or(self.spans.first()).expect("every slot has a membership");
        &span.membership
    }

    /// Returns the slot in which the membership of `epoch` was chosen.
    pub(crate) fn chosen_in(&self, epoch: Epoch) -> Slot {
        let span = self.spans.iter().find(|span| span.membership.epoch() == epoch);
        let from = span.map_or(Slot::FIRST, |span| span.from);
        Slot::new(from.number().saturating_sub(self.window()))
    }

    /// Returns the longest lease duration of any membership that may still be needed. Rule R13.
    pub(crate) fn longest_lease(&self) -> Option<Duration> {
        let known = self.spans.iter().map(|span| &span.membership).chain(&self.joins);
        known.filter_map(|membership| membership.lease()).map(LeaseTerms::duration).max()
    }

    /// Returns the one or two memberships in effect for the α slots after the committed prefix.
    pub(crate) fn open(&self, committed: Slot) -> impl Iterator<Item = &Arc<Membership>> {
        let here = self.effective_at(committed.next());
        let end = self.effective_at(committed.plus(self.window()));
        let other = (here.epoch() != end.epoch()).then_some(end);
        core::iter::once(here).chain(other)
    }

    /// Returns the retained membership of `epoch`.
    pub(crate) fn find(&self, epoch: Epoch) -> Option<&Arc<Membership>> {
        self.kept().find(|membership| membership.epoch() == epoch)
    }

    /// Returns the memberships in effect above the committed `slot`, as determined by the log up to
    /// it. Returns `None` if this replica is joining or the slot is too old.
    pub(crate) fn above(&self, slot: Slot) -> Option<Vec<EffectiveMembership>> {
        let known: Vec<&Span> = self.past.iter().chain(&self.spans).collect();
        let here = known.iter().rposition(|span| span.from <= slot.next())?;
        let end = slot.plus(self.window());
        let above = known[here..].iter().filter(|span| span.from <= end);
        let governs = |span: &&Span| {
            let membership = (*span.membership).clone();
            EffectiveMembership { from: span.from, membership }
        };
        Some(above.map(governs).collect())
    }

    /// Drops the retired memberships that cover no slot above `through`.
    pub(crate) fn forget(&mut self, through: Slot) {
        let later = |past: &VecDeque<Span>, spans: &[Span]| {
            past.get(1).or(spans.first()).is_some_and(|span| span.from <= through.next())
        };
        while !self.past.is_empty() && later(&self.past, &self.spans) {
            self.past.pop_front();
        }
    }

    /// Returns the newest committed membership, or the formatted one while joining.
    pub(crate) fn newest(&self) -> &Arc<Membership> {
        let newest = self.spans.last().map(|span| &span.membership);
        self.joins.as_ref().or(newest).expect("every slot has a membership")
    }

    /// Returns the first slot of the newest membership.
    pub(crate) fn newest_from(&self) -> Slot {
        self.newest.1
    }

    /// Returns the successor of the oldest membership, with its first slot, if it is in effect. The
    /// oldest can be retired once that successor's voters hold all earlier slots.
    pub(crate) fn outgoing(&self, committed: Slot) -> Option<(Slot, &Arc<Membership>)> {
        let next = self.spans.get(1).filter(|span| span.from <= committed.next())?;
        if self.joins.is_some() {
            return None;
        }
        Some((next.from, &next.membership))
    }

    /// Returns whether the oldest membership has two successors and is no longer in effect. The
    /// leader that proposed the second had already checked that it was unneeded (M4).
    pub(crate) fn has_obsolete(&self, committed: Slot) -> bool {
        self.spans.len() > 2 && self.spans[1].from <= committed.next()
    }

    /// Returns the oldest retained membership and its first slot.
    pub(crate) fn oldest(&self) -> Option<(Slot, &Arc<Membership>)> {
        let oldest = self.spans.first().filter(|_| self.joins.is_none());
        oldest.map(|span| (span.from, &span.membership))
    }

    /// Retires the oldest membership. Rule M6.
    pub(crate) fn retire_oldest(&mut self) {
        assert!(self.spans.len() > 1, "every slot has a membership");
        self.past.push_back(self.spans.remove(0));
        if self.past.len() > PAST_MAX {
            self.past.pop_front();
        }
    }

    /// Returns the members of all retained memberships except `own`, in membership order.
    pub(crate) fn peers(&self, own: ReplicaId) -> Vec<ReplicaId> {
        let mut peers = Vec::new();
        for member in self.kept().flat_map(|membership| membership.members()) {
            if member.id != own && !peers.contains(&member.id) {
                peers.push(member.id);
            }
        }
        peers
    }

    /// Returns the retained memberships, oldest first, each with its first slot if known.
    pub(crate) fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        let from = |membership: &Arc<Membership>| {
            let known = self.spans.iter().find(|span| Arc::ptr_eq(&span.membership, membership));
            known.map(|span| span.from).filter(|_| self.joins.is_none())
        };
        self.kept().map(|membership| (from(membership), Arc::clone(membership))).collect()
    }

    /// Returns the epochs of the oldest and newest retained memberships.
    pub(crate) fn epochs(&self) -> (Epoch, Epoch) {
        let newest = self.newest().epoch();
        (self.kept().next().map_or(newest, |oldest| oldest.epoch()), newest)
    }

    /// Returns the members of all retained memberships, each with its addresses and keys from all
    /// of them, newest first.
    pub(crate) fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = Vec::new();
        let mut kept: Vec<_> = self.kept().collect();
        kept.reverse();

        for member in kept.iter().flat_map(|membership| membership.members()) {
            match members.iter_mut().find(|known| known.id == member.id) {
                None => members.push(member.clone()),
                Some(known) => {
                    let addresses = member.addresses.iter();
                    let others = addresses.filter(|address| !known.addresses.contains(address));
                    let others: Vec<_> = others.cloned().collect();
                    known.addresses.extend(others);
                    let keys = member.keys.iter().filter(|key| !known.keys.contains(key));
                    let keys: Vec<_> = keys.copied().collect();
                    known.keys.extend(keys);
                }
            }
        }
        members
    }

    /// Returns whether `id` is in any retained membership.
    pub(crate) fn contains(&self, id: ReplicaId) -> bool {
        self.kept().any(|membership| membership.contains(id))
    }

    /// Returns whether `id` votes in any retained membership.
    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        match &self.joins {
            Some(joins) => joins.voter_index(id).is_some(),
            None => self.spans.iter().any(|span| span.membership.voter_index(id).is_some()),
        }
    }

    fn kept(&self) -> impl Iterator<Item = &Arc<Membership>> {
        let known = self.spans.iter().filter(|_| self.joins.is_none());
        known.map(|span| &span.membership).chain(&self.joins)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::membership::{Change, Member};

    fn id(number: u16) -> ReplicaId {
        ReplicaId::new(number)
    }

    fn first() -> Membership {
        let voters = vec![Member::new(id(1))];
        let rule = crate::quorum::QuorumRule::Majority;
        Membership::new(Epoch::FIRST, voters, Vec::new(), rule, 8).unwrap()
    }

    fn with(membership: &Membership, observer: u16) -> Arc<Membership> {
        let change = Change::AddObserver(Member::new(id(observer)));
        Arc::new(membership.changed(change).unwrap())
    }

    #[test]
    fn membership_takes_effect_one_window_later() {
        let mut history = MembershipHistory::recovered(&first(), &[]);
        let second = with(&first(), 2);
        assert_eq!(history.on_committed(Slot::new(3), &second), Some(Slot::new(11)));

        let epoch = |history: &MembershipHistory, slot| {
            history.effective_at(Slot::new(slot)).epoch().number()
        };
        assert_eq!([epoch(&history, 10), epoch(&history, 11), epoch(&history, 99)], [1, 2, 2]);

        let open = |history: &MembershipHistory, at: u64| {
            history.open(Slot::new(at)).map(|m| m.epoch().number()).collect::<Vec<_>>()
        };
        assert_eq!(open(&history, 2), [1]);
        assert_eq!(open(&history, 3), [1, 2]);
        assert_eq!(open(&history, 9), [1, 2]);
        assert_eq!(open(&history, 10), [2]);
        assert_eq!(history.peers(id(1)), [id(2)]);
        assert_eq!(history.outgoing(Slot::new(9)), None);
        assert!(history.outgoing(Slot::new(10)).is_some());
    }

    #[test]
    fn out_of_sequence_membership_never_takes_effect() {
        let mut history = MembershipHistory::recovered(&first(), &[]);
        let second = with(&first(), 2);
        let rival = with(&first(), 3);
        let third = with(&second, 4);
        assert_eq!(history.on_committed(Slot::new(3), &third), None, "an epoch is missing");
        assert_eq!(history.on_committed(Slot::new(4), &second), Some(Slot::new(12)));
        assert_eq!(history.on_committed(Slot::new(5), &rival), None, "the epoch is taken");

        assert_eq!(
            history.on_committed(Slot::new(11), &third),
            None,
            "the first is still in effect"
        );
        assert_eq!(history.on_committed(Slot::new(12), &third), Some(Slot::new(20)));
    }

    #[test]
    fn joiner_learns_its_first_slot_from_the_log() {
        let second = with(&first(), 2);
        let third = with(&second, 3);
        let mut history = MembershipHistory::recovered(&third, &[]);
        assert!(!history.is_exact(Slot::ZERO));
        assert_eq!(history.above(Slot::ZERO), None);
        assert_eq!(history.on_committed(Slot::new(4), &second), Some(Slot::new(12)));
        assert!(
            !history.is_exact(Slot::new(11)),
            "the second is in effect and the third is not yet committed"
        );

        assert_eq!(history.above(Slot::new(4)), None, "the first one was never seen");
        assert_eq!(history.above(Slot::new(11)).map(|above| above.len()), Some(1));
        assert_eq!(history.on_committed(Slot::new(12), &third), Some(Slot::new(20)));
        assert!(history.is_exact(Slot::new(12)));

        let written = |from, membership: &Arc<Membership>| {
            let membership = (**membership).clone();
            EffectiveMembership { from: Slot::new(from), membership }
        };
        let half = MembershipHistory::recovered(&third, &[written(12, &second)]);
        assert!(!half.is_exact(Slot::new(12)));

        let whole = [written(12, &second), written(20, &third)];
        assert_eq!(MembershipHistory::recovered(&third, &whole), history);

        // A replica that joins in the second epoch never sees the first, which covers up to slot
        // 11.
        let mut early = MembershipHistory::recovered(&second, &[]);
        assert_eq!(early.on_committed(Slot::new(4), &second), Some(Slot::new(12)));
        assert!(!early.is_exact(Slot::new(10)));
        assert!(early.is_exact(Slot::new(11)));
    }

    /// The log can name memberships that the previous incarnation had retired.
    #[test]
    fn startup_retains_current_and_previous_membership() {
        let second = with(&first(), 2);
        let third = with(&second, 3);
        let says = |from, membership: &Arc<Membership>| {
            let membership = (**membership).clone();
            EffectiveMembership { from: Slot::new(from), membership }
        };

        let kept = |committed| {
            let governs = [says(9, &second), says(17, &third)];
            let mut history = MembershipHistory::recovered(&first(), &governs);
            history.start_at(Slot::new(committed));
            let all: Vec<_> = history
                .memberships()
                .into_iter()
                .map(|(from, membership)| (from, membership.epoch()))
                .collect();
            assert_eq!(history.epochs(), (all[0].1, Epoch::new(3)));
            all.into_iter().map(|(from, _)| from.unwrap().number()).collect::<Vec<_>>()
        };
        assert_eq!(kept(15), [1, 9, 17]);
        assert_eq!(kept(16), [9, 17]);
    }

    #[test]
    fn snapshot_of_older_slot_includes_retired_membership() {
        let mut history = MembershipHistory::recovered(&first(), &[]);
        let second = with(&first(), 2);
        history.on_committed(Slot::new(3), &second);

        let all = history.above(Slot::new(3));
        assert_eq!(all.as_ref().map(Vec::len), Some(2));
        history.retire_oldest();
        assert_eq!(history.above(Slot::new(3)), all, "retiring changes nothing");
        assert_eq!(history.above(Slot::new(2)).map(|above| above.len()), Some(1));
        history.forget(Slot::new(9));
        assert_eq!(history.above(Slot::new(3)), all);

        history.forget(Slot::new(10));
        assert_eq!(history.above(Slot::new(3)), None);
        assert_eq!(history.above(Slot::new(10)).map(|above| above.len()), Some(1));
    }

    #[test]
    fn snapshot_adds_memberships_missing_from_the_log() {
        let second = with(&first(), 2);
        let third = with(&second, 3);
        let fourth = with(&third, 4);
        let says = |from, membership: &Arc<Membership>| {
            let membership = (**membership).clone();
            EffectiveMembership { from: Slot::new(from), membership }
        };

        let epochs = |history: &MembershipHistory| -> Vec<u32> {
            history.spans.iter().map(|span| span.membership.epoch().number()).collect()
        };
        let mut history = MembershipHistory::recovered(&first(), &[]);
        let learned = history.install(&[says(20, &third), says(30, &fourth)]);
        assert_eq!((learned.len(), epochs(&history)), (2, vec![3, 4]), "the first two are over");
        assert!(history.install(&[says(20, &third)]).is_empty(), "old epochs are ignored");

        let mut next = MembershipHistory::recovered(&first(), &[]);
        assert_eq!(next.install(&[says(12, &second)]).len(), 1);
        assert_eq!(epochs(&next), [1, 2], "the first may still be needed");

        // A snapshot from before the joiner's epoch leaves it joining.
        let mut joiner = MembershipHistory::recovered(&fourth, &[]);
        joiner.install(&[says(20, &third)]);
        assert!(!joiner.is_exact(Slot::new(25)));
        assert_eq!(joiner.newest().epoch(), Epoch::new(4));
        assert_eq!(joiner.on_committed(Slot::new(22), &fourth), Some(Slot::new(30)));
        assert!(joiner.is_exact(Slot::new(25)));
    }

    #[test]
    fn rejects_snapshot_with_inconsistent_memberships() {
        let history = MembershipHistory::recovered(&first(), &[]);
        let second = with(&first(), 2);
        let third = with(&second, 3);
        let meta = |governs: &[(u64, &Membership)]| SnapshotMeta {
            group: crate::ids::GroupId::default(),
            slot: Slot::new(20),
            clock: crate::ids::LogClock::default(),
            governs: governs
                .iter()
                .map(|(from, membership)| EffectiveMembership {
                    from: Slot::new(*from),
                    membership: (*membership).clone(),
                })
                .collect(),
            bytes: 0,
            digest: crate::snapshot::ImageDigest::default(),
        };

        let admits = |governs: &[(u64, &Membership)]| history.admits(&meta(governs));
        assert!(admits(&[(1, &first())]));
        assert!(admits(&[(12, &second), (28, &third)]));
        assert!(!admits(&[]), "no membership");
        assert!(!admits(&[(22, &second)]), "slot 21 has no membership");
        assert!(!admits(&[(12, &second), (29, &third)]), "slot 29 is beyond the window of slot 20");
        assert!(!admits(&[(14, &second), (21, &third)]), "less than a window apart");
        assert!(!admits(&[(1, &first()), (28, &third)]), "an epoch is missing");

        let voters = vec![Member::new(id(9))];
        let rule = crate::quorum::QuorumRule::Majority;
        let other = Membership::new(Epoch::FIRST, voters.clone(), Vec::new(), rule.clone(), 8);
        assert!(!admits(&[(1, &other.unwrap())]), "another first membership");

        let wide = Membership::new(Epoch::new(2), voters, Vec::new(), rule, 9);
        assert!(!admits(&[(12, &wide.unwrap())]), "another window");
    }

    /// A member that changed its address may still be reachable at the old one.
    #[test]
    fn member_has_addresses_from_all_retained_memberships() {
        let at = |address: &str, key| Member {
            addresses: vec![address.to_owned()],
            keys: vec![[key; 32]],
            ..Member::new(id(1))
        };
        let voters = vec![at("old", 1)];
        let rule = crate::quorum::QuorumRule::Majority;
        let before = Membership::new(Epoch::FIRST, voters, Vec::new(), rule, 8).unwrap();
        let after = Arc::new(before.changed(Change::Addresses(at("new", 2))).unwrap());
        let mut history = MembershipHistory::recovered(&before, &[]);
        history.on_committed(Slot::new(3), &after);

        let both = Member {
            addresses: vec!["new".to_owned(), "old".to_owned()],
            keys: vec![[2; 32], [1; 32]],
            ..Member::new(id(1))
        };
        assert_eq!(history.members(), [both]);
        assert_eq!(history.chosen_in(after.epoch()), Slot::new(3));
    }

    /// Rule R13, and the limit on retired memberships.
    #[test]
    fn longest_retained_lease_applies_and_history_is_limited() {
        let leases = |millis| {
            let terms = LeaseTerms::new(Duration::from_millis(millis), 1000);
            Change::Leases(Some(terms.unwrap()))
        };
        let mut history = MembershipHistory::recovered(&first(), &[]);
        assert_eq!(history.longest_lease(), None);

        let mut newest = Arc::new(first());
        for (number, millis) in (0..20).zip([300, 200].into_iter().cycle()) {
            newest = Arc::new(newest.changed(leases(millis)).unwrap());
            assert!(history.on_committed(Slot::new(1 + 8 * number), &newest).is_some());
            assert_eq!(history.longest_lease(), Some(Duration::from_millis(300)));
            let end = Slot::new(8 + 8 * number);
            assert_eq!(history.has_obsolete(end), number > 0);
            if number > 0 {
                history.retire_oldest();
            }
        }
        assert_eq!((history.spans.len(), history.past.len()), (2, PAST_MAX));
    }
}
