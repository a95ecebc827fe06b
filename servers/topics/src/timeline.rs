//! Timelines, which tell the records written after a restore from those that it lost.
//!
//! A restore or a forced recovery may shorten a partition. Without a floor, producers then use the
//! lost offsets again. An offset therefore identifies a record only within one timeline.

use paxos::HostService;
use paxos::types::cluster::GroupId;
use serde::{Deserialize, Serialize};

/// The number of timelines that a partition remembers.
pub(crate) const TIMELINES_MAX: usize = 16;

/// A period in which a group has lost no acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// The low half of the cluster's id, which a restore or a recovery of the cluster changes.
    pub cluster: u64,
    /// The group's id in the catalog, which a recovery of the group raises.
    pub group: u64,
}

impl Timeline {
    /// Returns the timeline of a group that is new in this cluster.
    pub fn first(cluster: u128, group: GroupId) -> Self {
        Self { cluster: cluster as u64, group: group.number() }
    }

    /// Returns a group's timeline, or `None` if this host's catalog does not list the group.
    pub fn current(host: &HostService, group: GroupId) -> Option<Self> {
        Some(Self::first(host.host()?.cluster().bits(), host.placement(group)?.group))
    }

    /// Returns whether this stored timeline has ended. `current` may come from a stale catalog.
    pub(crate) fn precedes(self, current: Self) -> bool {
        self.cluster != current.cluster || self.group < current.group
    }
}

/// The timelines in which a partition was written, oldest first, each with its first offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timelines(Vec<(Timeline, i64)>);

impl Timelines {
    /// Returns whether `timeline` has yet to be entered.
    pub fn is_new(&self, timeline: Timeline) -> bool {
        self.0.last().is_none_or(|(last, _)| last.precedes(timeline))
    }

    /// Records that the next record, at `end_offset`, is written in `timeline`.
    pub fn enter(&mut self, timeline: Timeline, end_offset: i64) {
        if self.is_new(timeline) {
            self.0.push((timeline, end_offset));
        }
        if self.0.len() > TIMELINES_MAX {
            self.0.remove(0);
        }
    }

    /// Returns the first offset whose record a consumer cannot have read during `old`.
    pub fn end_of(&self, old: Timeline, current: Timeline, end_offset: i64) -> i64 {
        let position = |wanted| self.0.iter().position(|(timeline, _)| *timeline == wanted);
        let next = position(old).map(|index| index + 1).or_else(|| position(current));
        next.and_then(|index| self.0.get(index)).map_or(end_offset, |(_, start)| *start)
    }
}
