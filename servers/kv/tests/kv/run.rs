//! `kv run` as real processes: founding, self-replacement under load, and refusals.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::net::{TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::{PATIENCE, Process, Servers, http, wait_for};

use crate::faults::Writer;
use crate::paxosctl::{ask, complaint, done, json, text};
use crate::support::client::{Answer, Client};
use crate::support::cluster::binary;

pub(crate) const SECRET: &str = "5f1c0e9a7b3d48c2a6e0f49d1b7c83e52d90a4f6c1b8e37d05a9f2c64e8b1d73";
const OTHER_SECRET: &str = "c41e7a0b9d2f6385e1a7c90b4d6f28e3b5a1d7094c8e2f63a0b7d5194e6c8f2a";

pub(crate) struct Site {
    servers: Servers<u16>,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { servers: Servers::new(1..10) }
    }

    pub(crate) fn dir(&self, node: u16) -> PathBuf {
        self.servers.dir(node)
    }

    pub(crate) fn peer(&self, node: u16) -> String {
        self.servers.peer_address(node).to_string()
    }

    pub(crate) fn status(&self, node: u16) -> String {
        self.servers.status_address(node).to_string()
    }

    /// Repeats an HTTP request until the response has this status code.
    pub(crate) fn wait_for_http(&self, node: u16, line: &str, code: u16) -> String {
        let request = format!("{line}\r\n\r\n");
        wait_for(line, || {
            let response =
                http::exchange(self.servers.status_address(node), &request, PATIENCE).ok()?;
            response.starts_with(&format!("HTTP/1.1 {code} ")).then_some(response)
        })
    }

    pub(crate) fn command(&self, node: u16, secret: &str) -> Command {
        let mut kv = testkit::command(binary());
        kv.args(["run", "--listen", &self.peer(node), "--dir"]).arg(self.dir(node));
        kv.args(["--clients", &self.servers.client_address(node).to_string()]);
        kv.args(["--status", &self.status(node)]);
        kv.args(["--peers", &self.servers.peer_list(1..=3)]);
        kv.env("PAXOS_SECRET", secret).env("KV_LOG", "debug");
        kv
    }

    fn start_with(&self, node: u16, secret: &str) -> Process {
        Process::spawn(&mut self.command(node, secret))
    }

    pub(crate) fn start(&self, node: u16) -> Process {
        self.start_with(node, SECRET)
    }

    pub(crate) fn connect(&self, node: u16) -> Option<Client> {
        Client::connect(self.servers.client_address(node), PATIENCE).ok()
    }

    fn say(&self, node: u16, line: &str) -> Option<Answer> {
        self.connect(node)?.say(line).ok()
    }

    pub(crate) fn wait_for_answer(&self, node: u16, line: &str, expected: &Answer) {
        wait_for(line, || self.say(node, line).filter(|answer| answer == expected));
    }

    pub(crate) fn wait_for_voters(&self, node: u16, expected: &[u64]) {
        wait_for("the voters", || {
            let members = Some(ask("members", &self.dir(node), &["--json"]));
            let members = json(&members.filter(|output| output.status.success())?);
            let voters = members["voters"].as_array()?.iter().map(|voter| voter["id"].as_u64());
            let is_settled = members["governs"].as_array()?.len() == 1;
            (is_settled && voters.eq(expected.iter().copied().map(Some))).then_some(())
        });
    }
}

#[test]
fn every_node_is_wiped_in_turn_under_load_and_no_acknowledged_write_is_lost() {
    let site = Site::new();
    let mut nodes = [3, 2, 1].map(|node| site.start(node));
    nodes.reverse();
    site.wait_for_answer(1, "SET k0 0", &Answer::ok());
    let acknowledged = Mutex::new(BTreeSet::from([0]));
    let is_over = AtomicBool::new(false);
    let count = || acknowledged.lock().unwrap().len();
    thread::scope(|scope| {
        scope.spawn(|| {
            let start = Instant::now();
            for number in 1..1_000_000_u32 {
                if is_over.load(Ordering::Relaxed) || start.elapsed() > 2 * PATIENCE {
                    break;
                }
                let answer = site.say(1 + (number % 3) as u16, &format!("SET k{number} {number}"));
                acknowledged
                    .lock()
                    .unwrap()
                    .extend((answer == Some(Answer::ok())).then_some(number));
                thread::sleep(Duration::from_millis(2));
            }
        });
        for (node, voters) in [(1, [2, 3, 4]), (2, [3, 4, 5]), (3, [4, 5, 6])] {
            let before = count();
            wait_for("more writes", || (count() > before + 20).then_some(()));
            nodes[usize::from(node) - 1].kill();
            fs::remove_dir_all(site.dir(node)).unwrap();
            nodes[usize::from(node) - 1] = site.start(node);
            site.wait_for_voters(node, &voters);
            for output in nodes.iter().map(Process::output) {
                let is_alarm = |line: &&str| line.contains("WARN") && line.contains("its key");
                assert_eq!(output.lines().find(is_alarm), None);
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
    nodes[0].kill();
    for number in acknowledged.into_inner().unwrap() {
        site.wait_for_answer(3, &format!("GET k{number}"), &Answer::bulk(number.to_string()));
    }

    // A restart needs only the directory, and any node takes an operator's request.
    let mut restarted =
        Process::spawn(testkit::command(binary()).args(["run", "--dir"]).arg(site.dir(1)));
    site.wait_for_answer(1, "GET k0", &Answer::bulk("0"));
    for to in [4, 5] {
        let report = done("transfer-leader", &site.dir(3), &["--json", "--to", &to.to_string()]);
        assert_eq!(json(&report)["leader"], to);
    }
    done("remove", &site.dir(3), &["--replica", "4"]);
    assert_eq!(restarted.wait(), 1);
    assert!(restarted.output().contains("was removed from the cluster"), "{}", restarted.output());
    nodes[1].stop();
    assert!(nodes.iter().all(|node| !node.output().contains(SECRET)));
}

#[test]
fn two_wiped_nodes_serve_nothing_until_the_logged_recovery_is_done() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_answer(1, "SET kept 1", &Answer::ok());
    for node in [2, 3] {
        nodes[usize::from(node) - 1].kill();
        fs::remove_dir_all(site.dir(node)).unwrap();
    }
    [nodes[1], nodes[2]] = [2, 3].map(|node| site.start(node));
    for node in &nodes {
        node.wait_for_output("paxosctl recover");
    }
    for node in [1, 2, 3] {
        assert_eq!(site.say(node, "GET kept").unwrap().error_word(), "NOLEADER");
    }
    nodes[0].kill();
    done("recover", &site.dir(1), &["--yes-lose-what-only-others-have"]);
    nodes[0] = site.start(1);
    site.wait_for_voters(1, &[1, 2, 3]);
    site.wait_for_answer(3, "GET kept", &Answer::bulk("1"));

    // The survivor's directory was created for one voter, which must not look outdated.
    nodes[0].kill();
    nodes[0] = site.start(1);
    site.wait_for_answer(1, "GET kept", &Answer::bulk("1"));
    assert!(!nodes[0].output().contains("delete this node's directory"));
}

#[test]
fn export_writes_only_the_backup_to_standard_output() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_answer(1, "SET kept the-exported-value", &Answer::ok());
    let of_running = done("export", &site.dir(1), &["-"]);
    nodes[0].kill();
    let of_stopped = done("export", &site.dir(1), &["-", "--as-is"]);

    for output in [of_running, of_stopped] {
        let file = site.servers.root().join("backup");
        fs::write(&file, &output.stdout).unwrap();
        assert_eq!(
            paxos::operations::backup::Backup::open(&file).unwrap().application(),
            Some("kv")
        );
        assert!(String::from_utf8_lossy(&output.stdout).contains("the-exported-value"));
    }
    let mut names = fs::read_dir(site.dir(1)).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.find(|name| name.to_string_lossy().contains("export")), None);
    assert_eq!(ask("export", &site.dir(1), &["-", "--json"]).status.code(), Some(2));
}

#[test]
fn init_refuses_the_backup_of_another_application() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_answer(1, "SET kept 1", &Answer::ok());
    done("snapshot", &site.dir(1), &[]);
    nodes[0].kill();
    let record = site.dir(1).join("replica/node.json");
    let renamed = fs::read_to_string(&record).unwrap().replace("\"kv\"", "\"shard-store\"");
    fs::write(record, renamed).unwrap();
    let file = site.servers.root().join("backup");
    done("export", &site.dir(1), &[file.to_str().unwrap(), "--as-is"]);

    let mut init = testkit::command(binary());
    let mut init = Process::spawn(
        init.arg("init").arg(site.dir(4)).args(["--replicas", "1", "--from"]).arg(file),
    );
    assert_eq!(init.wait(), 1);
    assert!(init.output().contains("of the application \"shard-store\""), "{}", init.output());
    assert!(!site.dir(4).exists());
}

#[test]
fn both_sides_report_a_wrong_secret_and_neither_prints_one() {
    let site = Site::new();
    let nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_answer(1, "SET kept 1", &Answer::ok());
    let mistaken = site.start_with(4, OTHER_SECRET);
    let is_warning = |line: &str| line.contains("WARN") && line.contains("wrong secret");
    for process in [&mistaken, &nodes[0]] {
        wait_for("a warning", || process.output().lines().any(is_warning).then_some(()));
        assert!(!process.output().contains(SECRET) && !process.output().contains(OTHER_SECRET));
    }
    assert_eq!(site.say(4, "GET kept").unwrap().error_word(), "NOLEADER");

    let mut weak = site.start_with(5, "correct-horse");
    assert_eq!(weak.wait(), 1);
    let output = weak.output();
    assert!(output.contains("paxosctl secret") && !output.contains("horse"), "{output}");
}

#[test]
fn probes_and_paxosctl_follow_a_node_from_waiting_to_a_lost_quorum() {
    let site = Site::new();
    let dir = site.dir(1);
    complaint(&ask("health", &dir, &[]), 3);

    let _first = site.start(1);
    assert!(site.wait_for_http(1, "GET /readyz HTTP/1.1", 503).contains("not ready: waiting: "));
    // After a slow start, the probes answer before the admin socket does.
    wait_for("the metrics", || {
        text(&ask("metrics", &dir, &[])).contains("\npaxos_ready 0").then_some(())
    });
    assert!(complaint(&ask("status", &dir, &[]), 1).contains("waiting: "));
    let waiting = ask("health", &dir, &["--json"]);
    complaint(&waiting, 1);
    assert_eq!(json(&waiting)["nodes"][0]["health"]["problems"][0]["name"], "waiting");

    let second = site.start(2);
    let third = site.start(3);
    site.wait_for_http(1, "GET /readyz HTTP/1.1", 200);
    done("health", site.servers.root(), &[]);
    done("health", &dir, &["--can-stop"]);
    complaint(&ask("health", site.servers.root(), &["--can-stop"]), 2);

    drop(third);
    // As after a clean shutdown.
    fs::remove_file(site.dir(3).join("admin.sock")).unwrap();
    complaint(&ask("health", site.servers.root(), &[]), 1);
    wait_for("a warning", || {
        let output = ask("health", &dir, &[]);
        (output.status.success() && text(&output).contains("replica 3\n")).then_some(())
    });
    assert!(complaint(&ask("health", &dir, &["--can-stop"]), 1).contains("no quorum"));

    drop(second);
    site.wait_for_http(1, "GET /readyz HTTP/1.1", 503);
    site.wait_for_http(1, "GET /livez HTTP/1.1", 200);
    assert!(site.wait_for_http(1, "GET /metrics HTTP/1.1", 200).contains("\npaxos_ready 0\n"));
}

#[test]
fn status_port_limits_its_input_and_takes_no_admin_request() {
    let site = Site::new();
    let _node = site.start(1);
    site.wait_for_http(1, r#"{"v":1,"verb":"snapshot"}"#, 400);
    site.wait_for_http(1, &"x".repeat(5000), 400);
    site.wait_for_http(1, "GET /other HTTP/1.1", 404);

    let mut idle: Vec<_> = (0..20).map(|_| TcpStream::connect(site.status(1)).unwrap()).collect();
    assert!(site.wait_for_http(1, "HEAD /livez HTTP/1.1", 200).ends_with("\r\n\r\n"));
    // Shorter than the time after which an idle connection is closed anyway.
    idle[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
}

#[test]
#[ignore = "external: needs unshare"]
fn one_name_with_a_record_per_node_gives_one_cluster() {
    let site = Site::new();
    let hosts = site.servers.root().join("hosts");
    fs::write(&hosts, "127.0.0.1 ledger\n127.0.0.2 ledger\n127.0.0.3 ledger\n").unwrap();
    let port = site.servers.peer_address(1).port();

    let _nodes = [1, 2, 3].map(|node| {
        let mut kv = testkit::command("unshare");
        kv.args(["--map-root-user", "--mount", "sh", "-c"]);
        kv.arg(r#"mount --bind "$0" /etc/hosts && exec "$@""#).arg(&hosts);
        kv.arg(binary()).args(["run", "--dir"]).arg(site.dir(node));
        kv.args(["--listen", &format!("127.0.0.{node}:{port}")]);
        kv.args(["--clients", &site.servers.client_address(node).to_string()]);
        kv.args(["--peers", &format!("ledger:{port}")]);
        Process::spawn(kv.env("PAXOS_SECRET", SECRET).env("RESOLV_MULTI", "on"))
    });

    site.wait_for_voters(1, &[1, 2, 3]);
    site.wait_for_answer(1, "SET shared 1", &Answer::ok());
    site.wait_for_answer(3, "GET shared", &Answer::bulk("1"));
}

#[test]
fn cluster_founds_and_heals_without_udp_and_switches_its_transport_under_load() {
    let site = Site::new();
    let start = |node, transport| {
        Process::spawn(site.command(node, SECRET).env("PAXOS_TRANSPORT", transport))
    };
    let udp_ports = [1, 2, 3].map(|node| UdpSocket::bind(site.peer(node)).unwrap());
    let mut nodes = [1, 2, 3].map(|node| start(node, "tcp"));
    site.wait_for_voters(1, &[1, 2, 3]);
    let writer =
        Writer::start("w", (1..=3).map(|node| site.servers.client_address(node).port()).collect());
    writer.wait_for_more(10);

    nodes[0].kill();
    fs::remove_dir_all(site.dir(1)).unwrap();
    nodes[0] = start(1, "tcp");
    site.wait_for_voters(1, &[2, 3, 4]);
    for socket in udp_ports {
        socket.set_nonblocking(true).unwrap();
        socket.recv(&mut [0]).expect_err("no datagram was sent");
    }

    for transport in ["quic", "tcp"] {
        for (process, node) in nodes.iter_mut().zip(1..) {
            assert!(process.terminate().success());
            *process = start(node, transport);
            site.wait_for_http(node, "GET /readyz HTTP/1.1", 200);
            assert_eq!(TcpStream::connect(site.peer(node)).is_ok(), transport == "tcp");
            writer.wait_for_more(10);
        }
    }

    let acknowledged: Vec<_> = writer.stop().into_keys().collect();
    for keys in acknowledged.chunks(100) {
        let count = Answer::Integer(keys.len().try_into().unwrap());
        site.wait_for_answer(1, &format!("EXISTS {}", keys.join(" ")), &count);
    }
}
