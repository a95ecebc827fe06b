//! Tests that directories and backups written by the released `kv` open with all of their data.
//! `tests/compat/fixtures/make` has the commands that wrote them.

use std::ffi::OsStr;
use std::path::Path;

use serde_json::json;
use tempfile::TempDir;
use testkit::{PATIENCE, Process, wait_for};

use crate::paxosctl::{done, json, text};
use crate::support::client::{Answer, Client};
use crate::support::cluster::{edit, free_base_port, run, start_kv};

/// The base port in the fixture's configs and memberships. The tests never use it.
const FIXTURE_PORT: u16 = 28_900;
const REPLICAS: [u16; 3] = [1, 2, 3];

type Contents = Vec<(String, Vec<u8>)>;

fn unpack(archive: &str) -> TempDir {
    testkit::unpack(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/fixtures").join(archive),
    )
}

/// Returns the keys left by one round of writes for each prefix, and the counter.
fn contents(prefixes: &[&str], counter: u32) -> Contents {
    let mut contents = vec![("counter".to_owned(), counter.to_string().into_bytes())];
    for prefix in prefixes {
        let numbered = (0..50).map(|n| (format!("{prefix}:{n}"), format!("value-{n}").into()));
        contents.extend(numbered);
        let named: [(&str, &[u8]); 5] = [
            ("absent", b"first"),
            ("present", b"second"),
            ("left", b"left"),
            ("right", b"r"),
            ("binary", b"\x00\xff\r\n"),
        ];
        contents.extend(named.map(|(key, value)| (format!("{prefix}:{key}"), value.to_vec())));
    }
    contents
}

/// Retries an idempotent command until the replica is up and has a leader.
fn call(port: u16, command: &str) -> Answer {
    wait_for(command, || {
        let mut client = Client::connect(("127.0.0.1", port), PATIENCE).ok()?;
        client.say(command).ok().filter(|answer| !answer.is_transient())
    })
}

fn assert_all_hold(base_port: u16, contents: &Contents) {
    let keys: Vec<_> = contents.iter().map(|(key, _)| key.as_str()).collect();
    let values = Answer::Array(contents.iter().map(|(_, value)| Answer::bulk(value)).collect());
    let count = Answer::Integer(keys.len().try_into().unwrap());
    for id in REPLICAS {
        let port = base_port + id;
        assert_eq!(call(port, &format!("MGET {}", keys.join(" "))), values, "replica {id}");
        assert_eq!(call(port, "DBSIZE"), count, "replica {id}");
    }
}

fn write_through_each(base_port: u16, contents: &mut Contents) {
    for id in REPLICAS {
        assert_eq!(call(base_port + id, &format!("SET new:{id} {id}")), Answer::ok());
        contents.push((format!("new:{id}"), id.to_string().into()));
    }
}

fn serve_all(dir: &Path) -> [Process; 3] {
    REPLICAS.map(|id| start_kv(&["serve".as_ref(), dir.join(id.to_string()).as_os_str()]))
}

/// Returns how many sessions a replica has known since it started: the open ones and the expired
/// ones.
fn sessions(home: &Path) -> u64 {
    let metrics = text(&done("metrics", home, &[]));
    let counts = metrics.lines().filter(|line| {
        line.starts_with("paxos_sessions{") || line.starts_with("paxos_sessions_expired_total{")
    });
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Replica 4 was added and promoted before the snapshot, and removed after it.
fn assert_membership(home: &Path) {
    let members = json(&done("members", home, &["--json"]));
    assert_eq!((&members["epoch"], &members["observers"]), (&json!(4), &json!([])), "{members}");
    let voters = members["voters"].as_array().unwrap().iter();
    assert_eq!(voters.map(|voter| voter["id"].clone()).collect::<Vec<_>>(), REPLICAS);
}

#[test]
fn released_directories_keep_keys_sessions_and_membership_and_accept_writes() {
    let scratch = unpack("kv.tar.gz");
    let dir = scratch.path().join("kv");
    let base_port = free_base_port();
    let address = |port: u16| format!("127.0.0.1:{port}");
    for id in REPLICAS {
        let config = dir.join(format!("{id}/config.toml"));
        for offset in [id, 101, 102, 103] {
            edit(&config, &address(FIXTURE_PORT + offset), &address(base_port + offset));
        }
    }

    // The log names the fixture's peer ports, so the replicas first run without sockets.
    let arguments: [&OsStr; 4] =
        ["--data".as_ref(), dir.as_ref(), "--transport".as_ref(), "memory".as_ref()];
    let mut together = start_kv(&arguments);
    let mut contents = contents(&["snapshot", "log"], 19);
    assert_all_hold(base_port, &contents);
    for id in REPLICAS {
        let home = dir.join(id.to_string());
        assert_membership(&home);
        wait_for("the three stored sessions", || (sessions(&home) == 3).then_some(()));
    }
    for id in REPLICAS {
        let replica = id.to_string();
        let address = address(base_port + 100 + id);
        done("move", &dir, &["--replica", &replica, "--address", &address]);
    }
    write_through_each(base_port, &mut contents);
    assert_all_hold(base_port, &contents);
    // A replica that stores the new addresses in a snapshot dials them from its next start on.
    for id in REPLICAS {
        done("snapshot", &dir.join(id.to_string()), &[]);
    }
    together.stop();

    // Then run them as separate processes, authenticated by the released keys.
    let _processes = serve_all(&dir);
    assert_eq!(call(base_port + 1, "SET last write"), Answer::ok());
    contents.push(("last".to_owned(), b"write".to_vec()));
    assert_all_hold(base_port, &contents);
}

fn assert_backup_restores(backup: &str, mut contents: Contents) {
    let scratch = unpack("kv-backups.tar.gz");
    let dir = scratch.path().join("c");
    let backup = scratch.path().join(backup);
    let base_port = free_base_port();
    let port = base_port.to_string();
    let name = dir.to_str().unwrap();
    let from = backup.to_str().unwrap();
    let output = run(&["init", name, "--replicas", "3", "--base-port", &port, "--from", from]);
    assert!(output.status.success(), "{output:?}");
    let _processes = serve_all(&dir);
    assert_all_hold(base_port, &contents);
    write_through_each(base_port, &mut contents);
    assert_all_hold(base_port, &contents);
}

#[test]
fn released_backup_of_a_running_node_restores() {
    assert_backup_restores("running.backup", contents(&["snapshot"], 9));
}

#[test]
fn released_backup_of_a_stopped_directory_restores_with_its_log() {
    assert_backup_restores("stopped.backup", contents(&["snapshot", "log"], 19));
}
