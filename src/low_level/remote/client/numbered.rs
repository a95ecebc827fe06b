//! A map whose keys arrive in ascending order, and mostly leave in it: a link's unanswered requests.
//!
//! With values this large, a `BTreeMap` allocates kilobytes for every few requests, and shifts its
//! first node at each answer.
//!
//! # Invariants
//!
//! - After a removal, there are no more gaps than values.

use std::collections::VecDeque;

#[derive(Debug)]
pub(super) struct Numbered<T> {
    /// In ascending order. A removed value leaves a gap, so that the others need not move.
    entries: VecDeque<(u64, Option<T>)>,
    len: usize,
}

impl<T> Numbered<T> {
    pub(super) fn new() -> Self {
        Self { entries: VecDeque::new(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, number: u64, value: T) {
        assert!(self.entries.back().is_none_or(|(last, _)| *last < number), "numbers ascend");
        self.entries.push_back((number, Some(value)));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let index = self.entries.binary_search_by_key(&number, |(key, _)| *key).ok()?;
        let value = self.entries[index].1.take()?;
        self.len -= 1;

        while self.entries.front().is_some_and(|(_, first)| first.is_none()) {
            self.entries.pop_front();
        }
        if self.entries.len() > 2 * self.len {
            self.entries.retain(|(_, kept)| kept.is_some());
        }
        Some(value)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().filter_map(|(_, value)| value.as_ref())
    }

    pub(super) fn into_values(self) -> impl DoubleEndedIterator<Item = T> {
        self.entries.into_iter().filter_map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use testkit::Rng;

    use super::*;

    #[test]
    fn acts_like_a_map_and_keeps_few_gaps() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed, 0);
            let mut numbered = Numbered::new();
            let mut model = BTreeMap::new();
            for number in 0..300_u64 {
                numbered.push(number, number);
                model.insert(number, number);

                for _ in 0..rng.below(6) {
                    let answered = (number + 1).saturating_sub(rng.below(seed + 3));
                    assert_eq!(numbered.remove(answered), model.remove(&answered));
                }
                assert!(numbered.values().eq(model.values()));
                assert!(numbered.len() == model.len() && numbered.entries.len() <= 2 * model.len());
            }
            assert!(numbered.into_values().eq(model.into_values()));
        }
    }
}
