//! The same checks of signals, ports, probes and limits on the four servers and `job_queue`.
//!
//! Run them with `cargo test --workspace --test servers`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod node;
mod table;

use std::io::{self, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use server_kit::listen::{Protections, listen};
use testkit::{Process, full_stream, wait_for};

use crate::node::{FILES_MAX, Node, connect, get};
use crate::table::SERVERS;

/// Runs a check on all servers at once. A failure names its server as the thread.
fn on_each_server(check: fn(Node)) {
    thread::scope(|scope| {
        for server in &SERVERS {
            let builder = thread::Builder::new().name(server.program.to_owned());
            builder.spawn_scoped(scope, move || check(Node::new(server))).unwrap();
        }
    });
}

fn wait_for_status(address: SocketAddr, path: &str, status: u16) {
    wait_for(path, || get(address, path).filter(|response| response.0 == status));
}

/// Opens more connections than the server has descriptors.
fn leak_connections(address: SocketAddr) -> Vec<TcpStream> {
    (0..=FILES_MAX).map(|_| connect(address).unwrap()).collect()
}

#[test]
fn ports_are_limited_and_signals_are_answered() {
    on_each_server(|node| {
        let mut process = Process::spawn(node.command().env("PAXOS_LOG_FORMAT", "json"));
        assert_eq!(node.next_notification(), "READY=1\n");
        wait_for_status(node.status, "/readyz", 200);

        process.signal("HUP");
        process.wait_for_output("SIGHUP");
        #[cfg(target_os = "linux")]
        clients_have_keep_alive(&node);
        idle_connections_keep_no_probe_out(&node, node.status);
        if node.server.program == "consistent-core" {
            idle_connections_keep_no_probe_out(&node, node.etcd_metrics);
        }
        surplus_clients_are_refused(&node);
        stop_is_announced_and_succeeds(&node, &mut process);

        for line in process.output().lines() {
            let json: Value = serde_json::from_str(line).expect(line);
            assert!(["time", "level", "message"].iter().all(|key| json[key].is_string()), "{line}");
            assert!(!line.contains("Too many open files"), "{line}");
        }
    });
}

#[cfg(target_os = "linux")]
fn clients_have_keep_alive(node: &Node) {
    let client = node.client();
    let ends = [node.clients, client.local_addr().unwrap()];
    let ends = ends.map(|address| format!("0100007F:{:04X}", address.port())).join(" ");

    let centiseconds = wait_for("a keep-alive timer", || {
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        let timer = sockets.split_once(&ends)?.1.split_whitespace().nth(2)?;
        u32::from_str_radix(timer.strip_prefix("02:")?, 16).ok()
    });
    assert!(centiseconds <= 60 * 100, "{centiseconds}");
}

fn idle_connections_keep_no_probe_out(node: &Node, address: SocketAddr) {
    let _idle = leak_connections(address);
    wait_for_status(address, "/livez", 200);
    node.client();
}

fn surplus_clients_are_refused(node: &Node) {
    assert_eq!(wait_for("the limit on files", || node.metric("process_max_fds")), FILES_MAX);
    let limit = wait_for("the limit on clients", || node.port_metric("connections_max"));
    assert!(limit < FILES_MAX / 2, "{limit}");
    wait_for("earlier clients to go", || node.port_metric("connections").filter(|open| *open == 0));

    let idle = leak_connections(node.clients);
    let surplus = idle.len() - limit;
    wait_for("refusals", || node.port_metric("refused_total").filter(|count| *count == surplus));
    node.wait_for_warning("client_port_full");
    wait_for_status(node.status, "/readyz", 200);
    assert!(node.ping(connect(node.clients).unwrap()).is_none());
    wait_for("an admitted client", || node.ping(&idle[0]));

    drop(idle);
    node.client();
}

fn stop_is_announced_and_succeeds(node: &Node, process: &mut Process) {
    // An unfinished request prolongs the stop.
    let mut client = node.client();
    client.write_all(&node.server.ping[..2]).unwrap();

    process.signal("TERM");
    assert_eq!(node.next_notification(), "STOPPING=1\n");
    let readiness = get(node.status, "/readyz");
    assert!(readiness.is_none_or(|(status, _)| status == 503));

    drop(client);
    assert_eq!(process.wait(), 0);
}

#[test]
fn certificates_are_reloaded_and_reported_while_nobody_reads_the_log() {
    on_each_server(|node| {
        let first = node.certify_until(4000);
        let (output, _reader) = full_stream();
        let mut command = node.command();
        command.stdout(output.try_clone().unwrap()).stderr(output);
        let mut process = Process::from(command.spawn().unwrap());

        node.tls_client(&first);
        assert!(node.ping(connect(node.clients).unwrap()).is_none());
        wait_for("a failed handshake", || {
            node.port_metric("handshake_failures_total").filter(|count| *count > 0)
        });

        node.write_pem("");
        node.wait_for_warning("client_port_certificate_unusable");
        let mut old_client = node.tls_client(&first);

        node.tls_client(&node.certify_until(4000));
        let ended = io::copy(&mut old_client, &mut io::sink()).map_err(|error| error.kind());
        assert_ne!(ended, Err(ErrorKind::WouldBlock), "the old authority's client is connected");
        drop(old_client);

        node.certify_until(2000);
        node.wait_for_warning("client_port_certificate_expiry");
        let expiry =
            wait_for("the expiry", || node.port_metric("certificate_expiry_timestamp_seconds"));
        assert_eq!(expiry, 946_684_800);
        assert!(process.terminate().success());
    });
}

#[test]
fn server_without_data_is_live_but_not_healthy() {
    on_each_server(|mut node| {
        node.peers.extend([1, 2].map(|peer| node.servers.peer_address(peer).to_string()));
        let mut process = Process::spawn(&mut node.command());
        wait_for_status(node.status, "/livez", 200);
        wait_for_status(node.status, "/readyz", 503);

        // A server may keep its port closed, answer with an error, or not answer.
        if let Some(client) = connect(node.clients) {
            client.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            assert!(node.ping(client).is_none());
        }

        process.signal("INT");
        assert_eq!(process.wait(), 0);
        assert_eq!(node.next_notification(), "STOPPING=1\n");
    });
}

#[test]
fn second_signal_abandons_the_stop() {
    on_each_server(|node| {
        let mut process = Process::spawn(&mut node.command());
        assert_eq!(node.next_notification(), "READY=1\n");
        let mut unfinished = connect(node.clients).unwrap();
        unfinished.write_all(&node.server.ping[..node.server.ping.len() - 2]).unwrap();
        node.client();

        // The server receives both signals at once, however slowly they are sent.
        for signal in ["STOP", "TERM", "INT", "CONT"] {
            process.signal(signal);
        }
        assert_eq!(process.wait(), 1);
        assert!(process.output().contains("again: exiting without a clean shutdown"));
    });
}

#[tokio::test]
async fn remembered_protections_are_never_overwritten_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let [file, link] = ["clients-protections", "link"].map(|name| dir.path().join(name));
    fs::write(&file, "--a").unwrap();
    fs::hard_link(&file, &link).unwrap();

    let protections = Protections { flags: vec!["--a", "--b"], may_drop: false };
    listen(dir.path(), "127.0.0.1:0", &protections).await.unwrap();
    assert_eq!([link, file].map(|path| fs::read_to_string(path).unwrap()), ["--a", "--a\n--b"]);
}

#[test]
fn restart_without_the_certificates_is_refused_unless_that_is_meant() {
    on_each_server(|node| {
        if node.server.program == "examples/job_queue" {
            return;
        }

        let config = node.certify_until(2999);
        let mut process = Process::spawn(&mut node.command());
        node.tls_client(&config);
        process.kill();

        fs::remove_file(node.servers.root().join("tls.pem")).unwrap();
        let mut refused = Process::spawn(&mut node.command());
        assert_eq!(refused.wait(), 1);
        assert!(refused.output().contains("last protected by"), "{}", refused.output());

        let _open = Process::spawn(node.command().arg("--drop-protections"));
        node.client();
    });
}

#[test]
fn three_nodes_in_one_process_keep_their_protections_too() {
    on_each_server(|node| {
        if !["kv", "shard-store", "topics"].contains(&node.server.program) {
            return;
        }

        node.certify_until(2999);
        let port = format!("--base-port={}", testkit::free_ports(23) - 1);
        let start = |flags: &[&str]| Process::spawn(node.program().arg(&port).args(flags));
        start(&["--tls-cert-file=tls.pem", "--tls-key-file=tls.pem"]).wait_for_output("Ctrl-C");

        let mut refused = start(&[]);
        assert_eq!(refused.wait(), 1);
        assert!(refused.output().contains("last protected by"), "{}", refused.output());
    });
}

#[test]
fn log_filter_sets_the_level_of_a_target_unless_it_is_malformed() {
    on_each_server(|node| {
        let start = |filter: &str| {
            let variables = [("PAXOS_LOG_LEVEL", "error"), ("PAXOS_LOG_FILTER", filter)];
            Process::spawn(node.command().envs(variables))
        };

        let mut refused = start("paxos=loud");
        assert_eq!(refused.wait(), 1);
        assert!(refused.output().contains(r#""paxos=loud" in its filter"#));
        start("paxos::low_level=info").wait_for_output("INFO  starting");
    });
}

#[test]
fn bad_settings_fail_the_start_before_a_node_exists() {
    on_each_server(|node| {
        let fails = |log_format: &str, cause: &str| {
            let mut process = Process::spawn(node.command().env("PAXOS_LOG_FORMAT", log_format));
            assert_eq!(process.wait(), 1);
            assert!(process.output().contains(cause));
            assert!(!fs::exists(node.servers.root().join("node/node.json")).unwrap());
        };

        fails("xml", r#"PAXOS_LOG_FORMAT: expected "text" or "json""#);
        node.write_pem("");
        fails("text", "cannot use tls.pem for TLS");

        node.certify_until(4000);
        let _taken = TcpListener::bind(node.status).unwrap();
        fails("text", "cannot listen for probes");
    });
}
