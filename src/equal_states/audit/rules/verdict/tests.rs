use paxos_core::ids::Slot;

use super::super::FieldDigest;
use super::*;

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
    let absent = 3 - reports.len();
    let reports = (1..).map(ReplicaId::new).zip(reports.iter().cloned()).collect();
    Verdict::of(
        &reports,
        Electorate {
            subject: Subject::App,
            members: 3,
            absent,
            leader: ReplicaId::new(1),
            may_guess: true,
        },
    )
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
    let copy = Report { provenance: Provenance::Received, was_confirmed: true, ..state(&[100]) };
    assert_eq!(losers(&[copy, state(&[97])]), [(1, Some(2))]);
}

#[test]
fn only_the_same_program_proves_a_lossy_state_complete() {
    let change = |other| judge(&[other, lossy(&[1])]).kept[1].1;
    assert_eq!(change(state(&[1])), Some(Action::KeepAsComplete));
    assert_eq!(change(state(&[1, 3])), None);
    assert_eq!(change(lossy(&[1])), None);
}

fn with(evidence: Evidence, report: Report) -> Report {
    let is_diverged = evidence.is_suspended || evidence.changed_at.is_some();
    Report { is_diverged, evidence: Some(evidence), ..report }
}

/// Returns the kept replicas of a verdict that may not guess.
fn kept(members: usize, reports: &[Report]) -> Vec<u16> {
    kept_of(Subject::App, members, reports)
}

fn kept_of(subject: Subject, members: usize, reports: &[Report]) -> Vec<u16> {
    let absent = members - reports.len();
    let electorate =
        Electorate { subject, members, absent, leader: ReplicaId::new(1), may_guess: false };
    let reports = (1..).map(ReplicaId::new).zip(reports.iter().cloned()).collect();
    Verdict::of(&reports, electorate).kept.iter().map(|(id, _)| id.number()).collect()
}

/// **H16** A verdict keeps no state whose replay has changed. Beside one, it keeps only states that
/// agree with a replica whose past does not come from the same replay.
#[test]
fn h16_changed_replay_is_repaired_only_from_an_independent_past() {
    let changed = with(Evidence { changed_at: Some(9), ..Evidence::default() }, state(&[200]));
    let is_kept = |other| kept(3, &[changed.clone(), changed.clone(), other]) == [3];
    let checked =
        |unchanged_at| with(Evidence { unchanged_at, ..Evidence::default() }, state(&[100]));

    assert!(is_kept(checked(9)));
    assert!(is_kept(Report { restored: 9, ..state(&[100]) }));
    assert!(is_kept(Report { was_confirmed: true, ..state(&[100]) }));
    assert!(is_kept(state(&[100, 1])));
    assert!(!is_kept(checked(8)));
    assert!(!is_kept(with(
        Evidence { is_upgraded: true, ..Evidence::default() },
        state(&[150, 1])
    )));
    assert!(!is_kept(diverged(checked(9))));
    assert_eq!(judge(&vec![changed; 3]).impasse, Some(Impasse::ChangedReplay));
}

/// **H17** If the absent voters could change which state H11 prefers, a verdict replaces none, unless
/// an operator has chosen one or replays from agreed snapshots have reproduced exactly one.
#[test]
fn h17_repair_needs_evidence_while_an_absent_voter_could_decide() {
    let suspended = Evidence { is_suspended: true, ..Evidence::default() };
    let replayed = |own, result| {
        let replayed = state(&[result]).fingerprint.map(|state| state.digest());
        with(Evidence { replayed, ..suspended }, state(&[own]))
    };
    let chosen = with(Evidence { is_chosen: true, ..suspended }, state(&[2]));

    assert!(kept(3, &[state(&[1]), state(&[2])]).is_empty());
    assert!(kept(3, &[state(&[1]), with(suspended, state(&[2]))]).is_empty());
    assert!(kept(5, &[state(&[1]), state(&[1]), state(&[2])]).is_empty());
    assert!(kept(3, &[replayed(1, 1), replayed(2, 2)]).is_empty());
    assert!(kept(3, &[replayed(1, 3), replayed(2, 4)]).is_empty());
    assert!(kept(3, &[replayed(1, 1), with(suspended, state(&[2, 5]))]).is_empty());

    assert_eq!(kept(3, &[replayed(1, 2), with(suspended, state(&[2]))]), [2]);
    assert_eq!(kept(4, &[replayed(1, 1), chosen.clone()]), [2]);
    assert_eq!(kept(3, &[replayed(1, 1), chosen]), [2]);
    assert_eq!(kept(3, &[lossy(&[1]), state(&[2])]), [2]);
    assert_eq!(kept(3, &[diverged(state(&[1])), state(&[2])]), [2]);
    assert_eq!(kept(2, &[state(&[1]), state(&[2])]), [1]);
}

#[test]
fn h19_tables_that_served_longer_win_against_any_number_of_replays() {
    let kept = |members, reports: &[Report]| kept_of(Subject::Tables, members, reports);
    let served = |unchanged_at, value| {
        with(Evidence { unchanged_at, ..Evidence::default() }, state(&[value]))
    };
    let serving = |value| Report { was_confirmed: true, ..state(&[value]) };

    assert_eq!(kept(3, &[served(0, 200), served(0, 200), serving(100)]), [3]);
    assert_eq!(kept(3, &[served(8, 200), served(8, 200), served(9, 100)]), [3]);
    assert_eq!(kept(3, &[serving(100), serving(200), served(0, 200)]), [2, 3]);

    // An absent voter could decide only between states that both have a past.
    assert_eq!(kept(3, &[served(0, 200), serving(100)]), [2]);
    assert!(kept(3, &[served(8, 200), serving(100)]).is_empty());
}

/// The report of a state that descends from these confirmations of replicas 1, 2, ...
fn confirmed(slots: &[u64], value: u64) -> Report {
    let mut past = Past::default();
    for (id, slot) in (1..).zip(slots) {
        past.add(ReplicaId::new(id), Slot::new(*slot));
    }
    with(Evidence::default(), Report { past: Some(past), ..state(&[value]) })
}

/// **H19** A verdict keeps a state only if it includes the past of each state that differs, unless
/// an operator has chosen it, or only the other state is lossy.
#[test]
fn h19_majority_wins_only_if_it_includes_the_past_of_the_minority() {
    for subject in [Subject::App, Subject::Tables] {
        let kept = |slots| {
            let reports = [confirmed(&[5, 1], 100), confirmed(slots, 200), state(&[200])];
            kept_of(subject, 3, &reports)
        };

        assert_eq!(kept(&[5, 9]), [2, 3]);
        assert!(kept(&[1, 9]).is_empty());
        assert_eq!(kept(&[1, 1]), if subject == Subject::Tables { vec![1] } else { vec![] });
    }
}

#[test]
fn outdated_state_and_a_joiner_wait_for_the_absent_voter() {
    let suspended = Evidence { is_suspended: true, ..Evidence::default() };
    let outdated = Report { is_outdated: true, ..with(suspended, confirmed(&[1], 200)) };

    assert!(kept(3, &[outdated.clone(), state(&[200])]).is_empty());
    assert_eq!(kept(3, &[outdated.clone(), confirmed(&[1, 5], 200)]), [2, 1]);
    assert_eq!(kept(2, &[outdated, state(&[200])]), [2, 1]);
}

#[test]
fn outvoted_tables_replace_none_although_observers_share_them() {
    let suspended = Evidence { is_suspended: true, ..Evidence::default() };
    let outvoted = Report { is_outdated: true, ..with(suspended, confirmed(&[1], 200)) };
    let answered = confirmed(&[1], 100);
    let reports = [answered.clone(), answered, outvoted.clone(), outvoted.clone(), outvoted];

    assert!(kept_of(Subject::Tables, 5, &reports).is_empty());
}

#[test]
fn choice_holds_however_few_report_but_not_against_a_majority_that_serves() {
    let chosen = Evidence { is_suspended: true, is_chosen: true, ..Evidence::default() };
    assert_eq!(kept(5, &[with(chosen, lossy(&[1]))]), [1]);
    assert_eq!(kept(3, &[with(chosen, state(&[1])), state(&[2]), state(&[2])]), [2, 3]);
}

#[test]
fn changed_replay_is_not_repaired_from_a_replica_that_missed_its_confirmation() {
    let changed =
        with(Evidence { changed_at: Some(4), ..Evidence::default() }, confirmed(&[5], 200));
    let serving = |slot| Report { was_confirmed: true, ..confirmed(&[slot], 200) };

    assert!(kept(3, &[changed.clone(), serving(1)]).is_empty());
    assert_eq!(kept(3, &[changed, serving(5)]), [2]);
}

#[test]
fn chosen_state_that_serves_is_not_outvoted() {
    let chosen = with(Evidence { is_chosen: true, ..Evidence::default() }, state(&[1]));
    assert_eq!(kept(3, &[chosen, state(&[2]), state(&[2])]), [1]);
}

#[test]
fn lossy_state_cannot_be_chosen_over_a_complete_one() {
    let chosen = Evidence { is_suspended: true, is_chosen: true, ..Evidence::default() };
    assert!(kept(5, &[with(chosen, lossy(&[1])), state(&[2]), state(&[3])]).is_empty());
}

/// **H23** Tables that have answered nothing since their panic lose to confirmed tables that have applied the command,
/// whatever their numbers. A panic in a slot that another build may have applied before the start
/// counts as a changed replay.
#[test]
fn h23_majority_that_has_panicked_loses_unless_it_may_have_told_the_caller() {
    let kept = |undone: &Report, applied: &Report| {
        kept_of(Subject::Tables, 3, &[undone.clone(), undone.clone(), applied.clone()])
    };
    let undone = Report { panicked_at: Some(7), ..confirmed(&[5], 200) };
    let serving = Report { was_confirmed: true, ..confirmed(&[5], 100) };

    let copy = Report { is_panic_inherited: true, was_confirmed: true, ..undone.clone() };
    assert_eq!(kept_of(Subject::Tables, 3, &[undone.clone(), copy, serving.clone()]), [3]);
    assert_eq!(kept(&undone, &serving), [3]);
    assert_eq!(kept(&undone, &confirmed(&[5], 100)), [1, 2]);
    assert_eq!(kept(&confirmed(&[9], 200), &serving), [1, 2]);
    assert_eq!(kept(&Report { is_panic_inherited: true, ..undone }, &serving), [1, 2]);
}

#[test]
fn replay_that_has_panicked_waits_for_the_absent_voter_unless_the_command_was_confirmed() {
    let kept = |slot| {
        let serving = Report { was_confirmed: true, ..confirmed(&[5], 100) };
        kept_of(Subject::Tables, 3, &[serving, Report { panicked_at: Some(slot), ..state(&[200]) }])
    };

    assert_eq!(kept(4), [1]);
    assert!(kept(6).is_empty());
}
