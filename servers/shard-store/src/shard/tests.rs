use bytes::Bytes;

use super::*;
use crate::op::{Action, Condition, End};

const SECOND: u64 = 1_000_000;

fn at(micros: u64) -> Timestamp {
    Timestamp::from_micros(micros)
}

fn step(shard: &mut Shard, step: Step) -> Reply {
    shard.apply(Command::Handover(step))
}

fn whole_shard() -> Shard {
    let mut shard = Shard::default();
    step(&mut shard, Step::Begin(1));
    step(&mut shard, Step::Adopt(1, Span::default(), Timestamp::ZERO));
    shard
}

fn write(shard: &mut Shard, key: &'static str, action: Action, micros: u64) -> Reply {
    let key = Key::from(key);
    let now = at(micros);
    let attempt =
        Attempt { id: AttemptId { start: now, nonce: 0 }, home: key.clone(), deadline: now };
    let part = Part { ops: vec![Op { key, action }], watched: Vec::new() };
    shard.apply(Command::Commit { attempt, part, now, locked: Vec::new() })
}

fn set(value: &'static str) -> Action {
    Action::Set(value.into(), Condition::Always)
}

fn read(shard: &Shard, key: &'static str, action: Action, micros: u64) -> Result<Outcome, String> {
    let reply = shard.query(&Query::Read(at(micros), vec![Op { key: key.into(), action }]));
    let Reply::Outcomes(outcomes, _) = reply else { return Err(format!("{reply:?}")) };
    Ok(outcomes[0].clone())
}

#[test]
fn old_versions_are_readable_until_they_are_collected() {
    let mut shard = whole_shard();
    write(&mut shard, "a", set("1"), SECOND);
    write(&mut shard, "a", Action::Delete, 2 * SECOND);
    let get = |shard: &Shard, micros| read(shard, "a", Action::Get, micros);
    assert_eq!(get(&shard, SECOND - 1), Ok(Outcome::Nil));
    assert_eq!(get(&shard, SECOND + 1), Ok(Outcome::String("1".into())));
    assert!(get(&shard, 3 * SECOND).is_err_and(|why| why.contains("Behind")));

    shard.apply(Command::Advance(at(13 * SECOND)));
    assert!(get(&shard, SECOND + 1).is_err_and(|why| why.contains("TooOld")));
    assert_eq!((shard.rows_from(&[]).len(), shard.usage()), (0, Usage::default()));
}

#[test]
fn pruning_drops_replaced_versions_early_and_keeps_the_newest() {
    let mut shard = whole_shard();
    write(&mut shard, "a", set("1"), SECOND);
    write(&mut shard, "a", set("2"), 2 * SECOND);

    shard.apply(Command::Prune(at(5 * SECOND)));
    shard.apply(Command::Advance(at(3 * SECOND)));
    assert!(read(&shard, "a", Action::Get, SECOND + 1).is_err_and(|why| why.contains("TooOld")));
    assert_eq!(read(&shard, "a", Action::Get, 3 * SECOND), Ok(Outcome::String("2".into())));
}

#[test]
fn split_moves_a_row_larger_than_a_command_and_the_source_refuses_its_keys() {
    let mut source = whole_shard();
    let mut target = Shard::default();
    let items = vec![Bytes::from(vec![7; 1000]); 400];
    for micros in 1..=5 {
        write(&mut source, "list", Action::Push(End::Back, items.clone()), micros);
    }
    write(&mut source, "a", set("stays"), 6);
    write(&mut source, "y", set("deleted during the copy"), 7);
    let start = b"b".to_vec();
    let copied = source.rows_from(b"b");
    write(&mut source, "y", Action::Delete, 8);
    write(&mut source, "z", set("written during the copy"), 9);
    step(&mut source, Step::Freeze(start.clone()));
    let refused = write(&mut source, "z", set("late"), 10);
    assert!(matches!(refused, Reply::Refused(Refusal::WrongShard)), "{refused:?}");

    let mut export = source.export(0, &start).expect("it is frozen");
    let clock = export.clock;
    step(&mut target, Step::Begin(2));
    for chunk in Export::early_pass(&Rows::new(), &copied).chain(export.last_pass(&copied)) {
        assert!(chunk.len() < 1 << 20);
        step(&mut target, Step::Import(2, chunk));
    }
    step(&mut target, Step::Adopt(2, Span { start: start.clone(), end: None }, clock));
    step(&mut source, Step::Release(start));

    target.apply(Command::Advance(at(20)));
    assert_eq!(read(&target, "list", Action::ListLength, 20), Ok(Outcome::Integer(2000)));
    assert_eq!(read(&target, "y", Action::Get, 20), Ok(Outcome::Nil));
    assert_eq!((source.usage().keys, target.usage().keys), (1, 2));
}

#[test]
fn appends_to_a_long_string_keep_a_bounded_history() {
    let mut shard = whole_shard();
    write(&mut shard, "a", Action::Append(vec![0; 400 << 10].into()), 1);
    for micros in 2..100 {
        write(&mut shard, "a", Action::Append("x".into()), micros);
    }

    assert!(shard.table.row(b"a").history.len() <= 20);
    assert!(read(&shard, "a", Action::Get, 5).is_err_and(|why| why.contains("TooOld")));
    assert_eq!(read(&shard, "a", Action::StringLength, 99), Ok(Outcome::Integer((400 << 10) + 97)));
}

#[test]
fn one_large_key_does_not_split_off_its_small_neighbours() {
    let mut shard = whole_shard();
    write(&mut shard, "a", Action::Append(vec![0; 2000].into()), 1);
    write(&mut shard, "b", set("small"), 2);
    assert_eq!(shard.split_key(1000), None);
    write(&mut shard, "c", Action::Append(vec![0; 500].into()), 3);
    assert_eq!(shard.split_key(1000), Some(b"b".to_vec()));
}

/// Splits a shard at `m` under this plan, and returns the new one.
fn split(source: &mut Shard, plan: u64) -> Shard {
    source.apply(Command::Planned(plan, Step::Freeze(b"m".into())));
    let mut export = source.export(plan, b"m").expect("it is frozen");
    let mut target = Shard::default();
    step(&mut target, Step::Begin(1));
    for chunk in export.last_pass(&Rows::new()) {
        step(&mut target, Step::Import(1, chunk));
    }

    step(&mut target, Step::Adopt(1, Span { start: b"m".into(), end: None }, export.clock));
    source.apply(Command::Planned(plan, Step::Release(b"m".into())));
    target
}

/// Merges the shards of [`split`] again, and returns the target's commands.
fn merge(source: &mut Shard, target: &mut Shard, plan: u64) -> Vec<Command> {
    source.apply(Command::Planned(plan, Step::Close));
    let mut export = source.export(plan, b"m").expect("it is closed");
    let mut steps = vec![Step::BeginMerge(1, b"m".into())];
    steps.extend(export.last_pass(&Rows::new()).map(|chunk| Step::Stage(1, chunk)));
    steps.push(Step::Absorb(1, Span { start: b"m".into(), end: None }, export.clock));

    let commands: Vec<_> = steps.into_iter().map(|step| Command::Planned(plan, step)).collect();
    for command in &commands {
        assert!(matches!(target.apply(command.clone()), Reply::Done));
    }
    commands
}

#[test]
fn late_steps_of_earlier_plans_do_not_move_a_boundary_that_came_back() {
    let mut low = whole_shard();
    write(&mut low, "z", set("1"), 1);
    let mut high = split(&mut low, 3);
    let late = merge(&mut high, &mut low, 4);

    step(&mut low, Step::Freeze(b"m".into()));
    low.apply(Command::Planned(3, Step::Freeze(b"m".into())));
    assert!(low.owns(b"z") && !high.owns(b"z"));

    low.apply(Command::Planned(5, Step::Freeze(b"m".into())));
    low.apply(Command::Planned(3, Step::Release(b"m".into())));
    assert_eq!(split(&mut low, 5).usage().keys, 1);
    for command in late {
        low.apply(command);
    }
    assert!(!low.owns(b"z"));
}

#[test]
fn merged_versions_do_not_count_as_settled_before_the_merge() {
    let time =
        |reply| if let Reply::Outcomes(_, time) = reply { time } else { panic!("{reply:?}") };
    let mut low = whole_shard();
    let mut high = split(&mut low, 3);
    low.apply(Command::Advance(at(100)));
    let settled = time(low.query(&Query::Settled));

    write(&mut high, "z", set("delayed"), 50);
    merge(&mut high, &mut low, 4);
    let get = Op { key: "z".into(), action: Action::Get };
    assert!(time(low.query(&Query::Newest(vec![get]))) > settled);
}

#[test]
fn merge_keeps_a_delayed_write_above_the_snapshots_that_the_source_answered() {
    let mut low = whole_shard();
    let mut high = split(&mut low, 3);
    high.apply(Command::Advance(at(100)));
    merge(&mut high, &mut low, 4);
    assert!(low.clock() > at(100));
}

#[test]
fn waiter_holds_back_younger_writes_until_it_has_run_or_a_second_has_passed() {
    let mut shard = whole_shard();
    for (key, micros) in [("a", 10), ("b", 11)] {
        shard.apply(Command::JoinQueue { start: at(micros), keys: vec![key.into()], now: at(1) });
    }

    let commits =
        |(key, micros)| matches!(write(&mut shard, key, set("1"), micros), Reply::Outcomes(..));
    let writes = [("a", 20), ("a", 10), ("a", 20), ("b", SECOND), ("b", SECOND + 1)];
    assert_eq!(writes.map(commits), [false, true, true, false, true]);
}

#[test]
fn clear_leaves_locked_keys_and_is_a_change_for_watches_and_snapshots() {
    let mut shard = whole_shard();
    let push = Action::Push(End::Back, vec!["item".into()]);
    write(&mut shard, "a", set("1"), 1);
    write(&mut shard, "list", push.clone(), 2);
    let id = AttemptId { start: at(3), nonce: 0 };
    let attempt = Attempt { id, home: "elsewhere".into(), deadline: at(SECOND) };
    let part = Part { ops: vec![Op { key: "list".into(), action: push }], watched: Vec::new() };
    shard.apply(Command::Lock { attempt, part, now: at(3) });

    shard.apply(Command::Clear(Span::default(), at(5)));
    shard.apply(Command::Resolve(id, Verdict::Committed(at(6)), vec!["list".into()]));
    assert_eq!(read(&shard, "list", Action::ListLength, 6), Ok(Outcome::Integer(2)));
    assert_eq!(shard.usage().keys, 1);
    assert!(read(&shard, "a", Action::Get, 4).is_err_and(|why| why.contains("TooOld")));
    assert!(shard.check_unchanged(&[("a".into(), at(4))]).is_err());
}

#[test]
fn small_row_is_one_allocation_of_little_more_than_its_data() {
    let mut shard = whole_shard();
    write(&mut shard, "key", Action::Append(vec![0; 100].into()), 1_800_000_000 * SECOND);
    assert_eq!(size_of::<row::Entry>(), 16);
    assert!(matches!(&shard.rows_from(&[])[0], row::Entry::Packed(bytes) if bytes.len() <= 128));
}
