//! `paxosctl` against real processes: its output, and the exit codes that scripts rely on.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::{PATIENCE, wait_for};

use crate::support::cluster::{Cluster, paxosctl_binary, start_kv};

pub(crate) fn paxosctl<A: AsRef<std::ffi::OsStr>>(arguments: &[A]) -> Output {
    testkit::command(paxosctl_binary()).args(arguments).output().unwrap()
}

/// Runs a subcommand against a node or a directory of nodes.
pub(crate) fn ask(verb: &str, place: &Path, options: &[&str]) -> Output {
    let mut arguments: Vec<_> = verb.split(' ').map(str::to_owned).collect();
    arguments.push(place.to_str().unwrap().to_owned());
    arguments.extend(options.iter().map(ToString::to_string));
    paxosctl(&arguments)
}

pub(crate) fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Asserts the exit code and returns the single line on standard error.
pub(crate) fn complaint(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let line = String::from_utf8(output.stderr.clone()).unwrap();
    assert!(line.starts_with("paxosctl: ") && line.lines().count() == 1, "{line}");
    line
}

pub(crate) fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Retries a subcommand until it succeeds, because a busy machine can cause leader changes.
pub(crate) fn done(verb: &str, place: &Path, options: &[&str]) -> Output {
    wait_for(verb, || Some(ask(verb, place, options)).filter(|output| output.status.success()))
}

/// Retries a subcommand until it is refused for this reason.
fn refused(verb: &str, place: &Path, options: &[&str], reason: &str) {
    wait_for(reason, || complaint(&ask(verb, place, options), 1).contains(reason).then_some(()));
}

pub(crate) fn everybody(cluster: &Cluster) -> std::path::PathBuf {
    cluster.scratch().join("c")
}

/// Waits until all replicas are connected and agree on the leader.
pub(crate) fn settled(cluster: &Cluster) -> u64 {
    let place = everybody(cluster);
    wait_for("a leader that all know", || {
        let output = ask("status", &place, &["--json"]);
        let report = output.status.success().then(|| json(&output))?;
        let nodes = report["nodes"].as_array().unwrap();
        let leader = nodes[0]["status"]["leader"].as_u64()?;
        let same = nodes.iter().all(|node| node["status"]["leader"] == leader);
        let leads = nodes.iter().any(|node| node["status"]["role"] == "leader");
        (nodes.len() == cluster.ids().count() && same && leads).then_some(leader)
    })
}

#[test]
fn paxosctl_shows_status_and_transfers_leadership() {
    let cluster = Cluster::served(3);
    let place = everybody(&cluster);
    let shown = wait_for("a table of three", || {
        let shown = text(&done("status", &place, &[]));
        let led = shown.matches("follower").count() == 2 && shown.contains(" leads\n");
        (led && !shown.contains("was not asked")).then_some(shown)
    });
    assert!(shown.starts_with("replica  role"), "{shown}");

    let shown = text(&ask("status", &cluster.home(1), &[]));
    assert!(shown.contains("replica 2 was not asked: pass its socket too"), "{shown}");

    let members = text(&ask("members", &place, &[]));
    assert!(members.contains("2 of 3 voters elect and commit"), "{members}");
    let address = format!("127.0.0.1:{}", cluster.port(1) + 100);
    assert!(members.contains(&address), "{members}");
    let members = json(&ask("members", &place, &["--json"]));
    assert_eq!(members["voters"].as_array().unwrap().len(), 3);

    let next = settled(&cluster) % 3 + 1;
    let moved = done("transfer-leader", &place, &["--to", &next.to_string()]);
    assert!(text(&moved).starts_with(&format!("replica {next} leads")), "{moved:?}");
    let again = text(&done("transfer-leader", &place, &["--to", &next.to_string()]));
    assert!(again.starts_with(&format!("replica {next} leads already")), "{again}");
    let moved = json(&done("transfer-leader", &place, &["--json"]));
    assert_ne!(moved["leader"].as_u64().unwrap(), next);

    refused("transfer-leader", &place, &["--to", "9"], "replica 9 does not vote");
    let follower = settled(&cluster) % 3 + 1;
    let reason = "is not among the nodes that answered";
    refused("transfer-leader", &cluster.home(follower as u16), &[], reason);

    let metrics = text(&ask("metrics", &cluster.home(2), &[]));
    assert!(metrics.contains("# TYPE paxos_commands_applied_total counter"), "{metrics}");
    assert!(metrics.contains("paxos_applied_slot{replica=\"2\"} "), "{metrics}");
}

#[test]
fn a_watch_prints_each_change() {
    let mut cluster = Cluster::started(3);
    let leader = settled(&cluster);
    let place = cluster.home(leader as u16);
    let mut child = testkit::command(paxosctl_binary())
        .args(["watch", "--json", place.to_str().unwrap()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next =
        || lines.next().map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    assert_eq!(next().unwrap()["leader"], leader);
    let moved = json(&done("transfer-leader", &everybody(&cluster), &["--json"]));
    // The node may report no leader in between.
    let told = core::iter::from_fn(&mut next)
        .any(|line| line["leader"] == moved["leader"] && line["ballot"] == moved["ballot"]);
    assert!(told, "{moved}");
    cluster.servers[leader as u16].kill();
    assert!(core::iter::from_fn(&mut next).all(|line| line["replica"] == leader));
    assert!(complaint(&child.wait_with_output().unwrap(), 3).contains("ended the connection"));
}

/// Guarantee O7 (docs/formats/admin.md): a request that got no answer may still have been executed. Closing
/// the connection does not cancel it.
#[test]
fn admin_request_takes_effect_after_the_client_disconnects() {
    let cluster = Cluster::started(3);
    let leader = settled(&cluster);
    let socket = cluster.home(leader as u16).join("admin.sock");
    // The request is refused until the peers are connected, and the reply is never read, so keep
    // sending it.
    wait_for("another leader", || {
        let mut operator = UnixStream::connect(&socket).unwrap();
        operator.write_all(b"{\"v\":1,\"verb\":\"transfer\"}\n").unwrap();
        drop(operator);
        (settled(&cluster) != leader).then_some(())
    });
}

#[test]
fn paxosctl_distinguishes_unreachable_from_refused() {
    let mut cluster = Cluster::started(3);
    let leader = settled(&cluster);
    let place = everybody(&cluster);
    let paused = (leader % 3 + 1) as u16;
    // A paused process accepts connections but never replies.
    cluster.servers[paused].signal("STOP");
    // On a busy machine the signal takes a while to arrive.
    let (output, took) = wait_for("silence", || {
        let began = Instant::now();
        let output = ask("status", &cluster.home(paused), &["--timeout", "0.5"]);
        (!output.status.success()).then(|| (output, began.elapsed()))
    });
    assert!(took >= Duration::from_millis(500) && took < PATIENCE, "{took:?}");
    assert!(complaint(&output, 3).contains("may be stopped"));
    for verb in ["members", "metrics", "watch", "transfer-leader"] {
        let output = ask(verb, &cluster.home(paused), &["--timeout", "0.2"]);
        complaint(&output, 3);
    }
    let output = ask("status", &place, &["--timeout", "5"]);
    assert!(complaint(&output, 1).contains("1 of 3 nodes did not answer"));
    assert!(text(&output).contains("no answer"), "{output:?}");
    let output = ask("status", &place, &["--timeout", "5", "--json"]);
    let error = &json(&output)["nodes"][usize::from(paused) - 1]["error"];
    assert_eq!(error["code"], "no_answer", "{output:?}");
    cluster.servers[paused].signal("CONT");

    // A killed process leaves its socket behind, and replaces it on restart.
    cluster.servers[paused].kill();
    assert!(cluster.home(paused).join("admin.sock").exists());
    let output = ask("status", &cluster.home(paused), &[]);
    assert!(complaint(&output, 3).contains("not running"));
    cluster.start(paused);
    settled(&cluster);
    // A clean shutdown removes the socket.
    cluster.servers[paused].stop();
    assert!(!cluster.home(paused).join("admin.sock").exists());
    assert!(complaint(&ask("status", &cluster.home(paused), &[]), 3).contains("no socket"));
    // One stopped node among several does not hide the others' status.
    let homes: Vec<_> = cluster.ids().map(|id| cluster.home(id)).collect();
    let mut arguments = vec!["status".as_ref()];
    arguments.extend(homes.iter().map(|home| home.as_os_str()));
    let output = wait_for("news of the end", || {
        let output = paxosctl(&arguments);
        text(&output)
            .contains(&format!("! replica {paused} is not connected to "))
            .then_some(output)
    });
    assert!(complaint(&output, 1).contains("1 of 3 nodes did not answer"));
    complaint(&ask("status", &cluster.scratch().join("absent"), &[]), 3);
}

#[test]
fn paxosctl_usage_errors_exit_with_code_two() {
    let nothing: [&str; 0] = [];
    assert!(complaint(&paxosctl(&nothing), 2).contains("paxosctl --help"));
    assert!(complaint(&paxosctl(&["explode", "c"]), 2).contains("subcommand 'explode'"));
    assert!(complaint(&paxosctl(&["status"]), 2).contains("name a node"));
    assert!(complaint(&paxosctl(&["status", "Cargo.toml"]), 2).contains("neither a socket nor"));
    let help = paxosctl(&["--help"]);
    assert_eq!(help.status.code(), Some(0));
    let verbs = [
        "status",
        "members",
        "transfer-leader",
        "watch",
        "metrics",
        "snapshot",
        "trim",
        "export",
        "log inspect",
        "recover",
    ];
    for verb in verbs {
        let words: Vec<_> = verb.split(' ').chain(["--help"]).collect();
        assert!(text(&help).contains(&format!("\n  {} ", words[0])), "{help:?}");
        let output = paxosctl(&words);
        assert!(text(&output).contains(&format!("Examples:\n  paxosctl {verb} ")), "{output:?}");
    }
}

#[test]
fn secret_prints_a_new_valid_secret_each_time() {
    let secrets = [(); 2].map(|()| {
        let output = paxosctl(&["secret"]);
        assert_eq!(output.status.code(), Some(0));
        text(&output).parse::<paxos::Secret>().unwrap()
    });
    assert_ne!(secrets[0], secrets[1]);
}

#[test]
fn admin_socket_is_required_only_when_given_explicitly() {
    let mut cluster = Cluster::laid_out(1);
    let home = cluster.home(1);
    let elsewhere = cluster.scratch().join("elsewhere");
    let serve = |home: &Path, admin: &Path| {
        start_kv(&["serve".as_ref(), home.as_os_str(), "--admin".as_ref(), admin.as_os_str()])
    };
    let mut process = serve(&home, &elsewhere);
    wait_for("an answer", || ask("status", &elsewhere, &[]).status.success().then_some(()));
    assert!(!home.join("admin.sock").exists());
    process.stop();
    // A socket given with `--admin` that cannot be created prevents startup.
    fs::write(&elsewhere, "mine").unwrap();
    let mut process = serve(&home, &elsewhere);
    assert_eq!(process.wait(), 1);
    let words = "exists and is not a socket";
    wait_for(words, || process.output().contains(words).then_some(()));
    if !cfg!(target_os = "linux") {
        return;
    }
    // If the default socket's path is too long, the replica runs without one.
    let deep = cluster.scratch().join("d".repeat(100));
    fs::create_dir(&deep).unwrap();
    fs::rename(&home, deep.join("1")).unwrap();
    let process = start_kv(&["serve".as_ref(), deep.join("1").as_os_str()]);
    let words = "no admin socket: choose another path with --admin";
    wait_for(words, || process.output().contains(words).then_some(()));
    cluster.servers.insert(1, process);
    assert_eq!(cluster.leader(), 1);
}
