//! Tracks which peers are ahead of this replica and chooses one to fetch from.
//!
//! Also tracks pending reads of the local log. The pacemaker decides when to retry. See protocol.md
//! §9 (L4) and §14 (N6).
//!
//! # Invariants
//!
//! - At most one `Fetch` or snapshot request is outstanding.
//! - At most one log read is pending for each peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ReplicaId, Slot};
use crate::output::LoadTicket;
use crate::peer_map::PeerMap;

/// The known state of the peers' logs.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Catchup {
    reported: PeerMap<Slot>,
    /// The last trimmed slot that each peer reported.
    trimmed: PeerMap<Slot>,
    asked: Option<ReplicaId>,
    /// Peers asked since the last answer. Every peer is asked once before any is asked again,
    /// unless it reports a new trim.
    unanswered: BTreeSet<ReplicaId>,
    /// Whether the outstanding request is for a snapshot instead of values.
    wanted: bool,
    /// The peer that answered last.
    answered: Option<ReplicaId>,
    /// The committed prefix at the last check, used to distinguish progress from a stall.
    noticed_at: Slot,
}

/// The peer to ask for missing slots, and the kind of request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Choice {
    /// Ask for values up to this slot.
    Values(ReplicaId, Slot),
    /// Ask for a snapshot, because the peer has trimmed the next missing slot.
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

    /// Returns a copy that the model checker uses to compare states. It drops reports at or below
    /// `committed`, and resets
    /// `noticed_at` if the prefix has grown past it.
    #[must_use]
    pub(crate) fn normalized(&self, committed: Slot) -> Self {
        let mut catchup = self.clone();
        catchup.reported.retain(|_, reported| *reported > committed);
        if catchup.noticed_at < committed {
            catchup.noticed_at = Slot::ZERO;
        }
        catchup
    }

    /// Records a peer's committed prefix, unless a longer one is known.
    pub(crate) fn report(&mut self, peer: ReplicaId, committed: Slot) {
        let known = self.reported.or_default(peer);
        *known = (*known).max(committed);
    }

    /// Overwrites a peer's committed prefix, which can shrink after a restart.
    pub(crate) fn replace(&mut self, peer: ReplicaId, committed: Slot) {
        self.reported.insert(peer, committed);
    }

    /// Returns the committed prefix that a peer reported.
    pub(crate) fn reported(&self, peer: ReplicaId) -> Slot {
        self.reported.get(peer).copied().unwrap_or_default()
    }

    /// Forgets every replica that is not in `peers`.
    pub(crate) fn set_peers(&mut self, peers: &[ReplicaId]) {
        self.reported.retain(|peer, _| peers.contains(&peer));
        self.trimmed.retain(|peer, _| peers.contains(&peer));
        self.asked.take_if(|asked| !peers.contains(asked));
        self.unanswered.retain(|peer| peers.contains(peer));
    }

    /// Records the last slot that a peer has trimmed.
    pub(crate) fn note_trimmed(&mut self, peer: ReplicaId, trimmed: Slot) {
        // An untrimmed log needs no entry.
        if trimmed > Slot::ZERO {
            let known = self.trimmed.or_default(peer);
            if trimmed > *known {
                // The peer may now have a snapshot to offer, so it can be asked again.
                self.unanswered.remove(&peer);
                *known = trimmed;
            }
        }
    }

    /// Returns whether the peer has trimmed the slot after `committed`.
    pub(crate) fn is_gone_at(&self, peer: ReplicaId, committed: Slot) -> bool {
        self.trimmed.get(peer).is_some_and(|at| *at > committed)
    }

    /// Forgets what a restarted peer had trimmed. The trim may not have been durable, and fetching
    /// from the log is cheaper than a snapshot.
    pub(crate) fn on_restart(&mut self, peer: ReplicaId) {
        self.trimmed.remove(peer);
    }

    /// Returns the longest committed prefix that any peer reported.
    pub(crate) fn target(&self) -> Slot {
        self.reported.iter().map(|(_, slot)| *slot).max().unwrap_or_default()
    }

    /// Records the committed prefix and returns whether it grew since the last call.
    pub(crate) fn notice(&mut self, committed: Slot) -> bool {
        let moved = committed > self.noticed_at;
        self.noticed_at = committed;
        moved
    }

    /// Chooses a peer to ask for the slots after `committed`.
    ///
    /// Prefers the peer that answered last, then tries the others in turn. Peers that still have
    /// the slots come before peers that have trimmed them.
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

    /// Returns whether a request for values to this peer is outstanding.
    pub(crate) fn awaits_values(&self, peer: ReplicaId) -> bool {
        self.asked == Some(peer) && !self.wanted
    }

    /// Returns the replica to which a request is outstanding.
    pub(crate) fn asked(&self) -> Option<ReplicaId> {
        self.asked
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Records that a peer supplied missing values.
    pub(crate) fn answered(&mut self, peer: ReplicaId) {
        self.answered = Some(peer);
        self.settle();
    }

    /// Clears the outstanding request, because nothing is missing or fetching is postponed.
    pub(crate) fn settle(&mut self) {
        self.asked = None;
        self.unanswered.clear();
    }
}

/// Pending reads of the local log.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Loads {
    last: u64,
    apply: Option<(LoadTicket, Slot)>,
    learn: Option<(LoadTicket, Slot)>,
    serving: BTreeMap<LoadTicket, (ReplicaId, Slot)>,
}

/// The consumer of a log read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    /// The state machine, from this slot on.
    Apply(Slot),
    /// The learner, from this slot on.
    Learn(Slot),
    /// This peer, from this slot on.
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

    /// Starts a read for the state machine, unless one is pending.
    pub(crate) fn for_apply(&mut self, from: Slot) -> Option<LoadTicket> {
        if self.apply.is_some() {
            return None;
        }
        let ticket = self.ticket();
        self.apply = Some((ticket, from));
        Some(ticket)
    }

    /// Starts a read for the learner, unless one is pending.
    pub(crate) fn for_learner(&mut self, from: Slot) -> Option<LoadTicket> {
        if self.learn.is_some() {
            return None;
        }
        let ticket = self.ticket();
        self.learn = Some((ticket, from));
        Some(ticket)
    }

    /// Issues an untracked ticket for a read by the host.
    pub(crate) fn for_host(&mut self) -> LoadTicket {
        self.ticket()
    }

    /// Starts a read for a peer, unless one is pending.
    pub(crate) fn for_peer(&mut self, peer: ReplicaId, from: Slot) -> Option<LoadTicket> {
        if self.serving.values().any(|(served, _)| *served == peer) {
            return None;
        }
        let ticket = self.ticket();
        self.serving.insert(ticket, (peer, from));
        Some(ticket)
    }

    /// Cancels the pending read for the state machine.
    pub(crate) fn forget_apply(&mut self) {
        self.apply = None;
    }

    /// Completes a read and returns its consumer, or `None` for an untracked ticket.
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

    /// Regression: after each page from a responsive peer, a new leader tried an unreachable peer
    /// again. It fetched one page per timeout and was unavailable for seconds.
    #[test]
    fn last_responder_is_asked_until_it_stops_answering() {
        let mut catchup = Catchup::new();
        let end = Slot::new(9);
        catchup.report(FIRST, end);
        catchup.report(SECOND, end);

        let ask = |catchup: &mut Catchup| catchup.choose(Slot::ZERO, |_| true);
        assert_eq!(ask(&mut catchup), Some(Choice::Values(FIRST, end)));
        let second = Some(Choice::Values(SECOND, end));
        assert_eq!(ask(&mut catchup), second, "the first peer did not answer");

        catchup.answered(SECOND);
        assert_eq!(ask(&mut catchup), second, "the second peer answered");
        assert_eq!(
            ask(&mut catchup),
            Some(Choice::Values(FIRST, end)),
            "the second peer stopped answering"
        );
    }

    /// Regression: a peer's reported trim was trusted forever, even if the peer lost power before
    /// the trim was durable.
    #[test]
    fn peer_restart_forgets_its_reported_trim() {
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
    fn rotates_snapshot_requests_when_all_peers_have_trimmed() {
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
        // The third peer does not answer, so the others are asked for snapshots.
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(FIRST)));
        assert!(!catchup.awaits_values(FIRST));
        assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(SECOND)));
        assert_eq!(ask(&mut catchup), Some(Choice::Values(third, end)));
        catchup.note_trimmed(third, Slot::new(9));

        for peer in [FIRST, SECOND, third, FIRST] {
            assert_eq!(ask(&mut catchup), Some(Choice::Snapshot(peer)));
        }
    }

    /// Regression: two dead peers with full logs were asked in turn forever, and the live peer with
    /// a trimmed log was never asked.
    #[test]
    fn asks_every_peer_before_asking_one_again() {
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
    fn notice_reports_whether_the_prefix_grew() {
        let mut catchup = Catchup::new();
        let mut moved = |at| catchup.notice(Slot::new(at));
        assert_eq!([moved(0), moved(3), moved(3), moved(4)], [false, true, false, true]);
    }

    /// A removed peer is neither awaited nor asked again.
    #[test]
    fn removed_peer_is_not_awaited_or_asked() {
        let mut catchup = Catchup::new();
        let near = Slot::new(5);
        let far = Slot::new(9);
        catchup.report(FIRST, far);
        catchup.report(SECOND, near);
        assert_eq!(catchup.choose(Slot::ZERO, |_| true), Some(Choice::Values(FIRST, far)));
        catchup.set_peers(&[FIRST, SECOND]);
        assert!(catchup.is_asked() && catchup.target() == far);

        catchup.set_peers(&[SECOND]);
        assert!(!catchup.is_asked() && catchup.target() == near);
        assert_eq!(catchup.choose(Slot::ZERO, |_| true), Some(Choice::Values(SECOND, near)));
    }

    /// One read may be pending for the state machine, one per peer, and any number for the host.
    #[test]
    fn finished_load_goes_to_its_requester() {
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
