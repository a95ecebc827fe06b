//! Merges, commands on whole shards, and clocks that were ahead.

use std::fmt::Write as _;

use resp_client::Client;
use tempfile::TempDir;
use testkit::Process;

use crate::cluster::{get, retry};
use crate::process::{
    connect, free_base_port, host_command, start_host, turn, wait_for, wait_until_ready,
};

const HOURS_AHEAD: [&str; 2] = ["--clock-offset-ms", "28800000"];

fn wait_for_info(client: &mut Client, text: &str) {
    wait_for(text, || retry(client, "INFO").contains(text).then_some(()));
}

fn wait_for_page(base: u16, text: &str) {
    wait_for(text, || get(base + 11, "/details").contains(text).then_some(()));
}

#[test]
fn flushed_shards_are_merged_and_the_other_database_stays() {
    let _turn = turn();
    let dir = TempDir::new().unwrap();
    let base = free_base_port();
    let flags = ["--split-bytes", "16384"];
    let start = || Process::spawn(host_command(dir.path(), base, 1, 1).args(flags));
    let mut host = start();
    wait_until_ready(&mut host);

    let mut client = connect(base + 1);
    let mut fill = "MSET".to_owned();
    (0..2000).for_each(|number| write!(fill, " key{number:04} v").unwrap());
    for request in ["MSET a 1 b 2", "SELECT 1", &fill] {
        assert_eq!(retry(&mut client, request), "OK");
    }
    wait_for("the splits", || {
        assert_eq!(retry(&mut client, "DBSIZE"), ":2000");
        retry(&mut client, "INFO").contains(r"\nshards:19\r").then_some(())
    });

    for request in ["FLUSHDB", "SET last kept"] {
        assert_eq!(retry(&mut client, request), "OK");
    }
    wait_for_info(&mut client, r"\nshards:16\r");

    host.kill();
    host = start();
    wait_until_ready(&mut host);
    let mut client = connect(base + 1);
    assert_eq!(retry(&mut client, "MGET a b"), "['1' '2']");
    assert_eq!(retry(&mut client, "SELECT 1"), "OK");
    assert_eq!(retry(&mut client, "RANGE a z"), "['last' 'kept']");
    wait_for_info(&mut client, r"\nmerges:0\r");
}

#[test]
fn shards_whose_clocks_are_ahead_are_reported_and_serve_after_a_skip() {
    let _turn = turn();
    let dir = TempDir::new().unwrap();
    let base = free_base_port();
    let mut host = Process::spawn(host_command(dir.path(), base, 1, 1).args(HOURS_AHEAD));
    wait_until_ready(&mut host);
    assert_eq!(retry(&mut connect(base + 1), "SET a 1"), "OK");
    assert_eq!(retry(&mut connect(base + 1), "SKIPTIME"), ":0");

    host.kill();
    host = start_host(dir.path(), base, 1, 1);
    wait_for("the problem", || host.output().contains("shard_clock_ahead").then_some(()));
    wait_for_page(base, "shards cannot serve (clock ahead)");
    assert!(get(base + 11, "/readyz").starts_with("HTTP/1.0 503"));

    let mut client = connect(base + 1);
    assert!(retry(&mut client, "SKIPTIME").starts_with(':'));
    assert_eq!(retry(&mut client, "APPEND a 2").get(..1), Some(":"));
    wait_for_info(&mut client, "health:ready");
    wait_for_page(base, "Skipped time: 7h");

    host.kill();
    host = start_host(dir.path(), base, 1, 1);
    wait_until_ready(&mut host);
    assert!(retry(&mut connect(base + 1), "GET a").starts_with("'12"));
}
