//! Finds the local replicas that are not in sync. Each broker gossips its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use paxos::types::cluster::GroupId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Broker;

/// The pause between two scans grows with the partitions, so that an idle broker stays nearly idle.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(500);
/// How long the replicas of a new partition may take to start and to elect a leader.
const START_TIME: Duration = Duration::from_secs(3);
/// The most partitions that a report lists, so that it fits in the gossip.
const LISTED_MAX: usize = 8192;

/// The partitions whose replica on one broker is absent, stopped, being rebuilt or behind.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) enum Lagging {
    /// The broker has no current metadata, or too many to list.
    #[default]
    All,
    Only(BTreeSet<GroupId>),
}

impl Lagging {
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        match self {
            Self::All => true,
            Self::Only(groups) => groups.contains(&group),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Scanner {
    lagging: Lagging,
    next_scan: Option<Instant>,
    /// When each partition stops counting as new.
    started_at: BTreeMap<GroupId, Instant>,
}

impl Scanner {
    /// Returns the result of the latest scan, after making one if that is due.
    pub(super) fn lagging(&mut self, broker: &Broker) -> &Lagging {
        let now = Instant::now();
        if !broker.has_lease() {
            *self = Self::default();
        } else if self.next_scan <= Some(now) {
            self.scan(broker, now);
        }
        &self.lagging
    }

    fn scan(&mut self, broker: &Broker, now: Instant) {
        // What the first scan finds may have been created long ago.
        let start = if self.next_scan.is_some() { now + START_TIME } else { now };
        let with_start = |group| (group, *self.started_at.get(&group).unwrap_or(&start));
        self.started_at = broker.topics().groups().map(with_start).collect();
        self.next_scan = Some(now + PAUSE_PER_PARTITION * self.started_at.len() as u32);

        let host = broker.host();
        let votes = |group| {
            host.placement(group).zip(host.id()).is_some_and(|(at, id)| at.voters.contains(&id))
        };
        let started = self.started_at.iter().filter(|(_, at)| **at <= now).map(|(group, _)| *group);
        let groups: BTreeSet<_> =
            started.filter(|group| !host.is_caught_up(*group) && votes(*group)).collect();
        self.lagging = if groups.len() > LISTED_MAX { Lagging::All } else { Lagging::Only(groups) };
    }
}
