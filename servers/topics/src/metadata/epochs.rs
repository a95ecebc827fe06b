//! Leader epochs, by which a consumer learns that its position is no longer valid.
//!
//! An election loses no record, so it keeps the epoch. A partition gets a new one with each timeline.
//!
//! # Invariants
//!
//! - A partition's epoch is above all earlier ones of its topic's name and index, because clients
//!   ignore a lower one. Epochs follow the log's time, so that this also holds for those that a
//!   restore has lost.

use std::collections::BTreeMap;

use paxos::types::cluster::GroupId;
use serde::{Deserialize, Serialize};

use crate::timeline::{TIMELINES_MAX, Timeline};

/// Epochs count seconds from the start of 2025, which lasts until 2088.
const ORIGIN_SECONDS: u64 = 1_735_689_600;
/// The latest time that an epoch follows. It leaves the numbers above for counting.
const SECONDS_MAX: i32 = 2_000_000_000;

/// A timeline, with the number by which clients know it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Epoch {
    /// Kafka's leader epoch, from 1.
    pub number: i32,
    /// The timeline that it stands for.
    pub timeline: Timeline,
}

/// The epochs of all partitions. There are none below level 1.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Epochs {
    /// The highest number of an epoch that has ended.
    ended: i32,
    /// Oldest first.
    by_group: BTreeMap<GroupId, Vec<Epoch>>,
}

impl Epochs {
    /// Returns a partition's newest epoch.
    pub fn last(&self, group: GroupId) -> Option<Epoch> {
        self.by_group.get(&group)?.last().copied()
    }

    /// Returns one of a partition's epochs, unless it never had or has forgotten that.
    pub fn find(&self, group: GroupId, number: i32) -> Option<Epoch> {
        self.by_group.get(&group)?.iter().find(|epoch| epoch.number == number).copied()
    }

    /// Returns whether a partition has yet to get an epoch for this timeline.
    pub fn is_due(&self, group: GroupId, timeline: Timeline) -> bool {
        self.last(group).is_none_or(|last| last.timeline.precedes(timeline))
    }

    pub(super) fn is_unused(&self) -> bool {
        self.ended == 0 && self.by_group.is_empty()
    }

    /// Ends the epochs of these partitions, and begins the next ones at this log time.
    pub(super) fn begin(&mut self, timelines: &BTreeMap<GroupId, Timeline>, millis: u64) {
        for group in timelines.keys() {
            self.end(*group);
        }

        let seconds = (millis / 1000).saturating_sub(ORIGIN_SECONDS);
        let seconds = i32::try_from(seconds).unwrap_or(SECONDS_MAX).min(SECONDS_MAX);
        let number = seconds.max(self.ended.saturating_add(1));

        for (&group, &timeline) in timelines {
            let epochs = self.by_group.entry(group).or_default();
            epochs.push(Epoch { number, timeline });
            if epochs.len() > TIMELINES_MAX {
                epochs.remove(0);
            }
        }
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.end(group);
        self.by_group.remove(&group);
    }

    fn end(&mut self, group: GroupId) {
        self.ended = self.ended.max(self.last(group).map_or(0, |epoch| epoch.number));
    }
}
