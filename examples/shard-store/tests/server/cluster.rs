//! Clusters of three hosts, restarts and the command line.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;

use resp_client::Client;
use tempfile::TempDir;
use testkit::Process;

use crate::process::{
    check, connect, free_base_port, host_command, program, shown, start_host, turn, wait_for,
    wait_until_ready,
};

/// Repeats an idempotent request while leaders change, and returns its reply.
pub(crate) fn retry(client: &mut Client, request: &str) -> String {
    let reply = wait_for(request, || client.say(request).ok().filter(|it| !it.is_transient()));
    shown(&reply)
}

/// Returns the whole HTTP response.
pub(crate) fn get(port: u16, path: &str) -> String {
    http(port, "GET", path)
}

fn http(port: u16, method: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "{method} {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_demo_serves_on_three_hosts_and_keeps_its_data_and_ports_across_restarts() {
    let (_turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
    let demo = |flags: &[&str]| Process::spawn(program().arg("--data").arg(dir.path()).args(flags));
    let mut first = demo(&["--base-port", &base.to_string()]);
    wait_until_ready(&mut first);
    assert_eq!(retry(&mut connect(base + 1), "MSET alice 90 bob 10"), "OK");
    assert_eq!(retry(&mut connect(base + 3), "MGET alice bob"), "['90' '10']");
    assert_eq!(fs::metadata(dir.path().join("secret")).unwrap().permissions().mode() & 0o077, 0);
    assert!(get(base + 12, "/").starts_with("HTTP/1.0 200"));
    for (path, status) in [("/", "405"), ("/readyz", "405"), ("/other", "404")] {
        assert_eq!(http(base + 12, "POST", path).split(' ').nth(1), Some(status), "{path}");
    }
    assert!(first.terminate().success(), "{}", first.output());

    let mut moved = demo(&["--base-port", &(base + 1).to_string()]);
    assert_eq!(moved.wait(), 1);
    assert!(moved.output().contains(&format!("base port {base}")), "{}", moved.output());

    let mut second = demo(&[]);
    wait_until_ready(&mut second);
    assert_eq!(retry(&mut connect(base + 2), "MGET alice bob"), "['90' '10']");
}

#[test]
fn without_a_majority_writes_get_errors_and_nothing_acknowledged_is_lost() {
    let (_turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
    let mut hosts: Vec<_> = (1..=3).map(|host| start_host(dir.path(), base, host, 3)).collect();
    hosts.iter_mut().for_each(wait_until_ready);
    let mut client = connect(base + 1);
    assert_eq!(retry(&mut client, "MSET alice 90 bob 10"), "OK");

    hosts.truncate(1);
    let mut is_counted = || retry(&mut client, "INFO").contains("shards_under_replicated:16");
    wait_for("the count of shards", || is_counted().then_some(()));
    wait_for("the verdict", || get(base + 11, "/details").contains("<b>Down:</b>").then_some(()));
    check(&mut client, "MULTI => OK\nSET a 1 => QUEUED\nSET b 1 => QUEUED");
    let reply = client.say("EXEC").unwrap();
    assert!(["UNKNOWN", "BUSY"].contains(&reply.error_word()), "{reply:?}");
    check(&mut client, "GET alice => -BUSY\nPING => PONG");

    let _restarted = start_host(dir.path(), base, 2, 3);
    assert_eq!(retry(&mut client, "MGET alice bob"), "['90' '10']");
    let written = retry(&mut client, "EXISTS a b");
    assert!(written == ":0" || (written == ":2" && reply.error_word() == "UNKNOWN"), "{written}");
}

#[test]
fn hosts_found_a_cluster_and_heal_a_wiped_one_without_udp() {
    let _turn = turn();
    let dir = TempDir::new().unwrap();
    let base = free_base_port();
    let _udp_ports = [21, 22, 23].map(|port| UdpSocket::bind(("127.0.0.1", base + port)).unwrap());
    let start = |host| {
        Process::spawn(host_command(dir.path(), base, host, 3).env("PAXOS_TRANSPORT", "tcp"))
    };

    let mut hosts = [1, 2, 3].map(start);
    hosts.iter_mut().for_each(wait_until_ready);
    assert_eq!(retry(&mut connect(base + 1), "MSET alice 90 bob 10"), "OK");

    hosts[0].kill();
    fs::remove_dir_all(dir.path().join("1")).unwrap();
    hosts[0] = start(1);
    wait_until_ready(&mut hosts[0]);
    wait_for("readiness", || get(base + 11, "/readyz").starts_with("HTTP/1.0 200").then_some(()));

    // Every quorum now needs the rebuilt replicas.
    hosts[1].kill();
    assert_eq!(retry(&mut connect(base + 1), "MGET alice bob"), "['90' '10']");
}

#[test]
fn a_host_whose_clock_is_off_refuses_requests_and_the_others_serve() {
    let (_turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
    let mut hosts: Vec<_> = (1..=2).map(|host| start_host(dir.path(), base, host, 3)).collect();
    let mut skewed = host_command(dir.path(), base, 3, 3);
    let skewed = Process::spawn(skewed.args(["--clock-offset-ms", "60000"]));
    hosts.iter_mut().for_each(wait_until_ready);
    wait_for("the log line", || skewed.output().contains("refusing requests").then_some(()));

    let reply = connect(base + 3).say("SET a 1").unwrap();
    assert_eq!(reply.error_word(), "BUSY");
    assert!(format!("{reply:?}").contains("synchronize the clocks"), "{reply:?}");
    let is_reported = || retry(&mut connect(base + 3), "INFO").contains("health:refusing requests");
    wait_for("the health line", || is_reported().then_some(()));
    assert!(get(base + 13, "/readyz").starts_with("HTTP/1.0 503"));
    assert!(get(base + 13, "/livez").starts_with("HTTP/1.0 200"));
    assert!(get(base + 13, "/metrics").contains("paxos_problem{name=\"clock_fault\""));
    wait_for("readiness", || get(base + 11, "/readyz").starts_with("HTTP/1.0 200").then_some(()));
    assert_eq!(retry(&mut connect(base + 1), "GET a"), "nil");
    assert_eq!(retry(&mut connect(base + 2), "SET a 2"), "OK");
    assert!(!skewed.output().contains("shard-store: ready"), "{}", skewed.output());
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
    let _turn = turn();
    let dir = TempDir::new().unwrap();
    let base = free_base_port();
    let mut hosts: Vec<_> = (1..=3).map(|host| start_host(dir.path(), base, host, 3)).collect();
    hosts.iter_mut().for_each(wait_until_ready);
    let mut clients = [1, 2, 3].map(|host| connect(base + host));
    let commands = || {
        let metrics = get(base + 11, "/metrics");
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
