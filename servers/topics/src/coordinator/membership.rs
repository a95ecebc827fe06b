//! The members and generations of one consumer group: Kafka's classic rebalance protocol.
//!
//! # Invariants
//!
//! - The phase is `Empty` exactly if there are no members.
//! - The members have at least one assignor in common, and distinct instance ids.
//! - A generation is assigned at most once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::limits::{MEMBERS_MAX, Room};
use super::member::{Caller, Member, Profile};
use crate::kafka::{
    DescribedGroup, DescribedMember, ErrorCode, JoinGroupMember, JoinGroupResponse,
};
use crate::metadata::Topics;

/// Where a group is in the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It has no members.
    #[default]
    Empty,
    /// It waits for all members to join the next generation.
    PreparingRebalance,
    /// It waits for the leader's assignment.
    CompletingRebalance,
    /// The generation is assigned.
    Stable,
}

/// A generation and a phase. A group never returns to a stage that it has left.
pub type Stage = (i32, Phase);

/// A request to be in the next generation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Join {
    /// The member's id.
    pub member_id: String,
    /// Whether the id was just issued. Any other id must belong to a member.
    pub is_new: bool,
    /// The kind of group, usually `consumer`.
    pub protocol_type: String,
    /// The member's timeouts and assignors.
    pub profile: Profile,
}

/// The members of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Membership {
    generation: i32,
    phase: Phase,
    protocol_type: String,
    /// The current generation's assignor.
    protocol: String,
    /// The member that computes the current generation's assignment.
    leader: String,
    pub(super) members: BTreeMap<String, Member>,
}

impl Membership {
    /// Returns the generation and the phase.
    pub fn stage(&self) -> Stage {
        (self.generation, self.phase)
    }

    /// Returns the kind of group, which is empty if it never had a member.
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns Kafka's name for the phase.
    pub fn state(&self) -> String {
        format!("{:?}", self.phase)
    }

    /// Answers a heartbeat.
    pub fn heartbeat(&self, caller: &Caller) -> Result<(), ErrorCode> {
        self.current_member(caller)?;
        self.refuse_in(Phase::PreparingRebalance)
    }

    /// Returns the answer to a member's join, or `None` while it waits for the others.
    ///
    /// `REBALANCE_IN_PROGRESS` means that a further rebalance has begun, which it has yet to join.
    pub fn joined(&self, caller: &Caller) -> Result<Option<JoinGroupResponse>, ErrorCode> {
        if self.member(&caller.member_id, caller.instance_id.as_deref())?.has_joined {
            return Ok(None);
        }
        self.refuse_in(Phase::PreparingRebalance)?;

        let members = self.members.iter().map(|(id, member)| JoinGroupMember {
            member_id: id.clone(),
            group_instance_id: member.profile.instance_id.clone(),
            metadata: member.profile.metadata(&self.protocol).cloned().unwrap_or_default(),
        });
        Ok(Some(JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: Some(self.protocol_type.clone()),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: caller.member_id.clone(),
            members: if caller.member_id == self.leader { members.collect() } else { Vec::new() },
            ..JoinGroupResponse::default()
        }))
    }

    /// Returns a member's assignment, or `None` while it waits for the leader.
    ///
    /// It stays available until the next generation begins, because with a cooperative assignor
    /// one member may rejoin before the others have read theirs.
    pub fn assignment(&self, caller: &Caller) -> Result<Option<Bytes>, ErrorCode> {
        let member = self.current_member(caller)?;
        if member.assignment.is_none() {
            self.refuse_in(Phase::PreparingRebalance)?;
        }
        Ok(member.assignment.clone())
    }

    /// Describes the group. Like Kafka, it shows metadata and assignments only while it is stable.
    pub fn describe(&self) -> DescribedGroup {
        let is_stable = self.phase == Phase::Stable;
        let shown =
            |bytes: Option<&Bytes>| bytes.filter(|_| is_stable).cloned().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| DescribedMember {
            member_id: id.clone(),
            group_instance_id: member.profile.instance_id.clone(),
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            metadata: shown(member.profile.metadata(&self.protocol)),
            assignment: shown(member.assignment.as_ref()),
        });

        DescribedGroup {
            state: self.state(),
            protocol_type: self.protocol_type.clone(),
            protocol_name: if is_stable { self.protocol.clone() } else { String::new() },
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn subscribes_to_any(&self, topics: &BTreeSet<String>) -> bool {
        !self.subscriptions().is_disjoint(topics)
    }

    pub(super) fn subscriptions(&self) -> BTreeSet<String> {
        let profiles = self.members.values().map(|member| &member.profile);
        profiles.filter_map(|profile| profile.topics(&self.protocol)).flatten().collect()
    }

    /// Returns the assigned partitions of each topic, or `None` if some member's are not known.
    pub(super) fn assigned(&self) -> Option<BTreeMap<String, BTreeSet<i32>>> {
        let mut assigned = BTreeMap::<_, BTreeSet<_>>::new();
        for member in self.members.values() {
            for topic in member.partitions()? {
                assigned.entry(topic.name).or_default().extend(topic.partitions);
            }
        }
        Some(assigned)
    }

    /// Returns whether the members are consumers, and none has some partition that they subscribe to.
    pub(super) fn misses_partitions(&self, topics: &Topics) -> bool {
        let Some(assigned) = self.assigned().filter(|_| self.has_consumers()) else { return false };
        self.subscriptions().iter().any(|name| {
            let existing = topics.get(name).map_or(0, |topic| topic.partitions.len());
            assigned.get(name).map_or(0, BTreeSet::len) < existing
        })
    }

    pub(super) fn has_consumers(&self) -> bool {
        !self.is_empty() && self.protocol_type == "consumer"
    }

    /// Returns the topics whose offsets must stay. Fails if the members do not name theirs.
    pub(crate) fn topics_in_use(&self) -> Result<BTreeSet<String>, ErrorCode> {
        let names_topics = |member: &Member| member.profile.topics(&self.protocol).is_some();
        if self.is_empty() || self.has_consumers() && self.members.values().all(names_topics) {
            return Ok(self.subscriptions());
        }
        Err(ErrorCode::NON_EMPTY_GROUP)
    }

    /// Returns the id of a member that is to leave. An operator names only a static one's instance.
    pub(super) fn identify(&self, caller: &Caller) -> Result<String, ErrorCode> {
        let instance_id = caller.instance_id.as_deref();
        let named = instance_id.filter(|_| caller.member_id.is_empty());
        let member_id = named.and_then(|id| self.id_of_instance(id)).unwrap_or(&caller.member_id);
        self.member(member_id, instance_id).map(|_| member_id.to_owned())
    }

    /// Makes the members, if there are any, join again.
    pub(super) fn request_rebalance(&mut self) {
        if !self.is_empty() {
            self.rebalance();
        }
    }

    pub(super) fn awaits_assignment_from(&self, member_id: &str) -> bool {
        self.phase == Phase::CompletingRebalance && self.leader == member_id
    }

    /// Returns false if a rebalance can only wait, because all members are static and none has joined.
    pub(super) fn can_end_stage(&self) -> bool {
        let mut members = self.members.values();
        self.phase != Phase::PreparingRebalance
            || members.any(|member| member.has_joined || member.profile.instance_id.is_none())
    }

    /// Admits commits from the current generation, and from outsiders if there are no members.
    pub(super) fn check_commit(&self, caller: &Caller) -> Result<(), ErrorCode> {
        if caller.generation < 0 && self.is_empty() {
            return Ok(());
        }
        self.current_member(caller)?;
        self.refuse_in(Phase::CompletingRebalance)
    }

    pub(super) fn join(&mut self, join: Join, room: Room) -> Result<(), ErrorCode> {
        let previous_id = self.check_join(&join, room)?;
        let needs_rebalance = previous_id.as_ref().is_none_or(|id| self.needs_rebalance(id, &join));

        if previous_id.as_ref() == Some(&self.leader) {
            self.leader.clone_from(&join.member_id);
        }
        let assignment = previous_id.and_then(|id| self.members.remove(&id)?.assignment);
        let member = Member { profile: join.profile, has_joined: needs_rebalance, assignment };
        self.members.insert(join.member_id, member);
        self.protocol_type = join.protocol_type;

        if needs_rebalance {
            self.rebalance();
        }
        Ok(())
    }

    /// Returns the id of the member that the join replaces: itself, or a static member's last run.
    fn check_join(&self, join: &Join, room: Room) -> Result<Option<String>, ErrorCode> {
        let instance_id = join.profile.instance_id.as_deref();
        let previous_id = if join.is_new && !self.members.contains_key(&join.member_id) {
            instance_id.and_then(|instance_id| self.id_of_instance(instance_id))
        } else {
            self.member(&join.member_id, instance_id)?;
            Some(join.member_id.as_str())
        };

        let has_room = match previous_id {
            Some(id) => room.can_grow || join.profile.bytes() <= self.members[id].profile.bytes(),
            None => room.can_add && self.members.len() < MEMBERS_MAX,
        };
        if !has_room {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }

        let is_same_type = self.is_empty() || self.protocol_type == join.protocol_type;
        let mut protocols = join.profile.protocol_names();
        if !is_same_type || !protocols.any(|name| self.all_support(name, previous_id)) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        Ok(previous_id.map(str::to_owned))
    }

    /// Returns false if the current generation can answer a known member's join.
    fn needs_rebalance(&self, previous_id: &str, join: &Join) -> bool {
        let previous = &self.members[previous_id].profile;
        let has_restarted = previous_id != join.member_id;
        let has_changed = previous.protocols != join.profile.protocols;

        match self.phase {
            Phase::Empty | Phase::PreparingRebalance => true,
            // The leader may be assigning partitions to the id from before the restart.
            Phase::CompletingRebalance => has_restarted || has_changed,
            Phase::Stable if has_restarted => {
                !join.profile.has_subscription_of(previous, &self.protocol)
            }
            // The leader rejoins when it sees that a topic's partitions have changed.
            Phase::Stable => has_changed || self.leader == previous_id,
        }
    }

    /// Stores the leader's assignment. A repetition has no effect.
    pub(super) fn assign(
        &mut self,
        caller: &Caller,
        mut assignments: BTreeMap<String, Bytes>,
        room: Room,
    ) -> Result<(), ErrorCode> {
        self.current_member(caller)?;
        if !self.awaits_assignment_from(&caller.member_id) {
            return Ok(());
        }
        if !room.can_grow {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }

        for (id, member) in &mut self.members {
            member.assignment = Some(assignments.remove(id).unwrap_or_default());
        }
        self.phase = Phase::Stable;
        Ok(())
    }

    pub(super) fn leave(&mut self, member_id: &str) -> Result<(), ErrorCode> {
        self.members.remove(member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        self.rebalance();
        Ok(())
    }

    /// Removes all members, which makes each join again and fetch its committed offsets.
    pub(super) fn clear(&mut self) {
        if !self.is_empty() {
            self.members.clear();
            self.rebalance();
        }
    }

    /// Removes the members whose sessions have expired, and those that an overdue stage waits for.
    pub(super) fn time_out(&mut self, expired: &[String], overdue: Option<Stage>) {
        let overdue_phase = overdue.filter(|stage| *stage == self.stage()).map(|(_, phase)| phase);
        let count_before = self.members.len();

        for id in expired {
            self.members.remove(id);
        }
        if overdue_phase == Some(Phase::CompletingRebalance) {
            self.members.remove(&self.leader);
        }
        if overdue_phase == Some(Phase::PreparingRebalance) {
            // A static member keeps its place until its session expires.
            self.members
                .retain(|_, member| member.has_joined || member.profile.instance_id.is_some());
            if self.members.values().any(|member| member.has_joined) {
                return self.begin_generation();
            }
        }

        if self.members.len() < count_before {
            self.rebalance();
        }
    }

    /// Starts or continues a rebalance, and ends its first phase if all members have joined.
    fn rebalance(&mut self) {
        self.phase = Phase::PreparingRebalance;
        if self.members.values().all(|member| member.has_joined) {
            self.begin_generation();
        }
    }

    fn begin_generation(&mut self) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.phase = if self.is_empty() { Phase::Empty } else { Phase::CompletingRebalance };

        if !self.members.get(&self.leader).is_some_and(|leader| leader.has_joined) {
            let successor = self.members.iter().find(|(_, member)| member.has_joined);
            self.leader = successor.map_or_default(|(id, _)| id.clone());
        }
        self.protocol = self.preferred_protocol().unwrap_or_default().to_owned();

        for member in self.members.values_mut() {
            member.has_joined = false;
            member.assignment = None;
        }
    }

    /// Returns the common assignor that most members prefer. The leader's order breaks a tie.
    fn preferred_protocol(&self) -> Option<&str> {
        let offered = self.members.get(&self.leader)?.profile.protocol_names();
        let common: Vec<_> = offered.filter(|name| self.all_support(name, None)).collect();

        let profiles = self.members.values().map(|member| &member.profile);
        let votes: Vec<_> = profiles
            .filter_map(|profile| profile.protocol_names().find(|name| common.contains(name)))
            .collect();
        common
            .into_iter()
            .rev()
            .max_by_key(|name| votes.iter().filter(|vote| *vote == name).count())
    }

    fn all_support(&self, protocol: &str, except: Option<&str>) -> bool {
        let mut members = self.members.iter().filter(|(id, _)| Some(id.as_str()) != except);
        members.all(|(_, member)| member.profile.metadata(protocol).is_some())
    }

    fn id_of_instance(&self, instance_id: &str) -> Option<&str> {
        let is_instance =
            |member: &Member| member.profile.instance_id.as_deref() == Some(instance_id);
        self.members.iter().find(|(_, member)| is_instance(member)).map(|(id, _)| id.as_str())
    }

    fn member(&self, member_id: &str, instance_id: Option<&str>) -> Result<&Member, ErrorCode> {
        let member = self.members.get(member_id).filter(|member| {
            instance_id.is_none() || member.profile.instance_id.as_deref() == instance_id
        });
        member.ok_or_else(|| match instance_id.and_then(|id| self.id_of_instance(id)) {
            Some(_) => ErrorCode::FENCED_INSTANCE_ID,
            None => ErrorCode::UNKNOWN_MEMBER_ID,
        })
    }

    fn current_member(&self, caller: &Caller) -> Result<&Member, ErrorCode> {
        let member = self.member(&caller.member_id, caller.instance_id.as_deref())?;
        if caller.generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        Ok(member)
    }

    fn refuse_in(&self, phase: Phase) -> Result<(), ErrorCode> {
        if self.phase == phase { Err(ErrorCode::REBALANCE_IN_PROGRESS) } else { Ok(()) }
    }
}
