//! Command semantics, checked against the replies that Redis gives.

use bytes::Bytes;
use kv_server::command::{Deferred, Request, parse};
use kv_server::store::{Op, Outcome, Store, Write};
use resp_server::resp::Reply;
use resp_server::session::Session;

/// Executes a command line and returns its reply.
fn say(store: &mut Store, line: &str) -> Reply {
    let mut arguments: Vec<_> =
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    match parse(&mut arguments) {
        Request::Command(None, Deferred::Ready(reply)) => reply,
        Request::Command(None, Deferred::Session(command)) => {
            Session::new("multi-paxos kv", None).execute(command)
        }
        Request::Command(Some(op), Deferred::Outcome(shape)) => {
            let mut executed = store.execute(vec![op]);
            assert!(executed.rest.is_empty());
            shape.reply(executed.outcomes.pop().unwrap())
        }
        other => panic!("{line}: {other:?}"),
    }
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => (*text).into(),
        Reply::Status(text) => text.clone(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("{:?}", std::str::from_utf8(bytes).unwrap()),
        Reply::Nil | Reply::NilArray => "nil".into(),
        Reply::Verbatim(text) => format!("={text}"),
        Reply::Map(entries) => {
            let entries = entries.iter().map(|(name, value)| format!("{name}: {}", shown(value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(" "))
        }
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
    }
}

/// Commands that run in order on one store, with their expected replies.
const SCRIPT: &[(&str, &str)] = &[
    ("PING", "PONG"),
    ("ping hello", "\"hello\""),
    ("ECHO hi", "\"hi\""),
    ("GET a", "nil"),
    ("SET a 1", "OK"),
    ("GET a", "\"1\""),
    ("SET a 2 NX", "nil"),
    ("SET a 2 nx get", "\"1\""),
    ("SET b 2 XX", "nil"),
    ("SET b 2 XX GET", "nil"),
    ("EXISTS b", ":0"),
    ("SET b 2 NX", "OK"),
    ("SET a 3 XX GET", "\"1\""),
    ("SET a x NX XX", "-ERR syntax error"),
    ("SET a x EX 0", "-ERR invalid expire time in 'set' command"),
    ("SET a x FOO", "-ERR syntax error"),
    ("MGET a c b", "[\"3\" nil \"2\"]"),
    ("EXISTS a a c", ":2"),
    ("INCR a", ":4"),
    ("INCRBY a -10", ":-6"),
    ("DECR fresh", ":-1"),
    ("INCRBY a 1.5", "-ERR value is not an integer or out of range"),
    ("SET big 9223372036854775807", "OK"),
    ("INCR big", "-ERR increment or decrement would overflow"),
    ("APPEND text ab", ":2"),
    ("APPEND text cde", ":5"),
    ("GET text", "\"abcde\""),
    ("INCR text", "-ERR value is not an integer or out of range"),
    ("STRLEN text", ":5"),
    ("STRLEN none", ":0"),
    ("GETDEL text", "\"abcde\""),
    ("GETDEL text", "nil"),
    ("MSET x 1 y 2", "OK"),
    ("DEL x y z", ":2"),
    ("DBSIZE", ":4"),
    ("MSET x", "-ERR wrong number of arguments for 'mset' command"),
    ("MSET x 1 y", "-ERR wrong number of arguments for 'mset' command"),
    ("GET", "-ERR wrong number of arguments for 'get' command"),
    ("get a b", "-ERR wrong number of arguments for 'get' command"),
    ("DBSIZE x", "-ERR wrong number of arguments for 'dbsize' command"),
    ("FLY a b", "-ERR unknown command 'FLY', with args beginning with: 'a' 'b' "),
    ("SELECT 0", "OK"),
    ("SELECT 1", "-ERR DB index is out of range"),
    ("COMMAND DOCS", "{}"),
    ("COMMAND COUNT", ":0"),
    ("CONFIG GET save", "{save: \"\"}"),
    ("CONFIG GET appendonly", "{appendonly: \"yes\"}"),
    ("CONFIG GET nothing", "{}"),
    ("CLIENT SETNAME me", "OK"),
    ("CLIENT SETINFO LIB-NAME x", "OK"),
    ("HELLO 4", "-NOPROTO unsupported protocol version"),
    ("HELLO 3 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'"),
    ("AUTH default secret", "OK"),
    ("AUTH other secret", "-WRONGPASS invalid username-password pair or user is disabled."),
    ("CLIENT SETNAME", "-ERR wrong number of arguments for 'client|setname' command"),
    ("DECRBY d 3", ":-3"),
    ("DECRBY d -9223372036854775808", "-ERR decrement would overflow"),
    ("SETNX d 1", ":0"),
    ("SETNX e 1", ":1"),
    ("GETSET e 2", "\"1\""),
    ("SET e 3 KEEPTTL", "OK"),
    ("GETEX e persist", "\"3\""),
    ("GETEX e EX 1", "\"3\""),
    ("PTTL e", ":1000"),
    ("SETEX e 5 x", "OK"),
    ("EXPIRE e 4 GT", ":0"),
    ("TTL e", ":5"),
    ("PERSIST e", ":1"),
    ("TYPE e", "string"),
    ("TYPE none", "none"),
    ("TTL e", ":-1"),
    ("PTTL none", ":-2"),
    ("PERSIST e", ":0"),
    ("TOUCH d e none", ":2"),
    ("MSETEX 2 f 1 g 2 KEEPTTL", ":1"),
    ("MSETEX 2 f 1", "-ERR wrong number of key-value pairs"),
    ("MSETEX 1 f 5 NX", "-ERR the option NX of MSETEX is not supported here"),
    ("DELEX f IFEQ 2", "-ERR the option IFEQ of DELEX is not supported here"),
    ("MGET f g", "[\"1\" \"2\"]"),
    ("DELEX f", ":1"),
    ("UNLINK d e f", ":2"),
];

#[test]
fn commands_answer_as_redis_does() {
    let store = &mut Store::default();
    for (line, expected) in SCRIPT {
        assert_eq!(shown(&say(store, line)), *expected, "{line}");
    }
    assert!(matches!(say(store, "HELLO 2 SETNAME me"), Reply::Map(_)));
}

#[test]
fn hash_depends_only_on_contents_and_write_count() {
    let run = |lines: &[&str]| {
        let mut store = Store::default();
        for line in lines {
            say(&mut store, line);
        }
        store
    };
    let one = run(&["SET a 1", "SET b 2", "GET a", "DBSIZE"]);
    let other = run(&["SET b 2", "SET a 1"]);
    assert_eq!(one.hash(), other.hash());
    assert_ne!(one.hash(), run(&["SET a 1", "SET b 3"]).hash());
    assert_ne!(one.hash(), run(&["SET a 2", "SET b 1"]).hash());
    assert_ne!(run(&["SET ab c"]).hash(), run(&["SET a bc"]).hash());
    assert_ne!(run(&["SET a 1"]).hash(), run(&["SET a 1", "SET a 1"]).hash());
    // Deleted keys affect the hash only through the write count.
    let emptied = run(&["MSET a 1 b 2", "APPEND a 5", "INCR b", "GETDEL a", "DEL b"]);
    let busy = run(&["SET x 1", "SET x 2", "SET x 3", "SET x 4", "DEL x"]);
    assert_eq!(emptied.hash(), busy.hash());
    assert_eq!((emptied.keys(), emptied.bytes()), (0, 0));
    assert_eq!((one.keys(), one.bytes()), (2, 4));
}

/// Replicas of different releases compare this hash.
#[test]
fn the_hash_is_the_same_in_every_release() {
    let mut store = Store::default();
    for line in ["SET a 1", "SET key:0123456789abcdef a-longer-value-of-more-than-16-bytes"] {
        say(&mut store, line);
    }
    assert_eq!(format!("{:032x}", store.hash()), "91c45f54b71e56aa8052cfa0f4595067");
}

#[test]
fn group_stops_at_the_reply_limit_and_returns_the_rest() {
    let mut store = Store::default();
    let big = Bytes::from(vec![0; kv_server::limits::VALUE_BYTES_MAX]);
    let set = Op::Write(Write::Set {
        key: Bytes::from_static(b"k"),
        value: big,
        condition: kv_server::store::Condition::Always,
        old: false,
    });
    assert_eq!(store.execute(vec![set]).outcomes, [Outcome::Done]);
    let get = Op::Read(kv_server::store::Read::Get(Bytes::from_static(b"k")));
    let add = Op::Write(Write::Add { key: Bytes::from_static(b"n"), delta: 1 });
    let executed = store.execute(vec![get.clone(), get.clone(), add.clone(), get.clone()]);
    assert_eq!(executed.outcomes.len(), 2);
    assert_eq!(executed.rest, [add, get]);
    assert_eq!(store.keys(), 1);
}

#[test]
fn log_encoding_of_operations_is_stable() {
    let op = Op::Write(Write::Set {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        condition: kv_server::store::Condition::Absent,
        old: true,
    });
    let ops = vec![op, Op::Read(kv_server::store::Read::DbSize)];
    let bytes = postcard::to_vec(&ops).unwrap();
    assert_eq!(bytes, [2, 1, 0, 1, b'k', 1, b'v', 1, 1, 0, 4]);
    assert_eq!(postcard::from_bytes::<Vec<Op>>(&bytes).unwrap(), ops);
}
