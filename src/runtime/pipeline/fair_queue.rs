//! A round-robin queue over a fixed number of buckets (`McKenney`, "Stochastic Fairness Queueing").
//! Owners whose numbers differ by a multiple of [`BUCKETS`] share a bucket.
//!
//! # Invariants
//!
//! - Unless it is paused, an owner with items is served after at most one turn of each other
//!   bucket.
//! - Each owner's items keep their order.
//! - Memory besides the items is bounded.

use std::collections::VecDeque;

use crate::runtime::pipeline::admission::BUCKETS;

#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// Grows on demand, since a host may have thousands of unused queues.
    buckets: Vec<VecDeque<T>>,
    /// The non-empty buckets, next turn first.
    turns: VecDeque<usize>,
    /// The non-empty buckets that are paused.
    paused: Vec<usize>,
    len: usize,
}

impl<T> FairQueue<T> {
    pub(crate) fn new() -> Self {
        Self { buckets: Vec::new(), turns: VecDeque::new(), paused: Vec::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends an item to its owner's bucket.
    pub(crate) fn push(&mut self, owner: u64, item: T) {
        let bucket = (owner % BUCKETS as u64) as usize;
        if self.buckets.len() <= bucket {
            self.buckets.resize_with(bucket + 1, VecDeque::new);
        }

        if self.buckets[bucket].is_empty() {
            self.turns.push_back(bucket);
        }

        self.buckets[bucket].push_back(item);
        self.len += 1;
    }

    /// Returns the number of non-empty buckets that are not paused.
    pub(crate) fn owners(&self) -> usize {
        self.turns.len()
    }

    /// Returns the bucket whose turn it is.
    pub(crate) fn turn(&self) -> Option<usize> {
        self.turns.front().copied()
    }

    /// Pauses the current bucket until [`FairQueue::resume_all`].
    pub(crate) fn pause(&mut self) {
        self.paused.extend(self.turns.pop_front());
    }

    /// Returns whether an owner's bucket has items.
    pub(crate) fn has(&self, owner: u64) -> bool {
        self.buckets.get((owner % BUCKETS as u64) as usize).is_some_and(|items| !items.is_empty())
    }

    /// Resumes the paused buckets, ahead of the others.
    pub(crate) fn resume_all(&mut self) {
        while let Some(bucket) = self.paused.pop() {
            self.turns.push_front(bucket);
        }
    }

    /// Returns the next item.
    pub(crate) fn front(&self) -> Option<&T> {
        self.buckets[*self.turns.front()?].front()
    }

    /// Removes the next item and passes the turn on.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let bucket = *self.turns.front()?;
        let item = self.buckets[bucket].pop_front()?;
        self.len -= 1;

        let is_drained = self.buckets[bucket].is_empty();
        if is_drained || self.turns.len() > 1 {
            self.turns.pop_front();
            if !is_drained {
                self.turns.push_back(bucket);
            }
        }
        Some(item)
    }

    /// Removes the items that match.
    pub(crate) fn take_if(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        self.resume_all();
        let mut taken = Vec::new();
        if self.is_empty() {
            return taken;
        }

        for bucket in &mut self.buckets {
            if bucket.iter().any(&is_selected) {
                let (matching, rest) = core::mem::take(bucket).into_iter().partition(&is_selected);
                *bucket = rest;
                let matching: VecDeque<T> = matching;
                taken.extend(matching);
            }
        }

        let buckets = &self.buckets;
        self.turns.retain(|bucket| !buckets[*bucket].is_empty());
        self.len -= taken.len();
        taken
    }

    /// Removes all items.
    pub(crate) fn take_all(&mut self) -> Vec<T> {
        self.take_if(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(fair: &mut FairQueue<u32>) -> Vec<u32> {
        core::iter::from_fn(|| fair.pop()).collect()
    }

    #[test]
    fn owners_take_turns_and_keep_their_order() {
        let mut fair = FairQueue::new();
        for item in [10, 11, 12, 13] {
            fair.push(1, item);
        }

        fair.push(2, 20);
        fair.push(3, 30);
        fair.push(2, 21);
        assert_eq!((fair.len(), fair.front()), (7, Some(&10)));
        assert_eq!(fair.pop(), Some(10));

        // A newcomer waits for one turn of each other owner.
        fair.push(4, 40);
        assert_eq!(drain(&mut fair), [20, 30, 11, 40, 21, 12, 13]);
        assert!(fair.is_empty() && fair.front().is_none());
    }

    #[test]
    fn removal_preserves_turn_order_of_others() {
        let mut fair = FairQueue::new();
        for (owner, item) in [(1, 1), (2, 2), (1, 3), (3, 4), (2, 6)] {
            fair.push(owner, item);
        }

        assert_eq!(fair.take_if(|item| item % 2 == 0), [2, 6, 4]);
        assert_eq!(fair.len(), 2);
        fair.push(2, 8);
        assert_eq!(drain(&mut fair), [1, 8, 3]);

        fair.push(7, 1);
        assert_eq!(fair.take_all(), [1]);
        assert!(fair.is_empty() && fair.pop().is_none());
    }

    #[test]
    fn paused_owner_is_skipped_until_all_resume() {
        let mut fair = FairQueue::new();
        for (owner, item) in [(1, 10), (2, 20), (3, 30), (1, 11), (2, 21)] {
            fair.push(owner, item);
        }

        assert_eq!(fair.turn(), Some(1));
        fair.pause();
        assert_eq!((fair.pop(), fair.turn()), (Some(20), Some(3)));
        fair.pause();
        assert_eq!((&fair.paused[..], fair.len()), (&[1, 3][..], 4));

        // An item pushed to a paused bucket is not lost.
        fair.push(3, 31);
        assert_eq!((fair.pop(), fair.pop()), (Some(21), None));

        fair.resume_all();
        assert_eq!(drain(&mut fair), [10, 30, 11, 31]);
        assert!(fair.is_empty() && fair.paused.is_empty());
    }

    #[test]
    fn distant_owner_ids_share_a_turn() {
        let mut fair = FairQueue::new();
        for (owner, item) in [(1, 1), (1 + BUCKETS as u64, 2), (2, 3)] {
            fair.push(owner, item);
        }
        assert_eq!(drain(&mut fair), [1, 3, 2]);
    }
}
