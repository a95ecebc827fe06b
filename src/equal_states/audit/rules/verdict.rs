//! Decides from the reports of one check which replicas keep their states.
//!
//! # Invariants
//!
//! - No two kept states differ.
//! - A state loses only to states that include its past, unless an operator has decided.
//! - A verdict that keeps no state names a remedy on each replica, or a replay has changed.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;

use super::{Action, Evidence, Fingerprint, Past, Provenance, Report, Subject};

/// Why a verdict keeps no state.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Impasse {
    Dispute,
    ChangedReplay,
}

/// The members that could report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Electorate {
    pub(crate) subject: Subject,
    pub(crate) members: usize,
    /// The voters without a report.
    pub(crate) absent: usize,
    pub(crate) leader: ReplicaId,
    /// Whether a state is chosen where the verdict would be a dispute.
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
    pub(crate) is_outdated: bool,
}

#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Verdict {
    /// In order of preference, each with the change to its status.
    pub(crate) kept: Vec<(ReplicaId, Option<Action>)>,
    pub(crate) losers: Vec<Loser>,
    /// Whether more than half of all members are kept, or after a panic, of the voters.
    pub(crate) has_majority: bool,
    /// Why no state is kept, if that takes an operator or an absent voter to change.
    pub(crate) impasse: Option<Impasse>,
}

#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
struct Candidate<'a> {
    id: ReplicaId,
    report: &'a Report,
    state: &'a Fingerprint,
    /// The number of reports that do not differ from this one.
    support: usize,
    /// Whether a state that differs has a confirmation or an answered command that this one lacks.
    is_outdated: bool,
    is_lossy: bool,
    /// Whether it is lossy because a state that differs was recomputed from an earlier slot.
    is_partial: bool,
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
fn rank(reports: &BTreeMap<ReplicaId, Report>, electorate: Electorate) -> Vec<Candidate<'_>> {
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

        // A recomputation that began earlier has corrected more commands. Rule H29.
        let recomputed = agreeing().filter(|(_, other, _)| other.is_recomputed);
        let start = recomputed.map(|(_, other, _)| other.restored).min();
        let is_partial = report.is_recomputed
            && states().any(|(_, other, theirs)| {
                let is_earlier = other.is_recomputed && Some(other.restored) < start;
                is_earlier && !other.has_lost() && state.differs_from(theirs)
            });

        // An earlier release cannot tell a suspension from a lost verdict.
        let is_suspended = report.evidence.map_or(has_dispute, |own| own.is_suspended);
        let evidence = report.evidence.unwrap_or_default();
        candidates.push(Candidate {
            id,
            report,
            state,
            support: agreeing().count(),
            is_outdated: false,
            is_lossy: is_lossy || is_partial,
            is_partial,
            evidence,
            has_lost: report.is_diverged && !is_suspended,
            is_changed: evidence.changed_at.is_some(),
        });
    }
    mark_unchecked_replays(&mut candidates);
    mark_outdated(&mut candidates);
    mark_unshared_panics(&mut candidates);

    candidates.sort_by_key(|candidate| {
        let Candidate { id, report, is_lossy, has_lost, is_changed, is_outdated, .. } = *candidate;
        let weight = (candidate.yields(electorate), Reverse(candidate.support));
        let may_be_lossy = report.provenance != Provenance::Complete;
        let follows = id != electorate.leader;
        let tie_break =
            (may_be_lossy, is_outdated, !report.was_confirmed, report.restored, follows);
        (is_changed, has_lost, is_lossy, weight, report.is_diverged, tie_break)
    });
    candidates
}

/// Marks the states that do not include the past of each state that differs. Rule H19.
fn mark_outdated(candidates: &mut [Candidate<'_>]) {
    let all = candidates.to_vec();
    for candidate in candidates {
        // The past of a changed replay is that of its record, which a repair would replace.
        let is_rival = |other: &&Candidate<'_>| {
            other.evidence.changed_at.is_some() || candidate.state.differs_from(other.state)
        };
        let (rivals, allies): (Vec<&Candidate<'_>>, Vec<_>) = all.iter().partition(is_rival);
        if rivals.is_empty() {
            continue;
        }

        let past = Past::union(allies.iter().filter_map(|ally| ally.report.past.as_ref()));
        let is_included = |rival: &Report| {
            let has_served_as_long = |ally: &Report| {
                (ally.past.is_none() || rival.past.is_none())
                    && ally.served_through() >= rival.served_through()
            };
            rival.past.as_ref().is_some_and(|theirs| past.includes(theirs))
                || allies.iter().any(|ally| has_served_as_long(ally.report))
        };
        let mut protected = rivals.iter().filter(|rival| candidate.is_lossy || !rival.is_lossy);
        candidate.is_outdated = protected.any(|rival| !is_included(rival.report));
    }
}

/// Lets states that have answered nothing since a panic give way to one that has applied the command,
/// and may have answered it. Rule H23.
fn mark_unshared_panics(candidates: &mut [Candidate<'_>]) {
    let all = candidates.to_vec();
    let has_served_on = |one: &&Candidate<'_>| {
        let is_in_doubt = one.has_lost || one.is_changed || one.is_outdated;
        one.report.was_confirmed && !one.report.has_panicked() && !is_in_doubt
    };
    let has_own_panic =
        |one: &&Candidate<'_>| one.report.has_panicked() && !one.report.is_panic_inherited;
    // Of the tables that inherit a panic, only repaired ones are confirmed, and they have not restarted.
    let is_copy = |report: &Report| report.is_panic_inherited && report.was_confirmed;
    let has_waited = |one: &&Candidate<'_>| {
        has_own_panic(one) || is_copy(one.report) || one.report.served_through() == 0
    };

    for candidate in candidates {
        let (rivals, allies): (Vec<&Candidate<'_>>, Vec<_>) =
            all.iter().partition(|other| candidate.state.differs_from(other.state));
        candidate.is_outdated |= allies.iter().any(has_own_panic)
            && allies.iter().all(has_waited)
            && rivals.iter().any(has_served_on);
    }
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
fn contenders<'a>(ranked: &[Candidate<'a>], electorate: Electorate) -> Vec<Candidate<'a>> {
    let Some(best) = ranked.first().filter(|best| !best.is_changed) else { return Vec::new() };
    // Removing the absent voters of a dispute is no evidence, so a tie remains one.
    let is_dispute =
        ranked.iter().all(|one| one.evidence.is_suspended && !one.report.is_recomputed);
    let absent = electorate.absent.max(usize::from(is_dispute));
    // Even a replay may have confirmed a later panic, which an absent voter has told its caller.
    let confirmed = best.report.past.as_ref().map_or(u64::MAX, Past::latest);
    let may_have_counted =
        |report: &Report| !report.is_fresh_replay() || report.panicked_at > Some(confirmed);
    // An absent voter may show that the best state went wrong after its confirmation.
    let has_claim = |other: &Candidate<'_>| {
        !other.yields(electorate) || electorate.absent > 0 && may_have_counted(other.report)
    };
    let could_win = |other: &Candidate<'_>| {
        (other.has_lost, other.is_lossy) == (best.has_lost, best.is_lossy)
            && has_claim(other)
            && (!other.is_changed || other.evidence.is_suspended)
            && other.support + absent > best.support
    };

    let contenders: Vec<_> = ranked.iter().copied().filter(could_win).collect();
    if are_alike(&contenders) { Vec::new() } else { contenders }
}

fn are_alike(candidates: &[Candidate<'_>]) -> bool {
    candidates.iter().all(|one| !candidates.iter().any(|other| one.state.differs_from(other.state)))
}

/// Returns the contender whose state alone a replay gave. Rule H17.
fn proven(contenders: &[Candidate<'_>]) -> Option<ReplicaId> {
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

/// Returns the states that the reports alone let a verdict keep. Rules H17 and H19.
fn kept_on_evidence<'a>(ranked: &[Candidate<'a>], electorate: Electorate) -> Vec<Candidate<'a>> {
    let contenders = contenders(ranked, electorate);
    // An operator's choice comes before a replay.
    let winner = proven(&contenders).filter(|_| !ranked.iter().any(|one| one.is_chosen(ranked)));
    let first = ranked.iter().find(|one| match winner {
        Some(winner) => one.id == winner,
        None => one.may_be_kept_first(ranked.len(), electorate.members),
    });
    let kept = first.map_or_default(|first| kept_beside(first, ranked));

    // An absent voter may hold the state that was preferred to this one.
    let was_passed_over = |one: &Candidate<'_>| one.has_lost || one.report.is_outdated;
    let is_in_doubt = electorate.absent > 0
        && kept.iter().any(was_passed_over)
        && kept.iter().all(|one| was_passed_over(one) || one.report.served_through() == 0);
    // An absent voter may recompute its state from an earlier slot than any of these. Rule H29.
    let awaits_recomputation = electorate.absent > 0
        && kept.iter().all(|one| one.report.is_recomputed && one.report.restored > 0)
        && (kept.iter().all(|one| one.evidence.is_suspended)
            || ranked.iter().any(|one| one.is_partial));
    let is_disputed = !contenders.is_empty() && winner.is_none()
        || kept.iter().any(|one| one.is_outdated)
        || is_in_doubt
        || may_replace_answers(&kept, ranked, electorate)
        || awaits_recomputation;
    if is_disputed && !electorate.may_guess { Vec::new() } else { kept }
}

/// Returns whether a verdict would replace a majority that may have answered from its state, and is
/// outdated only because it has missed a confirmation, in a lost notice or a crash. Rules H23 and H28.
fn may_replace_answers(
    kept: &[Candidate<'_>],
    ranked: &[Candidate<'_>],
    electorate: Electorate,
) -> bool {
    let is_replaced = |one: &&Candidate<'_>| {
        kept.iter().all(|other| other.id != one.id) && !one.is_changed && !one.has_lost
    };
    let served = || ranked.iter().filter(is_replaced).filter(|one| one.report.served_through() > 0);
    if kept.iter().any(|one| one.report.has_panicked()) && served().count() > kept.len() {
        return true;
    }

    // Most voters may have restarted, differ among themselves by now, or be outnumbered by observers.
    // The tables that they have outvoted still know it.
    let was_outvoted = kept.iter().all(|one| one.report.is_outdated);
    let has_answered = |one: &Candidate<'_>| {
        let is_majority = was_outvoted || one.report.was_confirmed && one.support > kept.len();
        // Tables answer nothing after a panic until it is confirmed (H22).
        is_majority && !one.is_lossy && !one.report.has_panicked()
    };
    electorate.subject == Subject::Tables && served().any(has_answered)
}

/// Returns `first`, and each state that does not differ from one that was kept before it.
fn kept_beside<'a>(first: &Candidate<'a>, ranked: &[Candidate<'a>]) -> Vec<Candidate<'a>> {
    let mut kept = vec![*first];
    for candidate in ranked.iter().filter(|one| one.id != first.id && !one.is_changed) {
        // Another release may agree only because it cannot compare the field that differs.
        let may_serve = !candidate.report.is_diverged
            || kept.iter().any(|other| other.state.has_fields_of(candidate.state));
        if may_serve && !kept.iter().any(|other| other.state.differs_from(candidate.state)) {
            kept.push(*candidate);
        }
    }
    kept
}

impl Verdict {
    pub(crate) fn of(reports: &BTreeMap<ReplicaId, Report>, electorate: Electorate) -> Self {
        let ranked = rank(reports, electorate);
        let mut kept = kept_on_evidence(&ranked, electorate);
        // A choice ends a dispute, and holds once clients may have seen its state.
        let is_decisive = |one: &&Candidate<'_>| kept.is_empty() || !one.report.is_diverged;
        if let Some(chosen) = ranked.iter().filter(|one| one.is_chosen(&ranked)).find(is_decisive) {
            kept = kept_beside(chosen, &ranked);
        }
        if kept.is_empty() {
            return Self::undecided(&ranked, electorate);
        }

        let has_majority = kept.len() * 2 > electorate.members;
        let losers = ranked.iter().filter(|one| kept.iter().all(|other| other.id != one.id));
        Self {
            kept: kept.iter().map(|one| (one.id, one.change(&kept, electorate.members))).collect(),
            losers: losers.map(|loser| loser.lose(&kept, has_majority)).collect(),
            has_majority,
            impasse: None,
        }
    }

    /// Keeps no state, and replaces none.
    fn undecided(ranked: &[Candidate<'_>], electorate: Electorate) -> Self {
        let impasse = if ranked.iter().any(|one| !one.is_changed) {
            Some(Impasse::Dispute)
        } else {
            (electorate.absent == 0).then_some(Impasse::ChangedReplay)
        };

        // Nothing has spoken against a suspended state.
        let waiting = ranked.iter().filter(|one| impasse.is_some() || !one.evidence.is_suspended);
        let losers = waiting.map(|one| Loser { source: None, ..one.lose(ranked, false) });
        Self { kept: Vec::new(), losers: losers.collect(), has_majority: false, impasse }
    }
}

impl Candidate<'_> {
    /// Returns whether an operator has chosen this state, and it could repair the others.
    fn is_chosen(&self, all: &[Self]) -> bool {
        let drops_field = self.is_lossy && all.iter().any(|other| !other.is_lossy);
        self.evidence.is_chosen && self.evidence.changed_at.is_none() && !drops_field
    }

    /// Returns whether the state gives way to one that includes its past, whatever their numbers. An
    /// app's state does not, because the other one may have been changed in memory since.
    fn yields(&self, electorate: Electorate) -> bool {
        self.is_outdated && electorate.subject == Subject::Tables
    }

    /// Returns whether the state may be kept without agreeing with another kept one.
    fn may_be_kept_first(&self, reports: usize, members: usize) -> bool {
        // An absent member may hold the value that a lossy state has dropped.
        let reports_min = if self.is_lossy { members } else { members / 2 + 1 };
        !self.is_changed && (!self.report.is_diverged || reports >= reports_min)
    }

    /// Returns whether this state's past is independent of the replay that changed `other`.
    fn vouches_against(&self, other: &Self) -> bool {
        let Some(slot) = other.evidence.changed_at else { return true };
        let is_independent = self.report.restored.max(self.report.served_through()) >= slot
            || self.state.program != other.state.program && !self.evidence.is_upgraded;
        is_independent && !self.has_lost && !self.is_changed
    }

    /// Returns the change to the status of a kept replica.
    fn change(&self, kept: &[Self], members: usize) -> Option<Action> {
        // Only one program compares all of a state.
        let equals = || kept.iter().filter(|other| other.state.has_program_of(self.state));
        let is_complete = equals().count() >= members
            || equals().any(|other| other.report.provenance == Provenance::Complete);
        if is_complete && self.report.provenance != Provenance::Complete {
            return Some(Action::KeepAsComplete);
        }

        let alike = kept.iter().filter(|other| other.state.has_fields_of(self.state));
        let awaits_all = self.report.mixed_since.is_some() || self.report.is_recomputed;
        if awaits_all && alike.count() >= members {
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
            is_outdated: self.is_outdated,
        }
    }
}

#[cfg(test)]
mod tests;
