use super::*;

const RECORDED: Slot = Slot::new(5);
const CHECK: Slot = Slot::new(9);

/// Starts tables that include their confirmed record.
fn start(findings: Findings) -> AuditStatus {
    let mut status = AuditStatus::new(Subject::Tables, findings, RECORDED);
    status.on_record_found(RecordHead {
        slot: RECORDED,
        was_confirmed: true,
        is_of_other_program: false,
    });
    status
}

fn report(status: &mut AuditStatus) -> Report {
    status.begin_check(CHECK, RECORDED)
}

fn suspended() -> AuditStatus {
    let mut status = start(Findings::default());
    status.suspend(None, false);
    status
}

#[test]
fn past_without_its_record_is_unknown() {
    for (slot, is_known) in [(RECORDED, true), (RECORDED.next(), false)] {
        let mut status = start(Findings::default());
        status.on_past_found(slot, Past::default());
        assert_eq!(status.past().is_some(), is_known);
    }
}

#[test]
fn choice_ends_only_with_both_the_verdict_and_a_confirmation() {
    let confirm: fn(&mut AuditStatus) = |status| status.on_confirmed(CHECK, None);
    let keep: fn(&mut AuditStatus) = |status| drop(status.resume());
    for [first, second] in [[confirm, keep], [keep, confirm]] {
        let mut status = suspended();
        assert!(status.choose());
        report(&mut status);

        first(&mut status);
        assert_eq!(status.choice(), Choice::Holds);
        second(&mut status);
        assert_eq!(status.choice(), Choice::None);
    }
}

/// **H22** After undoing a panic, tables give no reply, answer or streamed command until a check
/// confirms their state on more than half of the voters.
#[test]
fn h22_only_a_confirmation_of_a_later_check_ends_the_wait_after_a_panic() {
    let mut status = start(Findings::default());
    status.on_panic(RECORDED.next());
    assert!(report(&mut status).has_panicked());
    status.on_panic(CHECK.next());

    status.resume();
    status.on_confirmed(RECORDED, None);
    assert_eq!(status.unconfirmed_panic(), Some(RECORDED.next()));
    assert!(!status.may_be_recorded());

    status.on_confirmed(CHECK, None);
    assert_eq!(status.unconfirmed_panic(), Some(CHECK.next()));
}

#[test]
fn stored_panic_waits_for_a_confirmation_unless_the_record_includes_it() {
    for (recorded, waits) in [(Slot::new(4), true), (RECORDED, false)] {
        let mut status = start(Findings::default());
        status.on_panic_found(RECORDED, recorded);
        status.verify();
        assert_eq!(report(&mut status).has_panicked(), waits);

        status.on_confirmed(CHECK, None);
        assert_eq!(status.unconfirmed_panic(), None);
    }
}

#[test]
fn h23_panic_changes_the_replay_only_where_another_program_may_have_answered() {
    let is_changed = |has_record, slot| {
        let mut status = start(Findings::default());
        status.on_log_found(CHECK, has_record);
        status.on_panic(slot);
        status.has_changed_replay()
    };

    assert!(is_changed(false, CHECK));
    assert!(!is_changed(false, CHECK.next()));
    assert!(!is_changed(true, CHECK));
}

#[test]
fn outvoted_tables_amend_their_report() {
    for mut status in [start(Findings::default()), suspended()] {
        let mut begun = report(&mut status);
        status.amend(&mut begun);
        assert!(!begun.is_outdated);

        status.on_outvoted(CHECK.next(), "");
        status.amend(&mut begun);
        assert_eq!(begun, report(&mut status));
    }
}

#[test]
fn tables_that_are_outvoted_after_their_check_are_repaired_but_not_kept() {
    for (slot, is_kept) in [(CHECK, true), (CHECK.next(), false)] {
        let mut status = suspended();
        report(&mut status);
        status.on_hashed(CHECK, Vec::new());
        status.on_outvoted(slot, "");
        assert!(status.has_reported(CHECK));

        status.resume();
        assert_eq!(!status.is_diverged(), is_kept);
    }
}
