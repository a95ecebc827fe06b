//! Forced recovery of shards and their map, and then of the whole cluster.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use paxos::operations::admin::{Answer, ChangeRequest, RecoveryRequest, Request};
use paxos::operations::backup::Progress;
use paxos::service::Survivors;
use paxos::storage::WalOptions;
use paxos::types::cluster::{GroupId, ReplicaId};
use tokio::runtime::Runtime;

use crate::cluster::retry;
use crate::process::{Cluster, wait_for};

fn ask(host: &Path, request: &Request) -> Answer {
    let mut stream = UnixStream::connect(host.join("admin.sock")).unwrap();
    stream.write_all(request.to_line().as_bytes()).unwrap();

    let lines = BufReader::new(stream).lines();
    let mut answers = lines.map(|line| Answer::from_line(line.unwrap().as_bytes()).unwrap());
    answers.find(|answer| !matches!(answer, Answer::Progress(_))).unwrap()
}

/// Takes a host out of a group, and waits until it has deleted its replica.
fn leave(dir: &Path, host: u16, group: u64) {
    let group = GroupId::new(group);
    let request = Box::new(Request::Change(ChangeRequest::Remove { id: ReplicaId::new(host) }));
    let request = Request::InGroup { group, request };
    wait_for("the move", || {
        ask(dir, &request);
        let Answer::Groups(report) = ask(dir, &Request::Groups) else { return None };
        report.groups.iter().all(|replica| replica.group != group).then_some(())
    });
}

#[test]
fn store_serves_again_after_either_forced_recovery() {
    let mut cluster = Cluster::started(3);

    // The map and the shard of `b` will have one survivor, and the shard of `a` none. A drained host
    // keeps the store from rebalancing them.
    ask(&cluster.hosts.dir(2), &Request::Drain);
    for (host, group) in [(2, 1), (1, 5), (1, 17), (2, 17)] {
        leave(&cluster.hosts.dir(host), host, group);
    }
    assert_eq!(retry(&mut cluster.client(1), "SET a 1"), "OK");
    assert_eq!(retry(&mut cluster.client(1), "SET b 2"), "OK");
    cluster.hosts.kill(3);

    let mut request = RecoveryRequest::default();
    request.confirmed = true;
    request.allow_empty = true;
    let request = Request::RecoverGroups(request);
    let mut client = cluster.client(1);
    let mut lost = BTreeSet::new();
    wait_for("the recovery", || {
        let Answer::LostGroups(reports) = ask(&cluster.hosts.dir(1), &request) else { return None };
        lost.extend(reports.iter().map(|report| report.group));
        (lost.len() == 3 && reports.is_empty()).then_some(())
    });
    assert_eq!(retry(&mut client, "MGET a b"), "[nil '2']");

    // Host 1 is the next survivor, so it needs a vote in each group.
    wait_for("the new replicas", || {
        let Answer::Groups(report) = ask(&cluster.hosts.dir(1), &Request::Groups) else {
            return None;
        };
        let voting = report.groups.iter().filter(|group| group.voters.contains(&report.replica));
        (voting.count() == report.total).then_some(())
    });
    assert_eq!(retry(&mut cluster.client(2), "MSET a 3 b 4"), "OK");
    cluster.hosts.kill_all();

    let progress = Progress::default();
    let inspect = || Survivors::inspect(&cluster.hosts.dir(1), &[], &progress).unwrap();
    let groups = inspect().groups().to_vec();
    // A tool may call it from `#[tokio::main]`.
    let survivors = Runtime::new().unwrap().block_on(async { inspect() });
    assert_eq!(survivors.groups(), groups);

    let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
    survivors.recover(options, false, &progress).unwrap();
    (2..=3).for_each(|host| cluster.hosts.wipe(host));

    cluster.start_all(&[]);
    assert_eq!(retry(&mut cluster.client(3), "MGET a b"), "['3' '4']");
    assert_eq!(retry(&mut cluster.client(2), "MSET a 5 b 6"), "OK");
}
