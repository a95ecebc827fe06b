//! `paxosctl` without a directory, with the peers and the secret of a node.

use std::process::Output;

use testkit::wait_for;

use crate::paxosctl::{ask, complaint, json, text};
use crate::run::{SECRET, Site};
use crate::support::cluster::paxosctl_binary;

fn run_with(site: &Site, secret: &str, line: &str) -> Output {
    let mut command = testkit::command(paxosctl_binary());
    command.env("PAXOS_PEERS", [1, 2, 3].map(|node| site.peer(node)).join(","));
    command.env("PAXOS_SECRET", secret).args(line.split(' ')).output().unwrap()
}

fn succeeds(site: &Site, line: &str) -> Output {
    wait_for(line, || Some(run_with(site, SECRET, line)).filter(|output| output.status.success()))
}

#[test]
fn missing_tls_setting_is_named() {
    let site = Site::new();
    let variables = ["PAXOS_TLS_AUTHORITY", "PAXOS_TLS_CERTIFICATE", "PAXOS_TLS_KEY"];
    for missing in variables {
        let mut command = testkit::command(paxosctl_binary());
        command.envs(variables.map(|name| (name, "file.pem"))).env_remove(missing);
        let output = command.env("PAXOS_PEERS", site.peer(1)).arg("status").output().unwrap();

        let refusal = complaint(&output, 1);
        assert!(refusal.contains(missing), "{refusal}");
    }
}

#[test]
fn operator_on_another_machine_sees_all_members_and_replaces_a_dead_one() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    succeeds(&site, "health");
    let shown = text(&succeeds(&site, "status"));
    assert!((1..=3).all(|node| shown.contains(&site.peer(node))), "{shown}");
    succeeds(&site, "transfer-leader");
    assert!(text(&succeeds(&site, "watch --changes 1")).contains("leads"));

    // Only the new flag makes the exit code depend on the other members.
    nodes[2].kill();
    let local = ask("status", &site.dir(1), &[]);
    assert!(local.status.success() && text(&local).contains("no answer"), "{local:?}");
    let report = ask("status", &site.dir(1), &["--cluster", "--json"]);
    assert!(complaint(&report, 1).contains("1 of 3 members did not answer"));
    assert!(json(&report)["members"][2]["silence"].is_string());

    let _replacement = site.start(4);
    wait_for("the new member", || {
        text(&run_with(&site, SECRET, "status")).contains(&site.peer(4)).then_some(())
    });
    succeeds(&site, "remove --replica 3");
    site.wait_for_voters(1, &[1, 2, 4]);
    wait_for("three healthy members", || {
        let health = text(&succeeds(&site, "health"));
        health.starts_with("healthy: all 3 members are ready").then_some(())
    });

    let is_logged = |line: &str| line.contains("caller=") && line.contains("remove");
    wait_for("the log", || {
        nodes.iter().any(|node| node.output().lines().any(is_logged)).then_some(())
    });
}

#[test]
fn other_credentials_and_paths_on_a_node_are_refused() {
    let site = Site::new();
    let nodes = [1, 2, 3].map(|node| site.start(node));
    succeeds(&site, "health");

    let client_secret = text(&succeeds(&site, "secret --client"));
    let peer = site.peer(1);
    for (secret, line, cause) in [
        (&*SECRET.replace('5', "6"), "status", "wrong secret"),
        (client_secret.trim(), "status", "client"),
        (client_secret.trim(), "remove --replica 1", "client"),
        (SECRET, &format!("backup {peer} /tmp"), "only to the node's `backup.url`"),
        (SECRET, &format!("export {peer} file"), "only on the node's own machine"),
        (SECRET, &format!("trim {peer}"), "only on the node's own machine"),
    ] {
        let refusal = complaint(&run_with(&site, secret, line), 1);
        assert!(refusal.contains(cause), "{line}: {refusal}");
    }

    let is_logged =
        |line: &str| ["refused", "caller=", "backup"].iter().all(|part| line.contains(part));
    wait_for("the log", || nodes[0].output().lines().any(is_logged).then_some(()));
}
