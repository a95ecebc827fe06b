//! A map for what observers remember of slots.
//!
//! Owns: [`Chronicle`]. It answers as a `BTreeMap` does, which a test holds it to. An observer forgets no slot,
//! and is asked about the newest few nearly always: a tree would be walked from its root for each.

use core::ops::{Bound, RangeBounds};

/// Entries in the order of their keys, looked for from the end.
#[derive(Clone, Debug)]
pub(super) struct Chronicle<K, V>(Vec<(K, V)>);

impl<K, V> Default for Chronicle<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Copy + Ord, V> FromIterator<(K, V)> for Chronicle<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut chronicle = Self::default();
        for (key, value) in entries {
            chronicle.insert(key, value);
        }
        chronicle
    }
}

impl<K: Copy + Ord, V> Chronicle<K, V> {
    /// So many of the last entries are looked at one by one.
    const NEAR: usize = 4;

    /// How many keys are `before`, which holds of the first ones alone.
    fn count(&self, before: impl Fn(K) -> bool) -> usize {
        let far = self.0.len().saturating_sub(Self::NEAR);
        match self.0[far..].iter().rposition(|(key, _)| before(*key)) {
            Some(near) => far + near + 1,
            None => self.0[..far].partition_point(|(key, _)| before(*key)),
        }
    }

    /// Where a key is, or else where it belongs.
    fn find(&self, key: K) -> Result<usize, usize> {
        let through = self.count(|other| other <= key);
        through.checked_sub(1).filter(|place| self.0[*place].0 == key).ok_or(through)
    }

    fn places(&self, keys: &impl RangeBounds<K>) -> core::ops::Range<usize> {
        let below = |key: K| self.count(|other| other < key);
        let through = |key: K| self.count(|other| other <= key);
        let start = match keys.start_bound() {
            Bound::Included(key) => below(*key),
            Bound::Excluded(key) => through(*key),
            Bound::Unbounded => 0,
        };
        let within =
            self.0[start..].iter().take(Self::NEAR).position(|(key, _)| !keys.contains(key));
        let end = match (within, keys.end_bound()) {
            (Some(within), _) => start + within,
            (None, Bound::Included(key)) => through(*key),
            (None, Bound::Excluded(key)) => below(*key),
            (None, Bound::Unbounded) => self.0.len(),
        };
        start..end.max(start)
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        Some(&self.0[self.find(key).ok()?].1)
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let place = self.find(key).ok()?;
        Some(&mut self.0[place].1)
    }

    pub(super) fn contains(&self, key: K) -> bool {
        self.find(key).is_ok()
    }

    /// The value of a key, which is made if there is none.
    pub(super) fn entry(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let place = self.find(key).unwrap_or_else(|place| {
            self.0.insert(place, (key, make()));
            place
        });
        &mut self.0[place].1
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        match self.find(key) {
            Ok(place) => self.0[place].1 = value,
            Err(place) => self.0.insert(place, (key, value)),
        }
    }

    pub(super) fn last_key(&self) -> Option<K> {
        self.0.last().map(|(key, _)| *key)
    }

    pub(super) fn iter(&self) -> core::slice::Iter<'_, (K, V)> {
        self.0.iter()
    }

    pub(super) fn range(&self, keys: impl RangeBounds<K>) -> core::slice::Iter<'_, (K, V)> {
        self.0[self.places(&keys)].iter()
    }

    pub(super) fn values_mut(&mut self, keys: impl RangeBounds<K>) -> impl Iterator<Item = &mut V> {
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
    fn it_answers_as_a_tree_does() {
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let (mut ours, mut tree) = (Chronicle::default(), BTreeMap::new());
            for value in 0..60 {
                let [key, other] = [rng.below(30), rng.below(30)];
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
            let backwards: Chronicle<_, _> = tree.clone().into_iter().rev().collect();
            assert!(backwards.iter().eq(ours.iter()));
            assert!(ours.iter().copied().eq(tree));
        }
    }
}
