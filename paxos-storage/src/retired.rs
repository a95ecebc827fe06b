//! The set of retired group ids, stored as ranges so that consecutive ids take no extra space.

use core::ops::RangeInclusive;
use std::collections::BTreeMap;

use paxos_core::ids::GroupId;

/// The last id of each range, by its first. Ranges neither overlap nor touch.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Retired(BTreeMap<u64, u64>);

impl Retired {
    /// Returns `None` unless the ranges ascend, with a gap between each two.
    pub(crate) fn from_ranges(ranges: Vec<(u64, u64)>) -> Option<Self> {
        let is_valid = ranges.iter().all(|(first, last)| first <= last)
            && ranges.windows(2).all(|pair| pair[0].1.saturating_add(1) < pair[1].0);
        is_valid.then(|| Self(ranges.into_iter().collect()))
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        let id = group.number();
        self.0.range(..=id).next_back().is_some_and(|(_, last)| id <= *last)
    }

    pub(crate) fn insert(&mut self, group: GroupId) {
        if self.contains(group) {
            return;
        }
        let id = group.number();
        let last = id.checked_add(1).and_then(|next| self.0.remove(&next)).unwrap_or(id);
        let before = self.0.range(..id).next_back().filter(|(_, end)| **end + 1 == id);
        self.0.insert(before.map_or(id, |(first, _)| *first), last);
    }

    pub(crate) fn remove(&mut self, group: GroupId) {
        let id = group.number();
        let range = self.0.range(..=id).next_back().filter(|(_, last)| id <= **last);
        let Some((&first, &last)) = range else { return };

        self.0.remove(&first);
        self.0.extend((first < id).then(|| (first, id - 1)));
        self.0.extend((id < last).then(|| (id + 1, last)));
    }

    /// Returns the highest id that is not in the set.
    pub(crate) fn highest_absent(&self) -> GroupId {
        let top = self.0.last_key_value().filter(|(_, last)| **last == u64::MAX);
        GroupId::new(top.map_or(u64::MAX, |(first, _)| first.saturating_sub(1)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ranges in ascending order.
    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = RangeInclusive<GroupId>> {
        self.0.iter().map(|(first, last)| GroupId::new(*first)..=GroupId::new(*last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ids_merge_into_one_range() {
        let mut retired = Retired::default();
        for id in [5, 3, u64::MAX, 0, 4, 7, 4, u64::MAX - 1, 1] {
            retired.insert(GroupId::new(id));
        }

        let ranges = vec![(0, 1), (3, 5), (7, 7), (u64::MAX - 1, u64::MAX)];
        assert_eq!(Retired::from_ranges(ranges).as_ref(), Some(&retired));
        let found: Vec<_> = (0..10).filter(|id| retired.contains(GroupId::new(*id))).collect();
        assert_eq!(found, [0, 1, 3, 4, 5, 7]);
        assert_eq!(retired.highest_absent(), GroupId::new(u64::MAX - 2));

        for id in [0, 4, 6, 7, u64::MAX] {
            retired.remove(GroupId::new(id));
        }
        let ranges = vec![(1, 1), (3, 3), (5, 5), (u64::MAX - 1, u64::MAX - 1)];
        assert_eq!(Retired::from_ranges(ranges), Some(retired));
    }

    #[test]
    fn ranges_that_touch_overlap_or_descend_are_invalid() {
        for ranges in [[(1, 2), (3, 4)], [(1, 5), (4, 9)], [(8, 9), (1, 2)], [(2, 1), (5, 6)]] {
            assert_eq!(Retired::from_ranges(ranges.to_vec()), None);
        }
    }
}
