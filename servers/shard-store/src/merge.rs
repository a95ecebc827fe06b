//! Chooses the shards to merge, and copies their data.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use paxos::sharding::placement::{Merge, Merges, SLOTS, ShardMap};
use paxos::types::cluster::GroupId;

use crate::environment::{Environment, Failure};
use crate::handover::Placer;
use crate::key;
use crate::shard::{Rows, Step};

/// A shard is small up to this fraction of the split size. A split leaves twice as much, so the
/// two do not alternate.
const SMALL_DIVISOR: usize = 16;
/// Its keys are unavailable while they are copied, so it must also be below this size.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// A shard is merged once it has been small for this long.
const SMALL_FOR: Duration = Duration::from_secs(2);
/// A merged shard keeps refusing requests for this long. One in flight when its group is retired
/// would have an unknown outcome.
const RETIRE_AFTER: Duration = Duration::from_secs(5);

/// The monotonic times at which this host first saw shards in each state.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    small: BTreeMap<GroupId, Duration>,
    merged: BTreeMap<GroupId, Duration>,
}

/// Returns the even boundaries that the cluster was founded with, whatever the layout says now.
fn founding_boundaries(map: &ShardMap) -> Vec<Vec<u8>> {
    // The first shards have the lowest ids, in the order of their keys.
    let starts: BTreeMap<_, _> = map.shards().map(|(group, span)| (group, span.start)).collect();
    let starts: Vec<_> = starts.into_values().skip(1).collect();
    let Some(second) = starts.first().and_then(|start| key::slot(start)) else { return Vec::new() };

    let counts = (SLOTS / (second + 1) + 1..=SLOTS / second.max(1)).rev();
    counts.map(key::even_boundaries).find(|even| starts.starts_with(even)).unwrap_or_default()
}

impl<E: Environment> Merges for Placer<E> {
    fn small_shards(&self, map: &ShardMap) -> Vec<GroupId> {
        let env = self.env();
        let now = env.elapsed();
        let bytes_max = (self.layout.split_bytes / SMALL_DIVISOR).min(SMALL_BYTES_MAX);
        let is_small = |group| env.inspect(group, |shard| shard.usage().bytes <= bytes_max);

        // These spread the load, so they stay however little data there is.
        let founding = founding_boundaries(map);
        let fixed: BTreeSet<_> = founding.iter().chain(&self.layout.boundaries).collect();
        let small = map.shards().skip(1).filter(|(group, span)| {
            !fixed.contains(&span.start)
                && env.leads(*group)
                && is_small(*group) == Some(true)
                && self.check_not_held(*group, &span.start).is_ok()
        });

        let mut timers = self.timers.lock();
        let since = |group| timers.small.get(&group).copied().unwrap_or(now);
        timers.small = small.map(|(group, _)| (group, since(group))).collect();
        timers.merged.retain(|group, _| map.merges().any(|merge| merge.source == *group));

        let due = timers.small.iter().filter(|(_, since)| **since + SMALL_FOR <= now);
        due.map(|(group, _)| *group).collect()
    }

    async fn merge(&self, merge: &Merge) -> Result<(), Failure> {
        let Merge { number, source, target, ref span, .. } = *merge;
        self.check_not_held(source, &span.start)?;

        let copy = self.env().random();
        // The target goes first, so that the source keeps serving if the target is down.
        if !self.send(target, number, Step::BeginMerge(copy, span.start.clone())).await? {
            return Ok(());
        }

        self.send(source, number, Step::Close).await?;
        let mut export = self.export(source, number, &span.start)?;
        for chunk in export.last_pass(&Rows::new()) {
            self.send(target, number, Step::Stage(copy, chunk)).await?;
        }

        self.send(target, number, Step::Absorb(copy, span.clone(), export.clock)).await?;
        tracing::info!("merged {source} into {target}");
        Ok(())
    }

    async fn retire(&self, source: GroupId) -> Result<bool, Failure> {
        let now = self.env().elapsed();
        let since = *self.timers.lock().merged.entry(source).or_insert(now);
        if now < since + RETIRE_AFTER {
            return Ok(false);
        }
        self.env().retire(source).await.map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use paxos::sharding::placement::MapCommand;

    use super::*;

    #[test]
    fn founding_boundaries_are_recognized_from_the_map() {
        for shards in [1, 2, 3, 16, 100, 1000] {
            let mut map = ShardMap::default();
            map.change(MapCommand::Initialize(key::even_boundaries(shards)));
            assert_eq!(founding_boundaries(&map), key::even_boundaries(shards));
        }
    }
}
