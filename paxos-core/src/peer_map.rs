//! A small map keyed by `ReplicaId`.
//!
//! Every message causes lookups of its sender, and scanning a few entries is faster than searching
//! a `BTreeMap`. Entries are sorted by id, so maps with the same entries are equal.

use crate::ids::ReplicaId;

/// Maps up to this size use a linear scan. Larger ones occur because past members are remembered.
const FEW: usize = 8;

/// A map from peer to `T`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct PeerMap<T>(Vec<(ReplicaId, T)>);

impl<T> PeerMap<T> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    fn place(&self, peer: ReplicaId) -> Option<usize> {
        if self.0.len() > FEW {
            return self.search(peer);
        }
        self.0.iter().position(|(id, _)| *id == peer)
    }

    #[inline(never)]
    fn search(&self, peer: ReplicaId) -> Option<usize> {
        self.0.binary_search_by_key(&peer, |(id, _)| *id).ok()
    }

    pub(crate) fn get(&self, peer: ReplicaId) -> Option<&T> {
        self.place(peer).map(|place| &self.0[place].1)
    }

    pub(crate) fn get_mut(&mut self, peer: ReplicaId) -> Option<&mut T> {
        self.place(peer).map(|place| &mut self.0[place].1)
    }

    /// Returns a peer's entry, inserting the default if there is none.
    pub(crate) fn or_default(&mut self, peer: ReplicaId) -> &mut T
    where
        T: Default,
    {
        let place = self.place(peer).unwrap_or_else(|| self.add(peer, T::default()));
        &mut self.0[place].1
    }

    pub(crate) fn insert(&mut self, peer: ReplicaId, item: T) {
        match self.get_mut(peer) {
            Some(known) => *known = item,
            None => _ = self.add(peer, item),
        }
    }

    /// Inserts a new entry and returns its index.
    fn add(&mut self, peer: ReplicaId, item: T) -> usize {
        let place = self.0.partition_point(|(id, _)| *id < peer);
        self.0.insert(place, (peer, item));
        place
    }

    pub(crate) fn remove(&mut self, peer: ReplicaId) -> Option<T> {
        self.place(peer).map(|place| self.0.remove(place).1)
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(ReplicaId, &T) -> bool) {
        self.0.retain(|(id, item)| stays(*id, item));
    }

    /// Iterates in ascending order of id.
    pub(crate) fn iter(&self) -> core::slice::Iter<'_, (ReplicaId, T)> {
        self.0.iter()
    }
}

impl<T> FromIterator<(ReplicaId, T)> for PeerMap<T> {
    fn from_iter<I: IntoIterator<Item = (ReplicaId, T)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (peer, item) in entries {
            map.insert(peer, item);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::sim::Rng;

    #[test]
    fn matches_btree_map_on_random_operations() {
        let mut rng = Rng::new(1);
        let mut ours = PeerMap::new();
        let mut tree = BTreeMap::new();
        for item in 0..2000 {
            let peer = ReplicaId::new(rng.below(if item < 1000 { 6 } else { 60 }) as u16);
            assert_eq!(ours.get(peer), tree.get(&peer));
            assert_eq!(ours.get_mut(peer), tree.get_mut(&peer));

            match rng.below(8) {
                0 | 1 => assert_eq!(ours.remove(peer), tree.remove(&peer)),
                2 | 3 => assert_eq!(ours.or_default(peer), tree.entry(peer).or_default()),
                4 => {
                    ours.retain(|id, item| id < peer || item % 2 == 0);
                    tree.retain(|id, item| *id < peer || *item % 2 == 0);
                }
                _ => {
                    ours.insert(peer, item);
                    tree.insert(peer, item);
                }
            }

            assert!(ours.iter().copied().eq(tree.clone()));
            assert_eq!(ours, tree.clone().into_iter().rev().collect());
        }
    }
}
