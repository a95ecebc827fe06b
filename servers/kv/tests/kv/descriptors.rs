//! A replica whose process cannot open any file for a while.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use paxos::operations::admin::Request;
use testkit::{PATIENCE, wait_for};

use crate::support::client::{Answer, Client};
use crate::support::cluster::Cluster;

const WAITING: &str = "out of file descriptors, waiting";

fn set_soft_limit(process: &str, files: u32) {
    let limit = format!("--nofile={files}:");
    assert!(
        testkit::command("prlimit").args(["--pid", process, &limit]).status().unwrap().success()
    );
}

/// Lowers the only replica's limit below even the reserved descriptors, and writes until the log
/// needs a new segment. Returns the process id as well.
fn waiting_replica(cluster: Cluster) -> (Cluster, Client, String) {
    cluster.leader();
    let mut client = cluster.client(1);
    assert_eq!(client.say("SET before 1").unwrap(), Answer::ok());
    let process = cluster.info_of("server", 1, "process_id").unwrap();
    set_soft_limit(&process, 3);
    let write = format!("SET k {}", "v".repeat(256 << 10));
    wait_for("the warning", || {
        let _either_outcome = client.say(&write).unwrap();
        cluster.servers[1].output().contains(WAITING).then_some(())
    });
    (cluster, client, process)
}

#[test]
fn log_and_admin_socket_resume_when_descriptors_return() {
    let (cluster, mut client, process) = waiting_replica(Cluster::started(1));
    let mut admin = UnixStream::connect(cluster.home(1).join("admin.sock")).unwrap();
    admin.set_read_timeout(Some(PATIENCE)).unwrap();
    admin.write_all(Request::Members.to_line().as_bytes()).unwrap();
    wait_for("a failed accept", || {
        cluster.servers[1].output().contains("cannot accept an admin connection").then_some(())
    });
    set_soft_limit(&process, 256);
    let mut line = String::new();
    BufReader::new(admin).read_line(&mut line).unwrap();
    assert!(line.contains("voters"), "{line}");
    wait_for("a write", || (client.say("SET after 1").unwrap() == Answer::ok()).then_some(()));
    assert_eq!(client.say("GET before").unwrap(), Answer::Bulk(b"1".to_vec()));
}

/// A host's log outlives its nodes, so `kv run` ends this wait only after a timeout.
#[test]
fn shutdown_ends_the_wait_for_a_descriptor() {
    let (mut cluster, _client, _) = waiting_replica(Cluster::served(1));
    cluster.servers[1].signal("TERM");
    let code = cluster.servers[1].wait();
    let output = cluster.servers[1].output();
    assert!(code == 0 && !output.contains("stuck"), "{output}");
    cluster.start(1);
    cluster.leader();
    assert_eq!(cluster.client(1).say("GET before").unwrap(), Answer::Bulk(b"1".to_vec()));
}
