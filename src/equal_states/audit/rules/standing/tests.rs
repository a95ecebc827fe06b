use super::*;

const RECORDED: Slot = Slot::new(5);
const CHECK: Slot = Slot::new(9);

/// Starts tables that include their confirmed record.
fn start(findings: Findings) -> Standing {
    let mut standing = Standing::new(Subject::Tables, findings, RECORDED);
    standing.on_record_found(RecordHead {
        slot: RECORDED,
        was_confirmed: true,
        is_of_other_program: false,
    });
    standing
}

fn report(standing: &mut Standing) -> Report {
    standing.begin_check(CHECK, RECORDED)
}

fn suspended() -> Standing {
    let mut standing = start(Findings::default());
    standing.suspend(None, false);
    standing
}

#[test]
fn past_without_its_record_is_unknown() {
    for (slot, is_known) in [(RECORDED, true), (RECORDED.next(), false)] {
        let mut standing = start(Findings::default());
        standing.on_past_found(slot, Past::default());
        assert_eq!(standing.past().is_some(), is_known);
    }
}

#[test]
fn choice_ends_only_with_both_the_verdict_and_a_confirmation() {
    let confirm: fn(&mut Standing) = |standing| standing.on_confirmed(CHECK, None);
    let keep: fn(&mut Standing) = |standing| drop(standing.resume());
    for [first, second] in [[confirm, keep], [keep, confirm]] {
        let mut standing = suspended();
        assert!(standing.choose());
        report(&mut standing);

        first(&mut standing);
        assert_eq!(standing.choice(), Choice::Holds);
        second(&mut standing);
        assert_eq!(standing.choice(), Choice::None);
    }
}

/// **H22** After undoing a panic, tables give no reply, answer or streamed command until a check
/// confirms their state on more than half of the voters.
#[test]
fn h22_only_a_confirmation_of_a_later_check_ends_the_wait_after_a_panic() {
    let mut standing = start(Findings::default());
    standing.on_panic(RECORDED.next());
    assert!(report(&mut standing).has_panicked());
    standing.on_panic(CHECK.next());

    standing.resume();
    standing.on_confirmed(RECORDED, None);
    assert_eq!(standing.unconfirmed_panic(), Some(RECORDED.next()));
    assert!(!standing.may_be_recorded());

    standing.on_confirmed(CHECK, None);
    assert_eq!(standing.unconfirmed_panic(), Some(CHECK.next()));
}

#[test]
fn stored_panic_waits_for_a_confirmation_unless_the_record_includes_it() {
    for (recorded, waits) in [(Slot::new(4), true), (RECORDED, false)] {
        let mut standing = start(Findings::default());
        standing.on_panic_found(RECORDED, recorded);
        standing.verify();
        assert_eq!(report(&mut standing).has_panicked(), waits);

        standing.on_confirmed(CHECK, None);
        assert_eq!(standing.unconfirmed_panic(), None);
    }
}

#[test]
fn h23_panic_changes_the_replay_only_where_another_program_may_have_answered() {
    let is_changed = |has_record, slot| {
        let mut standing = start(Findings::default());
        standing.on_log_found(CHECK, has_record);
        standing.on_panic(slot);
        standing.has_changed_replay()
    };

    assert!(is_changed(false, CHECK));
    assert!(!is_changed(false, CHECK.next()));
    assert!(!is_changed(true, CHECK));
}
