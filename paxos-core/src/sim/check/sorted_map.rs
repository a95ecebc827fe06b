//! A sorted vector that behaves like a `BTreeMap` and is fast for dense keys.
//!
//! The checkers keep an entry for nearly every slot, so a key's position can usually be computed
//! from its distance to the last key, without a tree walk.

use core::ops::{Bound, RangeBounds};

/// A key with a number that never decreases as the key increases.
pub(crate) trait Key: Copy + Ord {
    fn number(self) -> u64;
}

impl Key for u64 {
    fn number(self) -> u64 {
        self
    }
}

impl<T: Copy + Ord> Key for (u64, T) {
    fn number(self) -> u64 {
        self.0
    }
}

macro_rules! keys {
    ($($name:ident),*) => {$(
        impl Key for crate::ids::$name {
            fn number(self) -> u64 {
                self.number()
            }
        }
    )*};
}

keys!(Slot, ClientId, RequestNumber);

/// A map stored as a vector in key order.
#[derive(Clone, Debug)]
pub(crate) struct SortedMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Key, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Key, V> SortedMap<K, V> {
    /// Returns the position of `key`, or the position at which to insert it.
    fn find(&self, key: K) -> Result<usize, usize> {
        let len = self.0.len();
        let Some(last) = self.last_key().filter(|last| *last >= key) else { return Err(len) };

        // The position if every number from `key` on has exactly one entry.
        let guess = (len - 1).wrapping_sub((last.number() - key.number()) as usize);
        match self.0.get(guess) {
            Some((found, _)) if *found == key => Ok(guess),
            Some((found, _)) if *found > key && (guess == 0 || self.0[guess - 1].0 < key) => {
                Err(guess)
            }
            Some((found, _)) if *found < key && self.0[guess + 1].0 > key => Err(guess + 1),
            Some(_) | None => self.search(key),
        }
    }

    #[inline(never)]
    fn search(&self, key: K) -> Result<usize, usize> {
        self.0.binary_search_by_key(&key, |(key, _)| *key)
    }

    fn places(&self, keys: &impl RangeBounds<K>) -> core::ops::Range<usize> {
        let below = |key: &K| self.find(*key).unwrap_or_else(|index| index);
        let through = |key: &K| self.find(*key).map_or_else(|index| index, |index| index + 1);
        let start = match keys.start_bound() {
            Bound::Included(key) => below(key),
            Bound::Excluded(key) => through(key),
            Bound::Unbounded => 0,
        };

        let end = match keys.end_bound() {
            Bound::Included(key) => through(key),
            Bound::Excluded(key) => below(key),
            Bound::Unbounded => self.0.len(),
        };
        start..end.max(start)
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        Some(&self.0[self.find(key).ok()?].1)
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.find(key).ok()?;
        Some(&mut self.0[index].1)
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.find(key).is_ok()
    }

    /// Returns the value of `key`, inserting `make()` if there is none.
    pub(crate) fn entry(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let index = self.find(key).unwrap_or_else(|index| {
            self.0.insert(index, (key, make()));
            index
        });
        &mut self.0[index].1
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.find(key) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (key, value)),
        }
    }

    pub(crate) fn last_key(&self) -> Option<K> {
        self.0.last().map(|(key, _)| *key)
    }

    pub(crate) fn iter(&self) -> core::slice::Iter<'_, (K, V)> {
        self.0.iter()
    }

    pub(crate) fn range(&self, keys: impl RangeBounds<K>) -> core::slice::Iter<'_, (K, V)> {
        self.0[self.places(&keys)].iter()
    }

    pub(crate) fn values_mut(&mut self, keys: impl RangeBounds<K>) -> impl Iterator<Item = &mut V> {
        let places = self.places(&keys);
        self.0[places].iter_mut().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::sim::Rng;

    #[test]
    fn sorted_map_behaves_like_btree_map() {
        compare(|rng| rng.below(30));
        compare(|rng| if rng.chance(500) { rng.below(9) } else { u64::MAX - rng.below(9) });
        compare(|rng| (rng.below(12), rng.below(3)));
    }

    fn compare<K: Key + core::fmt::Debug>(draw: impl Fn(&mut Rng) -> K) {
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let mut ours = SortedMap::default();
            let mut tree = BTreeMap::new();
            for value in 0..60 {
                let [key, other] = [draw(&mut rng), draw(&mut rng)];
                assert_eq!(ours.get(key), tree.get(&key));
                assert_eq!(ours.get_mut(key), tree.get_mut(&key));
                assert_eq!(ours.contains(key), tree.contains_key(&key));
                assert_eq!(ours.last_key(), tree.keys().next_back().copied());

                let bounds = |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded];
                let keys = (*rng.pick(&bounds(key)), *rng.pick(&bounds(other)));
                let within = tree.iter().filter(|(key, _)| keys.contains(*key));
                let within: Vec<_> = within.map(|(key, value)| (*key, *value)).collect();
                assert_eq!(ours.range(keys).as_slice(), within);
                assert!(ours.values_mut(keys).map(|value| *value).eq(within.iter().map(|of| of.1)));

                if rng.chance(500) {
                    assert_eq!(ours.entry(key, || value), tree.entry(key).or_insert(value));
                } else {
                    ours.insert(key, value);
                    tree.insert(key, value);
                }
            }

            let backwards: SortedMap<_, _> = tree.clone().into_iter().rev().collect();
            assert!(backwards.iter().eq(ours.iter()));
            assert!(ours.iter().copied().eq(tree));
        }
    }
}
