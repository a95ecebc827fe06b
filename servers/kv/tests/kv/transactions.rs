//! `MULTI` and `EXEC` apply all commands or none.

use kv_server::backend::Failure;
use kv_server::limits::{BUFFERS_BYTES_MAX, VALUE_BYTES_MAX};
use paxos::core::sim::Rng;

use crate::support::client::{Answer, Client};
use crate::wire::Server;

/// Sends the lines as a transaction, and returns the reply to `EXEC`.
fn transact<L: AsRef<str>>(client: &mut Client, lines: &[L]) -> Answer {
    assert_eq!(client.say("MULTI").unwrap(), Answer::ok());
    for line in lines {
        let reply = client.say(line.as_ref()).unwrap();
        assert!(matches!(reply, Answer::Error(_)) || reply == Answer::Simple("QUEUED".into()));
    }
    client.say("EXEC").unwrap()
}

#[test]
fn a_transaction_is_one_log_command_with_the_replies_of_its_commands_run_singly() {
    const COMMANDS: [&str; 25] = [
        "INCRBY @ 1.5",
        "SET @ 1 EX 0",
        "SET @ 1 NX XX",
        "MSET @ 1 b",
        "EVAL x -1",
        "SET @ 5 GET EXAT 4000000000",
        "GETEX @ PERSIST",
        "EXPIRE @ -1 XX",
        "EXPIRETIME @",
        "GET @",
        "MGET @ a",
        "SET @ 7",
        "SET @ x NX GET",
        "SET @ 1 XX",
        "GETSET @ 2",
        "SETNX @ 3",
        "GETDEL @",
        "DEL @ b",
        "INCR @",
        "APPEND @ 1",
        "MSET @ 4 c y",
        "EXISTS @",
        "STRLEN @",
        "DBSIZE",
        "PING",
    ];
    let server = Server::start();
    let reference = Server::start();
    let mut client = server.client();
    let mut single = reference.client();
    let mut rng = Rng::new(7);
    for _ in 0..300 {
        let line = |_| {
            let key = ["a", "b", "c", "d"][rng.below(4) as usize];
            COMMANDS[rng.below(25) as usize].replace('@', key)
        };
        let lines: Vec<_> = (0..6).map(line).collect();
        let expected = lines.iter().map(|line| single.say(line).unwrap()).collect();
        assert_eq!(transact(&mut client, &lines), Answer::Array(expected), "{lines:?}");
        assert!(server.local.groups.lock().unwrap().drain(..).count() <= 1);
        assert_eq!(client.say("MGET a b c d").unwrap(), single.say("MGET a b c d").unwrap());
    }
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn large_replies_never_split_a_transaction() {
    let server = Server::start();
    let mut client = server.client();
    let value = "v".repeat(VALUE_BYTES_MAX);
    for key in ["a", "b"] {
        assert_eq!(client.call(&["SET", key, &value]).unwrap(), Answer::ok());
    }
    let refused = transact(&mut client, &["INCR n", "GETDEL a", "GET b", "INCR n"]);
    assert_eq!(refused.error_word(), "TOOLARGE");
    assert_eq!(client.say("EXISTS n a").unwrap(), Answer::Integer(1));

    server.local.groups.lock().unwrap().clear();
    let replies = transact(&mut client, &["INCR n", "GET a", "GET a", "GET a", "INCR n"]);
    let large = Answer::bulk(value);
    let number = Answer::Integer;
    let expected = vec![number(1), large.clone(), large.clone(), large, number(2)];
    assert_eq!(replies, Answer::Array(expected));
    assert_eq!(server.local.groups.lock().unwrap().len(), 1);
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_refused_command_aborts_the_transaction_and_keeps_the_connection() {
    let server = Server::with_budget(4 << 20);
    let mut client = server.client();
    let set = |bytes| format!("SET b {}", "v".repeat(bytes));
    let refused = [
        vec!["FLY".into()],
        vec!["MSET b".into()],
        vec!["CLIENT FLY".into()],
        vec![set(2 << 20)],
        vec![set(VALUE_BYTES_MAX); 4],
        // Within the limits of a transaction, but over the server's budget.
        vec![format!("DEL{}", " k".repeat(1000)); 20],
    ];
    for lines in refused {
        let lines = [vec!["SET a 1".to_owned()], lines, vec!["SET c 1".into()]].concat();
        assert_eq!(transact(&mut client, &lines).error_word(), "EXECABORT");
        assert_eq!(client.say("DBSIZE").unwrap(), Answer::Integer(0));
    }
    server.stop(4 << 20);
}

#[test]
fn a_misplaced_watch_keeps_the_transaction_and_a_malformed_exec_discards_it() {
    let server = Server::start();
    let mut client = server.client();
    let replies = transact(&mut client, &["INCR n", "WATCH a"]);
    assert_eq!(replies, Answer::Array(vec![Answer::Integer(1)]));

    let reply = transact(&mut client, &["INCR n", "EXEC now"]);
    assert_eq!(reply, Answer::Error("ERR EXEC without MULTI".into()));
    assert_eq!(client.say("GET n").unwrap(), Answer::bulk("1"));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn nothing_is_applied_without_exec() {
    let server = Server::start();
    for end in ["DISCARD", "RESET", "QUIT"] {
        let mut client = server.client();
        assert_eq!(client.say("MULTI").unwrap(), Answer::ok());
        assert_eq!(client.say("SET a 1").unwrap(), Answer::Simple("QUEUED".into()));
        assert_eq!(client.say(end).unwrap().error_word(), "");
        if end != "QUIT" {
            assert_eq!(client.say("EXEC").unwrap(), Answer::Error("ERR EXEC without MULTI".into()));
        }
    }
    assert_eq!(server.client().say("DBSIZE").unwrap(), Answer::Integer(0));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_failure_of_the_cluster_is_the_reply_to_exec() {
    let server = Server::start();
    let mut client = server.client();
    *server.local.failure.lock().unwrap() = Some(Failure::Unknown("x".into()));
    assert_eq!(transact(&mut client, &["SET a 1", "GET a"]).error_word(), "UNKNOWN");
    assert_eq!(transact::<&str>(&mut client, &[]), Answer::Array(Vec::new()));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_changed_or_unwatchable_key_stops_a_transaction_with_or_without_a_script() {
    let server = Server::start();
    let mut client = server.client();
    for (count, line) in (1..).zip(["INCR n", "EVAL return(redis.call('incr','n')) 0"]) {
        assert_eq!(client.say("WATCH a").unwrap(), Answer::ok());
        assert_eq!(server.client().say("SET a 1").unwrap(), Answer::ok());
        // This client reads a nil array as an empty one.
        assert_eq!(transact(&mut client, &[line]), Answer::Array(Vec::new()));

        *server.local.failure.lock().unwrap() = Some(Failure::Busy("x".into()));
        assert_eq!(client.say("WATCH a").unwrap().error_word(), "BUSY");
        *server.local.failure.lock().unwrap() = None;
        assert_eq!(transact(&mut client, &[line]).error_word(), "EXECABORT");

        assert_eq!(client.say("WATCH a").unwrap(), Answer::ok());
        assert_eq!(transact(&mut client, &[line]), Answer::Array(vec![Answer::Integer(count)]));
    }
    server.stop(BUFFERS_BYTES_MAX);
}
