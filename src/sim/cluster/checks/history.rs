//! Checks that each group of each cluster is linearizable, and keeps the writes that it began with.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use paxos_core::ids::{ClusterId, GroupId, Slot};

use super::recorder::{Entry, FOUNDING, Head, STEP, TIMER, WRITE};
use crate::sim::Rng;
use crate::sim::cluster::app::{Command, MAIN, Program, Replayed, Sample, triggers_bug};
use crate::sim::cluster::outcome::{Broken, Check};

/// For each group, the writes that a copy of the data must include.
pub(crate) type Heads = BTreeMap<GroupId, Head>;

/// A request that has succeeded.
pub(crate) struct Observation {
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    pub(crate) write: Option<String>,
    pub(crate) sent_at: Duration,
    pub(crate) sample: Sample,
}

/// What clients have seen of one group of one cluster.
#[derive(Default)]
struct Timeline {
    /// The writes that the operator's last order kept.
    kept: Head,
    /// Each longer history, with the time at which a client had seen it.
    seen: Vec<(Duration, Head)>,
    /// After `recover-groups`, requests before this time may still reach the replaced group.
    forked_until: Option<Duration>,
    /// The highest slot that clients of any cluster had seen when the operator gave that order.
    floor: Slot,
}

impl Timeline {
    fn newest(&self) -> Head {
        self.seen.last().map_or(self.kept, |(_, head)| *head)
    }

    /// Forgets what `head` lacks, if that begins with a command on which the faulty build panics.
    fn forget_skipped(&mut self, head: Head) {
        let lacking = self.newest().entries().take_while(|entry| !head.extends(entry.head));
        if lacking.last().is_some_and(|first| triggers_bug(&first.id)) {
            self.seen.retain(|(_, seen)| head.extends(*seen));
        }
    }
}

#[derive(Default)]
pub(crate) struct History {
    timelines: BTreeMap<(ClusterId, GroupId), Timeline>,
    /// The floors of the groups that a restored or recovered cluster lacks, and may create again.
    missing_floors: BTreeMap<(ClusterId, GroupId), Slot>,
    commands: BTreeMap<String, (GroupId, Vec<u8>)>,
    rejected: BTreeSet<(ClusterId, String)>,
    observations: Vec<Observation>,
    /// The groups that the operator has asked to delete.
    pub(crate) retired: BTreeSet<GroupId>,
    /// The clusters from which the operator has removed a member beside the faulty build. That
    /// overrides rule H26.
    pub(crate) may_skip_answered: BTreeSet<ClusterId>,
}

impl History {
    pub(crate) fn draw(
        &mut self,
        program: &dyn Program,
        group: GroupId,
        rng: &mut Rng,
    ) -> Option<Command> {
        self.draw_marked(program, group, "", rng)
    }

    /// Draws a command whose id ends with `mark`.
    pub(crate) fn draw_marked(
        &mut self,
        program: &dyn Program,
        group: GroupId,
        mark: &str,
        rng: &mut Rng,
    ) -> Option<Command> {
        let bytes = program.draw(rng)?;
        let id = format!("{WRITE}{:05}{mark}", self.commands.len());
        self.commands.insert(id.clone(), (group, bytes.clone()));
        Some(Command { id, bytes })
    }

    pub(crate) fn reject(&mut self, cluster: ClusterId, id: String) {
        self.rejected.insert((cluster, id));
    }

    pub(crate) fn observe(
        &mut self,
        observation: Observation,
        now: Duration,
    ) -> Result<(), Broken> {
        let Observation { cluster, group, sent_at, sample: Sample { head, .. }, .. } = observation;
        self.observations.push(observation);
        let timeline = self.timelines.entry((cluster, group)).or_default();
        let lacks = |class, other| {
            let detail = format!("{group} of cluster {cluster} is at {head}, and lacks {other}");
            Err(Check::Writes.broken(class, detail))
        };

        if timeline.forked_until > Some(sent_at) {
            return Ok(());
        }
        if !head.extends(timeline.kept) {
            return lacks("a restore or a recovery lost a write", timeline.kept);
        }
        if self.may_skip_answered.contains(&cluster) {
            timeline.forget_skipped(head);
        }
        if let Some((_, earlier)) = timeline.seen.iter().rfind(|(seen_at, _)| *seen_at < sent_at)
            && !head.extends(*earlier)
        {
            return lacks("an acknowledged write is missing", *earlier);
        }

        let newest = timeline.newest();
        if !newest.extends(head) {
            if !head.extends(newest) {
                return lacks("clients saw two histories", newest);
            }
            timeline.seen.push((now, head));
        }
        Ok(())
    }

    /// Rules B13 and B15: checks the slot of a write that a client has sent to this cluster.
    pub(crate) fn check_floor(
        &self,
        cluster: ClusterId,
        group: GroupId,
        sent_at: Duration,
        write: Head,
    ) -> Result<(), Broken> {
        let (floor, forked_until) = match self.timelines.get(&(cluster, group)) {
            Some(timeline) => (timeline.floor, timeline.forked_until),
            None => (self.missing_floors.get(&(cluster, group)).copied().unwrap_or_default(), None),
        };
        let is_above =
            |entry: Rc<Entry>| floor < entry.cx.slot() && floor.number() <= entry.cx.floor();
        if forked_until > Some(sent_at) || write.last().is_some_and(is_above) {
            return Ok(());
        }

        let detail = format!("{group} of cluster {cluster} has {write}, after {floor}");
        Err(Check::Writes.broken("a restore or a recovery hands out a number again", detail))
    }

    fn highest_seen(&self, group: GroupId) -> Slot {
        let of_group = self.observations.iter().filter(|observation| observation.group == group);
        let entries = of_group.filter_map(|observation| observation.sample.head.last());
        entries.map(|entry| entry.cx.slot()).max().unwrap_or_default()
    }

    /// Returns what a cluster must have now.
    pub(crate) fn heads(&self, cluster: ClusterId) -> Heads {
        let own = self
            .timelines
            .iter()
            .filter(|((of, group), _)| *of == cluster && !self.retired.contains(group));
        own.map(|((_, group), timeline)| (*group, timeline.newest())).collect()
    }

    /// Returns what a cluster had at an earlier time, in the groups that were never replaced.
    pub(crate) fn heads_at(&self, cluster: ClusterId, time: Duration) -> Heads {
        let earlier = |group| {
            let timeline = &self.timelines[&(cluster, group)];
            let (_, head) = timeline.seen.iter().rfind(|(seen_at, _)| *seen_at < time)?;
            timeline.forked_until.is_none().then_some((group, *head))
        };
        self.heads(cluster).into_keys().filter_map(earlier).collect()
    }

    /// Returns when the latest write was sent that lies within these last slots of a cluster's groups.
    pub(crate) fn last_sent_within(
        &self,
        cluster: ClusterId,
        ends: &BTreeMap<GroupId, Slot>,
    ) -> Option<Duration> {
        let is_within = |seen: &&Observation| {
            let slot = seen.sample.head.last().map(|entry| entry.cx.slot());
            let is_included =
                slot.zip(ends.get(&seen.group)).is_some_and(|(slot, end)| slot <= *end);
            seen.cluster == cluster && seen.write.is_some() && is_included
        };
        self.observations.iter().filter(is_within).map(|seen| seen.sent_at).max()
    }

    /// Returns the newest write that each cluster has acknowledged in each group.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = (ClusterId, GroupId, Head)> {
        let live = self.timelines.iter().filter(|((_, group), _)| !self.retired.contains(group));
        live.filter_map(|(&(cluster, group), timeline)| {
            Some((cluster, group, timeline.seen.last()?.1))
        })
    }

    /// Records what a restored or recovered cluster begins with.
    pub(crate) fn begin(&mut self, cluster: ClusterId, heads: Heads) {
        self.timelines.retain(|(of, _), _| *of != cluster);
        let seen: BTreeSet<_> = self.observations.iter().map(|seen| seen.group).collect();
        for group in seen.into_iter().filter(|group| *group != MAIN && !heads.contains_key(group)) {
            self.missing_floors.insert((cluster, group), self.highest_seen(group));
        }
        for (group, kept) in heads {
            let timeline =
                Timeline { kept, floor: self.highest_seen(group), ..Timeline::default() };
            self.timelines.insert((cluster, group), timeline);
        }
    }

    /// Records that a successor has replaced a group, whose clients had seen `acknowledged`.
    pub(crate) fn note_successor(
        &mut self,
        cluster: ClusterId,
        group: GroupId,
        acknowledged: Head,
    ) {
        let timeline = self.timelines.entry((cluster, group)).or_default();
        timeline.floor = acknowledged.last().map_or_default(|entry| entry.cx.slot());
    }

    /// Records an order to replace a group with a successor that has at least `kept`.
    pub(crate) fn fork(&mut self, cluster: ClusterId, group: GroupId, kept: Head) {
        let timeline = Timeline { kept, forked_until: Some(Duration::MAX), ..Timeline::default() };
        self.timelines.insert((cluster, group), timeline);
    }

    /// Sets the time from which no replica of a replaced group runs.
    pub(crate) fn end_forks_at(&mut self, time: Duration) {
        for timeline in self.timelines.values_mut() {
            timeline.forked_until = timeline.forked_until.and(Some(time));
        }
    }

    fn replayed(&self, id: &str) -> Replayed<'_> {
        match id.strip_prefix(STEP) {
            Some(rows) => {
                Replayed::Step(rows.parse().expect("the id of a step ends with a number"))
            }
            None if id == TIMER => Replayed::Timer,
            None if id == FOUNDING => Replayed::Founding,
            None => Replayed::Command(&self.commands[id].1),
        }
    }

    /// Checks that no command was applied twice, in another group, or after its rejection.
    pub(crate) fn check_commands(&self) -> Result<(), Broken> {
        for (&(cluster, group), timeline) in &self.timelines {
            let mut ids = BTreeSet::new();
            for entry in timeline.newest().entries() {
                if !matches!(self.replayed(&entry.id), Replayed::Command(_)) {
                    continue;
                }
                let class = if !ids.insert(entry.id.clone()) {
                    "a command was applied twice"
                } else if self.commands[&entry.id].0 != group {
                    "a command was applied in another group"
                } else if self.rejected.contains(&(cluster, entry.id.clone())) {
                    "a rejected command was applied"
                } else {
                    continue;
                };
                return Err(Check::Writes
                    .broken(class, format!("{} of {group}, cluster {cluster}", entry.head)));
            }
        }
        Ok(())
    }

    /// Compares every reply and every state that was read with a reference copy of the app.
    pub(crate) fn check_answers(&self, program: &dyn Program) -> Result<(), Broken> {
        let mut expected = BTreeMap::new();
        // The newest come first, so that one replay covers most of the others.
        for Observation { write, sample, .. } in self.observations.iter().rev() {
            if write.is_some() && *write != sample.head.last().map(|last| last.id.clone()) {
                return Err(
                    Check::Answers.broken("a client got the reply to another command", sample.head)
                );
            }
            if !expected.contains_key(&sample.head) {
                let mut entries: Vec<_> = sample.head.entries().collect();
                entries.reverse();
                let commands: Vec<_> =
                    entries.iter().map(|entry| (entry.cx, self.replayed(&entry.id))).collect();
                expected
                    .extend(entries.iter().map(|entry| entry.head).zip(program.replay(&commands)));
            }

            let Some(right) = expected.get(&sample.head) else { continue };
            let (what, digest) = if write.is_some() {
                ("the reply to", right.reply)
            } else {
                ("the state after", right.state)
            };
            if digest != sample.digest {
                let hint =
                    "`apply` may not be deterministic, or may read a field that is not serialized";
                let detail = format!("{what} {}; {hint}", sample.head);
                return Err(Check::Answers.broken("an answer differs from the reference's", detail));
            }
        }
        Ok(())
    }
}
