//! Merges, commands on whole shards, and clocks that were ahead.

use std::fmt::Write as _;

use resp_client::Client;

use crate::cluster::retry;
use crate::process::{Cluster, wait_for};

const HOURS_AHEAD: [&str; 2] = ["--clock-offset-ms", "28800000"];

fn wait_for_info(client: &mut Client, text: &str) {
    wait_for(text, || retry(client, "INFO").contains(text).then_some(()));
}

fn wait_for_page(cluster: &Cluster, text: &str) {
    wait_for(text, || cluster.page(1, "/details").contains(text).then_some(()));
}

#[test]
fn flushed_shards_are_merged_and_the_other_database_stays() {
    let mut cluster = Cluster::new(1);
    let flags = ["--split-bytes", "16384"];
    cluster.start_all(&flags);

    let mut client = cluster.client(1);
    let mut fill = "MSET".to_owned();
    (0..2000).for_each(|number| write!(fill, " key{number:04} v").unwrap());
    for request in ["MSET a 1 b 2", "SELECT 1", &fill] {
        assert_eq!(retry(&mut client, request), "OK");
    }
    wait_for("the splits", || {
        assert_eq!(retry(&mut client, "DBSIZE"), ":2000");
        retry(&mut client, "INFO").contains(r"\nshards:19\r").then_some(())
    });

    for path in ["/details", "/status.json"] {
        let page = cluster.page(1, path);
        assert!(page.contains("(withheld)") && !page.contains("key0") && !page.contains("key1"));
    }

    for request in ["FLUSHDB", "SET last kept"] {
        assert_eq!(retry(&mut client, request), "OK");
    }
    wait_for_info(&mut client, r"\nshards:16\r");

    cluster.hosts.kill(1);
    cluster.start_all(&flags);
    let mut client = cluster.client(1);
    assert_eq!(retry(&mut client, "MGET a b"), "['1' '2']");
    assert_eq!(retry(&mut client, "SELECT 1"), "OK");
    assert_eq!(retry(&mut client, "RANGE a z"), "['last' 'kept']");
    wait_for_info(&mut client, r"\nmerges:0\r");
}

#[test]
fn shards_whose_clocks_are_ahead_are_reported_and_serve_after_a_skip() {
    let mut cluster = Cluster::new(1);
    cluster.start_all(&HOURS_AHEAD);
    assert_eq!(retry(&mut cluster.client(1), "SET a 1"), "OK");
    assert_eq!(retry(&mut cluster.client(1), "SKIPTIME"), ":0");

    cluster.hosts.kill(1);
    cluster.start(1, &[]);
    wait_for("the problem", || {
        cluster.hosts[1].output().contains("shard_clock_ahead").then_some(())
    });
    wait_for_page(&cluster, "shards cannot serve (clock ahead)");
    assert!(cluster.page(1, "/readyz").starts_with("HTTP/1.0 503"));

    let mut client = cluster.client(1);
    assert!(retry(&mut client, "SKIPTIME").starts_with(':'));
    assert_eq!(retry(&mut client, "APPEND a 2").get(..1), Some(":"));
    wait_for_info(&mut client, "health:ready");
    wait_for_page(&cluster, "Skipped time: 7h");

    cluster.hosts.kill(1);
    cluster.start_all(&[]);
    assert!(retry(&mut cluster.client(1), "GET a").starts_with("'12"));
}
