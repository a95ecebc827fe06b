//! Clusters of three hosts, restarts and the command line.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;

use resp_client::Client;
use tempfile::TempDir;
use testkit::Process;

use crate::process::{
    Cluster, READY, check, connect, free_base_port, http, program, shown, turn, wait_for,
};

/// Repeats an idempotent request while leaders change, and returns its reply.
pub(crate) fn retry(client: &mut Client, request: &str) -> String {
    let reply = wait_for(request, || client.say(request).ok().filter(|it| !it.is_transient()));
    shown(&reply)
}

#[test]
fn the_demo_serves_on_three_hosts_and_keeps_its_data_and_ports_across_restarts() {
    let (_turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
    let demo = |flags: &[&str]| Process::spawn(program().arg("--data").arg(dir.path()).args(flags));
    let mut first = demo(&["--base-port", &base.to_string()]);
    first.wait_until_ready(READY);
    assert_eq!(retry(&mut connect(base + 1), "MSET alice 90 bob 10"), "OK");
    assert_eq!(retry(&mut connect(base + 3), "MGET alice bob"), "['90' '10']");
    assert_eq!(fs::metadata(dir.path().join("secret")).unwrap().permissions().mode() & 0o077, 0);
    assert!(http(base + 12, "GET", "/").starts_with("HTTP/1.0 200"));
    for (path, status) in [("/", "405"), ("/readyz", "405"), ("/other", "404")] {
        assert_eq!(http(base + 12, "POST", path).split(' ').nth(1), Some(status), "{path}");
    }
    assert!(first.terminate().success(), "{}", first.output());

    let mut moved = demo(&["--base-port", &(base + 1).to_string()]);
    assert_eq!(moved.wait(), 1);
    assert!(moved.output().contains(&format!("base port {base}")), "{}", moved.output());

    let mut second = demo(&[]);
    second.wait_until_ready(READY);
    assert_eq!(retry(&mut connect(base + 2), "MGET alice bob"), "['90' '10']");
}

#[test]
fn without_a_majority_writes_get_errors_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::started(3);
    let mut client = cluster.client(1);
    assert_eq!(retry(&mut client, "MSET alice 90 bob 10"), "OK");

    (2..=3).for_each(|host| cluster.hosts.kill(host));
    let mut is_counted = || retry(&mut client, "INFO").contains("shards_under_replicated:16");
    wait_for("the count of shards", || is_counted().then_some(()));
    wait_for("the verdict", || cluster.page(1, "/details").contains("<b>Down:</b>").then_some(()));
    check(&mut client, "MULTI => OK\nSET a 1 => QUEUED\nSET b 1 => QUEUED");
    let reply = client.say("EXEC").unwrap();
    assert!(["UNKNOWN", "BUSY"].contains(&reply.error_word()), "{reply:?}");
    check(&mut client, "GET alice => -BUSY\nPING => PONG");

    cluster.start(2, &[]);
    assert_eq!(retry(&mut client, "MGET alice bob"), "['90' '10']");
    let written = retry(&mut client, "EXISTS a b");
    assert!(written == ":0" || (written == ":2" && reply.error_word() == "UNKNOWN"), "{written}");
}

#[test]
fn hosts_found_a_cluster_and_heal_a_wiped_one_without_udp() {
    let mut cluster = Cluster::new(3);
    let _udp_ports =
        [1, 2, 3].map(|host| UdpSocket::bind(cluster.hosts.peer_address(host)).unwrap());
    let start = |cluster: &mut Cluster, host| {
        cluster.hosts.start(host, cluster.command(host).env("PAXOS_TRANSPORT", "tcp"));
    };

    (1..=3).for_each(|host| start(&mut cluster, host));
    cluster.hosts.wait_until_ready(READY);
    assert_eq!(retry(&mut cluster.client(1), "MSET alice 90 bob 10"), "OK");

    cluster.hosts.wipe(1);
    start(&mut cluster, 1);
    cluster.hosts.wait_until_ready(READY);
    wait_for("readiness", || cluster.page(1, "/readyz").starts_with("HTTP/1.0 200").then_some(()));

    // Every quorum now needs the rebuilt replicas.
    cluster.hosts.kill(2);
    assert_eq!(retry(&mut cluster.client(1), "MGET alice bob"), "['90' '10']");
}

#[test]
fn a_host_whose_clock_is_off_refuses_requests_and_the_others_serve() {
    let mut cluster = Cluster::new(3);
    (1..=2).for_each(|host| cluster.start(host, &[]));
    let skewed = Process::spawn(cluster.command(3).args(["--clock-offset-ms", "60000"]));
    cluster.hosts.wait_until_ready(READY);
    wait_for("the log line", || skewed.output().contains("refusing requests").then_some(()));

    let reply = cluster.client(3).say("SET a 1").unwrap();
    assert_eq!(reply.error_word(), "BUSY");
    assert!(format!("{reply:?}").contains("synchronize the clocks"), "{reply:?}");
    let is_reported = || retry(&mut cluster.client(3), "INFO").contains("health:refusing requests");
    wait_for("the health line", || is_reported().then_some(()));
    assert!(cluster.page(3, "/readyz").starts_with("HTTP/1.0 503"));
    assert!(cluster.page(3, "/livez").starts_with("HTTP/1.0 200"));
    assert!(cluster.page(3, "/metrics").contains("paxos_problem{name=\"clock_fault\""));
    wait_for("readiness", || cluster.page(1, "/readyz").starts_with("HTTP/1.0 200").then_some(()));
    assert_eq!(retry(&mut cluster.client(1), "GET a"), "nil");
    assert_eq!(retry(&mut cluster.client(2), "SET a 2"), "OK");
    assert!(!skewed.output().contains(READY), "{}", skewed.output());
}

#[test]
fn mistakes_get_an_error_and_create_nothing() {
    let (_turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
    fs::write(dir.path().join("notes"), "").unwrap();
    let _taken = TcpListener::bind(("127.0.0.1", base + 12)).unwrap();
    for (arguments, code, text) in [
        ("run --dir d".to_owned(), 2, "--clock-bound"),
        (
            "run --dir d --clock-bound 5".to_owned(),
            2,
            "from 1us to 500ms; see shard-store run --help",
        ),
        ("run --clock-bound 1ms --clock-offset-ms -9 --no-clock-guard".to_owned(), 1, "PAXOS_"),
        (format!("--data . --base-port {base}"), 1, "holds no hosts"),
        (format!("--base-port {base}"), 1, "choose another with --base-port"),
    ] {
        let mut process = Process::spawn(program().current_dir(&dir).args(arguments.split(' ')));
        assert_eq!(process.wait(), code, "{arguments}: {}", process.output());
        assert!(process.output().contains(text), "{arguments}: {}", process.output());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "{arguments}");
    }
}

#[test]
fn get_sees_the_writes_of_other_hosts_and_needs_no_command() {
    const READS: u64 = 200;
    let cluster = Cluster::started(3);
    let mut clients = [1, 2, 3].map(|host| cluster.client(host));
    let commands = || {
        let metrics = cluster.page(1, "/metrics");
        let line = metrics.lines().find(|line| line.starts_with("paxos_commands_applied"));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };

    let at_start = commands();
    for value in 0..9 {
        assert_eq!(retry(&mut clients[value % 3], &format!("SET a {value}")), "OK");
        assert_eq!(retry(&mut clients[(value + 1) % 3], "GET a"), format!("'{value}'"));
    }
    let before = wait_for("the count", || Some(commands()).filter(|now| *now >= at_start + 9));

    for _ in 0..READS {
        assert_eq!(retry(&mut clients[0], "GET a"), "'8'");
    }
    // Garbage collection and the catalog may add a few.
    assert!(commands() - before < READS / 4);
}
