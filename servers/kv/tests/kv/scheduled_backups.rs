//! `kv run` with a schedule of backups: restarts, failing destinations, and a restore.

use std::fs;
use std::process::Output;

use testkit::{Minio, PATIENCE, Process, wait_for_within};

use crate::paxosctl::ask;
use crate::run::{SECRET, Site};
use crate::support::client::Answer;
use crate::support::cluster::paxosctl_binary;

const LAST_SUCCESS: &str = "paxos_backup_last_success_timestamp_seconds ";
const PROBLEM: &str = r#"paxos_problem{name="backup_failed",severity="warning"} "#;

type Variables = [(&'static str, String)];

/// Allows for several elections and backups on a loaded machine.
#[track_caller]
fn wait_for<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    wait_for_within(4 * PATIENCE, what, attempt)
}

fn start(site: &Site, node: u16, variables: &Variables) -> Process {
    Process::spawn(site.command(node, SECRET).envs(variables.to_vec()))
}

fn paxosctl(variables: &Variables, arguments: &[&str]) -> Output {
    let mut command = testkit::command(paxosctl_binary());
    command.envs(variables.to_vec()).args(arguments).output().unwrap()
}

/// Returns the backups' URLs.
fn backups(variables: &Variables) -> Vec<String> {
    let table = String::from_utf8(paxosctl(variables, &["backups"]).stdout).unwrap();
    table.lines().skip(1).map(|row| row.rsplit(' ').next().unwrap().to_owned()).collect()
}

fn metric(site: &Site, node: u16, name: &str) -> Option<u64> {
    let page = String::from_utf8(ask("metrics", &site.dir(node), &[]).stdout).unwrap();
    page.lines().find_map(|line| line.strip_prefix(name)?.parse().ok())
}

fn wait_for_metric(site: &Site, node: u16, name: &str) {
    wait_for(name, || metric(site, node, name).filter(|value| *value > 0));
}

#[test]
fn follower_warns_while_the_leader_has_no_schedule() {
    let site = Site::new();
    let variables = [("PAXOS_BACKUP_URL", format!("file://{}", site.dir(9).display()))];
    let [first, second, third] = [1, 2, 3].map(|node| start(&site, node, &[]));
    site.wait_for_answer(3, "SET a 1", &Answer::ok());

    drop(third);
    site.wait_for_answer(1, "SET a 2", &Answer::ok());
    let _third = start(&site, 3, &variables);
    wait_for_metric(&site, 3, PROBLEM);
    let health = String::from_utf8(ask("health", &site.dir(3), &[]).stdout).unwrap();
    assert!(health.contains("leads without a schedule"), "{health}");

    drop([first, second]);
    let _others = [1, 2].map(|node| start(&site, node, &variables));
    wait_for("a backup", || backups(&variables).pop());
    wait_for("the end of the warning", || metric(&site, 3, PROBLEM).is_none().then_some(()));
}

#[test]
fn failing_destination_is_reported_and_a_restart_does_not_repeat_a_backup() {
    let site = Site::new();
    let dir = site.dir(9);
    fs::write(&dir, "not a directory").unwrap();
    let variables = [("PAXOS_BACKUP_URL", format!("file://{}", dir.display()))];

    let nodes = [1, 2, 3].map(|node| start(&site, node, &variables));
    for node in 1..=3 {
        for name in [PROBLEM, "paxos_backup_failures_total ", "paxos_ready "] {
            wait_for_metric(&site, node, name);
        }
        assert_eq!(wait_for("the metric", || metric(&site, node, LAST_SUCCESS)), 0);
    }
    site.wait_for_answer(1, "SET a 1", &Answer::ok());

    fs::remove_file(&dir).unwrap();
    wait_for("a backup", || backups(&variables).pop());
    wait_for("the end of the warning", || metric(&site, 1, PROBLEM).is_none().then_some(()));
    drop(nodes);

    let before = backups(&variables);
    let _nodes = [1, 2, 3].map(|node| start(&site, node, &variables));
    for node in 1..=3 {
        wait_for_metric(&site, node, LAST_SUCCESS);
        site.wait_for_answer(node, "SET a 2", &Answer::ok());
    }
    assert_eq!(backups(&variables), before);
}

#[test]
#[ignore = "external: needs minio"]
fn kv_is_restored_from_a_bucket_after_its_nodes_are_killed_during_an_upload() {
    let site = Site::new();
    let minio = Minio::start();
    let mut variables = minio.variables();
    variables.push(("PAXOS_BACKUP_INTERVAL", "100ms".to_owned()));
    variables.push(("PAXOS_BACKUP_KEEP", "1".to_owned()));

    // More than one part.
    let nodes = [1, 2, 3].map(|node| start(&site, node, &[]));
    for key in 0..45 {
        site.wait_for_answer(1, &format!("SET {key} {}", "x".repeat(200_000)), &Answer::ok());
    }
    drop(nodes);

    let nodes = [1, 2, 3].map(|node| start(&site, node, &variables));
    let first = wait_for("a backup", || backups(&variables).pop());
    wait_for("its deletion", || backups(&variables).first().filter(|url| **url != first).map(drop));

    wait_for("an upload in progress", || {
        minio.has_upload_with_part().then(|| minio.signal("STOP"))?;
        let is_open = minio.has_upload_with_part();
        if !is_open {
            minio.signal("CONT");
        }
        is_open.then_some(())
    });
    for node in 1..=3 {
        site.wait_for_answer(node, "SET later 1", &Answer::ok());
    }
    drop(nodes);
    minio.signal("CONT");

    let verified = paxosctl(&variables, &["verify", "--all"]);
    assert!(verified.status.success(), "{verified:?}");

    let before = backups(&variables);
    let nodes = [1, 2, 3].map(|node| start(&site, node, &variables));
    wait_for("a new backup", || backups(&variables).pop().filter(|url| !before.contains(url)));
    wait_for("the abort of the upload", || (minio.open_uploads() == 0).then_some(()));
    drop(nodes);

    (1..=3).for_each(|node| fs::remove_dir_all(site.dir(node)).unwrap());
    let url = backups(&variables).pop().unwrap();
    let dir = site.dir(2).display().to_string();
    let restored = paxosctl(&variables, &["restore", &url, &dir, "--address", &site.peer(2)]);
    assert!(restored.status.success(), "{restored:?}");

    let _nodes = [1, 2, 3].map(|node| start(&site, node, &[]));
    site.wait_for_answer(1, "DBSIZE", &Answer::Integer(46));
    site.wait_for_answer(3, "STRLEN 44", &Answer::Integer(200_000));
}
