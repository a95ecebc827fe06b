//! Decides from the facts of a survey whether the cluster is healthy, without I/O.

use paxos_core::ids::ReplicaId;

use crate::base::links::Links;
use crate::operations::admin::{ClusterState, SurveyedMember};
use crate::service::survey::picture::cut_from;
use crate::service::survey::tolerance::Tolerance;

/// The most broken links that a summary names.
const NAMED_LINKS_MAX: usize = 5;

/// The condition of the groups beside group 0.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum OtherGroups {
    None,
    Whole,
    Troubled,
    /// One has a quorum, but no replica that answers.
    Unanswered,
    Unavailable,
}

/// What is missing only because a start or a change of members is in progress.
#[derive(Default)]
pub(super) struct Transitions {
    starting: Vec<ReplicaId>,
    /// The silent members that are being replaced, each with its successor.
    replaced: Vec<(ReplicaId, ReplicaId)>,
    /// The pending links, in both directions.
    links: Vec<(ReplicaId, ReplicaId)>,
}

impl Transitions {
    pub(super) fn of(members: &[SurveyedMember]) -> Self {
        let mut found = Self::default();
        for member in members {
            match member.replaced_by.filter(|_| member.silence.is_some()) {
                Some(successor) => found.replaced.push((member.id, successor)),
                None => found.starting.extend(member.is_starting.then_some(member.id)),
            }
            let pending = member.links.iter().filter(|link| link.is_pending);
            found.links.extend(pending.map(|link| (member.id, link.to)));
        }
        found
    }
}

pub(super) struct Facts<'a> {
    pub(super) links: &'a Links,
    /// Each member is in one of these three lists.
    pub(super) ready: Vec<ReplicaId>,
    pub(super) unready: Vec<ReplicaId>,
    pub(super) silent: Vec<ReplicaId>,
    /// The members whose votes count, whether or not they are ready.
    pub(super) voting: Vec<ReplicaId>,
    pub(super) transitions: Transitions,
    pub(super) has_leader: bool,
    pub(super) has_warnings: bool,
    pub(super) tolerance: Tolerance,
    pub(super) groups: OtherGroups,
}

impl Facts<'_> {
    /// Returns whether the verdict depends on members or links that the survey has not seen.
    pub(super) fn is_uncertain(&self) -> bool {
        let runs = |member: &ReplicaId| {
            let mut answered = self.ready.iter().chain(&self.unready);
            answered.any(|other| self.links.works(*member, *other) == Some(true))
        };
        let may_have_leader = self.tolerance.at_best.is_some() && self.silent.iter().any(runs);
        self.tolerance.at_worst != self.tolerance.at_best || !self.has_leader && may_have_leader
    }

    /// Returns the state and its reason.
    pub(super) fn judge(&self) -> (ClusterState, String) {
        let mut findings = Vec::from_iter(self.outage().map(str::to_owned));
        findings.extend(self.silences());
        findings.extend(self.missing_links());
        let (voting, others): (Vec<_>, Vec<_>) =
            self.unready.iter().copied().partition(|id| self.voting.contains(id));
        findings.extend(names(&voting).map(|names| format!("voting, but not ready: {names}")));
        findings.extend(names(&others).map(|names| format!("not ready: {names}")));
        if findings.is_empty() && self.groups == OtherGroups::Troubled {
            findings.push("some groups need attention".to_owned());
        }

        if self.outage().is_some() {
            (ClusterState::Unavailable, findings.join("; "))
        } else if findings.is_empty() {
            (ClusterState::Healthy, self.all_ready())
        } else {
            (ClusterState::Degraded, findings.join("; "))
        }
    }

    fn outage(&self) -> Option<&'static str> {
        let has_quorum = self.tolerance.failures.is_some();
        Some(match (self.has_leader, has_quorum) {
            (_, false) if self.is_uncertain() => {
                "this node finds no quorum, and cannot tell whether the others have one"
            }
            (false, true) if self.is_uncertain() => {
                "this node finds no leader, and cannot tell whether the others have one"
            }
            (false, true) => "there is no leader",
            (true, false) if self.groups != OtherGroups::None => "some groups have no quorum",
            (_, false) => "the cluster has no quorum",
            (true, true) if self.groups == OtherGroups::Unavailable => "some groups have no quorum",
            (true, true) if self.ready.is_empty() => "there is a quorum, but no member serves",
            (true, true) if self.groups == OtherGroups::Unanswered => {
                "some groups have a quorum, but no replica that serves"
            }
            (true, true) => return None,
        })
    }

    fn silences(&self) -> Vec<String> {
        let Transitions { starting, replaced, .. } = &self.transitions;
        let mut silent = self.silent.clone();
        silent.retain(|id| !starting.contains(id) && !replaced.iter().any(|(old, _)| old == id));

        let mut findings = Vec::from_iter(names(&silent).map(|of| format!("no answer from {of}")));
        findings.extend(replaced.iter().map(|(old, new)| format!("{new} is replacing {old}")));
        findings.extend(names(starting).map(|names| format!("starting: {names}")));
        findings
    }

    /// Names the broken and the pending links between members that have answered.
    fn missing_links(&self) -> Vec<String> {
        let mut answered = [&self.ready[..], &self.unready].concat();
        answered.sort_unstable();

        let mut broken = Vec::new();
        let mut pending = Vec::new();
        for (index, one) in answered.iter().enumerate() {
            for other in cut_from(self.links, *one, &answered[index..]) {
                let is_pending = self.transitions.links.contains(&(*one, other));
                let pairs = if is_pending { &mut pending } else { &mut broken };
                pairs.push(format!("{} and {}", one.number(), other.number()));
            }
        }

        let describe = |pairs: &[String], named: &str, counted: &str| match pairs.len() {
            0 => None,
            1..=NAMED_LINKS_MAX => Some(format!("{named} replicas {}", pairs.join(", "))),
            count => Some(format!("{count} links are {counted}")),
        };
        let broken = describe(&broken, "no link between", "broken");
        broken.into_iter().chain(describe(&pending, "connecting:", "being made")).collect()
    }

    fn all_ready(&self) -> String {
        let warnings = if self.has_warnings { ", with warnings" } else { "" };
        match self.ready.len() {
            1 => format!("the only member is ready{warnings}"),
            count => format!("all {count} members are ready{warnings}"),
        }
    }
}

/// Names the members, if there are any.
fn names(members: &[ReplicaId]) -> Option<String> {
    let numbers: Vec<_> = members.iter().map(|id| id.number().to_string()).collect();
    let noun = if numbers.len() == 1 { "replica" } else { "replicas" };
    (!numbers.is_empty()).then(|| format!("{noun} {}", numbers.join(", ")))
}
