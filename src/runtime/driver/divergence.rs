//! Detects diverged state machines by comparing their digests. See "Equal states" in protocol.md;
//! etcd has a similar check.
//!
//! # Invariants
//!
//! - A node stops only itself.
//! - Memory is bounded, whatever peers send.
//! - A request gets at most one reply, and a reply gets none.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::port::Lane;

use crate::base::problem::Problem;
use crate::runtime::driver::Driver;
use crate::runtime::driver::upgrade::DIGESTS;
use crate::runtime::history::HistoryConflict;
use crate::runtime::mailbox::SlotDigest;
use crate::runtime::status::{ComparisonStatus, Difference};
use crate::runtime::wire::frame::HostFrame;
use crate::types::error::StopReason;
use crate::types::machine::StateDigest;

/// Number of own digests kept. At the default of one per 1,024 slots they cover a whole default
/// log, so a replica that replays it can compare them all.
const OWN_MAX: usize = 1024;
/// Number of digests kept per peer, for slots that this node has not reached or has just reached.
const RECEIVED_MAX: usize = 64;
const DISPUTED: &str = "state_disputed";

/// The result of comparing one slot.
#[derive(Clone, Debug, Eq, PartialEq)]
enum Verdict {
    /// Too few members have reported.
    Open,
    /// More than half of all members hold this node's state.
    Equal,
    /// More than half of all members hold the same other state.
    Diverged(StateDigest, Vec<ReplicaId>),
}

/// This node's digests and its peers'.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// In slot order.
    own: VecDeque<SlotDigest>,
    /// In arrival order.
    received: BTreeMap<ReplicaId, VecDeque<SlotDigest>>,
    confirmed: Option<Slot>,
    differing: Option<Difference>,
    /// The latest slot at which this node yielded to a peer, until a majority confirms its state.
    disputed: Option<Slot>,
}

impl Comparison {
    fn record_own(&mut self, slot_digest: SlotDigest) {
        debug_assert!(
            self.own.back().is_none_or(|last| last.slot < slot_digest.slot),
            "slots must increase"
        );

        if self.own.len() == OWN_MAX {
            self.own.pop_front();
        }
        self.own.push_back(slot_digest);
    }

    fn record_received(&mut self, from: ReplicaId, slot_digest: SlotDigest) {
        let received = self.received.entry(from).or_default();
        received.retain(|known| known.slot != slot_digest.slot);
        if received.len() == RECEIVED_MAX {
            received.pop_front();
        }
        received.push_back(slot_digest);
    }

    fn own(&self, slot: Slot) -> Option<StateDigest> {
        let index = self.own.binary_search_by_key(&slot, |slot_digest| slot_digest.slot).ok()?;
        self.own.get(index).map(|slot_digest| slot_digest.digest)
    }

    fn received(&self, from: ReplicaId, slot: Slot) -> Option<StateDigest> {
        let received = self.received.get(&from)?;
        received
            .iter()
            .find(|slot_digest| slot_digest.slot == slot)
            .map(|slot_digest| slot_digest.digest)
    }

    /// Compares this node's digest at `slot` with those of the other members, and records any
    /// difference.
    fn judge(&mut self, slot: Slot, peers: &[ReplicaId]) -> Verdict {
        let Some(own) = self.own(slot) else { return Verdict::Open };
        let mut holders: BTreeMap<StateDigest, Vec<ReplicaId>> = BTreeMap::new();
        for &peer in peers {
            if let Some(theirs) = self.received(peer, slot) {
                holders.entry(theirs).or_default().push(peer);
                if theirs != own {
                    self.differing = Some(Difference { slot, own, peer, theirs });
                }
            }
        }

        let members = peers.len() + 1;
        let agreeing = 1 + holders.remove(&own).map_or(0, |holders| holders.len());
        if agreeing * 2 > members {
            self.confirmed = self.confirmed.max(Some(slot));
            return Verdict::Equal;
        }

        let other = holders.into_iter().find(|(_, holders)| holders.len() * 2 > members);
        other.map_or(Verdict::Open, |(digest, holders)| Verdict::Diverged(digest, holders))
    }

    /// Returns the peer that stays ready instead of this node while no digest at `slot` has a
    /// majority: the one with the lowest id, if its digest differs.
    fn preferred_peer(&self, id: ReplicaId, slot: Slot, peers: &[ReplicaId]) -> Option<ReplicaId> {
        let own = self.own(slot)?;
        let received = peers.iter().filter_map(|peer| Some((*peer, self.received(*peer, slot)?)));
        received.min().filter(|(peer, theirs)| *peer < id && *theirs != own).map(|(peer, _)| peer)
    }

    pub(super) fn status(&self, history: Option<HistoryConflict>) -> ComparisonStatus {
        ComparisonStatus {
            newest: self.own.back().map(|slot_digest| (slot_digest.slot, slot_digest.digest)),
            confirmed: self.confirmed,
            differing: self.differing,
            history,
        }
    }
}

impl Driver {
    /// Sends a new digest to all peers, and asks for theirs where missing. A lagging peer sends its
    /// own when it reaches the slot.
    pub(super) fn on_own_digest(&mut self, slot_digest: SlotDigest) {
        self.comparison.record_own(slot_digest);
        for index in 0..self.replica.peers().len() {
            let peer = self.replica.peers()[index];
            if self.releases.knows(peer, DIGESTS) {
                let asks = self.comparison.received(peer, slot_digest.slot).is_none();
                self.send_digest(peer, slot_digest, asks);
            }
        }
        self.compare(slot_digest.slot, None);
    }

    /// Handles a peer's digest.
    pub(super) fn on_peer_digest(&mut self, from: ReplicaId, slot_digest: SlotDigest, asks: bool) {
        if !self.replica.peers().contains(&from) {
            return;
        }

        self.comparison.record_received(from, slot_digest);
        let Some(digest) = self.comparison.own(slot_digest.slot) else { return };
        self.shared.meters.digests_compared.add(1);

        if asks {
            self.send_digest(from, SlotDigest { slot: slot_digest.slot, digest }, false);
        }
        self.compare(slot_digest.slot, Some(from));
    }

    fn send_digest(&mut self, to: ReplicaId, slot_digest: SlotDigest, asks: bool) {
        let SlotDigest { slot, digest } = slot_digest;
        let frame = HostFrame::Mark { origin: self.incarnation, slot, digest, asks };
        // A lost digest skips one comparison.
        let _ = self.send_frame(to, Lane::Control, &frame);
    }

    /// Records that a majority had this node's state at `slot`.
    pub(super) fn confirm_state(&mut self, slot: Slot) {
        self.comparison.confirmed = self.comparison.confirmed.max(Some(slot));
        if self.comparison.disputed.take_if(|disputed| *disputed <= slot).is_some() {
            self.shared.problems.clear(DISPUTED);
        }
    }

    /// Makes this node unready if it yields to a peer with another state, and no audit decides.
    fn dispute_state(&mut self, slot: Slot) {
        let Some(peer) = self.comparison.preferred_peer(self.id, slot, self.replica.peers()) else {
            return;
        };
        if self.is_audited_with(&[peer]) || self.comparison.confirmed >= Some(slot) {
            return;
        }

        self.comparison.disputed = self.comparison.disputed.max(Some(slot));
        let cause = format!(
            "the state differs from that of {peer} after {slot}, and neither has a majority"
        );
        let remedy = "start all members; if no majority forms, keep one state and replace the \
                      members that differ from it";
        self.shared.problems.report(Problem::unready(DISPUTED, cause, remedy));
    }

    /// Compares the digests of a slot, and logs or stops on a difference.
    fn compare(&mut self, slot: Slot, reporter: Option<ReplicaId>) {
        let previous = self.comparison.differing;
        let verdict = self.comparison.judge(slot, self.replica.peers());
        if self.comparison.differing != previous
            && let Some(Difference { slot, own, peer, theirs }) = self.comparison.differing
        {
            self.shared.meters.digests_differing.add(1);
            self.timer.published = None;
            tracing::error!(
                replica = self.id.number(), slot = slot.number(), %own, %peer, %theirs,
                "the state of {peer} differs after {slot}: one of the two replicas has diverged"
            );
        }

        match verdict {
            Verdict::Open => self.dispute_state(slot),
            Verdict::Equal => {
                self.confirm_state(slot);
                let differs = |peer: &ReplicaId| {
                    let theirs = self.comparison.received(*peer, slot);
                    theirs.is_some() && theirs != self.comparison.own(slot)
                };
                if let Some(peer) = reporter.filter(differs) {
                    tracing::error!(
                        replica = self.id.number(), slot = slot.number(), %peer,
                        "{peer} has diverged: a majority has this replica's state"
                    );
                }
            }
            // Their audit rebuilds tables, and weighs more than the numbers. Rule H19.
            Verdict::Diverged(_, holders)
                if self.audits_tables() && self.is_audited_with(&holders) =>
            {
                if !self.shared.is_diverged() {
                    self.request_check();
                }
            }
            Verdict::Diverged(others, holders) => {
                let own = self.comparison.own(slot).expect("a compared slot has a local digest");
                self.stop.get_or_insert(StopReason::Diverged { slot, own, others, holders });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    fn slot_digest(slot: u64, digest: u128) -> SlotDigest {
        SlotDigest { slot: Slot::new(slot), digest: StateDigest(digest) }
    }

    fn ids(peers: core::ops::RangeInclusive<u16>) -> Vec<ReplicaId> {
        peers.map(ReplicaId::new).collect()
    }

    /// Returns the verdict of a member with digest 1, given the digests of peers 2, 3, ...
    fn verdict(members: u16, received: &[u128]) -> Verdict {
        let mut comparison = Comparison::default();
        comparison.record_own(slot_digest(8, 1));
        for (peer, digest) in ids(2..=members).into_iter().zip(received) {
            comparison.record_received(peer, slot_digest(8, *digest));
        }
        comparison.judge(Slot::new(8), &ids(2..=members))
    }

    /// **H2** A replica stops permanently, and answers nothing more, when more than half of all
    /// members share one digest for a slot and its own digest differs from it.
    #[test]
    fn h2_node_stops_when_majority_has_other_digest() {
        let diverged = |holders| Verdict::Diverged(StateDigest(2), ids(holders));
        assert_eq!(verdict(3, &[2, 2]), diverged(2..=3));
        assert_eq!(verdict(4, &[2, 2, 2]), diverged(2..=4));
        assert_eq!(verdict(5, &[2, 2, 2]), diverged(2..=4));
        assert_eq!(verdict(5, &[2, 2, 2, 1]), diverged(2..=4));
        // All reporting peers differ, but they are not a majority.
        assert_eq!(verdict(3, &[2]), Verdict::Open);
        assert_eq!(verdict(4, &[2, 2]), Verdict::Open);
        assert_eq!(verdict(5, &[2, 2]), Verdict::Open);

        // A majority differs from this node, but not with one digest.
        assert_eq!(verdict(3, &[2, 3]), Verdict::Open);
        assert_eq!(verdict(5, &[2, 2, 3, 3]), Verdict::Open);
        assert_eq!(verdict(5, &[2, 2, 1, 1]), Verdict::Equal);
        assert_eq!(verdict(3, &[1]), Verdict::Equal);
        assert_eq!(verdict(3, &[1, 2]), Verdict::Equal);
        assert_eq!(verdict(1, &[]), Verdict::Equal);
    }

    /// **H3** If no digest for a slot is shared by more than half of all members, no replica stops,
    /// and every replica that knows of two digests reports them.
    #[test]
    fn h3_nodes_report_and_continue_without_majority() {
        let mut comparison = Comparison::default();
        comparison.record_own(slot_digest(8, 1));
        assert_eq!(comparison.status(None).differing, None);
        comparison.record_received(ReplicaId::new(2), slot_digest(8, 2));
        assert_eq!(comparison.judge(Slot::new(8), &ids(2..=2)), Verdict::Open);

        let differing = comparison.status(None).differing.unwrap();
        assert_eq!((differing.own, differing.theirs), (StateDigest(1), StateDigest(2)));
        assert_eq!((differing.peer, differing.slot), (ReplicaId::new(2), Slot::new(8)));
        assert_eq!(comparison.status(None).confirmed, None);
    }

    #[test]
    fn only_digests_of_one_slot_are_compared() {
        let mut comparison = Comparison::default();
        comparison.record_own(slot_digest(8, 1));
        comparison.record_received(ReplicaId::new(2), slot_digest(16, 2));
        comparison.record_received(ReplicaId::new(3), slot_digest(16, 2));

        for slot in [8, 16] {
            assert_eq!(comparison.judge(Slot::new(slot), &ids(2..=3)), Verdict::Open);
        }

        assert_eq!(comparison.status(None).differing, None);
        comparison.record_own(slot_digest(16, 2));
        assert_eq!(comparison.judge(Slot::new(16), &ids(2..=3)), Verdict::Equal);
        assert_eq!(comparison.status(None).confirmed, Some(Slot::new(16)));
        assert_eq!(comparison.status(None).newest, Some((Slot::new(16), StateDigest(2))));
    }

    #[test]
    fn digest_history_is_bounded() {
        let mut comparison = Comparison::default();
        for slot in 1..=5000 {
            comparison.record_own(slot_digest(slot, 1));
            comparison.record_received(ReplicaId::new(2), slot_digest(slot * 3, 1));
            comparison.record_received(ReplicaId::new(2), slot_digest(slot * 3, 2));
        }

        assert_eq!(comparison.own.len(), OWN_MAX);
        assert_eq!(comparison.own(Slot::new(5000)), Some(StateDigest(1)));
        assert_eq!(comparison.own(Slot::new(5000 - OWN_MAX as u64)), None);
        assert_eq!(comparison.received[&ReplicaId::new(2)].len(), RECEIVED_MAX);
        assert_eq!(comparison.received(ReplicaId::new(2), Slot::new(15_000)), Some(StateDigest(2)));
    }
}
