//! The table of topics, and its changes.

use std::collections::BTreeMap;
use std::ops::Range;

use paxos::types::cluster::GroupId;
use serde::{Deserialize, Serialize};

use super::config::Overrides;
use super::{Epochs, Refusal, first_producer_at, refuse};
use crate::kafka::ErrorCode;
use crate::partition::LogConfig;
use crate::timeline::Timeline;

/// The longest name of a topic, as in Kafka.
pub const NAME_BYTES_MAX: usize = 249;
/// The group of the first partition. Lower ids are reserved.
const FIRST_GROUP: u64 = 16;
/// More ids than can be allocated during a backup, or lost in a forced recovery.
const RESTORE_GAP: u64 = 1_000_000;
/// The most deleted names that are remembered one by one.
const DELETIONS_MAX: usize = 1024;

/// Checks a topic's name by Kafka's rules. No path is ever made from it.
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if matches!(name, "" | "." | "..") || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_legal)
    {
        return refuse(
            ErrorCode::INVALID_TOPIC_EXCEPTION,
            format!(
                "a topic's name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-', \
                 and is not '.' or '..'"
            ),
        );
    }
    Ok(())
}

/// A change of one topic.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Change {
    /// Creates it.
    Create {
        /// The number of its partitions.
        partitions: i32,
        /// The most partitions in all topics together.
        partitions_max: usize,
        /// Its settings.
        overrides: Overrides,
    },
    /// Adds partitions.
    Grow {
        /// The new total.
        partitions: i32,
        /// The most partitions in all topics together.
        partitions_max: usize,
    },
    /// Sets each setting, or resets it for `None`.
    Configure(BTreeMap<String, Option<String>>),
    /// Gives a new, empty group to the partition that has this retired one.
    Replace(GroupId),
    /// Deletes it.
    Delete,
    /// Deletes it if its first partition has this group, so that a recreated topic is kept.
    DeleteById(GroupId),
}

/// One topic.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Topic {
    /// The group of each partition. A new one may not exist yet.
    pub partitions: Vec<GroupId>,
    /// The settings that were given for it.
    pub overrides: Overrides,
    /// Producers with lower ids may have written records that a deletion or a restore has removed.
    inherited_producers_below: i64,
}

impl Topic {
    /// Returns its id, which changes when it is recreated or restored. Without that, librdkafka
    /// would not accept that it has fewer partitions.
    pub fn id(&self, cluster: u128) -> u128 {
        cluster << 64 | u128::from(self.partitions[0].number())
    }

    /// Returns the settings of its partitions.
    pub fn log_config(&self) -> LogConfig {
        let inherited_producers_below = self.inherited_producers_below;
        LogConfig { inherited_producers_below, ..super::config::log_config(&self.overrides) }
    }
}

/// When a topic was deleted.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
struct Deletion {
    version: u64,
    next_producer: i64,
}

/// All topics at one point of the log.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Topics {
    version: u64,
    /// The number of group ids that were allocated or skipped.
    groups_used: u64,
    deletions: BTreeMap<String, Deletion>,
    /// The newest deletion that was evicted. It stands for every name that is not listed.
    evicted: Deletion,
    by_name: BTreeMap<String, Topic>,
    #[serde(default, skip_serializing_if = "Epochs::is_unused")]
    epochs: Epochs,
}

impl Topics {
    /// Returns a number that grows with each change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns a topic.
    pub fn get(&self, name: &str) -> Option<&Topic> {
        self.by_name.get(name)
    }

    /// Returns a topic, or the error for a client that asked for it.
    pub fn find(&self, name: &str) -> Result<&Topic, Refusal> {
        let unknown = || refuse(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "the topic does not exist");
        self.get(name).map_or_else(unknown, Ok)
    }

    /// Returns the topics in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Topic)> {
        self.by_name.iter().map(|(name, topic)| (name.as_str(), topic))
    }

    /// Returns the group of a partition.
    pub fn group(&self, name: &str, index: i32) -> Option<GroupId> {
        self.get(name)?.partitions.get(usize::try_from(index).ok()?).copied()
    }

    /// Returns the groups of all partitions.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.by_name.values().flat_map(|topic| &topic.partitions).copied()
    }

    /// Returns the partitions' leader epochs.
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Returns whether the cluster may have been restored or recovered at some time.
    pub(crate) fn may_be_restored(&self) -> bool {
        self.groups_used >= RESTORE_GAP
    }

    /// Returns a version at or after the last deletion of this name, or 0 if there was none.
    pub fn deleted_in(&self, name: &str) -> u64 {
        self.deletion(name).version
    }

    /// Checks whether a change can be made, and returns the number of partitions that it adds.
    pub fn check(&self, name: &str, change: &Change) -> Result<usize, Refusal> {
        match *change {
            Change::Create { .. } if self.get(name).is_some() => {
                refuse(ErrorCode::TOPIC_ALREADY_EXISTS, format!("topic '{name}' already exists"))
            }
            Change::Create { partitions, partitions_max, .. } => {
                check_name(name)?;
                self.check_growth(0, partitions, partitions_max)
            }
            Change::Grow { partitions, partitions_max } => {
                self.check_growth(self.find(name)?.partitions.len(), partitions, partitions_max)
            }
            Change::Configure(_) | Change::Replace(_) | Change::Delete => {
                self.find(name).map(|_| 0)
            }
            Change::DeleteById(group) if self.group(name, 0) == Some(group) => Ok(0),
            Change::DeleteById(_) => refuse(ErrorCode::UNKNOWN_TOPIC_ID, "no topic has this id"),
        }
    }

    fn check_growth(&self, from: usize, to: i32, partitions_max: usize) -> Result<usize, Refusal> {
        let added = usize::try_from(to).unwrap_or(0).saturating_sub(from);
        if added == 0 {
            let message = format!("the number of partitions must be above {from}");
            return refuse(ErrorCode::INVALID_PARTITIONS, message);
        }

        let total = self.groups().count() + added;
        if total > partitions_max {
            let message = format!(
                "the cluster would have {total} partitions, above its limit of {partitions_max}; \
                 delete topics, or raise --partitions-max"
            );
            return refuse(ErrorCode::POLICY_VIOLATION, message);
        }
        Ok(added)
    }

    /// Makes a change, and returns the ids of the groups that it adds.
    pub(super) fn apply(
        &mut self,
        name: String,
        change: Change,
        next_producer: i64,
    ) -> Result<Range<u64>, Refusal> {
        let first_added = FIRST_GROUP + self.groups_used;
        let added = self.check(&name, &change)?;
        self.version += 1;

        let mut topic = self.by_name.remove(&name).unwrap_or(Topic {
            partitions: Vec::new(),
            overrides: Overrides::new(),
            inherited_producers_below: self.deletion(&name).next_producer,
        });
        topic.partitions.extend((0..added).map(|_| self.allocate_group()));

        match change {
            Change::Create { overrides, .. } => topic.overrides = overrides,
            Change::Grow { .. } => {}
            Change::Configure(settings) => {
                for (setting, value) in settings {
                    match value {
                        Some(value) => topic.overrides.insert(setting, value),
                        None => topic.overrides.remove(&setting),
                    };
                }
            }
            Change::Replace(retired) => {
                if let Some(group) = topic.partitions.iter_mut().find(|group| **group == retired) {
                    self.epochs.remove(retired);
                    *group = self.allocate_group();
                }
            }
            Change::Delete | Change::DeleteById(_) => {
                topic.partitions.iter().for_each(|group| self.epochs.remove(*group));
                self.record_deletion(name, next_producer);
                return Ok(Range::default());
            }
        }
        self.by_name.insert(name, topic);
        Ok(first_added..FIRST_GROUP + self.groups_used)
    }

    /// Begins the epochs that are due among these.
    ///
    /// If a partition may lack records that were acknowledged under its name, the existing producers
    /// may go on at any sequence number. librdkafka would stop for good after a refusal.
    pub(super) fn begin_epochs(
        &mut self,
        timelines: &BTreeMap<GroupId, Timeline>,
        millis: u64,
        next_producer: i64,
    ) {
        let may_be_restored = self.may_be_restored();
        let mut due = BTreeMap::new();
        for topic in self.by_name.values_mut() {
            for group in &topic.partitions {
                let Some(timeline) = timelines.get(group) else { continue };
                if !self.epochs.is_due(*group, *timeline) {
                    continue;
                }

                due.insert(*group, *timeline);
                let bound = &mut topic.inherited_producers_below;
                if may_be_restored || *bound > 0 || self.epochs.last(*group).is_some() {
                    *bound = first_producer_at(millis).max(next_producer).max(*bound);
                }
            }
        }

        self.epochs.begin(&due, millis);
        self.version += 1;
    }

    /// Skips the ids that the previous cluster may have allocated after this state. Their records
    /// and committed offsets can be in the same backup, and must not appear in a new topic.
    pub(super) fn skip_group_ids(&mut self) {
        self.groups_used += RESTORE_GAP;
    }

    fn deletion(&self, name: &str) -> Deletion {
        *self.deletions.get(name).unwrap_or(&self.evicted)
    }

    fn record_deletion(&mut self, name: String, next_producer: i64) {
        self.deletions.insert(name, Deletion { version: self.version, next_producer });
        if self.deletions.len() > DELETIONS_MAX
            && let Some(&oldest) = self.deletions.values().min_by_key(|deletion| deletion.version)
        {
            self.deletions.retain(|_, deletion| deletion.version > oldest.version);
            self.evicted = oldest;
        }
    }

    fn allocate_group(&mut self) -> GroupId {
        let group = GroupId::new(FIRST_GROUP + self.groups_used);
        self.groups_used += 1;
        group
    }
}
