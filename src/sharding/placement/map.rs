//! The metadata group's state: the owner of each span, and the splits and merges in progress.
//!
//! # Invariants
//!
//! - Once initialized, every key has exactly one owner.
//! - A plan is never cancelled, and no group is in two plans.
//! - Each plan has a higher number than all before it. A new shard's id is the number of its plan.

use core::ops::Bound;
use std::collections::BTreeMap;

use paxos_core::ids::GroupId;
use serde::{Deserialize, Serialize};

use crate::app::{App, Context};
use crate::sharding::placement::Span;

/// The id of the metadata group. Shards get the ids above it.
#[doc(hidden)]
pub const MAP_GROUP: GroupId = GroupId::new(1);

/// A new shard that is being set up.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Plan {
    /// The new group.
    pub target: GroupId,
    /// The keys that it takes over.
    pub span: Span,
    /// The shard that gives them up, or `None` for one of the first shards.
    pub source: Option<GroupId>,
}

/// A shard that is being merged into the one before it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Merge {
    /// Above the numbers of earlier merges and the ids of earlier shards, and below later ones.
    pub number: u64,
    /// The shard that gives up all its keys.
    pub source: GroupId,
    /// The shard that takes them over.
    pub target: GroupId,
    /// The keys.
    pub span: Span,
    /// Whether the map routes them to the target, so that only the source's removal remains.
    pub is_published: bool,
}

/// A change of the [`ShardMap`]. Each may be repeated or delayed, and is ignored if it no longer fits.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub enum MapCommand {
    /// Plans the first shards, with these keys between them.
    Initialize(Vec<Vec<u8>>),
    /// Plans to give a shard's keys from `at` on to a new group.
    Split {
        /// The shard.
        source: GroupId,
        /// The first key of the new group.
        at: Vec<u8>,
    },
    /// Routes a plan's span to its target, which has adopted it.
    Publish(GroupId),
    /// Ends the published plan of this target.
    Finish(GroupId),
    /// Plans to give all of a shard's keys to the shard before it.
    Merge(GroupId),
    /// Routes the keys of this source to the target of its merge, which has taken them over.
    PublishMerge(GroupId),
    /// Ends the published merge of this source, whose group is retired.
    FinishMerge(GroupId),
}

/// The owner of every key.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ShardMap {
    version: u64,
    /// Each shard, under its first key.
    owners: BTreeMap<Vec<u8>, GroupId>,
    /// Each plan, under its number. If that is not its target's id, it is a merge.
    plans: BTreeMap<GroupId, Plan>,
    /// The number of plans ever made.
    planned: u64,
}

impl ShardMap {
    /// Returns a number that grows with every change, and is 0 until the map is initialized.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the shard that owns `key`, or `None` if the map is not initialized.
    pub fn owner(&self, key: &[u8]) -> Option<GroupId> {
        let mut before = self.owners.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map(|(_, group)| *group)
    }

    /// Returns the shards in the order of their keys.
    pub fn shards(&self) -> impl Iterator<Item = (GroupId, Span)> {
        let ends = self.owners.keys().skip(1).cloned().map(Some).chain([None]);
        let shards = self.owners.iter().zip(ends);
        shards.map(|((start, group), end)| (*group, Span { start: start.clone(), end }))
    }

    /// Returns the plans for new shards that are in progress.
    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans.iter().filter(|(number, plan)| **number == plan.target).map(|(_, plan)| plan)
    }

    /// Returns the merges in progress.
    pub fn merges(&self) -> impl Iterator<Item = Merge> {
        self.plans.iter().filter_map(|(number, plan)| {
            let source = plan.source.filter(|_| *number != plan.target)?;
            Some(Merge {
                number: number.number(),
                source,
                target: plan.target,
                span: plan.span.clone(),
                is_published: self.owners.get(&plan.span.start) != Some(&source),
            })
        })
    }

    /// Returns whether a group is the source or the target of a plan or of an unpublished merge.
    pub fn is_busy(&self, group: GroupId) -> bool {
        let mut merges = self.merges().filter(|merge| !merge.is_published);
        self.plans().any(|plan| plan.target == group || plan.source == Some(group))
            || merges.any(|merge| merge.target == group || merge.source == group)
    }

    /// Applies a command, if it still fits.
    pub fn change(&mut self, command: MapCommand) {
        self.version += u64::from(self.try_change(command).is_some());
    }

    fn try_change(&mut self, command: MapCommand) -> Option<()> {
        match command {
            MapCommand::Initialize(mut starts) => {
                self.owners.is_empty().then_some(())?;
                starts.push(Vec::new());
                starts.sort();
                starts.dedup();
                for (place, start) in starts.iter().enumerate() {
                    let span = Span { start: start.clone(), end: starts.get(place + 1).cloned() };
                    let target = self.plan(None, span);
                    self.owners.insert(start.clone(), target);
                }
            }
            MapCommand::Split { source, at } => {
                let (_, span) = self.shards().find(|(group, _)| *group == source)?;
                (span.can_split_at(&at) && !self.is_busy(source)).then_some(())?;
                self.plan(Some(source), Span { start: at, end: span.end });
            }
            MapCommand::Publish(target) => {
                self.owners.insert(self.plans.get(&target)?.span.start.clone(), target);
            }
            MapCommand::Finish(target) => {
                self.owners.get(&self.plans.get(&target)?.span.start)?;
                self.plans.remove(&target);
            }
            MapCommand::Merge(source) => {
                let (_, span) = self.shards().find(|(group, _)| *group == source)?;
                let (_, &target) = self.owners.range(..span.start.clone()).next_back()?;
                (!self.is_busy(source) && !self.is_busy(target)).then_some(())?;
                let number = self.next_number();
                self.plans.insert(number, Plan { target, span, source: Some(source) });
            }
            MapCommand::PublishMerge(source) => {
                let merge = self.merges().find(|of| of.source == source && !of.is_published)?;
                self.owners.remove(&merge.span.start);
            }
            MapCommand::FinishMerge(source) => {
                let merge = self.merges().find(|of| of.source == source && of.is_published)?;
                self.plans.remove(&GroupId::new(merge.number));
            }
        }
        Some(())
    }

    fn next_number(&mut self) -> GroupId {
        self.planned += 1;
        GroupId::new(MAP_GROUP.number() + self.planned)
    }

    fn plan(&mut self, source: Option<GroupId>, span: Span) -> GroupId {
        let target = self.next_number();
        self.plans.insert(target, Plan { target, span, source });
        target
    }
}

impl App for ShardMap {
    type Command = MapCommand;
    type Reply = ();

    fn apply(&mut self, _: &Context, command: MapCommand) {
        self.change(command);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_changes_the_owner_when_published_and_ignores_stale_commands() {
        let [low, high, new] = [2, 3, 4].map(GroupId::new);
        let split = |at: &str| MapCommand::Split { source: low, at: at.into() };
        let mut map = ShardMap::default();
        assert_eq!(map.owner(b"a"), None);
        map.change(MapCommand::Initialize(vec![b"m".into()]));
        map.change(MapCommand::Finish(low));
        map.change(MapCommand::Finish(high));
        for ignored in [split(""), split("m"), MapCommand::Initialize(Vec::new())] {
            map.change(ignored);
        }
        assert_eq!((map.version(), map.plans().count()), (3, 0));

        for command in [split("f"), split("c"), MapCommand::Finish(new)] {
            map.change(command);
        }
        assert_eq!((map.owner(b"g"), map.plans().count()), (Some(low), 1));
        for command in [MapCommand::Publish(new), MapCommand::Finish(new), split("f")] {
            map.change(command);
        }
        let owners = [b"e", b"f", b"m"].map(|key| map.owner(key));
        assert_eq!((owners, map.plans().count()), ([Some(low), Some(new), Some(high)], 0));
    }
}
