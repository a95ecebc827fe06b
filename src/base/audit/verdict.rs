//! Decides from the reports of one check which replicas keep their states.
//!
//! # Invariants
//!
//! - No two kept states differ.
//! - If a replica that serves has reported, a replica that serves is kept, unless the states are
//!   disputed or a replay has changed the state.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;

use super::{Action, Evidence, Fingerprint, Impasse, Provenance, Report};

/// The members that could report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Electorate {
    pub(crate) members: usize,
    /// The voters without a report.
    pub(crate) absent: usize,
    pub(crate) leader: ReplicaId,
    /// Whether a state is chosen even though an absent voter could decide.
    pub(crate) may_guess: bool,
}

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
    /// Why no state is kept, if that takes an operator or an absent voter to change.
    pub(crate) impasse: Option<Impasse>,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: ReplicaId,
    report: &'a Report,
    state: &'a Fingerprint,
    /// The number of reports that do not differ from this one.
    support: usize,
    /// The highest `served_through` of those reports. Rule H19.
    served_through: u64,
    is_lossy: bool,
    evidence: Evidence,
    /// Whether it has lost an earlier verdict.
    has_lost: bool,
    /// Whether its replay has changed the state, or may have.
    is_changed: bool,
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
    let has_dispute =
        reports.values().any(|report| report.evidence.is_some_and(|own| own.is_suspended));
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

        // An earlier release cannot tell a suspension from a lost verdict.
        let is_suspended = report.evidence.map_or(has_dispute, |own| own.is_suspended);
        let evidence = report.evidence.unwrap_or_default();
        candidates.push(Candidate {
            id,
            report,
            state,
            support: agreeing().count(),
            served_through: agreeing().map(|(_, other, _)| other.served_through).max().unwrap_or(0),
            is_lossy,
            evidence,
            has_lost: report.is_diverged && !is_suspended,
            is_changed: evidence.changed_at.is_some(),
        });
    }
    mark_unchecked_replays(&mut candidates);

    candidates.sort_by_key(|candidate| {
        let Candidate { id, report, is_lossy, has_lost, is_changed, .. } = *candidate;
        let weight = Reverse((candidate.served_through, candidate.support));
        let may_be_lossy = report.provenance != Provenance::Complete;
        let tie_break = (may_be_lossy, !report.was_confirmed, report.restored, id != leader);
        (is_changed, has_lost, is_lossy, weight, report.is_diverged, tie_break)
    });
    candidates
}

/// Marks the states that may have come from the same change as a changed replay. Rule H16.
fn mark_unchecked_replays(candidates: &mut [Candidate<'_>]) {
    let vouches = |one: &Candidate<'_>| candidates.iter().all(|other| one.vouches_against(other));
    let vouching: Vec<_> = candidates.iter().copied().filter(vouches).collect();
    for candidate in candidates {
        candidate.is_changed |= vouching.iter().all(|one| one.state.differs_from(candidate.state));
    }
}

/// Returns the candidates between which the absent voters could decide, if there are any.
fn contenders<'a>(ranked: &[Candidate<'a>], absent: usize) -> Vec<Candidate<'a>> {
    let Some(best) = ranked.first().filter(|best| !best.is_changed) else { return Vec::new() };
    // Removing the absent voters of a dispute is no evidence, so a tie remains one.
    let absent = absent.max(usize::from(ranked.iter().all(|one| one.evidence.is_suspended)));
    // An absent voter may show that the difference is older than both slots.
    let has_past = |other: &Candidate<'_>| {
        other.served_through >= best.served_through || absent > 0 && other.report.has_past()
    };
    let could_win = |other: &Candidate<'_>| {
        (other.has_lost, other.is_lossy) == (best.has_lost, best.is_lossy)
            && has_past(other)
            && (!other.is_changed || other.evidence.is_suspended)
            && other.support + absent > best.support
    };

    let contenders: Vec<_> = ranked.iter().copied().filter(could_win).collect();
    if are_alike(&contenders) { Vec::new() } else { contenders }
}

fn are_alike(candidates: &[Candidate<'_>]) -> bool {
    candidates.iter().all(|one| !candidates.iter().any(|other| one.state.differs_from(other.state)))
}

/// Returns the contender that an operator has chosen, or whose state alone a replay gave. Rule H17.
fn proven(contenders: &[Candidate<'_>]) -> Option<ReplicaId> {
    if let Some(chosen) = contenders.iter().find(|one| one.evidence.is_chosen) {
        return Some(chosen.id);
    }

    let replays = || contenders.iter().filter(|one| one.evidence.replayed.is_some());
    // Each of two programs may reproduce its own state.
    let covers_programs = contenders
        .iter()
        .all(|one| replays().any(|other| other.state.program == one.state.program));
    let is_reproduced = |one: &Candidate<'_>| {
        replays().any(|other| other.evidence.replayed == Some(one.state.digest()))
    };

    let reproduced: Vec<_> = contenders.iter().copied().filter(is_reproduced).collect();
    let winner = reproduced.iter().find(|one| !one.is_changed)?;
    (covers_programs && are_alike(&reproduced)).then_some(winner.id)
}

impl Verdict {
    pub(crate) fn of(reports: &BTreeMap<ReplicaId, Report>, electorate: Electorate) -> Self {
        let mut candidates = rank(reports, electorate.leader);
        let contenders = contenders(&candidates, electorate.absent);
        let winner = proven(&contenders);
        if let Some(winner) = winner {
            candidates.sort_by_key(|candidate| candidate.id != winner);
        } else if !contenders.is_empty() && !electorate.may_guess {
            // A replica that has lost to a contender is no party to the dispute.
            candidates.retain(|candidate| !candidate.has_lost || contenders[0].has_lost);
            return Self::undecided(&candidates);
        }
        Self::in_order(&candidates, winner, electorate)
    }

    /// Keeps no state, and replaces none.
    fn undecided(candidates: &[Candidate<'_>]) -> Self {
        let wait = |one: &Candidate<'_>| Loser { source: None, ..one.lose(candidates, false) };
        let losers = candidates.iter().map(wait).collect();
        Self { kept: Vec::new(), losers, has_majority: false, impasse: Some(Impasse::Dispute) }
    }

    /// Keeps each state that may serve, and does not differ from one that was kept before it.
    fn in_order(
        candidates: &[Candidate<'_>],
        winner: Option<ReplicaId>,
        electorate: Electorate,
    ) -> Self {
        let members = electorate.members;
        let mut kept: Vec<Candidate<'_>> = Vec::new();
        let mut losers = Vec::new();
        for candidate in candidates {
            let may_serve = if candidate.is_changed {
                false
            } else if !candidate.report.is_diverged
                || winner == Some(candidate.id) && !candidate.has_lost
            {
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

        let is_refused = electorate.absent == 0
            && !candidates.is_empty()
            && candidates.iter().all(|candidate| candidate.is_changed);
        if kept.is_empty() && !is_refused {
            // Nothing has spoken against a suspended state.
            losers.retain(|loser| !loser.evidence.is_suspended);
        }

        let has_majority = kept.len() * 2 > members;
        Self {
            kept: kept.iter().map(|one| (one.id, one.change(&kept, members))).collect(),
            losers: losers.iter().map(|loser| loser.lose(&kept, has_majority)).collect(),
            has_majority,
            impasse: is_refused.then_some(Impasse::ChangedReplay),
        }
    }
}

impl Candidate<'_> {
    /// Returns whether this state's past is independent of the replay that changed `other`.
    fn vouches_against(&self, other: &Self) -> bool {
        let Some(slot) = other.evidence.changed_at else { return true };
        let is_independent = self.report.was_confirmed
            || self.report.restored.max(self.evidence.unchanged_at) >= slot
            || self.report.served_through >= slot
            || self.state.program != other.state.program && !self.evidence.is_upgraded;
        is_independent && !self.has_lost && !self.is_changed
    }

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
        let will_stop = has_majority && self.state.explicit.is_some() && !self.is_changed;
        let source = kept.iter().find(|other| {
            self.state.accepts_copy_of(other.state) && (self.is_lossy || !other.is_lossy)
        });
        Loser {
            id: self.id,
            field: field.map(|index| index as u16),
            source: source.filter(|_| !will_stop).map(|source| source.id),
        }
    }
}

#[cfg(test)]
mod tests;
