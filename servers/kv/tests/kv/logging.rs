//! Log lines: their timestamps, replica ids and levels.

use testkit::wait_for;

use crate::paxosctl::settled;
use crate::support::client::Answer;
use crate::support::cluster::{Cluster, free_base_port, start_kv};

#[test]
fn times_are_utc_to_the_millisecond() {
    let pattern =
        paxos::process::console::timestamp().replace(|char: char| char.is_ascii_digit(), "0");
    assert_eq!(pattern, "0000-00-00T00:00:00.000Z");
}

#[test]
fn control_characters_are_escaped() {
    let mut cluster = Cluster::laid_out(1);
    // A socket cannot be opened as a file, and the warning about that names its path.
    let trace = cluster.scratch().join("a\nforged\u{1b}[2J");
    let _socket = std::os::unix::net::UnixListener::bind(&trace).unwrap();
    cluster.start_with(1, &["--trace-out", trace.to_str().unwrap()]);
    let line = wait_for("the warning", || {
        let output = cluster.servers[1].output();
        output.lines().find(|line| line.contains("tracing has stopped")).map(str::to_owned)
    });
    assert!(line.contains(r"a\nforged\u{1b}[2J"), "{line}");
}

#[test]
fn demo_log_lines_name_their_replica() {
    let scratch = tempfile::tempdir().unwrap();
    let data = scratch.path().join("d");
    let port = free_base_port().to_string();
    let kv = start_kv(&["--data", data.to_str().unwrap(), "--base-port", &port]);
    let output = wait_for("a leader", || {
        let output = kv.output();
        output.contains(" became leader ").then_some(output)
    });
    let lines: Vec<_> = output.lines().filter(|line| line.contains("Z INFO ")).collect();
    assert!(!lines.is_empty(), "{output}");
    for line in lines {
        assert!((1..=3).any(|id| line.contains(&format!(" replica={id}"))), "{line}");
    }
}

/// Two voters are a step towards three, not a configuration to keep.
#[test]
fn an_even_number_of_voters_is_a_warning() {
    let mut cluster = Cluster::laid_out(2);
    cluster.start(1);
    wait_for("the warning", || {
        let output = cluster.servers[1].output();
        let warned =
            |line: &str| line.contains("WARN") && line.contains("survive no more failures");
        output.lines().any(warned).then_some(())
    });
}

#[test]
fn a_lost_leader_is_a_warning() {
    let mut cluster = Cluster::served(3);
    let leader = settled(&cluster) as u16;
    let others: Vec<_> = cluster.ids().filter(|&id| id != leader).collect();
    cluster.servers[leader].kill();
    cluster.servers[others[0]].kill();
    wait_for("the warning", || {
        let output = cluster.servers[others[1]].output();
        let warned = |line: &str| line.contains("WARN") && line.contains("lost its leader");
        output.lines().any(warned).then_some(())
    });
}

#[test]
fn json_trace_records_each_step_of_a_write() {
    let mut cluster = Cluster::laid_out(1);
    let trace = cluster.scratch().join("trace.jsonl");
    cluster.start_with(1, &["--trace-out", trace.to_str().unwrap()]);
    cluster.leader();
    assert_eq!(cluster.client(1).say("SET a 1").unwrap(), Answer::ok());
    cluster.servers[1].stop();
    let name = |line: &str| {
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(event["replica"], 1, "{line}");
        event["event"].as_str().unwrap().to_owned()
    };
    let names: Vec<String> = std::fs::read_to_string(trace).unwrap().lines().map(name).collect();
    let mut rest = names.iter();
    for next in ["started", "role", "proposed", "persist", "durable", "apply"] {
        assert!(rest.any(|name| name == next), "no {next} in its turn: {names:?}");
    }
}
