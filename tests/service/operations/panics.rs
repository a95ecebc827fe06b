//! The runbook of docs/troubleshooting.md for a command that panics on every replica.

use std::path::Path;

use futures::future::try_join_all;
use paxos::{GroupId, Kinds, Secret, ServiceError, Settings, StopReason, TestCluster};
use serde_json::{Value, json};
use testkit::{PATIENCE, eventually};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::counters::{Counter, Release};
use crate::support::hosts::{create, start};

/// Returns the commands that `paxosctl log show` prints, or its error.
async fn show(dir: &Path, options: &str) -> Result<Value, String> {
    let mut command = Command::from(testkit::command(env!("CARGO_BIN_EXE_paxosctl")));
    let output = command.args(["log", "show"]).args(options.split(' ')).arg(dir).output();
    let output = output.await.unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok(serde_json::from_slice::<Value>(&output.stdout).unwrap()["commands"].take())
}

#[tokio::test]
async fn nodes_serve_again_with_a_release_that_handles_the_command() {
    let cluster = TestCluster::new(3).unwrap();
    let nodes = cluster.start(Counter::default).await.unwrap();
    nodes[0].execute(5).await.unwrap();
    nodes[0].execute_all(vec![2, u64::MAX, 1]).await.unwrap_err();
    let error = timeout(PATIENCE, nodes[0].stopped()).await.unwrap();
    assert!(error.to_string().contains("paxosctl log show"), "{error}");
    let ServiceError::Stopped(StopReason::Apply { slot, .. }) = error else { panic!("{error}") };

    let dir = cluster.dir(0);
    assert_eq!(show(&dir, &format!("--slot {}", slot.number())).await, Ok(json!([2, u64::MAX, 1])));
    assert!(show(&dir, "--slot 99999").await.unwrap_err().contains("is not in the log"));

    for node in cluster.start(|| Release::<0>(0)).await.unwrap() {
        assert_eq!(eventually("a read", async || node.read(|sum| sum.0).await.ok()).await, 8);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn group_serves_again_with_a_release_that_handles_the_command() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("1");
    let address = testkit::free_address().to_string();
    let settings = [Settings::new(&dir, [&address], Secret::generate()).listen(&address)];
    let hosts = start(&settings).await;
    create(&hosts[0], 6..=7, "counter").await;
    let id = GroupId::new(7);
    let group = hosts[0].app::<Counter>(id).await.unwrap();
    let before = group.read(|sum| sum.0).await.unwrap();
    group.execute(u64::MAX).await.unwrap_err();
    let reason = timeout(PATIENCE, group.node().unwrap().stopped()).await.unwrap();
    let StopReason::Apply { slot, .. } = reason else { panic!("{reason}") };
    hosts[0].shutdown().await.unwrap();

    let options = format!("--group 7 --slot {}", slot.number());
    assert_eq!(show(&dir, &options).await, Ok(json!([u64::MAX])));
    assert!(show(&dir, "--slot 1").await.unwrap_err().contains("--group"));
    assert!(show(&dir, "--group 8 --slot 1").await.unwrap_err().contains("no replica"));

    let open = |settings| {
        paxos::Opener::new(settings).kinds(Kinds::new().app("counter", |_| Release::<0>(0))).host()
    };
    let hosts = try_join_all(settings.into_iter().map(open)).await.unwrap();
    let read = async || hosts[0].app::<Release<0>>(id).await.ok()?.read(|sum| sum.0).await.ok();
    assert_eq!(eventually("a read", read).await, before);
}
