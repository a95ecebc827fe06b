//! Decides from the reports of one check which replicas keep their states.
//!
//! # Invariants
//!
//! - No two kept states differ.
//! - If a replica that serves has reported, a replica that serves is kept.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;

use super::{Action, Fingerprint, Provenance, Report};

/// A replica that must not serve from its state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Loser {
    pub(crate) id: ReplicaId,
    /// The index of a differing field in its report.
    pub(crate) field: Option<u16>,
    /// A kept replica whose state may replace its own.
    pub(crate) source: Option<ReplicaId>,
}

#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Verdict {
    /// In order of preference, each with the change to its standing.
    pub(crate) kept: Vec<(ReplicaId, Option<Action>)>,
    pub(crate) losers: Vec<Loser>,
    /// Whether more than half of all members are kept.
    pub(crate) has_majority: bool,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: ReplicaId,
    report: &'a Report,
    state: &'a Fingerprint,
    /// The number of reports that do not differ from this one.
    support: usize,
    is_lossy: bool,
}

/// Returns whether a state may come from a snapshot that a release without audits made after `other`
/// was upgraded. That release drops the new fields of the other's commands, and records nothing.
fn may_have_unmarked_loss(report: &Report, other: &Report) -> bool {
    other.mixed_since.is_some_and(|upgraded| {
        !other.is_diverged
            && report.restored > upgraded
            && report.mixed_since.is_none_or(|own| own > upgraded)
    })
}

/// Returns the replicas that reported a state, the most trustworthy first. Rule H11.
fn rank(reports: &BTreeMap<ReplicaId, Report>, leader: ReplicaId) -> Vec<Candidate<'_>> {
    let states = || {
        reports.iter().filter_map(|(id, report)| Some((*id, report, report.fingerprint.as_ref()?)))
    };
    let mut candidates = Vec::new();
    for (id, report, state) in states() {
        let agreeing = || states().filter(|(_, _, other)| !state.differs_from(other));
        let is_lossy = report.provenance != Provenance::Complete
            && agreeing().any(|(_, other, _)| other.provenance == Provenance::Lossy);
        let is_lossy = is_lossy
            || states().any(|(_, other, theirs)| {
                // The earlier release compared an explicit digest too, and let the majority decide.
                state.explicit.is_none()
                    && may_have_unmarked_loss(report, other)
                    && state.differs_from(theirs)
            });
        candidates.push(Candidate { id, report, state, support: agreeing().count(), is_lossy });
    }

    candidates.sort_by_key(|&Candidate { id, report, support, is_lossy, .. }| {
        let may_be_lossy = report.provenance != Provenance::Complete;
        let tie_break = (may_be_lossy, !report.was_confirmed, report.restored, id != leader);
        (report.is_diverged, is_lossy, Reverse(support), tie_break)
    });
    candidates
}

impl Verdict {
    pub(crate) fn of(
        reports: &BTreeMap<ReplicaId, Report>,
        members: usize,
        leader: ReplicaId,
    ) -> Self {
        let candidates = rank(reports, leader);
        let mut kept: Vec<Candidate<'_>> = Vec::new();
        let mut losers = Vec::new();
        for candidate in &candidates {
            let may_serve = if !candidate.report.is_diverged {
                true
            } else if !kept.is_empty() {
                // Another release may agree only because it cannot compare the field that differs.
                kept.iter().any(|other| other.state.has_fields_of(candidate.state))
            } else if candidate.is_lossy {
                // An absent member may hold the value that this one dropped.
                candidates.len() >= members
            } else {
                candidates.len() * 2 > members
            };

            if may_serve && !kept.iter().any(|other| other.state.differs_from(candidate.state)) {
                kept.push(*candidate);
            } else {
                losers.push(candidate);
            }
        }

        let has_majority = kept.len() * 2 > members;
        Self {
            kept: kept.iter().map(|one| (one.id, one.change(&kept, members))).collect(),
            losers: losers.iter().map(|loser| loser.lose(&kept, has_majority)).collect(),
            has_majority,
        }
    }
}

impl Candidate<'_> {
    /// Returns the change to the standing of a kept replica.
    fn change(&self, kept: &[Self], members: usize) -> Option<Action> {
        // Only one program compares all of a state.
        let equals = || kept.iter().filter(|other| other.state.has_program_of(self.state));
        let is_complete = equals().count() >= members
            || equals().any(|other| other.report.provenance == Provenance::Complete);
        if is_complete && self.report.provenance != Provenance::Complete {
            return Some(Action::KeepAsComplete);
        }

        let alike = kept.iter().filter(|other| other.state.has_fields_of(self.state));
        if self.report.mixed_since.is_some() && alike.count() >= members {
            return Some(Action::KeepAsUnanimous);
        }
        self.report.is_diverged.then_some(Action::Keep)
    }

    /// Names the difference, and picks the source of the repair. Rule H13.
    fn lose(&self, kept: &[Self], has_majority: bool) -> Loser {
        let field = kept.iter().find_map(|other| self.state.differing_field(other.state));
        // Rule H2 stops such a minority.
        let will_stop = has_majority && self.state.explicit.is_some();
        let source = kept.iter().find(|other| {
            other.state.has_fields_of(self.state) && (self.is_lossy || !other.is_lossy)
        });
        Loser {
            id: self.id,
            field: field.map(|index| index as u16),
            source: source.filter(|_| !will_stop).map(|source| source.id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::FieldDigest;

    /// The report of a release with one field per value.
    fn state(values: &[u64]) -> Report {
        let release = Some(values.len() as u64);
        let fields = (0..).zip(values).map(|(path, value)| FieldDigest {
            path,
            form: 0,
            portable: Some(*value),
            exact: Some(*value),
        });

        let fields = fields.collect();
        let fingerprint = Fingerprint { program: release, schema: release, explicit: None, fields };
        Report { fingerprint: Some(fingerprint), ..Report::default() }
    }

    fn lossy(values: &[u64]) -> Report {
        Report { provenance: Provenance::Lossy, ..state(values) }
    }

    fn diverged(report: Report) -> Report {
        Report { is_diverged: true, ..report }
    }

    /// Judges the reports of replicas 1, 2, ... of three, led by the first.
    fn judge(reports: &[Report]) -> Verdict {
        let reports = (1..).map(ReplicaId::new).zip(reports.iter().cloned()).collect();
        Verdict::of(&reports, 3, ReplicaId::new(1))
    }

    /// Returns each loser with its source.
    fn losers(reports: &[Report]) -> Vec<(u16, Option<u16>)> {
        let numbers = |loser: &Loser| (loser.id.number(), loser.source.map(ReplicaId::number));
        judge(reports).losers.iter().map(numbers).collect()
    }

    /// **H11** A verdict keeps no two states that differ. It prefers a replica that serves, then a
    /// state that is not lossy, then the state that most reports agree with.
    #[test]
    fn h11_verdict_prefers_complete_states_and_then_the_majority() {
        assert_eq!(losers(&[state(&[1]), state(&[2]), state(&[2])]), [(1, Some(2))]);
        assert_eq!(losers(&[state(&[1]), state(&[2]), state(&[3])]), [(2, Some(1)), (3, Some(1))]);
        assert_eq!(losers(&[Report { restored: 9, ..state(&[1]) }, state(&[2])]), [(1, Some(2))]);
        assert_eq!(losers(&[diverged(state(&[1])), state(&[2])]), [(1, Some(2))]);

        let copy = Report { provenance: Provenance::Received, ..state(&[100]) };
        assert_eq!(losers(&[lossy(&[100]), copy, state(&[97])]), [(1, Some(3)), (2, Some(3))]);

        // The old release agrees with two replicas that differ from each other.
        assert_eq!(losers(&[state(&[1]), state(&[1, 5]), state(&[1, 7])]), [(3, Some(2))]);
    }

    /// **H13** A state is replaced only by a kept state of the same program or with the same names,
    /// and by a lossy state only if it is lossy itself.
    #[test]
    fn h13_repair_drops_no_field() {
        assert_eq!(losers(&[state(&[1]), state(&[1]), state(&[2, 5])]), [(3, None)]);
        assert_eq!(losers(&[state(&[1]), state(&[2, 5]), state(&[2, 5])]), [(1, None)]);
        assert_eq!(losers(&[lossy(&[100]), diverged(state(&[97]))]), [(2, None)]);
    }

    #[test]
    fn diverged_replicas_serve_again_only_if_no_absent_member_can_know_better() {
        let kept = |report: Report, count| judge(&vec![diverged(report); count]).kept.len();
        assert_eq!([1, 2, 3].map(|count| kept(state(&[1]), count)), [0, 2, 3]);
        assert_eq!([1, 2, 3].map(|count| kept(lossy(&[1]), count)), [0, 0, 3]);
    }

    #[test]
    fn first_upgraded_replica_beats_snapshots_that_the_old_library_made_afterwards() {
        let first = |value| Report { mixed_since: Some(5), restored: 9, ..state(&[value]) };
        let later = |restored| Report { restored, ..state(&[100]) };
        assert_eq!(losers(&[later(9), later(9), first(97)]), [(1, Some(3)), (2, Some(3))]);
        assert_eq!(losers(&[later(5), later(5), first(97)]), [(3, Some(1))]);

        assert_eq!(judge(&[first(100), later(9)]).kept[0].1, None);
        let all = judge(&[first(100), later(9), later(9)]);
        assert_eq!(all.kept[0].1, Some(Action::KeepAsUnanimous));
    }

    #[test]
    fn complete_state_wins_a_tie_with_a_copy_whose_source_is_absent() {
        let copy =
            Report { provenance: Provenance::Received, was_confirmed: true, ..state(&[100]) };
        assert_eq!(losers(&[copy, state(&[97])]), [(1, Some(2))]);
    }

    #[test]
    fn only_the_same_program_proves_a_lossy_state_complete() {
        let change = |other| judge(&[other, lossy(&[1])]).kept[1].1;
        assert_eq!(change(state(&[1])), Some(Action::KeepAsComplete));
        assert_eq!(change(state(&[1, 3])), None);
        assert_eq!(change(lossy(&[1])), None);
    }
}
