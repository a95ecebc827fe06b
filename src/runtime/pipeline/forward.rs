//! Tracks commands forwarded to the leader, and filters duplicates on the leader.
//!
//! # Invariants
//!
//! - A batch is retried only if the leader refused it or its frame was never sent.
//! - A frame passes the replay window at most once per pair of incarnations.
//! - A frame below the window gets no reply, since it may have been proposed.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Time};

/// The size of the replay window: how far frames may be reordered and still pass.
pub(crate) const REPLAY_WINDOW: u64 = 1024;
const WORDS: usize = REPLAY_WINDOW as usize / 64;

/// The frames that this node forwarded and the leader has not answered.
#[derive(Debug)]
pub(crate) struct Forwarder<P> {
    sequence: u64,
    unanswered: BTreeMap<u64, Unanswered<P>>,
    unanswered_max: usize,
}

#[derive(Debug)]
struct Unanswered<P> {
    /// The ballot of the leader that it was sent to.
    ballot: Ballot,
    deadline: Time,
    proposal: P,
}

impl<P> Forwarder<P> {
    /// Allows this many unanswered frames per leader, but at most half a replay window, so that
    /// none falls below it.
    pub(crate) fn new(unanswered_max: usize) -> Self {
        Self {
            sequence: 0,
            unanswered: BTreeMap::new(),
            unanswered_max: unanswered_max.min(REPLAY_WINDOW as usize / 2),
        }
    }

    /// Returns whether another frame may be sent to this leader. Frames to former leaders do not
    /// count.
    pub(crate) fn has_room(&self, ballot: Ballot) -> bool {
        let unanswered = self.unanswered.values().filter(|sent| sent.ballot == ballot);
        self.unanswered.len() < self.unanswered_max || unanswered.count() < self.unanswered_max
    }

    /// Returns the used fraction of the limit, in eighths.
    pub(crate) fn eighths(&self) -> usize {
        self.unanswered.len() * 8 / self.unanswered_max
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Returns a new frame number. Numbers are never reused, even if the frame was not sent.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Records a sent frame, until it is answered or `deadline` passes.
    pub(crate) fn sent(&mut self, sequence: u64, ballot: Ballot, deadline: Time, proposal: P) {
        self.unanswered.insert(sequence, Unanswered { ballot, deadline, proposal });
    }

    /// Returns the batch of an answered frame, if it is still tracked.
    pub(crate) fn answered(&mut self, from: ReplicaId, sequence: u64) -> Option<P> {
        if self.unanswered.get(&sequence)?.ballot.leader() != from {
            return None;
        }
        self.unanswered.remove(&sequence).map(|sent| sent.proposal)
    }

    /// Returns the batches sent over a lost link. They may have been proposed, so they are not
    /// resent.
    pub(crate) fn on_down(&mut self, peer: ReplicaId) -> Vec<P> {
        let (lost, kept) = core::mem::take(&mut self.unanswered)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(_, sent)| sent.ballot.leader() == peer);
        self.unanswered = kept;
        lost.into_values().map(|sent| sent.proposal).collect()
    }

    /// Forgets the frames sent to leaders below this ballot. They are never resent, even if a
    /// refusal still arrives.
    pub(crate) fn depose(&mut self, ballot: Ballot) {
        self.unanswered.retain(|_, sent| sent.ballot >= ballot);
    }

    /// Forgets frames whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) {
        self.unanswered.retain(|_, sent| sent.deadline > now);
    }
}

/// The recently seen frame numbers of each peer's newest incarnation.
#[derive(Debug, Default)]
pub(crate) struct ReplayWindow {
    windows: BTreeMap<ReplicaId, Window>,
}

#[derive(Debug)]
struct Window {
    incarnation: Incarnation,
    highest: u64,
    /// A ring of one bit per frame number.
    seen: [u64; WORDS],
}

impl ReplayWindow {
    /// Returns whether the frame is new. Only a new frame may be proposed or refused.
    pub(crate) fn pass(
        &mut self,
        from: ReplicaId,
        incarnation: Incarnation,
        sequence: u64,
    ) -> bool {
        let fresh = Window { incarnation, highest: 0, seen: [0; WORDS] };
        let window = self.windows.entry(from).or_insert(fresh);
        if incarnation < window.incarnation || sequence == 0 {
            return false;
        }

        if incarnation > window.incarnation {
            *window = Window { incarnation, highest: 0, seen: [0; WORDS] };
        }
        window.pass(sequence)
    }
}

impl Window {
    fn pass(&mut self, sequence: u64) -> bool {
        if sequence > self.highest {
            let ahead = sequence - self.highest;
            if ahead >= REPLAY_WINDOW {
                self.seen = [0; WORDS];
            } else {
                for skipped in self.highest + 1..sequence {
                    self.set(skipped, false);
                }
            }

            self.highest = sequence;
            self.set(sequence, true);
            return true;
        }

        if self.highest - sequence >= REPLAY_WINDOW {
            return false;
        }

        let bit = sequence % REPLAY_WINDOW;
        let seen = self.seen[(bit / 64) as usize] & (1 << (bit % 64)) != 0;
        self.set(sequence, true);
        !seen
    }

    fn set(&mut self, sequence: u64, seen: bool) {
        let bit = sequence % REPLAY_WINDOW;
        let word = &mut self.seen[(bit / 64) as usize];
        if seen {
            *word |= 1 << (bit % 64);
        } else {
            *word &= !(1 << (bit % 64));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn incarnation(boot: u32) -> Incarnation {
        Incarnation::new(boot, 5)
    }

    fn ballot(round: u64) -> Ballot {
        Ballot::new(round, PEER)
    }

    #[test]
    fn accepts_frame_once_despite_duplication_and_reordering() {
        let mut gate = ReplayWindow::default();
        let mut passed = BTreeSet::new();
        let mut state = 7_u64;
        let mut top = 0;
        for _ in 0..200_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let draw = state >> 33;
            if draw.is_multiple_of(5) {
                top += 1 + draw % 3 * (draw % 700);
            }
            let sequence = (top + 1).saturating_sub(draw % 1500).max(1);
            if gate.pass(PEER, incarnation(1), sequence) {
                assert!(passed.insert(sequence), "{sequence} passed twice");
            }
        }
        assert!(passed.len() > 10_000);
    }

    #[test]
    fn accepts_every_first_copy_within_window() {
        let mut gate = ReplayWindow::default();
        assert!(gate.pass(PEER, incarnation(1), REPLAY_WINDOW));
        for sequence in (1..REPLAY_WINDOW).rev() {
            assert!(gate.pass(PEER, incarnation(1), sequence));
        }

        assert!(gate.pass(PEER, incarnation(1), 3 * REPLAY_WINDOW));
        assert!(!gate.pass(PEER, incarnation(1), 2 * REPLAY_WINDOW));
        assert!(gate.pass(PEER, incarnation(1), 2 * REPLAY_WINDOW + 1));
        assert!(!gate.pass(PEER, incarnation(1), 0));
    }

    #[test]
    fn new_incarnation_resets_window_and_rejects_old_one() {
        let mut gate = ReplayWindow::default();
        assert!(gate.pass(PEER, incarnation(1), 9));
        assert!(gate.pass(PEER, incarnation(2), 9));
        assert!(!gate.pass(PEER, incarnation(1), 10));
        assert!(gate.pass(ReplicaId::new(3), incarnation(1), 9));
    }

    #[test]
    fn batch_is_returned_once_by_its_leader_and_never_after_link_loss() {
        let mut forwarder = Forwarder::new(3);
        for name in 'a'..='c' {
            let sequence = forwarder.next_sequence();
            forwarder.sent(sequence, ballot(1), Time::from_nanos(sequence * 10), name);
        }

        assert!(!forwarder.has_room(ballot(1)));
        assert_eq!(forwarder.answered(ReplicaId::new(3), 1), None);
        assert_eq!(forwarder.answered(PEER, 1), Some('a'));
        assert_eq!(forwarder.answered(PEER, 1), None);

        forwarder.expire(Time::from_nanos(20));
        assert_eq!(forwarder.answered(PEER, 2), None);
        assert_eq!(forwarder.on_down(PEER), ['c']);
        assert_eq!(forwarder.answered(PEER, 3), None);
        assert!(forwarder.has_room(ballot(1)));
        assert_eq!(forwarder.unanswered(), 0);
    }

    #[test]
    fn deposed_leader_uses_no_capacity_and_returns_no_batches() {
        let mut forwarder = Forwarder::new(2);
        for (round, name) in [(1, 'a'), (1, 'b'), (2, 'c')] {
            assert!(forwarder.has_room(ballot(round)));
            let sequence = forwarder.next_sequence();
            forwarder.sent(sequence, ballot(round), Time::from_nanos(100), name);
        }

        assert!(!forwarder.has_room(ballot(1)));
        assert!(forwarder.has_room(ballot(2)));
        forwarder.depose(ballot(2));
        assert_eq!(forwarder.answered(PEER, 1), None);
        assert_eq!(forwarder.answered(PEER, 3), Some('c'));
        assert_eq!(forwarder.unanswered(), 0);
    }

    #[test]
    fn same_round_leaders_have_separate_capacity_and_only_lower_is_deposed() {
        let [low, high] = [2, 3].map(|leader| Ballot::new(1, ReplicaId::new(leader)));
        let mut forwarder = Forwarder::new(1);
        forwarder.sent(1, low, Time::ZERO, "low");
        assert!(!forwarder.has_room(low) && forwarder.has_room(high));

        forwarder.sent(2, high, Time::ZERO, "high");
        forwarder.depose(high);
        assert_eq!(forwarder.answered(low.leader(), 1), None);
        assert_eq!(forwarder.answered(high.leader(), 2), Some("high"));
    }
}
