//! Tests of the store with many keys or versions, and of its size, attributes and import.

use std::time::Instant;

use super::*;
use crate::store::attributes::NO_SPACE;

fn numbered(number: usize) -> Bytes {
    format!("{number:06}").into()
}

fn put_of(key: Bytes, len: usize, lease: LeaseId) -> Op {
    let value = Some(vec![0; len].into());
    Op::Put(Put { key, value, lease: Some(lease), previous: Previous::Unwanted })
}

fn page(span: Span, at: Option<Revision>, limit: usize) -> Range {
    let created = Within::default();
    let modified = Within::default();
    Range { span, at, limit: Some(limit), sort: None, wanted: Wanted::Entries, created, modified }
}

fn run(store: &mut Store, op: Op) -> Reply {
    store.execute(&Command::Txn(op.into()))
}

fn wide_span() -> impl Strategy<Value = Span> {
    (0..300_usize, 0..150_usize).prop_map(|(first, len)| match len {
        0..5 => Span::From(numbered(first)),
        _ => Span::Between(numbered(first), numbered(first + len)),
    })
}

fn wide_command() -> impl Strategy<Value = Command> {
    let puts = (0..300_usize, 1..40_usize, 1..4_usize).prop_map(|(first, count, step)| {
        let put = |n| put_of(numbered(first + n * step), 1, LeaseId::NONE);
        Command::Txn(all((0..count).map(put).collect()))
    });

    let delete = |span| Op::Delete(Delete { span, previous: Previous::Unwanted });
    prop_oneof![
        5 => puts,
        2 => wide_span().prop_map(move |span| Command::Txn(delete(span).into())),
        1 => revision().prop_map(Command::Trim),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// The index is three or four levels deep here, and splits and merges its nodes.
    #[test]
    fn pages_and_counts_of_many_keys_match_the_naive_model(
        commands in vec(wide_command(), 1..40),
        pages in vec((wide_span(), option::of(revision()), 1..20_usize), 6),
    ) {
        let mut store = Store::default();
        let mut naive = Naive::new();
        for command in &commands {
            // A clone makes the command copy the nodes that it changes.
            let _clone = store.clone();
            prop_assert_eq!(store.execute(command), naive.execute(command));
            for (span, at, limit) in pages.clone() {
                let range = page(span, at, limit);
                let expected = naive.range(&range, naive.states.last().unwrap());
                let answer = store.read(&Op::Range(range).into()).map(|done| done.outcomes);
                prop_assert_eq!(answer, expected.map(|ranged| vec![Outcome::Range(ranged)]));
            }
        }
        compare_histories(&store, &naive);
        store.sweep();
        prop_assert_eq!(restored(&bytes_of(&store), 4096).db_bytes(), store.db_bytes());
    }
}

/// Returns the shortest of many runs in nanoseconds, which other processes hardly affect.
fn best(mut action: impl FnMut()) -> u128 {
    let time = |_| {
        let begin = Instant::now();
        action();
        begin.elapsed().as_nanos()
    };
    (0..200).map(time).min().unwrap()
}

#[test]
fn update_costs_no_more_with_many_versions_or_many_keys_on_its_lease() {
    let mut store = Store::default();
    let lease = LeaseId(1);
    store.execute(&Command::Grant { id: lease, ttl: 60 });

    // Kubernetes reads the key in the other branch.
    let update = |store: &mut Store, lease| {
        let otherwise = vec![Op::Range(page(Span::One("hot".into()), None, 1))];
        let then = vec![put_of("hot".into(), 1, lease)];
        store.execute(&Command::Txn(Txn { then, otherwise, ..Txn::default() }));
    };

    let cost = |store: &mut Store| {
        best(|| [lease, LeaseId::NONE].into_iter().for_each(|id| update(store, id)))
    };
    let fresh = cost(&mut store);
    for number in 0..10_000 {
        update(&mut store, lease);
        run(&mut store, put_of(numbered(number), 1, lease));
    }

    let used = cost(&mut store);
    assert!(used < 10 * fresh, "{used} ns against {fresh} ns");
}

#[test]
fn page_costs_no_more_when_many_keys_follow_it() {
    let cost = |keys| {
        let mut store = Store::default();
        (0..keys)
            .for_each(|number| drop(run(&mut store, put_of(numbered(number), 1, LeaseId::NONE))));
        let first = Op::Range(page(Span::From(numbered(0)), Some(store.revision()), 100)).into();
        run(&mut store, put_of("later".into(), 1, LeaseId::NONE));
        best(|| drop(store.read(&first)))
    };

    let few = cost(200);
    let many = cost(20_000);
    assert!(many < 5 * few, "{many} ns against {few} ns");
}

#[test]
fn size_counts_history_until_it_is_compacted_and_freed() {
    let mut store = Store::default();
    (0..40).for_each(|_| drop(run(&mut store, put_of("k".into(), 1000, LeaseId::NONE))));
    run(&mut store, delete("k", ""));
    assert!(store.db_bytes() > 40_000);

    store.execute(&Command::Trim(store.revision()));
    assert!(store.has_garbage());
    store.sweep();
    assert_eq!((store.has_garbage(), store.db_bytes()), (false, 0));
}

#[test]
fn refused_write_restores_leases_and_size() {
    let mut store = Store::default();
    store.execute(&Command::Grant { id: LeaseId(1), ttl: 60 });
    run(&mut store, put_of("a".into(), 1, LeaseId(1)));
    run(&mut store, put_of("big".into(), WRITE_BYTES_MAX / 8, LeaseId(1)));

    let state =
        |store: &Store| (store.digest(), store.db_bytes(), store.lease(LeaseId(1)).cloned());
    let before = state(&store);
    let mut ops = vec![delete("a", ""), put_of("new".into(), 1, LeaseId(1))];
    ops.extend(vec![Op::Range(page(Span::One("big".into()), None, 1)); 9]);
    assert_eq!(store.execute(&Command::Txn(all(ops))), Reply::Refused(Refusal::AnswerTooLarge));
    assert_eq!(state(&store), before);
}

#[test]
fn alarm_survives_a_snapshot_and_leaves_no_trace_when_cleared() {
    let mut store = Store::default();
    run(&mut store, put("a"));

    let before = (store.digest(), bytes_of(&store));
    let alarm = |value| Command::SetAttribute { name: format!("{NO_SPACE}1"), value };
    store.execute(&alarm(Some(Bytes::new())));

    let digest = store.digest();
    let mut store = restored(&bytes_of(&store), 7);
    assert!(store.digest() == digest && digest != before.0);

    let full = Reply::Refused(Refusal::NoSpace);
    assert_eq!(run(&mut store, Op::Txn(put("b").into())), full);
    assert_eq!(store.execute(&Command::Grant { id: LeaseId(1), ttl: 5 }), full);
    assert!(matches!(run(&mut store, delete("b", "")), Reply::Txn(_)));
    store.execute(&alarm(None));
    assert_eq!((store.digest(), bytes_of(&store)), before);
}

#[test]
fn imported_store_keeps_revisions_and_leases() {
    let entry = |key: &'static str, modified, lease| KeyValue {
        key: key.into(),
        value: "v".into(),
        created: Revision(5),
        modified: Revision(modified),
        version: 3,
        lease: LeaseId(lease),
    };

    let import =
        |entries: &[_]| Store::imported(Revision(90), [(LeaseId(7), 60)], entries.to_vec());
    let entries = [entry("a", 8, 0), entry("b", 89, 7)];
    let mut store = restored(&bytes_of(&import(&entries).unwrap()), 64);
    assert_eq!((store.revision(), store.trimmed()), (Revision(90), Revision(90)));
    assert!(store.history.entries(&Span::From("a".into())).eq(&entries));
    assert_eq!(store.execute(&Command::Revoke(LeaseId(7))), Reply::Plain(Revision(91)));
    assert_eq!(store.size().0, 1);

    for bad in [entry("a", 8, 0), entry("c", 90, 0), entry("c", 8, 1), entry("", 8, 0)] {
        assert!(import(&[entry("a", 8, 0), bad]).is_err());
    }
}

#[test]
fn read_limit_counts_the_overhead_of_each_entry() {
    let mut store = Store::default();
    store.execute(&Command::Txn(all((0..100)
        .map(|n| put_of(numbered(n), 0, LeaseId::NONE))
        .collect())));

    let txn = all(vec![Op::Range(page(Span::From(Bytes::new()), None, 100)); 10]);
    let read = |bytes| store.read_within(&txn, ReadLimits { bytes, entries: usize::MAX }).map(drop);
    // The keys of the 1,000 entries have 6,000 bytes.
    assert_eq!(read(60_000), Err(Refusal::AnswerTooLarge));
    assert_eq!(read(120_000), Ok(()));
}
