//! Notes when leaders and members change and why, and since when a member is absent, without I/O.
//!
//! Each node keeps what it has seen in memory. Reports hold ages, so no clocks are compared.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Time};
use paxos_core::membership::Membership;

use crate::operations::admin::{Absence, ClusterEvent};
use crate::runtime::status::HandedOver;
use crate::service::protocol::own_report::{Insight, SeenEvent, Subject};

/// The most elections that are kept, and the most changes of members.
const EVENTS_MAX: usize = 5;
/// A leader's announcement of its shutdown can be lost. It is then unreachable within this time
/// after it has handed over.
const SHUTDOWN_TIME: Duration = Duration::from_secs(3);

/// Group 0, as this node sees it at one moment.
#[derive(Clone)]
pub(super) struct Sample {
    pub(super) own: ReplicaId,
    pub(super) leader: Option<Ballot>,
    pub(super) handed_over: Option<HandedOver>,
    /// The last leadership whose holder has announced its shutdown.
    pub(super) shut_down: Option<Ballot>,
    pub(super) connected: Vec<ReplicaId>,
    pub(super) membership: Membership,
    /// A node that catches up passes through memberships of the past.
    pub(super) has_caught_up: bool,
}

struct Election {
    at: Time,
    ballot: Ballot,
    cause: Cause,
}

#[derive(Clone, Copy)]
enum Cause {
    Start,
    HandedOver(ReplicaId, &'static str),
    ShutDown(ReplicaId),
    Unreachable(ReplicaId),
    SteppedDown(ReplicaId),
}

#[derive(Default)]
pub(super) struct Events {
    last: Option<Sample>,
    /// The last leader that was known.
    leader: Option<Ballot>,
    elections: VecDeque<Election>,
    changes: VecDeque<(Time, SeenEvent)>,
    /// Since when each member is not connected, and whether it never was.
    absent: BTreeMap<ReplicaId, (Time, bool)>,
    /// What other members have seen, with the ages that the events had at `inherited_at`.
    inherited: Vec<SeenEvent>,
    inherited_at: Time,
}

impl Events {
    pub(super) fn observe(&mut self, sample: Sample, now: Time) {
        let last = self.last.take();
        if let Some(last) = last.as_ref().filter(|last| last.has_caught_up) {
            self.note_changes(&last.membership, &sample.membership, now);
        }
        self.note_leader(&sample, now);

        let is_absent = |id: &ReplicaId| *id != sample.own && !sample.connected.contains(id);
        self.absent.retain(|id, _| is_absent(id) && sample.membership.contains(*id));
        for id in sample.membership.members().map(|member| member.id).filter(is_absent) {
            let was_connected = last.as_ref().is_some_and(|last| last.connected.contains(&id));
            self.absent.entry(id).or_insert((now, !was_connected));
        }

        if let Some(election) = self.elections.back_mut()
            && let Cause::SteppedDown(former) = election.cause
            && now.since(election.at) <= SHUTDOWN_TIME
            && self.absent.contains_key(&former)
        {
            election.cause = Cause::Unreachable(former);
        }
        self.last = Some(sample);
    }

    fn note_leader(&mut self, sample: &Sample, now: Time) {
        let Some(ballot) = sample.leader.filter(|_| sample.leader > self.leader) else { return };
        let cause = match (self.leader.replace(ballot), sample.handed_over) {
            // That election may have been long before this node's start.
            (None, _) if ballot.leader() != sample.own => return,
            (None, _) => Cause::Start,
            (Some(former), Some(note)) if (note.ballot, note.to) == (former, ballot.leader()) => {
                Cause::HandedOver(sample.own, note.cause)
            }
            (Some(former), _) if sample.shut_down == Some(former) => {
                Cause::ShutDown(former.leader())
            }
            (Some(former), _) if self.absent.contains_key(&former.leader()) => {
                Cause::Unreachable(former.leader())
            }
            (Some(former), _) => Cause::SteppedDown(former.leader()),
        };
        push(&mut self.elections, Election { at: now, ballot, cause });
    }

    fn note_changes(&mut self, old: &Membership, new: &Membership, now: Time) {
        let added = new.members().filter(|member| !old.contains(member.id));
        for id in old.members().chain(added).map(|member| member.id) {
            let Some((what, cause)) = self.change_of(id, old, new) else { continue };
            let event = ClusterEvent { age: Duration::ZERO, what: format!("{id} {what}"), cause };
            let subject = Subject::Member { after: old.epoch(), until: new.epoch() };
            push(&mut self.changes, (now, SeenEvent { subject, insight: Insight::Witness, event }));
        }
    }

    /// Returns what has happened to a member, and the cause if it shows.
    fn change_of(
        &self,
        id: ReplicaId,
        old: &Membership,
        new: &Membership,
    ) -> Option<(&'static str, Option<String>)> {
        let joining = || old.joining().iter().chain(new.joining());
        let arrival = || {
            let replaced = joining().find(|joining| joining.id == id)?.replaces?;
            Some(format!("it replaces {replaced}"))
        };
        let departure = || {
            let heir = joining().find(|joining| joining.replaces == Some(id));
            let absence = self.absent.get(&id).map(|_| "it was unreachable".to_owned());
            heir.map(|heir| format!("{} replaces it", heir.id)).or(absence)
        };

        let votes = |of: &Membership| of.contains(id).then(|| of.voter_index(id).is_some());
        let has_moved = old.members().filter(|member| member.id == id).any(|before| {
            new.members()
                .any(|now| now.id == id && now.addresses.first() != before.addresses.first())
        });
        match (votes(old), votes(new)) {
            (_, None) => Some(("was removed", departure())),
            (None, Some(false)) => Some(("joined", arrival())),
            (None | Some(false), Some(true)) => {
                Some(("became a voter", arrival().or_else(|| Some("it has caught up".to_owned()))))
            }
            (Some(true), Some(false)) => Some(("became an observer", departure())),
            (Some(_), Some(_)) => has_moved.then_some(("changed its address", None)),
        }
    }

    pub(super) fn seen(&self, now: Time) -> Vec<SeenEvent> {
        let own = self.last.as_ref().map(|last| last.own);
        let elections = self.elections.iter().map(|election| election.seen_by(own, now));
        let changes = self.changes.iter().cloned().map(|(at, mut seen)| {
            seen.event.age = now.since(at);
            seen
        });
        elections.chain(changes).chain(self.inherited(now)).collect()
    }

    /// Keeps another member's events, so that the list outlasts a rolling restart as the charts do.
    pub(super) fn inherit(&mut self, mut events: Vec<SeenEvent>, now: Time) {
        // The cause of a younger one may still change.
        events.retain(|seen| seen.event.age > SHUTDOWN_TIME);
        events.extend(self.inherited(now));
        self.inherited = merge(events.iter());
        self.inherited_at = now;
    }

    fn inherited(&self, now: Time) -> Vec<SeenEvent> {
        let mut events = self.inherited.clone();
        for seen in &mut events {
            seen.event.age = seen.event.age.saturating_add(now.since(self.inherited_at));
        }
        events
    }

    pub(super) fn absences(&self, now: Time) -> Vec<(ReplicaId, Absence)> {
        let absences = self.absent.iter().map(|(id, &(since, is_lower_bound))| {
            (*id, Absence { duration: now.since(since), is_lower_bound })
        });
        absences.collect()
    }
}

impl Election {
    fn seen_by(&self, own: Option<ReplicaId>, now: Time) -> SeenEvent {
        let winner = self.ballot.leader();
        let role = if own == Some(winner) { Insight::Winner } else { Insight::Witness };
        let (insight, cause) = match self.cause {
            Cause::Start => (Insight::Newcomer, "it found no leader after its start".to_owned()),
            Cause::HandedOver(former, why) => {
                (Insight::Initiator, format!("{former} handed over: {why}"))
            }
            Cause::ShutDown(former) => (role, format!("{former} was shut down")),
            Cause::Unreachable(former) => (role, format!("{former} stopped or was unreachable")),
            Cause::SteppedDown(former) if former == winner => {
                (role, "it had lost its quorum, stalled or restarted".to_owned())
            }
            Cause::SteppedDown(former) => (role, format!("{former} stepped down")),
        };

        let what = format!("{winner} became leader");
        let event = ClusterEvent { age: now.since(self.at), what, cause: Some(cause) };
        SeenEvent { subject: Subject::Election(self.ballot), insight, event }
    }
}

fn push<T>(events: &mut VecDeque<T>, event: T) {
    if events.len() == EVENTS_MAX {
        events.pop_front();
    }
    events.push_back(event);
}

/// Lists each event once, newest first, with its earliest sighting and its best-informed cause.
pub(super) fn merge<'a>(seen: impl Iterator<Item = &'a SeenEvent>) -> Vec<SeenEvent> {
    let mut seen: Vec<_> = seen.collect();
    seen.sort_by_key(|seen| core::cmp::Reverse((seen.insight, seen.event.cause.is_some())));

    let mut merged: Vec<SeenEvent> = Vec::new();
    for next in seen {
        match merged.iter_mut().find(|known| is_same(known, next)) {
            Some(known) => known.event.age = known.event.age.max(next.event.age),
            None => merged.push(next.clone()),
        }
    }

    merged.sort_by_key(|seen| seen.event.age);
    let mut counts = [0; 2];
    merged.retain(|seen| {
        let count = &mut counts[usize::from(matches!(seen.subject, Subject::Election(_)))];
        *count += 1;
        *count <= EVENTS_MAX
    });
    merged
}

/// A node sees a change in some epoch after its previous sample, so two nodes may name different ones.
fn is_same(one: &SeenEvent, other: &SeenEvent) -> bool {
    match (one.subject, other.subject) {
        (Subject::Member { after, until }, Subject::Member { after: from, until: to }) => {
            after < to && from < until && one.event.what == other.event.what
        }
        (one, other) => one == other,
    }
}

/// Returns the time since any node last had a link to a member.
pub(super) fn merge_absences(seen: impl Iterator<Item = Absence>) -> Option<Absence> {
    let (bounds, exact): (Vec<_>, Vec<_>) = seen.partition(|absence| absence.is_lower_bound);
    let longest_bound = bounds.into_iter().max_by_key(|absence| absence.duration);
    exact.into_iter().min_by_key(|absence| absence.duration).or(longest_bound)
}

#[cfg(test)]
mod tests {
    use paxos_core::membership::Member;

    use super::*;

    fn at(second: u64) -> Time {
        Time::ZERO.after(Duration::from_secs(second))
    }

    /// Replica `leader` leads in round `leader`.
    fn sample(own: u16, leader: u16, connected: &[u16], voters: u16) -> Sample {
        let voters = (1..=voters).map(ReplicaId::new).map(Member::new).collect();
        Sample {
            own: ReplicaId::new(own),
            leader: Some(Ballot::new(leader.into(), ReplicaId::new(leader))),
            handed_over: None,
            shut_down: None,
            connected: connected.iter().copied().map(ReplicaId::new).collect(),
            membership: Membership::majority(voters).expect("valid voters"),
            has_caught_up: true,
        }
    }

    /// Observes one sample each second.
    fn observed<const N: usize>(samples: [Sample; N]) -> Events {
        let mut events = Events::default();
        for (second, sample) in (0..).zip(samples) {
            events.observe(sample, at(second));
        }
        events
    }

    fn lines(nodes: &[&Events]) -> Vec<String> {
        let seen: Vec<_> = nodes.iter().flat_map(|node| node.seen(at(10))).collect();
        let line = |ClusterEvent { age, what, cause }| {
            format!("{age:?} {what}: {}", cause.unwrap_or_default())
        };
        merge(seen.iter()).into_iter().map(|seen| line(seen.event)).collect()
    }

    #[test]
    fn election_is_listed_once_with_the_cause_that_the_former_leader_gives() {
        let winner = observed([sample(2, 1, &[1], 2), sample(2, 2, &[1], 2)]);
        assert_eq!(lines(&[&winner]), ["9s replica 2 became leader: replica 1 stepped down"]);

        let ballot = Ballot::new(1, ReplicaId::new(1));
        let handed_over = Some(HandedOver { ballot, to: ReplicaId::new(2), cause: "asked" });
        let former =
            observed([sample(1, 1, &[2], 2), Sample { handed_over, ..sample(1, 2, &[2], 2) }]);
        let expected = [
            "9s replica 2 became leader: replica 1 handed over: asked",
            "10s replica 1 became leader: it found no leader after its start",
        ];
        assert_eq!(lines(&[&winner, &former]), expected);
    }

    #[test]
    fn shutdown_is_told_from_a_crash() {
        let after = |shut_down| {
            lines(&[&observed([
                sample(2, 1, &[1], 2),
                Sample { shut_down, ..sample(2, 2, &[], 2) },
            ])])
        };
        let ballot = Ballot::new(1, ReplicaId::new(1));
        assert_eq!(after(Some(ballot)), ["9s replica 2 became leader: replica 1 was shut down"]);
        assert!(after(None)[0].ends_with("replica 1 stopped or was unreachable"));
    }

    #[test]
    fn change_of_members_is_listed_unless_it_is_replayed() {
        let before = sample(2, 1, &[1], 3);
        let current = observed([before.clone(), sample(2, 1, &[1], 2)]);
        assert_eq!(lines(&[&current]), ["9s replica 3 was removed: it was unreachable"]);

        let starting = observed([Sample { has_caught_up: false, ..before }, sample(2, 1, &[1], 2)]);
        assert_eq!(lines(&[&starting]), [""; 0]);
    }

    #[test]
    fn absence_is_a_lower_bound_unless_some_node_saw_it_begin() {
        let witness = observed([sample(1, 1, &[2, 3], 3), sample(1, 1, &[2], 3)]);
        let restarted = observed([sample(2, 1, &[1], 3)]);
        let merged = |nodes: &[&Events]| {
            let seen = nodes.iter().flat_map(|node| node.absences(at(10)));
            let absence = merge_absences(seen.map(|(_, absence)| absence))?;
            Some((absence.duration.as_secs(), absence.is_lower_bound))
        };

        assert_eq!(merged(&[&restarted]), Some((10, true)));
        assert_eq!(merged(&[&restarted, &witness]), Some((9, false)));
    }
}
