//! The commands that page through keys.

use std::sync::atomic::{AtomicBool, Ordering};

use resp_client::{Client, Reply};

use crate::process::{Cluster, check, shown};

/// Runs a `SCAN` to its end, and returns the keys in the order received.
fn scan(client: &mut Client, options: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for _ in 0..1000 {
        let reply = client.say(&format!("SCAN {cursor} {options}")).unwrap();
        let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
        let [Reply::Bulk(next), Reply::Array(page)] = &parts[..] else { panic!("{reply:?}") };
        keys.extend(page.iter().map(|key| shown(key).replace('\'', "")));
        cursor = String::from_utf8(next.clone()).unwrap();
        if cursor == "0" {
            return keys;
        }
    }
    panic!("the scan does not end");
}

#[test]
fn scans_return_each_key_once_in_both_databases() {
    let cluster = Cluster::started(1);
    let mut client = cluster.client(1);
    let names: Vec<_> = (10..50).map(|number| format!("k{number}")).collect();
    for database in [0, 1] {
        check(&mut client, &format!("SELECT {database} => OK\nMSET {} v => OK", names.join(" v ")));
        for count in [1, 7, 1000] {
            let mut keys = scan(&mut client, &format!("COUNT {count}"));
            if database == 0 {
                keys.sort();
            }
            assert_eq!(keys, names);
        }
        check(&mut client, "RPUSH list x => :1\nDBSIZE => :41\nKEYS *[^1-3]7 => ['k47']");
        assert_eq!(scan(&mut client, "MATCH k?3 TYPE string").len(), 4);
        assert_eq!(scan(&mut client, "TYPE list"), ["list"]);
    }
    let script = "
        RANGE k11 k13 => ['k11' 'v' 'k12' 'v']
        RANGE k2 z LIMIT 1 => ['k20' 'v']
        RANGE k49  => ['k49' 'v' 'list' nil]
        RANGE z a => []
        SCAN 5 => -ERR
        SCAN 0 COUNT 0 => -ERR
        FLUSHDB => OK
        DBSIZE => :0
        SELECT 0 => OK
        RANGE a z => -ERR
        DBSIZE => :41
        FLUSHALL => OK
        SCAN 0 => ['0' []]";
    check(&mut client, script);
}

#[test]
fn long_range_keys_count_and_script_each_read_one_state() {
    const SUM: &str = "local sum = 0 for _, key in ipairs(redis.call('KEYS', '[az]')) do \
                       sum = sum + redis.call('GET', key) end return sum";

    let cluster = Cluster::started(1);
    let mut client = cluster.client(1);
    let filler: Vec<_> = (0..2500).map(|number| format!("k{number}")).collect();
    check(&mut client, &format!("SELECT 1 => OK\nMSET a 7 {} 0 => OK", filler.join(" 0 ")));

    let is_done = AtomicBool::new(false);
    let mut mover = cluster.client(1);
    let replies: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            check(&mut mover, "SELECT 1 => OK");
            let directions = [["a", "z"], ["z", "a"]].into_iter().cycle();
            for [from, to] in directions.take_while(|_| !is_done.load(Ordering::Relaxed)) {
                for request in ["MULTI", &format!("DEL {from}"), &format!("SET {to} 7"), "EXEC"] {
                    mover.say(request).unwrap();
                }
            }
        });
        let requests: [&[&str]; 4] =
            [&["RANGE", "a", ""], &["KEYS", "[az]"], &["DBSIZE"], &["EVAL", SUM, "0"]];
        let replies = (0..10).map(|_| requests.map(|request| client.call(request))).collect();
        is_done.store(true, Ordering::Relaxed);
        replies
    });

    for replies in replies {
        let [Reply::Array(range), Reply::Array(keys), count, sum] = replies.map(Result::unwrap)
        else {
            panic!("a read has failed");
        };
        assert_eq!((range.len(), keys.len()), (2 * 2501, 1));
        assert_eq!([count, sum], [Reply::Integer(2501), Reply::Integer(7)]);
    }
}
