//! [`Sorting`]: gives keys in the order of their `Ord`, where that is not their stored order.
//!
//! A table may be larger than memory, so one pass over its keys keeps only the next batch of them.

use core::ops::Bound;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::order::{KeyOrder, Ranked};
use crate::tables::storage::database::End;
use crate::tables::storage::rows::Bounds;

/// A smaller batch would make a scan of a whole table take more passes.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// Estimates the memory of a key and its decoded copy.
fn weight(key: &Ranked) -> usize {
    2 * key.bytes.len() + 128
}

/// What [`End::Front`] and [`End::Back`] have yet to pass of some keys.
pub(super) struct Sorting {
    order: KeyOrder,
    /// The range that the keys must be in, and the type of its bounds.
    range: Option<(KeyOrder, Bounds)>,
    passed: [Option<Bytes>; 2],
    batches: [VecDeque<Bytes>; 2],
    /// The number of keys that are left, once a pass has counted them.
    left: Option<u64>,
    batch_bytes_max: usize,
}

impl Sorting {
    pub(super) fn new(order: KeyOrder, range: Option<(KeyOrder, Bounds)>) -> Box<Self> {
        Box::new(Self {
            order,
            range,
            passed: [None, None],
            batches: Default::default(),
            left: None,
            batch_bytes_max: BATCH_BYTES_MAX,
        })
    }

    /// Leaves out the keys from one end through `key`.
    pub(super) fn skip_through(&mut self, end: End, key: Bytes) {
        let key = self.order.rank(key);
        let passed = &mut self.passed[end as usize];
        if passed.clone().is_none_or(|passed| key.follows(end, &self.order.rank(passed))) {
            *passed = Some(key.bytes);
            self.batches = Default::default();
            self.left = None;
        }
    }

    /// Returns the next key. `read_all` must give the same keys at each call, in any order.
    pub(super) fn next<I: Iterator<Item = Bytes>>(
        &mut self,
        end: End,
        read_all: impl FnOnce() -> I,
    ) -> Option<Bytes> {
        if self.left != Some(0) && self.batches[end as usize].is_empty() {
            self.read_batch(end, &mut read_all());
        }

        self.left = Some(self.left?.checked_sub(1)?);
        let batch = &mut self.batches[end as usize];
        let key = if end == End::Front { batch.pop_front() } else { batch.pop_back() }?;
        self.passed[end as usize] = Some(key.clone());
        Some(key)
    }

    fn read_batch(&mut self, end: End, keys: &mut dyn Iterator<Item = Bytes>) {
        let [first, last] = self.passed.clone().map(|key| Some(self.order.rank(key?)));
        let range = self.range.clone().map(|(order, (start, end))| {
            (order, [start, end].map(|bound: Bound<Bytes>| bound.map(|key| order.rank(key))))
        });
        let is_in_range = |key: &Bytes| {
            range.as_ref().is_none_or(|(order, [start, end])| {
                let key = order.rank(key.clone());
                key.is_within(End::Front, start) && key.is_within(End::Back, end)
            })
        };
        let left = keys.filter(is_in_range).map(|key| self.order.rank(key)).filter(|key| {
            first.as_ref().is_none_or(|first| key > first)
                && last.as_ref().is_none_or(|last| key < last)
        });

        let mut batch = BTreeSet::new();
        let mut bytes = 0;
        let mut count = 0;
        // A short key that follows this one might find room, and leave a gap in the batch.
        let mut dropped = None;
        for key in left {
            count += 1;
            if dropped.as_ref().is_some_and(|dropped| key.follows(end, dropped)) {
                continue;
            }

            bytes += weight(&key);
            batch.insert(key);
            while bytes > self.batch_bytes_max && batch.len() > 1 {
                dropped = if end == End::Front { batch.pop_last() } else { batch.pop_first() };
                bytes -= dropped.as_ref().map_or(0, weight);
            }
        }

        self.batches[end as usize] = batch.into_iter().map(|key| key.bytes).collect();
        // With an `Ord` that is no total order, a new count might never reach zero.
        self.left.get_or_insert(count);
    }
}

#[cfg(test)]
mod tests {
    use core::cmp::Reverse;

    use testkit::Rng;

    use super::*;
    use crate::tables::api::key;

    #[test]
    fn small_batches_give_each_key_once_from_both_ends() {
        let order = KeyOrder::of::<Reverse<String>>().expect("it has an order").starting_at(0);
        let encode = |key: &Reverse<String>| {
            let mut bytes = Vec::new();
            key::append(key, &mut bytes).expect("the key is valid");
            Bytes::from(bytes)
        };

        let mut rng = Rng::new(1, 1);
        let draw = |rng: &mut Rng| Reverse(rng.below(99).to_string().repeat(rng.pick(&[1, 150])));
        for _ in 0..100 {
            let mut model: BTreeSet<_> = (0..rng.below(40)).map(|_| draw(&mut rng)).collect();
            let stored: BTreeSet<_> = model.iter().map(encode).collect();
            let mut sorting = Sorting { batch_bytes_max: 1200, ..*Sorting::new(order, None) };

            for _ in 0..stored.len() + 2 {
                let end = rng.pick(&[End::Front, End::Back]);
                if rng.permille(30) {
                    let key = draw(&mut rng);
                    sorting.skip_through(end, encode(&key));
                    model.retain(|own| if end == End::Front { *own > key } else { *own < key });
                }
                let next = if end == End::Front { model.pop_first() } else { model.pop_last() };
                assert_eq!(sorting.next(end, || stored.iter().cloned()), next.as_ref().map(encode));
            }
        }
    }
}
