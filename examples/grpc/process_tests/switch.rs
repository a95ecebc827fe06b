//! Switches a cluster from QUIC to each carrier and back, by the manual's steps, in a network
//! namespace of its own.

use std::env;
use std::net::UdpSocket;

use testkit::{PATIENCE, Servers, find_program, in_child_process, retry_within};

use super::{Writers, node_command};

const WITHOUT_CARRIER: &str = "grpc serve --over quic";
const UDP_RULE: &str = "pref 1 ipproto udp prohibit";

/// Returns true inside the namespace. Outside, runs the current test in it and returns false.
fn in_namespace() -> bool {
    // The child's environment is cleared, and cargo needs the user's.
    if env::var_os("CARGO").is_some() {
        let mut cargo = testkit::cargo_build(&testkit::profile());
        cargo.args(["--bin", "paxosctl", "--example", "grpc"]);
        assert!(cargo.status().unwrap().success());
    }
    if !in_child_process(&["unshare", "--map-root-user", "--net"]) {
        return false;
    }

    // The rule for local addresses comes first, and would hide any other.
    ip("link set lo up");
    ip("rule add pref 2 lookup local");
    ip("rule delete pref 0");
    true
}

fn ip(arguments: &str) {
    let mut ip = testkit::command(find_program("IP", &["ip"]));
    assert!(ip.args(arguments.split(' ')).status().unwrap().success(), "ip {arguments}");
}

fn can_send_udp() -> bool {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.send_to(&[0], socket.local_addr().unwrap()).is_ok()
}

struct Cluster {
    nodes: Servers,
    addresses: [String; 3],
    writers: Writers,
}

impl Cluster {
    fn new() -> Self {
        let nodes = Servers::new(0..3);
        let addresses = [0, 1, 2].map(|index| nodes.peer_address(index).to_string());
        Self { nodes, writers: Writers::start(&addresses), addresses }
    }

    fn start(&mut self, index: usize, line: &str, transport: Option<&str>) {
        let mut command = node_command(&self.nodes, index, &self.addresses, line);
        command.envs(transport.map(|transport| ("PAXOS_TRANSPORT", transport)));
        self.nodes.start(index, &mut command);
    }

    /// Repeats `paxosctl` on a node until it succeeds, with an output that satisfies `is_done`.
    fn repeat(&self, index: usize, arguments: &[&str], is_done: impl Fn(&str) -> bool) -> String {
        let outcome = retry_within(PATIENCE, || {
            let mut paxosctl = testkit::command(testkit::profile().join("paxosctl"));
            let output = paxosctl.args(arguments).arg(self.nodes.dir(index)).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            if output.status.success() && is_done(&text) { Ok(text) } else { Err(text) }
        });
        outcome.unwrap_or_else(|text| panic!("paxosctl {arguments:?} on node {index}: {text}"))
    }

    /// Restarts one node at a time.
    async fn roll_out(&mut self, line: &str, transport: Option<&str>) {
        for index in 0..3 {
            self.repeat(index, &["health", "--can-stop"], |_| true);
            self.nodes[index].stop();
            assert!(!self.nodes[index].output().contains("abandoning the requests"));
            self.start(index, line, transport);
            self.repeat(index, &["health"], |_| true);
            self.writers.expect_service(0..3).await;
        }
    }

    /// Waits until no member warns, and checks that all links have moved by then.
    fn expect_links_on(&self, transport: &str) {
        let status = self.repeat(0, &["status", "--cluster"], |text| {
            !text.contains("transport_mismatch") && text.contains("all 3 members are ready")
        });
        let lines: Vec<_> = status.lines().filter(|line| line.starts_with("links on ")).collect();
        assert_eq!(lines.len(), 1, "{status}");
        assert!(lines[0].starts_with(&format!("links on {transport}: ")), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn switch_from_quic_to_grpc_and_back_loses_no_write() {
    if in_namespace() {
        switch_and_return("grpc serve").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn switch_from_quic_to_unary_calls_and_back_loses_no_write() {
    if in_namespace() {
        switch_and_return("grpc serve --over unary").await;
    }
}

async fn switch_and_return(with_carrier: &str) {
    let mut cluster = Cluster::new();
    (0..3).for_each(|index| cluster.start(index, WITHOUT_CARRIER, None));
    cluster.writers.expect_service(0..3).await;
    cluster.expect_links_on("quic");

    cluster.roll_out(with_carrier, None).await;
    cluster.expect_links_on("carrier");

    // The TCP ports are tonic's, so only the carrier remains.
    ip(&format!("rule add {UDP_RULE}"));
    assert!(!can_send_udp());
    cluster.writers.expect_service(0..3).await;
    cluster.start(0, with_carrier, None);
    cluster.writers.expect_service(0..3).await;

    ip(&format!("rule delete {UDP_RULE}"));
    assert!(can_send_udp());

    // The program keeps the carrier's TCP port, so the way back takes two rounds.
    cluster.roll_out(with_carrier, Some("tcp,quic")).await;
    cluster.roll_out(WITHOUT_CARRIER, Some("quic")).await;
    cluster.expect_links_on("quic");
    cluster.writers.expect_service(0..3).await;
}
