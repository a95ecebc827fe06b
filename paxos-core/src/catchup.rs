//! Catching up: which peers have committed more, and which of them was asked.
//!
//! Owns: the committed prefixes that peers reported and what they have trimmed, the Fetch in flight,
//! and reads of the log on behalf of peers. Sees no time; the pacemaker says when to ask again.
//! Invariants: one Fetch is in flight, or one peer is named for its snapshot; one read of the log is
//! under way for each peer.
//! Source: protocol.md §9 (L4) and §14 (N6).

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ReplicaId, Slot};
use crate::output::LoadTicket;
use crate::peer_map::PeerMap;

/// What is known about the others' logs.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Catchup {
    reported: PeerMap<Slot>,
    /// Up to which slot each peer said that its log is gone.
    trimmed: PeerMap<Slot>,
    asked: Option<ReplicaId>,
    /// Who was asked since anybody answered, and has trimmed no more of its log since. Everybody has a turn before
    /// one of them has another.
    unanswered: BTreeSet<ReplicaId>,
    /// The one that was asked is to give a snapshot, not values.
    wanted: bool,
    /// Who answered last.
    answered: Option<ReplicaId>,
    /// The committed prefix when lagging was noticed, so that progress can be told from a stall.
    noticed_at: Slot,
}

/// Whom to ask for what is missing, and how.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Choice {
    /// This peer, for values up to this slot.
    Values(ReplicaId, Slot),
    /// This peer, for its snapshot: its log is gone where this replica's ends.
    Snapshot(ReplicaId),
}

impl Catchup {
    pub(crate) fn new() -> Self {
        Self {
            reported: PeerMap::new(),
            trimmed: PeerMap::new(),
            asked: None,
            unanswered: BTreeSet::new(),
            wanted: false,
            answered: None,
            noticed_at: Slot::ZERO,
        }
    }

    /// The same for comparing, where this prefix is committed: without what peers reported of it, and of
    /// when lagging was noticed it says only whether the prefix has grown since.
    #[must_use]
    pub(crate) fn normalized(&self, committed: Slot) -> Self {
        let mut catchup = self.clone();
        catchup.reported.retain(|_, reported| *reported > committed);
        if catchup.noticed_at < committed {
            catchup.noticed_at = Slot::ZERO;
        }
        catchup
    }

    /// A peer says how far its prefix reaches.
    pub(crate) fn report(&mut self, peer: ReplicaId, committed: Slot) {
        let known = self.reported.or_default(peer);
        *known = (*known).max(committed);
    }

    /// A peer's newest word on its prefix: after a restart it may be shorter.
    pub(crate) fn replace(&mut self, peer: ReplicaId, committed: Slot) {
        self.reported.insert(peer, committed);
    }

    /// The prefix that a peer reported.
    pub(crate) fn reported(&self, peer: ReplicaId) -> Slot {
        self.reported.get(peer).copied().unwrap_or_default()
    }

    /// Only these are peers from here on.
    pub(crate) fn set_peers(&mut self, peers: &[ReplicaId]) {
        self.reported.retain(|peer, _| peers.contains(&peer));
        self.trimmed.retain(|peer, _| peers.contains(&peer));
        self.asked.take_if(|asked| !peers.contains(asked));
        self.unanswered.retain(|peer| peers.contains(peer));
    }

    /// A peer says up to where its log is gone.
    pub(crate) fn note_trimmed(&mut self, peer: ReplicaId, trimmed: Slot) {
        // One that has its whole log is nothing to remember.
        if trimmed > Slot::ZERO {
            let known = self.trimmed.or_default(peer);
            if trimmed > *known {
                // It may have a snapshot that it had no reason to offer before.
                self.unanswered.remove(&peer);
                *known = trimmed;
            }
        }
    }

    /// Whether a peer's log is gone where this prefix ends.
    pub(crate) fn is_gone_at(&self, peer: ReplicaId, committed: Slot) -> bool {
        self.trimmed.get(peer).is_some_and(|at| *at > committed)
    }

    /// A new life of this peer begins. What the last one said that it had trimmed may not have become
    /// durable: then its log reaches back to there again, and costs less than its snapshot.
    pub(crate) fn on_restart(&mut self, peer: ReplicaId) {
        self.trimmed.remove(peer);
    }

    /// The longest prefix that anybody reported.
    pub(crate) fn target(&self) -> Slot {
        self.reported.iter().map(|(_, slot)| *slot).max().unwrap_or_default()
    }

    /// Remembers where this replica stands; returns whether it moved since it was last noticed.
    pub(crate) fn notice(&mut self, committed: Slot) -> bool {
        let moved = committed > self.noticed_at;
        self.noticed_at = committed;
        moved
    }

    /// Chooses whom to ask for what follows `committed`: whoever answered last, and when that one
    /// has not answered this time, the others in turn; those whose log holds it before those that have
    /// trimmed it.
    pub(crate) fn choose(
        &mut self,
        committed: Slot,
        usable: impl Fn(ReplicaId) -> bool,
    ) -> Option<Choice> {
        let mut ahead: Vec<(ReplicaId, Slot)> = self.reported.iter().copied().collect();
        ahead.retain(|(_, slot)| *slot > committed);
        if ahead.iter().any(|(peer, _)| usable(*peer)) {
            ahead.retain(|(peer, _)| usable(*peer));
        }
        if ahead.iter().all(|(peer, _)| self.unanswered.contains(peer)) {
            self.unanswered.clear();
            if ahead.len() > 1 {
                ahead.retain(|(peer, _)| Some(*peer) != self.asked);
            }
        }
        ahead.retain(|(peer, _)| !self.unanswered.contains(peer));
        let gone = |peer: ReplicaId| self.is_gone_at(peer, committed);
        if ahead.iter().any(|(peer, _)| !gone(*peer)) {
            ahead.retain(|(peer, _)| !gone(*peer));
        }
        let proven = ahead.iter().find(|(peer, _)| Some(*peer) == self.answered);
        let (peer, slot) = *proven.or_else(|| ahead.first())?;
        let choice = if gone(peer) { Choice::Snapshot(peer) } else { Choice::Values(peer, slot) };
        self.wanted = gone(peer);
        self.asked = Some(peer);
        self.unanswered.insert(peer);
        Some(choice)
    }

    /// Whether this peer was asked for values, and has not answered.
    pub(crate) fn awaits_values(&self, peer: ReplicaId) -> bool {
        self.asked == Some(peer) && !self.wanted
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// A peer answered with something that was missing.
    pub(crate) fn answered(&mut self, peer: ReplicaId) {
        self.answered = Some(peer);
        self.settle();
    }

    /// Nothing is missing any more, or it is not to be asked for yet.
    pub(crate) fn settle(&mut self) {
        self.asked = None;
        self.unanswered.clear();
    }
}

/// Reads of the log that are under way.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Loads {
    last: u64,
    apply: Option<(LoadTicket, Slot)>,
    learn: Option<(LoadTicket, Slot)>,
    serving: BTreeMap<LoadTicket, (ReplicaId, Slot)>,
}

/// What a finished read of the log is for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    /// For this replica's state machine, from this slot on.
    Apply(Slot),
    /// For this replica's learner, from this slot on.
    Learn(Slot),
    /// For this peer, from this slot on.
    Serve(ReplicaId, Slot),
}

impl Loads {
    pub(crate) fn new() -> Self {
        Self { last: 0, apply: None, learn: None, serving: BTreeMap::new() }
    }

    fn ticket(&mut self) -> LoadTicket {
        self.last += 1;
        LoadTicket(self.last)
    }

    /// Begins to read for the state machine, unless that is under way.
    pub(crate) fn for_apply(&mut self, from: Slot) -> Option<LoadTicket> {
        if self.apply.is_some() {
            return None;
        }
        let ticket = self.ticket();
        self.apply = Some((ticket, from));
        Some(ticket)
    }

    /// Begins to read for the learner, unless that is under way.
    pub(crate) fn for_learner(&mut self, from: Slot) -> Option<LoadTicket> {
        if self.learn.is_some() {
            return None;
        }
        let ticket = self.ticket();
        self.learn = Some((ticket, from));
        Some(ticket)
    }

    /// A reading of the host's own, of which nothing is remembered here.
    pub(crate) fn for_host(&mut self) -> LoadTicket {
        self.ticket()
    }

    /// Begins to read for a peer, unless that is under way.
    pub(crate) fn for_peer(&mut self, peer: ReplicaId, from: Slot) -> Option<LoadTicket> {
        if self.serving.values().any(|(served, _)| *served == peer) {
            return None;
        }
        let ticket = self.ticket();
        self.serving.insert(ticket, (peer, from));
        Some(ticket)
    }

    /// Whatever is read for the state machine is no longer needed.
    pub(crate) fn forget_apply(&mut self) {
        self.apply = None;
    }

    /// What the read was for; nothing if nobody asked for it.
    pub(crate) fn finish(&mut self, ticket: LoadTicket) -> Option<Purpose> {
        if let Some((waiting, from)) = self.apply
            && waiting == ticket
        {
            self.apply = None;
            return Some(Purpose::Apply(from));
        }
        if let Some((_, from)) = self.learn.take_if(|(waiting, _)| *waiting == ticket) {
            return Some(Purpose::Learn(from));
        }
        self.serving.remove(&ticket).map(|(peer, from)| Purpose::Serve(peer, from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: ReplicaId = ReplicaId::new(1);
    const SECOND: ReplicaId = ReplicaId::new(2);

    /// A new leader, its way to the first peer cut, asked that peer before each page that the second
    /// one served: a page each fetch timeout, and no service for seconds (a random run, seed
    /// 1018160).
    #[test]
    fn whoever_answered_is_asked_again_until_it_does_not() {
        let mut catchup = Catchup::new();
        let end = Slot::new(9);
        catchup.report(FIRST, end);
        catchup.report(SECOND, end);
        let ask = |catchup: &mut Catchup| catchup.choose(Slot::ZERO, |_| true);
        assert_eq!(ask(&mut catchup), Some(Choice::Values(FIRST, end)));
        let second = Some(Choice::Values(SECOND, end));
        assert_eq!(ask(&mut catchup), second, "the first did not answer");
        catchup.answered(SECOND);
        assert_eq!(ask(&mut catchup), second, "the second did");
        assert_eq!(ask(&mut catchup), Some(Choice::Values(FIRST, end)), "and then no more");
    }

    /// What a peer had said of its log was believed for ever, also when it had lost its power before that was
    /// durable.
    #[test]
    fn what_an_earlier_life_trimmed_is_asked_for_again() {
        let mut catchup = Catchup::new();
        let end = Slot::new(9);
        catchup.report(FIRST, end);
        catchup.note_trimmed(FIRST, Slot::new(7));
        let ask = |catchup: &mut Catchup| catchup.choose(Slot::new(4), |_| true);
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(FIRST)));
        catchup.on_restart(SECOND);
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(FIRST)));
        catchup.on_restart(FIRST);
        assert_eq!(ask(&mut catchup), Some(Choice::Values(FIRST, end)));
    }

    #[test]
    fn snapshots_are_asked_of_one_peer_after_the_other_when_no_log_reaches_back() {
        let mut catchup = Catchup::new();
        let end = Slot::new(9);
        let third = ReplicaId::new(3);
        for peer in [FIRST, SECOND, third] {
            catchup.report(peer, end);
        }
        let ask = |catchup: &mut Catchup| catchup.choose(Slot::new(4), |_| true);
        catchup.note_trimmed(FIRST, Slot::new(5));
        catchup.note_trimmed(SECOND, Slot::new(4));
        assert_eq!(ask(&mut catchup), Some(Choice::Values(SECOND, end)), "its log holds slot 5");
        assert!(catchup.awaits_values(SECOND));
        catchup.note_trimmed(SECOND, Slot::new(7));
        assert_eq!(ask(&mut catchup), Some(Choice::Values(third, end)));
        // It does not answer: those that did have a snapshot.
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(FIRST)));
        assert!(!catchup.awaits_values(FIRST));
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(SECOND)));
        assert_eq!(ask(&mut catchup), Some(Choice::Values(third, end)));
        catchup.note_trimmed(third, Slot::new(9));
        for peer in [FIRST, SECOND, third, FIRST] {
            assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(peer)));
        }
    }

    /// Two that were silent for good, and whose logs reached back, were asked in turn for ever, and the one whose log
    /// did not, never.
    #[test]
    fn nobody_is_asked_again_before_everybody_was_asked() {
        let mut catchup = Catchup::new();
        let end = Slot::new(9);
        let third = ReplicaId::new(3);
        for peer in [FIRST, SECOND, third] {
            catchup.report(peer, end);
        }
        catchup.note_trimmed(third, end);
        let ask = |catchup: &mut Catchup| catchup.choose(Slot::new(4), |_| true);
        let round =
            [Choice::Values(FIRST, end), Choice::Values(SECOND, end), Choice::Snapshot(third)];
        for choice in round.iter().chain(&round) {
            assert_eq!(ask(&mut catchup), Some(*choice));
        }
    }

    #[test]
    fn a_prefix_that_grew_since_it_was_noticed_is_told_from_one_that_stands_still() {
        let mut catchup = Catchup::new();
        let mut moved = |at| catchup.notice(Slot::new(at));
        assert_eq!([moved(0), moved(3), moved(3), moved(4)], [false, true, false, true]);
    }

    /// Whoever left is not waited for, nor asked again.
    #[test]
    fn who_is_no_peer_any_more_is_forgotten() {
        let mut catchup = Catchup::new();
        let (near, far) = (Slot::new(5), Slot::new(9));
        catchup.report(FIRST, far);
        catchup.report(SECOND, near);
        assert_eq!(catchup.choose(Slot::ZERO, |_| true), Some(Choice::Values(FIRST, far)));
        catchup.set_peers(&[FIRST, SECOND]);
        assert!(catchup.is_asked() && catchup.target() == far);
        catchup.set_peers(&[SECOND]);
        assert!(!catchup.is_asked() && catchup.target() == near);
        assert_eq!(catchup.choose(Slot::ZERO, |_| true), Some(Choice::Values(SECOND, near)));
    }

    /// One read is under way for the state machine, one for each peer, and any number for the host; what each
    /// gives goes to whom it is for.
    #[test]
    fn every_read_of_the_log_is_told_from_the_others() {
        let mut loads = Loads::new();
        let [two, three, four] = [2, 3, 4].map(Slot::new);
        let tickets =
            [loads.for_apply(two), loads.for_peer(FIRST, three), loads.for_peer(SECOND, four)];
        let others =
            [loads.for_apply(two), loads.for_peer(FIRST, four), loads.for_peer(SECOND, four)];
        assert_eq!(others, [None; 3]);
        let host = loads.for_host();
        let finished = [tickets[2], Some(host), tickets[0], tickets[1], tickets[0]]
            .map(|ticket| ticket.and_then(|ticket| loads.finish(ticket)));
        let served = |peer, from| Some(Purpose::Serve(peer, from));
        let apply = Some(Purpose::Apply(two));
        assert_eq!(finished, [served(SECOND, four), None, apply, served(FIRST, three), None]);
        assert!(loads.for_peer(FIRST, four).is_some() && loads.for_apply(three).is_some());
    }
}
