//! Finds the last slot at which most voters have had this replica's tables, without I/O. Rule H28.
//!
//! While the voters' builds differ, each replica syncs its tables and sends its peers the digest of
//! each slot. One that has no tables to compare *abstains* instead.
//!
//! # Invariants
//!
//! - Memory is bounded, whatever peers send.
//! - A voter whose last compared digest differed counts only for an equal one.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot};

use crate::equal_states::visibility::{Facts, Use};

/// The most digests that are kept of each replica. Agreement on a later slot covers earlier ones.
const DIGESTS_MAX: usize = 1024;

/// The digest of tables, or `None` for an abstention.
pub(crate) type TablesDigest = Option<u128>;

/// What a replica knows about the voters.
pub(crate) trait Voters {
    fn own(&self) -> ReplicaId;
    fn all(&self) -> &[ReplicaId];
    fn hears(&self, id: ReplicaId) -> bool;
    fn is_accept_quorum(&self, ids: &[ReplicaId]) -> bool;
}

/// What the digests of one slot show.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Tally {
    /// Nothing new.
    Open,
    Agreed,
    /// Most voters may stand behind one other digest, so it may have been answered from.
    Outvoted,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Agreement {
    own: BTreeMap<Slot, TablesDigest>,
    /// Whether the newest of those waits until the replica may vouch for its tables.
    has_unsent: bool,
    peers: BTreeMap<ReplicaId, Peer>,
    /// The highest slot that a peer has named, and the last for which this replica has abstained.
    asked: Slot,
    abstained: Slot,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Peer {
    digests: BTreeMap<Slot, TablesDigest>,
    abstains_through: Slot,
    differs: bool,
}

fn insert(digests: &mut BTreeMap<Slot, TablesDigest>, slot: Slot, digest: TablesDigest) {
    digests.insert(slot, digest);
    if digests.len() > DIGESTS_MAX {
        digests.pop_first();
    }
}

fn may_vouch(facts: &Facts, slot: Slot) -> bool {
    facts.judge(Use::Vouch, slot) == Some(Ok(()))
}

impl Agreement {
    /// Takes the digest of tables that are durable. Call [`Agreement::take_own`] next, unless the
    /// tables are outvoted.
    pub(crate) fn on_own(&mut self, slot: Slot, digest: TablesDigest) -> Tally {
        // A answers a slot while B and C abstain. They get a copy from before that slot, and compute
        // it otherwise. Their abstentions were votes for A's digest, so they must not agree on theirs.
        let mut theirs = self.peers.values().filter_map(|peer| peer.digests.get(&slot)).peekable();
        let has_voted = slot <= self.abstained && digest.is_some() && theirs.peek().is_some();
        if has_voted && theirs.all(|theirs| *theirs != digest) {
            return Tally::Outvoted;
        }

        self.has_unsent = true;
        insert(&mut self.own, slot, digest);
        for peer in self.peers.values_mut() {
            peer.differs = peer.digests.get(&slot).map_or(peer.differs, |theirs| *theirs != digest);
        }
        Tally::Open
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.has_unsent
    }

    /// Returns the digest to send, once it may count. The newest covers those that had to wait.
    pub(crate) fn take_own(&mut self, facts: &Facts) -> Option<(Slot, TablesDigest)> {
        let newest = self.last_before(Slot::MAX, facts)?;
        core::mem::take(&mut self.has_unsent).then_some(newest)
    }

    pub(crate) fn on_peer(&mut self, from: ReplicaId, slot: Slot, digest: TablesDigest) {
        let peer = self.peers.entry(from).or_default();
        if digest.is_none() {
            peer.abstains_through = peer.abstains_through.max(slot);
            return;
        }

        self.asked = self.asked.max(slot);
        peer.differs = self.own.get(&slot).map_or(peer.differs, |own| *own != digest);
        insert(&mut peer.digests, slot, digest);
    }

    /// Returns the last digest, for a voter that still waits at a later slot although the builds are
    /// equal. It may have lost that one, and no other will follow.
    pub(crate) fn last_before(&self, slot: Slot, facts: &Facts) -> Option<(Slot, TablesDigest)> {
        let (last, digest) = self.own.last_key_value()?;
        (*last < slot && may_vouch(facts, *last)).then_some((*last, *digest))
    }

    /// Returns the slot for which a replica without a usable state has yet to abstain.
    pub(crate) fn take_abstention(&mut self, is_unusable: impl FnOnce() -> bool) -> Option<Slot> {
        (self.asked > self.abstained && is_unusable()).then(|| {
            self.abstained = self.asked;
            self.asked
        })
    }

    /// Judges the last own digest up to `slot`, and records the result in the facts.
    pub(crate) fn judge(&mut self, slot: Slot, voters: &impl Voters, facts: &mut Facts) -> Tally {
        self.peers.retain(|id, _| voters.all().contains(id));
        facts.is_contradicted = self.peers.values().any(|peer| peer.differs);
        let last = self.own.range(..=slot).next_back();
        let Some((&slot, own)) = last.filter(|(slot, _)| facts.is_open(**slot)) else {
            return Tally::Open;
        };
        // Suspended tables cannot agree, but must learn that they are outvoted. Otherwise they could
        // win a later tie of three states, against one that has been answered from.
        let may_agree = may_vouch(facts, slot);
        if !may_agree && !facts.audit.is_diverged {
            return Tally::Open;
        }

        let unknown = Peer::default();
        let mut agreeing = Vec::new();
        let mut abstaining = Vec::new();
        let mut is_opposed = false;
        for &id in voters.all() {
            let peer = self.peers.get(&id).unwrap_or(&unknown);
            match peer.digests.get(&slot) {
                _ if id == voters.own() => agreeing.push(id),
                Some(theirs) if theirs == own => agreeing.push(id),
                None if peer.abstains_through >= slot => {
                    abstaining.extend((!peer.differs).then_some(id));
                }
                _ => is_opposed |= peer.differs || voters.hears(id),
            }
        }
        // A and B compute a slot differently, while C waits for a copy. Each would count C and answer.
        // So an abstention counts only if no other voter has, or is about to have, another digest.
        if !is_opposed {
            agreeing.append(&mut abstaining);
        }

        let are_most = |count: usize| count * 2 > voters.all().len();
        // A group may choose commands with fewer than most voters, and must then answer them too.
        // Tables that have given up data equal no peer's, so they cannot wait for one.
        let are_enough = are_most(agreeing.len()) || voters.is_accept_quorum(&agreeing);
        if may_agree && (are_enough || own.is_none()) {
            facts.on_agreed(slot);
            return Tally::Agreed;
        }

        // Suspended tables get here even if they equal the others, or have given up data.
        let theirs = || self.peers.values().filter_map(|peer| peer.digests.get(&slot));
        let others = || theirs().filter(|digest| own.is_some() && *digest != own);
        let has_majority = |digest| are_most(others().filter(|other| *other == digest).count());
        if others().any(has_majority) { Tally::Outvoted } else { Tally::Open }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::equal_states::visibility::Visible;

    /// Replica 1 hears all others but 3. With 5, it is an accept quorum.
    struct Group(Vec<ReplicaId>);

    impl Voters for Group {
        fn own(&self) -> ReplicaId {
            self.0[0]
        }

        fn all(&self) -> &[ReplicaId] {
            &self.0
        }

        fn hears(&self, id: ReplicaId) -> bool {
            id.number() != 3
        }

        fn is_accept_quorum(&self, ids: &[ReplicaId]) -> bool {
            ids == [1, 5].map(ReplicaId::new)
        }
    }

    /// Replica 1 has the digest 7 in slots 1 and 2. Returns the last slot that these make agreed.
    fn agreed(voters: u16, digests: &[(u16, u64, TablesDigest)]) -> u64 {
        let group = Group((1..=voters).map(ReplicaId::new).collect());
        let mut agreement = Agreement::default();
        let mut facts = Facts::default();
        facts.on_build_list(true, false);
        facts.on_changed(Slot::MAX);
        for slot in 1..=2 {
            agreement.on_own(Slot::new(slot), Some(7));
            agreement.take_own(&facts);
        }

        for &(from, slot, digest) in digests {
            agreement.on_peer(ReplicaId::new(from), Slot::new(slot), digest);
            agreement.judge(Slot::new(slot), &group, &mut facts);
        }
        let Visible::Through(slot) = facts.decide(Use::Reply) else { panic!("{facts:?}") };
        slot.number()
    }

    #[test]
    fn slot_is_agreed_only_by_most_voters_or_a_quorum() {
        assert_eq!(agreed(3, &[(2, 1, Some(7)), (2, 2, Some(8)), (3, 2, Some(8))]), 1);
        assert_eq!(agreed(3, &[(2, 2, Some(8)), (3, 2, Some(7))]), 2);
        assert_eq!(agreed(3, &[(4, 2, Some(7)), (2, 3, Some(7))]), 0);
        assert_eq!(agreed(5, &[(2, 2, Some(7)), (2, 2, Some(7))]), 0);
        assert_eq!(agreed(5, &[(5, 2, Some(7))]), 2);
    }

    #[test]
    fn voter_without_a_state_agrees_unless_it_or_another_may_differ() {
        assert_eq!(agreed(3, &[(2, 3, None)]), 2);
        assert_eq!(agreed(3, &[(2, 1, Some(8)), (2, 2, None)]), 0);
        assert_eq!(agreed(3, &[(3, 2, Some(8)), (2, 2, None)]), 0);
        assert_eq!(agreed(3, &[(3, 2, None)]), 0);
        assert_eq!(agreed(3, &[(3, 2, None), (2, 2, None)]), 2);
    }

    #[test]
    fn suspended_tables_are_outvoted_only_by_another_digest() {
        let group = Group((1..=3).map(ReplicaId::new).collect());
        for (theirs, tally) in [(7, Tally::Open), (8, Tally::Outvoted)] {
            let mut agreement = Agreement::default();
            let mut facts = Facts::default();
            facts.audit.is_diverged = true;
            agreement.on_own(Slot::new(1), Some(7));
            for from in [2, 3] {
                agreement.on_peer(ReplicaId::new(from), Slot::new(1), Some(theirs));
            }
            assert_eq!(agreement.judge(Slot::new(1), &group, &mut facts), tally);
        }
    }

    #[test]
    fn repaired_voter_is_bound_by_its_abstention() {
        let replayed = |slot, digest| {
            let mut agreement = Agreement::default();
            agreement.on_peer(ReplicaId::new(2), Slot::new(2), Some(7));
            assert_eq!(agreement.take_abstention(|| true), Some(Slot::new(2)));
            agreement.on_peer(ReplicaId::new(2), Slot::new(3), Some(7));
            agreement.on_own(Slot::new(slot), digest)
        };

        assert_eq!(replayed(2, Some(8)), Tally::Outvoted);
        for (slot, digest) in [(2, Some(7)), (2, None), (1, Some(8)), (3, Some(8))] {
            assert_eq!(replayed(slot, digest), Tally::Open);
        }
    }
}
