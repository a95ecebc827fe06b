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
    assert_eq!((shard.table.rows().len(), shard.usage()), (0, Usage::default()));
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

    let mut export = source.export(&start).expect("it is frozen");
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

    assert!(shard.table.rows()[&b"a"[..]].history.len() <= 20);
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
