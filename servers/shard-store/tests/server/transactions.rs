//! `MULTI`, `EXEC` and `WATCH` across shards.

use std::thread;

use resp_client::Reply;
use shard_store::key::{Database, even_boundaries};

use crate::process::{Cluster, check, check_pipelined};

#[test]
fn alice_and_bob_are_on_different_shards() {
    let shard = |name: &[u8]| {
        let key = Database::Hashed.key(name);
        even_boundaries(16).partition_point(|boundary| boundary[..] <= key[..])
    };
    assert_ne!(shard(b"alice"), shard(b"bob"));
}

#[test]
fn exec_applies_nothing_after_a_conflict_or_a_refused_command() {
    const TRANSFER: &str = "MULTI => OK\nDECR alice => QUEUED\nINCR bob => QUEUED";
    let cluster = Cluster::started(1);
    let (mut client, mut other) = (cluster.client(1), cluster.client(1));
    check(&mut client, "MSET alice 10 bob 0 => OK\nWATCH alice => OK");
    check(&mut other, "INCR alice => :11");
    check(&mut client, TRANSFER);
    client.send(&["EXEC"]).unwrap();
    assert_eq!(client.receive_raw(5).unwrap(), "*-1\r\n");
    check(&mut client, &format!("WATCH alice bob => OK\n{TRANSFER}\nEXEC => [:10 :1]"));

    for forget in ["UNWATCH => OK", "MULTI => OK\nDISCARD => OK", "RESET => RESET"] {
        check(&mut client, &format!("WATCH flag => OK\n{forget}"));
        check(&mut other, "SET flag 1 => OK");
        check(&mut client, "MULTI => OK\nEXEC => []");
    }
    for refused in ["GET", "SCAN 0", "SELECT 1", "LPOP"] {
        check_pipelined(&mut client, &format!("{TRANSFER}\n{refused} => -ERR\nEXEC => -EXECABORT"));
    }
    let long_key = "k".repeat(9000);
    let script = format!("WATCH {long_key} => -TOOLARGE\n{TRANSFER}\nEXEC => -EXECABORT");
    check_pipelined(&mut client, &script);

    let script = "
        EXEC => -ERR
        MULTI => OK
        LPOP alice => QUEUED
        PING => QUEUED
        INCR bob => QUEUED
        INCRBY bob 1.5 => QUEUED
        LPOP alice 1 2 => QUEUED
        WATCH bob => -ERR
        MGET alice bob => QUEUED
        EXEC => [-WRONGTYPE PONG :2 -ERR -ERR ['10' '2']]";
    check_pipelined(&mut client, script);
}

#[test]
fn a_transaction_that_is_too_large_is_refused_whole() {
    let cluster = Cluster::started(1);
    let value = "v".repeat(300 << 10);
    let sets = format!("SET alice {value} => QUEUED\n").repeat(4);
    let script = format!(
        "MULTI => OK\n{sets}SET bob 1 => QUEUED\nEXEC => -TOOLARGE\nEXISTS alice bob => :0"
    );
    check(&mut cluster.client(1), &script);
    check_pipelined(&mut cluster.client(1), &sets.replace("QUEUED", "OK"));
}

#[test]
fn concurrent_transfers_keep_the_total_in_every_read() {
    let cluster = Cluster::started(1);
    let mut reader = cluster.client(1);
    check(&mut reader, "MSET alice 100 bob 0 => OK");
    let writers = [("alice", "bob"), ("bob", "alice")].map(|(source, target)| {
        let mut client = cluster.client(1);
        thread::spawn(move || {
            for _ in 0..20 {
                let script =
                    format!("MULTI => OK\nDECR {source} => QUEUED\nINCR {target} => QUEUED");
                check_pipelined(&mut client, &script);
                let reply = client.say("EXEC").unwrap();
                assert!(matches!(reply, Reply::Array(_)) || reply.is_transient(), "{reply:?}");
            }
        })
    });
    let number = |reply: &Reply| {
        let Reply::Bulk(digits) = reply else { panic!("{reply:?}") };
        str::from_utf8(digits).unwrap().parse::<i64>().unwrap()
    };
    let mut reads = 0;
    while writers.iter().any(|writer| !writer.is_finished()) {
        if let Reply::Array(balances) = reader.say("MGET alice bob").unwrap() {
            assert_eq!(balances.iter().map(number).sum::<i64>(), 100, "{balances:?}");
            reads += 1;
        }
    }
    assert!(reads > 0);
    assert!(writers.into_iter().all(|writer| writer.join().is_ok()));
}
