use super::super::{AuditFrame, Version};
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
fn earlier_leader_hears_that_suspended_tables_serve_only_after_their_restart() {
    let frame = |mut standing| {
        AuditFrame::of_report(Box::new(report(&mut standing)), Subject::Tables, Version::Evidence)
    };
    let restarted = frame(start(suspended().findings));

    assert!(matches!(frame(suspended()), AuditFrame::ReportOfTables(.., 5)));
    assert!(matches!(restarted, AuditFrame::ReportOfTables(.., u64::MAX)));
    assert_eq!(restarted.into_report().map(|report| report.served_through()), Some(5));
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
