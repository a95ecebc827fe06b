//! Tests that the checker rejects histories with one planted anomaly, and accepts them without it.

use std::collections::{BTreeMap, BTreeSet};

use testkit::Rng;

use crate::checker::judge;
use crate::history::{self, Call, Operation, Outcome};

/// Generates a linearizable history, in which some operations have unknown outcomes.
pub(crate) fn sound_history(seed: u64, operations: u64) -> Vec<Operation> {
    let mut rng = Rng::new(seed, 0);
    let mut plans = Vec::new();
    for number in 0..operations {
        let start = number * 100 + rng.below(50);
        let effect = start + 1 + rng.below(600);
        let end = effect + 1 + rng.below(600);
        let (kind, place) = (rng.pick(&['r', 'n', 'l']), rng.below(2));
        let generation = number / 300;
        plans.push((effect, start, end, format!("{kind}{place}.{generation}"), number));
    }
    plans.sort_unstable();
    let mut store: BTreeMap<String, String> = BTreeMap::new();
    let mut history = Vec::new();
    for (_, start, end, key, number) in plans {
        let client = (number % 12) as u32;
        let value = format!("c{client}.{number}");
        let call = match (key.chars().next().unwrap(), rng.below(8)) {
            (_, 0..=2) => Call::Get,
            ('n', _) => Call::Increment,
            ('l', _) => Call::Append(format!("{value};")),
            (_, 3) => Call::Take,
            (_, 4) => Call::SetAbsent(value),
            (_, 5) => Call::Swap(value),
            _ => Call::Set(value),
        };
        let outcome = match rng.below(30) {
            0 => Outcome::Rejected("NOLEADER".into()),
            1 => Outcome::Unknown,
            2 => {
                execute(&mut store, &key, &call);
                Outcome::Unknown
            }
            _ => execute(&mut store, &key, &call),
        };
        history.push(Operation { client, node: 1, start, end, key, call, outcome });
    }
    // The final reads.
    let keys: BTreeSet<_> = history.iter().map(|operation| operation.key.clone()).collect();
    for key in keys {
        let (start, end) = (operations * 1000, operations * 1000 + 1);
        let outcome = execute(&mut store, &key, &Call::Get);
        history.push(Operation {
            client: 1001,
            node: 2,
            start,
            end,
            key,
            call: Call::Get,
            outcome,
        });
    }
    history.sort_by_key(|operation| operation.start);
    history
}

fn execute(store: &mut BTreeMap<String, String>, key: &str, call: &Call) -> Outcome {
    let old = store.get(key).cloned();
    let mut put = |value: &str| store.insert(key.to_owned(), value.to_owned());
    match call {
        Call::Get => Outcome::Value(old),
        Call::SetAbsent(_) if old.is_some() => Outcome::Value(None),
        Call::Set(value) | Call::SetAbsent(value) => {
            put(value);
            Outcome::Done
        }
        Call::Swap(value) => Outcome::Value(put(value)),
        Call::Take => Outcome::Value(store.remove(key)),
        Call::Increment => {
            let number = old.map_or(0, |old| old.parse::<i64>().unwrap()) + 1;
            put(&number.to_string());
            Outcome::Integer(number)
        }
        Call::Append(value) => {
            let whole = old.unwrap_or_default() + value;
            put(&whole);
            Outcome::Integer(i64::try_from(whole.len()).unwrap())
        }
    }
}

/// Asserts that the checker reports a violation containing `words`.
fn assert_rejected(history: &[Operation], words: &str) {
    let findings = judge(history);
    let told = findings.violations.join("\n");
    assert!(told.contains(words), "{words} is missing from: {told}");
}

fn operation(span: (u64, u64), client: u32, key: &str, call: Call, outcome: Outcome) -> Operation {
    Operation { client, node: 1, start: span.0, end: span.1, key: key.into(), call, outcome }
}

fn value(text: &str) -> Outcome {
    Outcome::Value(Some(text.into()))
}

#[test]
fn linearizable_histories_are_accepted() {
    for seed in 0..20 {
        let findings = judge(&sound_history(seed, 2_000));
        assert_eq!(findings.violations, Vec::<String>::new(), "seed {seed}");
        assert!(findings.keys >= 36 && findings.largest > 20, "{findings:?}");
    }
}

#[test]
fn stale_read_is_rejected() {
    let mut planted = 0;
    for seed in 0..20 {
        let mut history = sound_history(seed, 2_000);
        // Make a read repeat an earlier read's result despite an acknowledged write in between.
        // Values are unique, so the old one cannot have returned.
        let stale = (0..history.len()).rev().find_map(|late| {
            let reading = &history[late];
            let Outcome::Value(Some(now)) = &reading.outcome else { return None };
            let same_key = |other: &&Operation| other.key == reading.key;
            let earlier = history.iter().filter(same_key).find(|early| {
                let between = history.iter().filter(same_key).any(|write| {
                    let writes = matches!(write.call, Call::Set(_) | Call::Append(_));
                    let told = matches!(write.outcome, Outcome::Done | Outcome::Integer(_));
                    writes && told && write.start > early.end && write.end < reading.start
                });
                let read = early.call == Call::Get && reading.call == Call::Get;
                let differs = matches!(&early.outcome, Outcome::Value(Some(then)) if then != now);
                read && differs && between
            })?;
            Some((late, earlier.outcome.clone()))
        });
        if let Some((late, outcome)) = stale {
            history[late].outcome = outcome;
            planted += 1;
            assert_rejected(&history, "not linearizable");
        }
    }
    assert_eq!(planted, 20, "an anomaly was planted in every history");
}

/// A later read sees the state from before an acknowledged write.
#[test]
fn a_lost_acknowledged_write_is_rejected() {
    for (call, told) in [
        (Call::Set("c1.2".into()), Outcome::Done),
        (Call::Swap("c1.2".into()), value("c1.1")),
        (Call::Take, value("c1.1")),
    ] {
        let reading = value("c1.1");
        let mut history = vec![
            operation((10, 20), 1, "r0.0", Call::Set("c1.1".into()), Outcome::Done),
            operation((30, 40), 1, "r0.0", call, told),
            operation((50, 60), 2, "r0.0", Call::Get, reading),
        ];
        assert_rejected(&history, "not linearizable");
        // The same history is valid if the write was never acknowledged.
        history[1].outcome = Outcome::Unknown;
        assert!(judge(&history).violations.is_empty());
    }
}

#[test]
fn lost_or_duplicated_append_is_reported() {
    let append = |at: u64, text: &str, length| {
        operation((at, at + 5), 1, "l0.0", Call::Append(text.into()), Outcome::Integer(length))
    };
    let mut history = vec![
        append(10, "c1.1;", 5),
        append(20, "c1.2;", 10),
        operation((30, 40), 1001, "l0.0", Call::Get, value("c1.1;")),
    ];
    assert_rejected(&history, "not linearizable");
    history[2].outcome = value("c1.1;c1.2;");
    assert!(judge(&history).violations.is_empty());
    history[2].outcome = value("c1.1;c1.2;c1.2;");
    assert_rejected(&history, "not linearizable");
}

#[test]
fn observing_a_rejected_write_is_a_violation() {
    let refused = Outcome::Rejected("BUSY".into());
    let mut history = vec![
        operation((10, 20), 1, "r0.0", Call::Set("c1.1".into()), refused.clone()),
        operation((30, 40), 2, "r0.0", Call::Get, value("c1.1")),
    ];
    assert_rejected(&history, "not linearizable");
    history[0].outcome = Outcome::Unknown;
    assert!(judge(&history).violations.is_empty());
    history[1].outcome = value("c9.9");
    assert_rejected(&history, "not linearizable");

    let history = vec![
        operation((10, 20), 1, "n1.0", Call::Increment, refused),
        operation((30, 40), 2, "n1.0", Call::Increment, Outcome::Integer(2)),
    ];
    assert_rejected(&history, "not linearizable");
}

#[test]
fn repeated_or_decreasing_counter_is_a_violation() {
    let increment = |at: u64, number| {
        operation((at, at + 5), 1, "n1.0", Call::Increment, Outcome::Integer(number))
    };
    assert_rejected(&[increment(10, 1), increment(20, 1)], "not linearizable");
    assert_rejected(&[increment(10, 2), increment(20, 1)], "not linearizable");
    assert!(judge(&[increment(10, 1), increment(20, 2)]).violations.is_empty());
}

#[test]
fn wrong_reply_type_is_a_violation() {
    let odd = operation((10, 20), 1, "r0.0", Call::Get, Outcome::Integer(1));
    assert_rejected(&[odd], "wrong reply type");
    let error = Outcome::Rejected("ERR".into());
    let odd = operation((10, 20), 1, "n1.0", Call::Increment, error);
    assert_rejected(&[odd], "wrong reply type");
}

#[test]
fn history_file_round_trips() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("history.txt");
    let history = sound_history(3, 500);
    history::write(&file, &["two\nlines".into()], &history).unwrap();
    assert_eq!(history::read(&file).unwrap(), history);
    std::fs::write(&file, "# chaos history 1\n1 2 c1 n1 r0.0 | get | perhaps\n").unwrap();
    assert!(history::read(&file).unwrap_err().contains("line 2"));
    std::fs::write(&file, "something else\n").unwrap();
    assert!(history::read(&file).unwrap_err().contains("not a chaos history"));
}
