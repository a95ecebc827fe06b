use futures::FutureExt as _;

use super::*;

const USES: [Use; 14] = [
    Use::Request,
    Use::Reply,
    Use::Read,
    Use::StaleRead,
    Use::Stream,
    Use::Page,
    Use::Timer,
    Use::Backup,
    Use::Export,
    Use::Copy,
    Use::Snapshot,
    Use::Vouch,
    Use::Witness,
    Use::Lead,
];

type Change = fn(&mut Facts);

/// Slot 5 is agreed, and slot 9 has changed the state while builds differed.
fn unagreed(facts: &mut Facts) {
    facts.on_build_list(true, false);
    facts.on_agreed(Slot::new(5));
    facts.on_changed(Slot::new(9));
}

/// Replaces the letters from `index` on.
fn with(mut row: String, index: usize, letters: &str) -> String {
    row.replace_range(index..index + letters.len(), letters);
    row
}

/// Each fact alone, with a letter for each of [`USES`]: Refuse, Wait, or the last visible slot.
const ALONE: [(Change, &str); 16] = [
    (|facts| facts.has_rival = true, "R....RW......."),
    (|facts| facts.is_damaged = true, "RRWW.RW...RWRR"),
    (|facts| facts.is_incomplete = true, "R.WW.RW...RWRR"),
    (|facts| facts.has_damaged_parts = true, "............R."),
    (|facts| facts.is_stuck = true, "R....R.......R"),
    (|facts| facts.audit.is_diverged = true, "RRRRWRWRRR.WRR"),
    (|facts| facts.audit.replay = ReplayCheck::Pending, "..WW..W...RW.."),
    (|facts| facts.audit.replay = ReplayCheck::Failed, "..........R..."),
    (|facts| facts.audit.verification = Verification::Awaited, "W.WW..WW...W.."),
    (|facts| facts.audit.verification = Verification::Leaderless, "W.....W....W.."),
    (|facts| facts.audit.panic = Some(Slot::new(8)), "W7WW77W7......"),
    (unagreed, ".55.5555......"),
    (|facts| facts.is_repairing = true, ".............."),
    (|facts| facts.audit.is_chosen = true, ".............."),
    (|facts| facts.has_leader = true, ".............."),
    (|facts| facts.is_contradicted = true, ".............."),
];

/// Asks through the short cut for facts that need no guard.
fn row(changes: &[Change]) -> String {
    let visibility = Visibility::default();
    for change in changes {
        visibility.change(change);
    }
    let letter = |usage| match visibility.decide(usage) {
        Visible::ALL => ".".to_owned(),
        Visible::Through(slot) => slot.number().to_string(),
        Visible::Wait => "W".to_owned(),
        Visible::Refuse(_) => "R".to_owned(),
    };
    USES.map(letter).concat()
}

#[test]
fn each_fact_limits_only_the_uses_that_it_could_make_wrong() {
    assert_eq!(ALONE.map(|(change, _)| row(&[change])), ALONE.map(|(_, expected)| expected));
}

#[test]
fn four_facts_only_qualify_another() {
    let [diverged, repairing, chosen, leader, contradicted] =
        [5, 12, 13, 14, 15].map(|index| ALONE[index].0);

    assert_eq!(row(&[diverged, repairing]), ".RRRWRWRRR.WR.");
    assert_eq!(row(&[diverged, chosen]), "RRRRWRWRR..WRR");
    assert_eq!(row(&[unagreed, leader]), ".5555555......");
    assert_eq!(row(&[unagreed, contradicted]), ".5555555......");
}

#[test]
fn any_combination_of_doubts_gets_the_strictest_answer_with_two_exceptions() {
    // The two values of the replay's check exclude each other, and so do those of the verification.
    let is_possible = |set: &u32| set & 0b1100_0000 != 0b1100_0000 && set >> 8 & 3 != 3;
    for set in (0..1 << 12).filter(is_possible) {
        let chosen = (0..12).filter(|index| set >> index & 1 == 1).map(|index| ALONE[index]);
        let (changes, rows): (Vec<_>, Vec<_>) = chosen.unzip();
        let strictest = |index: usize| {
            let has = |letter: &u8| rows.iter().any(|row| row.as_bytes()[index] == *letter);
            char::from(b"RW57".iter().copied().find(has).unwrap_or(b'.'))
        };
        let mut expected: String = (0..USES.len()).map(strictest).collect();

        // Reads wait for a copy even if the state has diverged.
        if set & 0b110 != 0 {
            expected = with(expected, 2, "WW");
        }
        // Streams and pages wait for the verification only in a rollout.
        if set >> 8 & 3 != 0 && set >> 11 == 1 {
            let page = if &expected[5..6] == "R" { "WR" } else { "WW" };
            expected = with(expected, 4, page);
        }
        assert_eq!(row(&changes), expected, "{rows:?}");
    }
}

#[test]
fn waiter_is_released_by_the_agreement_and_refused_after_a_copy() {
    let visibility = Visibility::default();
    visibility.change(unagreed);
    let mut earlier = visibility.until_shown(Use::Read, Slot::new(7)).boxed();
    let mut later = visibility.until_shown(Use::Read, Slot::new(9)).boxed();
    assert_eq!((&mut earlier).now_or_never(), None);

    visibility.change(|facts| facts.on_agreed(Slot::new(7)));
    assert_eq!(earlier.now_or_never(), Some(Ok(())));
    assert_eq!((&mut later).now_or_never(), None);

    visibility.change(|facts| facts.on_replaced(Slot::new(9)));
    visibility.change(|facts| facts.on_agreed(Slot::new(12)));
    assert_eq!(later.now_or_never(), Some(Err(Refusal::Replaced)));
}
