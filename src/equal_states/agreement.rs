//! Finds the last slot at which most voters have had this replica's tables, without I/O. Rule H28.
//!
//! # Invariants
//!
//! - Memory is bounded, whatever peers send.
//! - A voter whose last compared digest differed counts only for an equal one.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot};

/// The most digests that are kept of each replica. Agreement on a later slot covers earlier ones.
const DIGESTS_MAX: usize = 1024;

/// The digest of tables, or `None` from a replica that has no state to set against another's.
pub(crate) type Opinion = Option<u128>;

#[derive(Debug, Default)]
pub(crate) struct Agreement {
    agreed: Slot,
    own: BTreeMap<Slot, u128>,
    peers: BTreeMap<ReplicaId, Peer>,
    /// The highest slot that a peer has named, and the last for which this replica has abstained.
    asked: Slot,
    abstained: Slot,
}

#[derive(Debug, Default)]
struct Peer {
    digests: BTreeMap<Slot, u128>,
    abstains_through: Slot,
    differs: bool,
}

fn insert(digests: &mut BTreeMap<Slot, u128>, slot: Slot, digest: u128) {
    digests.insert(slot, digest);
    if digests.len() > DIGESTS_MAX {
        digests.pop_first();
    }
}

impl Agreement {
    pub(crate) fn on_own(&mut self, slot: Slot, digest: u128) {
        insert(&mut self.own, slot, digest);
        for peer in self.peers.values_mut() {
            peer.differs = peer.digests.get(&slot).map_or(peer.differs, |theirs| *theirs != digest);
        }
    }

    pub(crate) fn on_peer(&mut self, from: ReplicaId, slot: Slot, opinion: Opinion) {
        let peer = self.peers.entry(from).or_default();
        let Some(digest) = opinion else {
            peer.abstains_through = peer.abstains_through.max(slot);
            return;
        };

        self.asked = self.asked.max(slot);
        peer.differs = self.own.get(&slot).map_or(peer.differs, |own| *own != digest);
        insert(&mut peer.digests, slot, digest);
    }

    /// Returns the slot for which a replica without a usable state has yet to abstain.
    pub(crate) fn take_abstention(&mut self, is_unusable: impl FnOnce() -> bool) -> Option<Slot> {
        (self.asked > self.abstained && is_unusable()).then(|| {
            self.abstained = self.asked;
            self.asked
        })
    }

    /// Judges the last own digest up to `slot`, and returns its slot if that is newly agreed.
    /// `agrees_anyway` holds for this replica, and for those that send no digests. A group may
    /// choose commands with fewer than most voters, so those that pass `is_quorum` are enough too.
    pub(crate) fn judge(
        &mut self,
        slot: Slot,
        voters: &[ReplicaId],
        agrees_anyway: impl Fn(ReplicaId) -> bool,
        is_quorum: impl Fn(&[ReplicaId]) -> bool,
    ) -> Option<Slot> {
        let (&slot, own) =
            self.own.range(..=slot).next_back().filter(|(slot, _)| **slot > self.agreed)?;
        let agrees = |peer: &Peer| match peer.digests.get(&slot) {
            Some(theirs) => theirs == own,
            None => peer.abstains_through >= slot && !peer.differs,
        };
        let mut agreeing = voters.to_vec();
        agreeing.retain(|id| agrees_anyway(*id) || self.peers.get(id).is_some_and(agrees));
        if agreeing.len() * 2 <= voters.len() && !is_quorum(&agreeing) {
            return None;
        }

        self.agreed = slot;
        self.peers.retain(|id, _| voters.contains(id));
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replica 1 has the digest 7 in slots 1 and 2. Returns the last slot that these make agreed.
    fn agreed(voters: u16, opinions: &[(u16, u64, Opinion)]) -> Option<u64> {
        let voters: Vec<_> = (1..=voters).map(ReplicaId::new).collect();
        let mut agreement = Agreement::default();
        (1..=2).for_each(|slot| agreement.on_own(Slot::new(slot), 7));

        let judged = opinions.iter().filter_map(|&(from, slot, opinion)| {
            agreement.on_peer(ReplicaId::new(from), Slot::new(slot), opinion);
            agreement.judge(
                Slot::new(slot),
                &voters,
                |id| id == voters[0],
                |ids| ids == [voters[0], ReplicaId::new(5)],
            )
        });
        judged.map(Slot::number).max()
    }

    #[test]
    fn slot_is_agreed_only_by_most_voters_or_a_quorum() {
        assert_eq!(agreed(3, &[(2, 1, Some(7)), (2, 2, Some(8)), (3, 2, Some(8))]), Some(1));
        assert_eq!(agreed(3, &[(2, 2, Some(8)), (3, 2, Some(7))]), Some(2));
        assert_eq!(agreed(3, &[(4, 2, Some(7)), (2, 3, Some(7))]), None);
        assert_eq!(agreed(5, &[(2, 2, Some(7)), (2, 2, Some(7))]), None);
        assert_eq!(agreed(5, &[(5, 2, Some(7))]), Some(2));
    }

    #[test]
    fn voter_without_a_state_agrees_unless_it_has_differed() {
        assert_eq!(agreed(3, &[(2, 3, None)]), Some(2));
        assert_eq!(agreed(3, &[(2, 1, Some(8)), (2, 2, None)]), None);
    }
}
