//! Deadlines, watches and claims in the store, at chosen log times, and through real restarts.

use bytes::Bytes;
use kv_server::command::{Request, parse};
use kv_server::image::Reader;
use kv_server::store::{Command, Moment, Op, Outcome, Query, Read, Refusal, Store, Turn};
use testkit::wait_for;

use crate::support::client::Answer;
use crate::support::cluster::Cluster;

fn op(line: &str) -> Op {
    let mut words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Request::Command(Some(op), _) = parse(&mut words) else { panic!("{line}") };
    op
}

/// Returns `None` if the operation must wait for its turn.
fn in_turn(store: &mut Store, clock: u64, turn: Turn, op: Op) -> Option<Outcome> {
    store.apply(Command::Guarded { ops: vec![op], watched: Vec::new(), turn }, clock).outcomes.pop()
}

fn at(store: &mut Store, clock: u64, line: &str) -> Outcome {
    in_turn(store, clock, Turn::None, op(line)).unwrap()
}

fn has_changed(store: &mut Store, clock: u64, key: &'static str, since: Moment) -> bool {
    let watched = vec![(key.into(), since)];
    let command = Command::Guarded { ops: vec![op("DBSIZE")], watched, turn: Turn::None };
    store.apply(command, clock).outcomes == [Outcome::Refused(Refusal::Changed)]
}

fn restored(store: &Store) -> Store {
    let mut reader = Reader::default();
    store.image().flatten().for_each(|byte| reader.take(&[byte]).unwrap());
    let copy = reader.finish().unwrap();
    assert_eq!(copy.hash(), store.hash());
    copy
}

#[test]
fn a_key_lives_through_its_deadline_and_stays_gone_when_log_time_goes_back() {
    let store = &mut Store::default();
    for number in 100..200 {
        at(store, 1000, &format!("SET {number} x PX 50"));
    }
    assert_eq!(at(store, 1050, "EXISTS 199"), Outcome::Integer(1));
    assert_eq!(at(store, 1051, "EXISTS 199"), Outcome::Integer(0));

    let store = &mut restored(store);
    assert_eq!(at(store, 1010, "PERSIST 199"), Outcome::Integer(0));
    assert!(store.keys() > 0, "the key was not swept yet");
    store.apply(Command::Tick(None), 1010);
    assert_eq!((store.keys(), store.bytes(), store.next_deadline()), (0, 0, None));
}

#[test]
fn a_claim_of_all_keys_keeps_writers_out_and_its_commit_fails_once_one_got_in() {
    let store = &mut Store::default();
    let lost = Some(Outcome::Refused(Refusal::Changed));
    assert!(in_turn(store, 1000, Turn::HoldAll(1), op("DBSIZE")).is_some());

    let store = &mut restored(store);
    for line in ["SET new x", "FLUSHDB"] {
        assert_eq!(in_turn(store, 1000, Turn::None, op(line)), None);
    }
    assert_eq!(at(store, 1000, "GET new"), Outcome::Value(None));
    assert_eq!(in_turn(store, 1000, Turn::WriteAll(2), op("SET a x")), lost);
    assert_eq!(in_turn(store, 5000, Turn::WriteAll(1), op("SET a x")), Some(Outcome::Done));

    assert!(in_turn(store, 5000, Turn::HoldAll(3), op("DBSIZE")).is_some());
    assert_eq!(in_turn(store, 5000, Turn::HoldAll(4), op("DBSIZE")), None);
    at(store, 6000, "SET new x");
    assert_eq!(in_turn(store, 6000, Turn::WriteAll(3), op("SET a y")), lost);
}

#[test]
fn a_script_that_lists_keys_and_writes_raises_the_level_that_it_needs() {
    const SWEEP: [&str; 3] = ["EVAL", "return redis.call('del', redis.call('keys', '*')[1])", "0"];

    let cluster = Cluster::served(1);
    let mut client = cluster.client(1);
    wait_for("a write", || (client.say("SET a x").ok()? == Answer::ok()).then_some(()));
    let count = client.call(&["EVAL", "return #redis.call('keys', '*')", "0"]).unwrap();
    assert_eq!(count, Answer::Integer(1));
    assert_eq!(client.call(&SWEEP).unwrap(), Answer::Integer(1));
    assert_eq!(client.say("EXISTS a").unwrap(), Answer::Integer(0));
}

#[test]
fn a_replicas_own_clock_only_makes_a_query_ask_for_a_tick() {
    let store = &mut Store::default();
    at(store, 1000, "SET a x PX 50");
    let get = |is_clock_fresh, now| {
        store.query(Query { reads: vec![Read::Get("a".into())], is_clock_fresh }, now).outcomes
    };

    let found = [Outcome::Value(Some("x".into()))];
    assert_eq!(get(false, 1040..1050), found);
    assert_eq!(get(false, 1040..9000), []);
    assert_eq!(get(true, 1040..9000), found);
}

#[test]
fn dates_keep_their_meaning_while_log_time_is_ahead() {
    let store = &mut Store::default();
    store.apply(Command::Tick(Some(8000)), 9000);
    at(store, 9000, "SET a x PXAT 1500");
    assert_eq!(at(store, 9400, "PTTL a"), Outcome::Deadline { deadline: 1500, now: 1400 });
}

#[test]
fn a_watch_sees_rewrites_deletions_and_later_expiry_also_after_a_snapshot() {
    let store = &mut Store::default();
    at(store, 1000, "MSET same 1 rewritten 1");
    at(store, 1000, "SET expiring 1 PX 50");
    let since = store.moment();
    for line in ["SET rewritten 1", "SET passing 1", "DEL passing absent", "SET same 2 NX"] {
        at(store, 1001, line);
    }

    let store = &mut restored(store);
    let keys = ["same", "absent", "expiring", "rewritten", "passing"];
    assert_eq!(
        keys.map(|key| has_changed(store, 1002, key, since)),
        [false, false, false, true, true]
    );
    assert!(has_changed(store, 1051, "expiring", since));
}

#[test]
fn a_waiting_writer_goes_before_the_next_script_and_a_dead_holder_times_out() {
    let hold = |store: &mut Store, ticket| {
        in_turn(store, 1000, Turn::Hold(ticket), Op::Read(Read::Load("a".into()))).is_some()
    };
    let write =
        |store: &mut Store, clock, turn| in_turn(store, clock, turn, op("INCR a")).is_some();
    let store = &mut Store::default();
    assert!(hold(store, 1));
    assert!(!write(store, 1000, Turn::Write(2)));

    let store = &mut restored(store);
    assert!(write(store, 1000, Turn::Write(1)));
    assert!(!hold(store, 3));
    assert!(write(store, 1000, Turn::Write(2)));
    assert!(hold(store, 3));

    assert!(!write(store, 1999, Turn::None));
    assert!(write(store, 2000, Turn::None));
}

#[test]
fn deadlines_survive_a_restart_of_all_replicas_and_unread_keys_are_freed() {
    let say = |cluster: &Cluster, id, line: &str| {
        wait_for(line, || cluster.client(id).say(line).ok().filter(|it| !it.is_transient()))
    };
    let mut cluster = Cluster::started(3);
    assert_eq!(say(&cluster, 1, "SET lasting 1 EXAT 4000000000"), Answer::ok());
    // This replica has sent no command of level 1 yet.
    assert_eq!(say(&cluster, 2, "SET lasting 2 KEEPTTL"), Answer::ok());
    assert_eq!(say(&cluster, 1, "SET brief 1 PX 200"), Answer::ok());

    cluster.ids().for_each(|id| cluster.servers[id].kill());
    cluster.ids().for_each(|id| cluster.start(id));
    for id in cluster.ids() {
        let is_freed = |line: &String| line.starts_with("keys=1,expires=1");
        assert_eq!(say(&cluster, id, "GET lasting"), Answer::bulk("2"));
        wait_for("the sweep", || cluster.info_of("keyspace", id, "db0").filter(is_freed));
        assert_eq!(say(&cluster, id, "EXPIRETIME lasting"), Answer::Integer(4_000_000_000));
    }
    cluster.wait_until_equal();
}
