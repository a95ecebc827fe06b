//! The replicated state of all consumer groups.
//!
//! # Invariants
//!
//! - A commit is checked against the generation at its own position in the log.
//! - Only the newest leadership can change a group. A deposed coordinator may still forward its
//!   commands, after their clients have retried elsewhere.
//! - All offsets of a partition belong to its entry in `timelines`. Only [`Command::Rewind`] changes
//!   that entry, and until then a later timeline can neither read nor write them.
//! - From level 1, no member keeps a position from before [`Command::Add`] in an added partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use paxos::types::cluster::GroupId;
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

use super::limits::{GROUPS_MAX, Room, STATE_BYTES_MAX};
use super::member::{Caller, Member};
use super::membership::{Join, Membership, Stage};
use crate::kafka::ErrorCode;
use crate::timeline::Timeline;

/// The level of the commands that release 0.1.3 lacks.
const ADMINISTRATION_LEVEL: u32 = 1;
/// The estimated memory of a group with its names, and of an offset without its metadata.
const GROUP_BYTES: usize = 1024;
const OFFSET_BYTES: usize = 96;
/// How long a group with neither members nor offsets is still listed.
const UNUSED_GROUP_RETENTION: Duration = Duration::from_secs(600);
/// How long after a restore a group's removed members may still try to commit.
const RESTORE_GUARD: Duration = Duration::from_secs(300);

/// A period in which one broker is the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    /// The timeline of the coordinator's own group.
    pub timeline: Timeline,
    /// The fencing token, which starts over in each timeline.
    pub token: u64,
}

/// A group's position in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The next offset to read.
    pub offset: i64,
    /// The client's own text.
    pub metadata: String,
}

/// The start of a partition's new timeline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rewind {
    /// The partition's topic.
    pub topic: String,
    /// The new timeline.
    pub timeline: Timeline,
    /// The offset at which the old one ended.
    pub offset: i64,
}

/// How a topic came by new partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// It is the first of its name.
    Created,
    /// It has the name of a deleted topic.
    Recreated,
    /// It had others before.
    Grown,
}

/// The new partitions of one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Addition {
    /// The topic's name.
    pub topic: String,
    /// How it came by them.
    pub origin: Origin,
    /// The index, the group and the timeline of each.
    pub partitions: Vec<(i32, GroupId, Timeline)>,
}

/// A change of the state. Variants are stored by number, so add new ones at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Begins a leadership.
    Lead(Leadership),
    /// Changes the group with this name.
    Group(Leadership, String, Change),
    /// Deletes the group with this name, unless it has members.
    Delete(Leadership, String),
    /// Drops the offsets that have been unused for this long, and the groups that are left empty.
    Expire(Duration),
    /// Drops the offsets of deleted partitions.
    Forget(BTreeSet<GroupId>),
    /// Moves partitions to a new timeline, and lowers their offsets to where the old one ended.
    Rewind(BTreeMap<GroupId, Rewind>),
    /// Records the timelines of new partitions, which members may read before anyone commits.
    Track(BTreeMap<GroupId, Timeline>),
    /// Like `Track`, and makes the groups that subscribe to these partitions read them whole.
    Add(Vec<Addition>),
}

/// A change of one group. Variants are stored by number, so add new ones at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Adds or updates a member.
    Join(Join),
    /// Stores the leader's assignment for each member.
    Assign(Caller, BTreeMap<String, Bytes>),
    /// Removes the member with this id.
    Leave(String),
    /// Stores positions in partitions, all or none.
    Commit(Caller, Vec<(GroupId, Timeline, Position)>),
    /// Acts on the coordinator's timers.
    TimeOut {
        /// The members whose sessions have expired.
        expired: Vec<String>,
        /// The stage that has outlasted the rebalance timeout.
        overdue: Option<Stage>,
    },
    /// Makes the members join again.
    Rebalance,
    /// Drops the offsets of these topics' partitions, unless a member subscribes to one.
    DeleteOffsets(BTreeMap<String, BTreeSet<GroupId>>),
    /// Like `Commit`, from a client that knows leader epochs.
    CommitWithEpochs(Caller, Vec<(GroupId, Timeline, Position)>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Committed {
    position: Position,
    /// Log time since the Unix epoch.
    at: Duration,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ConsumerGroup {
    membership: Membership,
    offsets: BTreeMap<GroupId, Committed>,
    /// The log time of its last rebalance or restore. Retention counts from no earlier than this.
    active_at: Duration,
    /// Whether no member has joined since a restore, or since one of its topics was recreated.
    is_restored: bool,
    /// Whether its last commit named leader epochs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    uses_epochs: bool,
}

impl ConsumerGroup {
    fn bytes(&self) -> usize {
        let members = self.membership.members.values().map(Member::bytes);
        let offsets =
            self.offsets.values().map(|entry| OFFSET_BYTES + entry.position.metadata.len());
        GROUP_BYTES + members.chain(offsets).sum::<usize>()
    }

    fn has_room_for(&self, partition: GroupId, position: &Position, room: Room) -> bool {
        self.offsets.get(&partition).map_or(room.can_add, |committed| {
            room.can_grow || position.metadata.len() <= committed.position.metadata.len()
        })
    }

    /// Removes the members, whose own positions may be in a timeline that has ended.
    fn restart(&mut self, now: Duration) {
        self.membership.clear();
        self.active_at = now;
        self.is_restored = true;
    }

    /// Reacts to new partitions, and stores at most `offsets_left` offsets for them.
    fn add(&mut self, additions: &[Addition], offsets_left: &mut usize, now: Duration) {
        let subscriptions = self.membership.subscriptions();
        let assigned = self.membership.assigned();

        for Addition { topic, origin, partitions } in additions {
            if !subscriptions.contains(topic) {
                continue;
            }

            // What a member already holds is a deleted partition of the same name. During a
            // rebalance that is not known, and cooperative members keep their positions.
            let is_held = assigned.as_ref().map_or(*origin == Origin::Recreated, |assigned| {
                let held = assigned.get(topic);
                held.is_some_and(|held| partitions.iter().any(|(index, ..)| held.contains(index)))
            });
            if is_held {
                self.restart(now);
            } else if *origin == Origin::Created {
                continue;
            }
            self.membership.request_rebalance();

            // With `auto.offset.reset=latest`, members would skip what is written until they start.
            for (_, partition, _) in partitions.iter().take(*offsets_left) {
                self.offsets
                    .insert(*partition, Committed { position: Position::default(), at: now });
                *offsets_left -= 1;
            }
        }
    }

    fn delete_offsets(
        &mut self,
        topics: &BTreeMap<String, BTreeSet<GroupId>>,
    ) -> Result<(), ErrorCode> {
        if self.membership.topics_in_use()?.iter().any(|topic| topics.contains_key(topic)) {
            return Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
        }

        for partition in topics.values().flatten() {
            self.offsets.remove(partition);
        }
        Ok(())
    }

    /// Returns whether a position may come from a member that a restore removed. Some clients
    /// commit once more before they rejoin, without a generation, as an operator's tool does.
    fn may_predate_restore(&self, partition: GroupId, position: &Position, now: Duration) -> bool {
        self.is_restored
            && !self.membership.protocol_type().is_empty()
            && now < self.active_at + RESTORE_GUARD
            && position.offset
                > self.offsets.get(&partition).map_or(0, |entry| entry.position.offset)
    }
}

/// All consumer groups. A partition is identified by the id of its Paxos group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerGroups {
    leadership: Option<Leadership>,
    groups: BTreeMap<String, Arc<ConsumerGroup>>,
    timelines: BTreeMap<GroupId, Timeline>,
    /// The sum of the groups' estimated sizes.
    bytes: usize,
}

impl App for ConsumerGroups {
    type Command = Command;
    /// The stage that a [`Change`] moved its group to, if any.
    type Reply = Result<Option<Stage>, ErrorCode>;

    fn apply(&mut self, cx: &Context, command: Command) -> Self::Reply {
        let now = cx.now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        match command {
            Command::Lead(leadership) => self.lead(leadership, now)?,
            Command::Group(leadership, ..) | Command::Delete(leadership, _)
                if self.leadership != Some(leadership) =>
            {
                return Err(ErrorCode::NOT_COORDINATOR);
            }
            Command::Group(_, name, change) => return self.change_group(name, change, now),
            Command::Delete(_, name) => self.delete(&name)?,
            Command::Expire(retention) => self.expire(retention, now),
            Command::Forget(partitions) => self.forget(&partitions),
            Command::Rewind(rewinds) => self.rewind(rewinds, now),
            Command::Add(additions) => self.add(additions, now),
            Command::Track(timelines) => {
                for (partition, timeline) in timelines {
                    self.timelines.entry(partition).or_insert(timeline);
                }
            }
        }
        Ok(None)
    }

    fn level(&self) -> u32 {
        ADMINISTRATION_LEVEL
    }

    fn level_of(command: &Command) -> u32 {
        let is_new = matches!(
            command,
            Command::Add(_)
                | Command::Group(
                    _,
                    _,
                    Change::Rebalance | Change::DeleteOffsets(_) | Change::CommitWithEpochs(..)
                )
        );
        if is_new { ADMINISTRATION_LEVEL } else { 0 }
    }

    fn fork(&self) -> Option<Self> {
        Some(self.clone())
    }
}

impl ConsumerGroups {
    /// Returns the members of a group, if it exists.
    pub fn membership(&self, group: &str) -> Option<&Membership> {
        self.groups.get(group).map(|group| &group.membership)
    }

    /// Returns each group's name and members.
    pub fn memberships(&self) -> impl Iterator<Item = (&String, &Membership)> {
        self.groups.iter().map(|(name, group)| (name, &group.membership))
    }

    /// Returns a group's committed positions, each with the timeline in which it is valid.
    pub fn positions(&self, group: &str) -> BTreeMap<GroupId, (Timeline, Position)> {
        let offsets = self.groups.get(group).into_iter().flat_map(|group| &group.offsets);
        offsets.map(|(id, entry)| (*id, (self.timelines[id], entry.position.clone()))).collect()
    }

    /// Returns whether a group's clients expect a leader epoch with each offset.
    pub(crate) fn uses_epochs(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|group| group.uses_epochs)
    }

    /// Returns whether new groups are refused.
    pub fn is_full(&self) -> bool {
        !Room::at(self.bytes).can_add || self.groups.len() >= GROUPS_MAX
    }

    pub(super) fn leadership(&self) -> Option<Leadership> {
        self.leadership
    }

    pub(super) fn timelines(&self) -> &BTreeMap<GroupId, Timeline> {
        &self.timelines
    }

    fn lead(&mut self, leadership: Leadership, now: Duration) -> Result<(), ErrorCode> {
        match self.leadership {
            Some(last) if last.timeline.precedes(leadership.timeline) => {
                self.retain_groups(|group| {
                    group.restart(now);
                    true
                });
            }
            Some(last) if last.timeline != leadership.timeline || last.token > leadership.token => {
                return Err(ErrorCode::NOT_COORDINATOR);
            }
            _ => {}
        }
        self.leadership = Some(leadership);
        Ok(())
    }

    fn change_group(
        &mut self,
        name: String,
        change: Change,
        now: Duration,
    ) -> <Self as App>::Reply {
        let existing = self.groups.remove(&name);
        let existed = existing.is_some();
        let mut room = Room::at(self.bytes);
        room.can_add &= existed || self.groups.len() < GROUPS_MAX;
        self.bytes -= existing.as_ref().map_or(0, |group| group.bytes());

        let mut shared = existing.unwrap_or_default();
        let group = Arc::make_mut(&mut shared);
        let old_stage = group.membership.stage();
        let outcome = self.apply_change(group, change, room, now);
        let new_stage = Some(group.membership.stage()).filter(|stage| *stage != old_stage);
        if new_stage.is_some() {
            group.active_at = now;
            group.is_restored = false;
        }

        if existed || !group.membership.is_empty() || !group.offsets.is_empty() {
            self.bytes += group.bytes();
            self.groups.insert(name, shared);
        }
        outcome.map(|()| new_stage)
    }

    fn apply_change(
        &mut self,
        group: &mut ConsumerGroup,
        change: Change,
        room: Room,
        now: Duration,
    ) -> Result<(), ErrorCode> {
        let uses_epochs = matches!(change, Change::CommitWithEpochs(..));
        match change {
            Change::Join(join) => group.membership.join(join, room),
            Change::Assign(caller, shares) => group.membership.assign(&caller, shares, room),
            Change::Leave(member_id) => group.membership.leave(&member_id),
            Change::Commit(caller, positions) | Change::CommitWithEpochs(caller, positions) => {
                group.membership.check_commit(&caller)?;
                self.commit(group, positions, room, now)?;
                group.uses_epochs = uses_epochs;
                Ok(())
            }
            Change::Rebalance => {
                group.membership.request_rebalance();
                Ok(())
            }
            Change::DeleteOffsets(topics) => group.delete_offsets(&topics),
            Change::TimeOut { expired, overdue } => {
                group.membership.time_out(&expired, overdue);
                Ok(())
            }
        }
    }

    fn commit(
        &mut self,
        group: &mut ConsumerGroup,
        positions: Vec<(GroupId, Timeline, Position)>,
        room: Room,
        now: Duration,
    ) -> Result<(), ErrorCode> {
        for (partition, timeline, position) in &positions {
            if self.timelines.get(partition).is_some_and(|stored| stored != timeline) {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
            if group.may_predate_restore(*partition, position, now) {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID);
            }
            if !group.has_room_for(*partition, position, room) {
                return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
            }
        }

        for (partition, timeline, position) in positions {
            self.timelines.entry(partition).or_insert(timeline);
            group.offsets.insert(partition, Committed { position, at: now });
        }
        Ok(())
    }

    fn delete(&mut self, name: &str) -> Result<(), ErrorCode> {
        let group = self.groups.get(name).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        if !group.membership.is_empty() {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }

        self.bytes -= group.bytes();
        self.groups.remove(name);
        Ok(())
    }

    fn expire(&mut self, retention: Duration, now: Duration) {
        self.retain_groups(|group| {
            if !group.membership.is_empty() {
                return true;
            }

            let idle = now.saturating_sub(group.active_at);
            if idle >= retention {
                group.offsets.retain(|_, committed| now.saturating_sub(committed.at) < retention);
            }
            !group.offsets.is_empty() || idle < retention.min(UNUSED_GROUP_RETENTION)
        });
    }

    fn add(&mut self, mut additions: Vec<Addition>, now: Duration) {
        // A repetition must not disturb the members that have joined since.
        for Addition { partitions, .. } in &mut additions {
            partitions.retain(|(_, partition, _)| !self.timelines.contains_key(partition));
            self.timelines.extend(partitions.iter().map(|(_, id, timeline)| (*id, *timeline)));
        }
        additions.retain(|addition| !addition.partitions.is_empty());

        let mut offsets_left = STATE_BYTES_MAX.saturating_sub(self.bytes) / OFFSET_BYTES;
        self.retain_groups(|group| {
            if group.membership.has_consumers() {
                group.add(&additions, &mut offsets_left, now);
            }
            true
        });
    }

    fn forget(&mut self, partitions: &BTreeSet<GroupId>) {
        self.timelines.retain(|partition, _| !partitions.contains(partition));
        self.retain_groups(|group| {
            group.offsets.retain(|partition, _| !partitions.contains(partition));
            true
        });
    }

    fn rewind(&mut self, mut rewinds: BTreeMap<GroupId, Rewind>, now: Duration) {
        // A repetition must not lower the offsets that were committed since.
        rewinds.retain(|partition, rewind| {
            self.timelines.get(partition).is_some_and(|stored| stored.precedes(rewind.timeline))
        });
        self.timelines.extend(rewinds.iter().map(|(id, rewind)| (*id, rewind.timeline)));
        let topics = rewinds.values().map(|rewind| rewind.topic.clone()).collect();

        self.retain_groups(|group| {
            let mut is_affected = group.membership.subscribes_to_any(&topics);
            for (partition, Committed { position, .. }) in &mut group.offsets {
                if let Some(rewind) = rewinds.get(partition) {
                    position.offset = position.offset.min(rewind.offset);
                    is_affected = true;
                }
            }
            if is_affected {
                group.restart(now);
            }
            true
        });
    }

    /// Updates every group, and keeps those for which `update` returns true.
    fn retain_groups(&mut self, mut update: impl FnMut(&mut ConsumerGroup) -> bool) {
        self.groups.retain(|_, group| update(Arc::make_mut(group)));
        self.bytes = self.groups.values().map(|group| group.bytes()).sum();
    }
}
