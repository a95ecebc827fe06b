use std::collections::BTreeMap;

use super::Isolation::{Serializable, StrictSerializable};
use super::Outcome::{Aborted, Committed, Unknown};
use super::*;
use crate::sim::Rng;

fn append(key: u64, value: u64) -> Action {
    Action::Append { key, value }
}

fn read(key: u64, list: &[u64]) -> Action {
    Action::Read { key, list: list.to_vec() }
}

fn timed(start: u64, end: u64, outcome: Outcome, actions: &[Action]) -> Transaction {
    Transaction { start, end, outcome, actions: actions.to_vec() }
}

/// A committed transaction that is concurrent with all others.
fn ok(actions: &[Action]) -> Transaction {
    timed(0, 100, Committed, actions)
}

#[track_caller]
fn assert_rejected(history: &[Transaction], message: &str) {
    for isolation in [Serializable, StrictSerializable] {
        let found = check_appends(history, isolation).expect_err("an anomaly").to_string();
        assert!(found.starts_with(message), "{found}");
    }
}

#[track_caller]
fn assert_only_serializable(history: &[Transaction], message: &str) {
    assert_eq!(check_appends(history, Serializable), Ok(()));
    let found = check_appends(history, StrictSerializable).expect_err("an anomaly").to_string();
    assert!(found.starts_with(message), "{found}");
}

#[test]
fn rejects_histories_that_cannot_be_checked() {
    assert_rejected(&[ok(&[append(1, 1)]), ok(&[append(1, 1)])], "T0 and T1 both append 1");
    assert_rejected(&[timed(2, 1, Committed, &[])], "T0 ends before it starts");
}

#[test]
fn finds_duplicate_garbage_and_aborted_values() {
    assert_rejected(&[ok(&[append(1, 1)]), ok(&[read(1, &[1, 1])])], "duplicate: T1 read 1");
    assert_rejected(&[ok(&[append(2, 1)]), ok(&[read(1, &[1])])], "garbage: T1 read 1");
    let aborted = timed(0, 1, Aborted, &[append(1, 1)]);
    assert_rejected(&[aborted, ok(&[read(1, &[1])])], "aborted read: T1");
}

#[test]
fn finds_intermediate_reads_and_torn_appends() {
    let history =
        |list| [ok(&[append(1, 1), append(1, 2)]), ok(&[append(1, 3)]), ok(&[read(1, list)])];
    assert_rejected(&history(&[3, 1]), "intermediate read: T2");
    for list in [&[2, 1][..], &[1, 3, 2], &[2], &[1, 3]] {
        assert_rejected(&history(list), "torn appends: T2 read key 1, where the appends of T0");
    }
}

#[test]
fn finds_incompatible_orders() {
    let history =
        [ok(&[append(1, 1)]), ok(&[append(1, 2)]), ok(&[read(1, &[1, 2])]), ok(&[read(1, &[2])])];
    assert_rejected(&history, "incompatible orders: T2 and T3");
}

#[test]
fn finds_reads_that_contradict_their_own_transaction() {
    assert_rejected(&[ok(&[append(1, 1), read(1, &[])])], "internal");
    assert_rejected(&[ok(&[read(1, &[1]), append(1, 1)])], "internal");
    assert_rejected(&[ok(&[append(1, 1)]), ok(&[read(1, &[]), read(1, &[1])])], "internal");
}

#[test]
fn finds_write_cycles_and_circular_information_flow() {
    let writes = [
        ok(&[append(1, 1), append(2, 1)]),
        ok(&[append(1, 2), append(2, 2)]),
        ok(&[read(1, &[1, 2]), read(2, &[2, 1])]),
    ];
    assert_rejected(&writes, "cycle: T1 -ww(key 2)-> T0, T0 -ww(key 1)-> T1");

    let flow = [ok(&[append(1, 1), read(2, &[1])]), ok(&[append(2, 1), read(1, &[1])])];
    assert_rejected(&flow, "cycle: T1 -wr(key 2)-> T0, T0 -wr(key 1)-> T1");
}

#[test]
fn finds_write_skew_and_lost_updates_that_no_read_saw() {
    let skew = [ok(&[read(1, &[]), append(2, 1)]), ok(&[read(2, &[]), append(1, 1)])];
    assert_rejected(&skew, "cycle: T1 -rw(key 2)-> T0, T0 -rw(key 1)-> T1");
    let lost = [ok(&[read(1, &[]), append(1, 1)]), ok(&[read(1, &[]), append(1, 2)])];
    assert_rejected(&lost, "cycle: T1 -rw(key 1)-> T0, T0 -rw(key 1)-> T1");
}

#[test]
fn finds_a_half_applied_transaction_of_unknown_outcome() {
    let unknown = timed(0, 1, Unknown, &[append(1, 1), append(2, 1)]);
    let history = [unknown, ok(&[read(1, &[1]), read(2, &[])])];
    assert_rejected(&history, "cycle: T1 -rw(key 2)-> T0, T0 -wr(key 1)-> T1");
}

#[test]
fn an_unknown_transaction_may_apply_late_but_not_before_it_starts() {
    let mut history = [
        timed(0, 1, Unknown, &[append(1, 1), read(1, &[9])]),
        timed(2, 3, Committed, &[read(1, &[])]),
        timed(4, 5, Committed, &[read(1, &[1])]),
    ];
    assert_eq!(check_appends(&history, StrictSerializable), Ok(()));
    history[0].start = 6;
    assert_only_serializable(&history, "cycle: T2 -real time-> T0, T0 -wr(key 1)-> T2");
}

#[test]
fn finds_an_acknowledged_append_that_a_later_read_misses() {
    let mut history =
        vec![timed(0, 2, Committed, &[append(1, 1)]), timed(2, 4, Committed, &[read(1, &[])])];
    assert_eq!(check_appends(&history, StrictSerializable), Ok(()), "equal times overlap");
    history[1].start = 3;
    assert_only_serializable(&history, "missed append: T1 did not read 1 in key 1");
    history.push(ok(&[read(1, &[1])]));
    assert_only_serializable(&history, "missed append: T1 did not read 1 in key 1");
}

/// Every key on its own is linearizable here, yet no serial order agrees with real time.
#[test]
fn finds_a_plain_read_that_misses_a_delayed_write() {
    let history = [
        timed(1, 20, Committed, &[append(1, 1)]),
        timed(4, 5, Committed, &[append(2, 1)]),
        timed(6, 7, Committed, &[read(1, &[])]),
        timed(3, 21, Committed, &[read(1, &[1]), read(2, &[])]),
    ];

    assert_only_serializable(
        &history,
        "cycle: T2 -rw(key 1)-> T0, T0 -wr(key 1)-> T3, T3 -rw(key 2)-> T1, T1 -real time-> T2",
    );
}

#[test]
fn bank_needs_the_total_and_no_overdraft() {
    assert_eq!(check_bank(10, &[vec![10, 0], vec![4, 6]]), Ok(()));
    let wrong = Anomaly::WrongTotal { snapshot: 1, sum: 9, total: 10 };
    assert_eq!(check_bank(10, &[vec![10, 0], vec![4, 5]]), Err(wrong));
    let negative = Anomaly::NegativeBalance { snapshot: 0, account: 1, balance: -1 };
    assert_eq!(check_bank(10, &[vec![11, -1]]), Err(negative));
    assert!(check_bank(0, &[vec![i64::MAX, i64::MAX, 2]]).is_err());
}

/// Runs random transactions one at a time, with overlapping times. Keys change every 50 of them.
fn serial_history(rng: &mut Rng, length: u64) -> Vec<Transaction> {
    let mut lists = BTreeMap::<u64, Vec<u64>>::new();
    let run = |time: u64| {
        let mut step = |value| {
            let key = time / 50 * 2 + rng.between(0, 1);
            let list = lists.entry(key).or_default();
            if rng.chance(500) {
                return read(key, list);
            }
            list.push(value);
            append(key, value)
        };

        let actions = [step(time * 2), step(time * 2 + 1)];
        let outcome = if rng.chance(100) { Unknown } else { Committed };
        timed(time.saturating_sub(rng.between(0, 3)), time + rng.between(0, 3), outcome, &actions)
    };
    (0..length).map(run).collect()
}

#[test]
#[ignore = "slow"]
fn accepts_a_long_serial_history() {
    let history = serial_history(&mut Rng::new(1), 100_000);
    assert_eq!(check_appends(&history, StrictSerializable), Ok(()));
}

/// Tries every order of `rest`, with and without each transaction of unknown outcome.
fn has_serial_order(rest: &[&Transaction], lists: &[Vec<u64>; 2], isolation: Isolation) -> bool {
    let committed = || rest.iter().filter(|t| t.outcome == Committed);
    let can_be_next = |index: usize| {
        let next = rest[index];
        if isolation == StrictSerializable && committed().any(|t| t.end < next.start) {
            return false;
        }

        let mut lists = lists.clone();
        for action in &next.actions {
            match action {
                Action::Append { key, value } => lists[usize::from(*key == 1)].push(*value),
                Action::Read { key, list } => {
                    if next.outcome == Committed && lists[usize::from(*key == 1)] != *list {
                        return false;
                    }
                }
            }
        }
        has_serial_order(&[&rest[..index], &rest[index + 1..]].concat(), &lists, isolation)
    };
    committed().count() == 0 || (0..rest.len()).any(can_be_next)
}

#[test]
fn agrees_with_exhaustive_search_on_damaged_histories() {
    let mut verdicts = [0; 2];
    for seed in 0..3000 {
        let mut rng = Rng::new(seed);
        let mut history = serial_history(&mut rng, 5);
        for transaction in &mut history {
            if rng.chance(200) {
                transaction.start = rng.between(0, 8);
                transaction.end = transaction.start + 1;
            }

            for action in &mut transaction.actions {
                match action {
                    Action::Read { list, .. } if rng.chance(200) => drop(list.pop()),
                    Action::Read { list, .. } if rng.chance(50) => list.push(rng.between(0, 9)),
                    Action::Append { .. } | Action::Read { .. } => {}
                }
            }
        }

        for isolation in [Serializable, StrictSerializable] {
            let all: Vec<_> = history.iter().collect();
            let valid = has_serial_order(&all, &[Vec::new(), Vec::new()], isolation);
            let found = check_appends(&history, isolation);
            assert_eq!(found.is_ok(), valid, "seed {seed}, {isolation:?}: {found:?} {history:?}");
            verdicts[usize::from(valid)] += 1;
        }
    }
    assert!(verdicts.iter().all(|count| *count > 1000), "{verdicts:?}");
}
