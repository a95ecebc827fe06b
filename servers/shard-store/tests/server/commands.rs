//! The commands on strings and lists, alone, pipelined and from real clients.

use std::process::Command;

use resp_client::Reply;
use testkit::recordings::{IOREDIS, NODE_REDIS, REDIS_PY};

use crate::process::{Cluster, check, check_pipelined};

/// It leaves no keys behind.
const SCRIPT: &str = "
    SET a 1 XX => nil
    SET a 1 NX => OK
    SETNX a 2 => :0
    SET a 2 GET => '1'
    PING => PONG
    GETSET a 3 => '2'
    APPEND a 0 => :2
    STRLEN a => :2
    INCR a => :31
    DECRBY a 40 => :-9
    INCRBY a x => -ERR
    MSET b x c 9223372036854775807 => OK
    INCR b => -ERR
    INCR c => -ERR
    RPUSH l b c => :2
    LPUSH l a z => :4
    LRANGE l 0 -1 => ['z' 'a' 'b' 'c']
    LINDEX l -1 => 'c'
    LINDEX l -5 => nil
    LINDEX l 4 => nil
    GET l => -WRONGTYPE
    LPOP a => -WRONGTYPE
    MGET a l missing b => ['-9' nil nil 'x']
    EXISTS a l missing a => :3
    TYPE l => list
    TYPE a => string
    TYPE missing => none
    TTL a => :-1
    TTL missing => :-2
    LPOP l => 'z'
    RPOP l 2 => ['c' 'b']
    LPOP l -1 => -ERR
    LLEN l => :1
    RPOP l => 'a'
    RPOP l => nil
    LRANGE l 0 -1 => []
    SELECT 1 => OK
    GET a => nil
    SELECT 2 => -ERR
    SELECT 0 => OK
    SET e 4 EXAT 4000000000 => OK
    EVAL return(redis.call('incr',KEYS[1])) 1 e => :5
    PEXPIRETIME e => :4000000000000
    EXPIRE e 10 GT => :0
    RPUSH l a b a c a => :5
    LREM l -2 a => :2
    LTRIM l 1 -1 => OK
    LMOVE l e LEFT LEFT => -WRONGTYPE
    EXPIRE e 0 => :1
    LMOVE l e LEFT LEFT => 'b'
    DEL l e => :2
    HSET h f v => -ERR
    GET => -ERR
    MSET a => -ERR
    READONLY => OK
    GET a => '-9'
    READWRITE => OK
    GETDEL a => '-9'
    DEL a b c c => :2";

#[test]
fn commands_have_redis_replies_alone_and_pipelined() {
    let cluster = Cluster::started(1);
    check(&mut cluster.client(1), SCRIPT);
    check_pipelined(&mut cluster.client(1), SCRIPT);
}

#[test]
fn recorded_clients_get_the_replies_of_redis() {
    let cluster = Cluster::started(1);
    for recording in [REDIS_PY, NODE_REDIS, IOREDIS] {
        recording.replay(cluster.client(1));
    }
}

#[test]
fn a_pipeline_whose_replies_exceed_one_transaction_applies_each_command_once() {
    let cluster = Cluster::started(1);
    let (mut client, value) = (cluster.client(1), "v".repeat(300 << 10));
    assert_eq!(client.call(&["SET", "big", &value]).unwrap(), Reply::ok());
    client.send_raw("GET big\r\nINCR n\r\n".repeat(8).as_bytes()).unwrap();
    for count in 1..=8 {
        assert_eq!(client.receive().unwrap(), Reply::bulk(&value));
        assert_eq!(client.receive().unwrap(), Reply::Integer(count));
    }
    check_pipelined(&mut client, "MGET big big big big => -TOOLARGE\nINCR n => :9");
}

#[test]
#[ignore = "external: needs redis-server, openssl and Python"]
fn shard_store_agrees_with_redis_and_serves_client_libraries() {
    let _turn = crate::process::turn();
    let mut command =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../resp-server/acceptance/run"));
    command.arg(env!("CARGO_BIN_EXE_shard-store")).arg(testkit::free_ports(8).to_string());
    assert!(command.status().unwrap().success());
}
