//! A host's metrics: sums over its groups.
//!
//! # Invariants
//!
//! - A counter never decreases: a retired group's counts are kept.

use crate::runtime::shared::Shared;
use crate::types::metrics::protocol_counters;

/// The sum of each counter: first those of [`crate::types::metrics::Meters`], then the protocol's.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts(pub(crate) Vec<u64>);

impl Counts {
    pub(crate) fn add_group(&mut self, group: &Shared) {
        let protocol = protocol_counters(&group.published(|published| published.core));
        self.add(group.meters.counts().chain(protocol.map(|(.., count)| count)));
    }

    pub(crate) fn add(&mut self, counts: impl Iterator<Item = u64>) {
        for (index, count) in counts.enumerate() {
            match self.0.get_mut(index) {
                Some(sum) => *sum += count,
                None => self.0.push(count),
            }
        }
    }
}
