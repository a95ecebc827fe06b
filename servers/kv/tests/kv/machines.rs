//! A multi-host cluster, with local addresses as the hosts.

use std::fs;

use testkit::{PATIENCE, wait_for};

use crate::support::client::{Answer, Client};
use crate::support::cluster::{free_base_port, run, start_kv};

/// Follows docs/low-level.md: create the directories in one place, move them, and start each
/// replica.
#[test]
fn each_replica_is_moved_to_its_host_and_started_there() {
    let scratch = tempfile::tempdir().unwrap();
    let laid = scratch.path().join("c");
    let base = free_base_port();
    let port = base.to_string();
    let hosts = "127.0.0.1,127.0.0.2,127.0.0.3";
    let output = run(&["init", laid.to_str().unwrap(), "--hosts", hosts, "--base-port", &port]);
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.contains("c/2 to 127.0.0.2, and there: "), "{said}");
    let start = |id: u16| {
        let machine = scratch.path().join(format!("machine-{id}"));
        fs::create_dir(&machine).unwrap();
        let home = machine.join(id.to_string());
        fs::rename(laid.join(id.to_string()), &home).unwrap();
        start_kv(&["serve".as_ref(), home.as_os_str()])
    };
    let _processes = [1, 2, 3].map(start);
    let ask = |id: u16, line: &str| {
        let mut client = Client::connect(("127.0.0.1", base + id), PATIENCE).ok()?;
        client.say(line).ok().filter(|answer| !matches!(answer, Answer::Error(_)))
    };
    wait_for("a write", || ask(1, "SET a 1"));
    assert_eq!(wait_for("a read", || ask(3, "GET a")), Answer::Bulk(b"1".to_vec()));
}
