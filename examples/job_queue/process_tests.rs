//! Runs the service as real processes on loopback.
//!
//! `cargo test` builds no binary for an example that has tests, so each node is this test program
//! running only [`node_process`].

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::env;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use serde_json::{Value, json};
use testkit::{PATIENCE, Servers, http, wait_for};

const IS_NODE: &str = "QUEUE_TEST_NODE";

#[test]
#[ignore = "the entry point of the processes that the other tests start"]
fn node_process() -> ExitCode {
    assert!(env::var_os(IS_NODE).is_some(), "this is not a test: skip it");
    crate::main()
}

fn start(servers: &mut Servers, index: usize, request_timeout: &str) -> Node {
    let mut command = testkit::command(env::current_exe().unwrap());
    command
        .args(["--ignored", "--exact", "process_tests::node_process"])
        .env(IS_NODE, "1")
        .env("QUEUE_HTTP", "127.0.0.1:0")
        .env("PAXOS_DIR", servers.dir(index))
        .env("PAXOS_PEERS", servers.peer_list(0..3))
        .env("PAXOS_LISTEN", servers.peer_address(index).to_string())
        .env("PAXOS_SECRET", "the secret of the job queue's process tests")
        .env("PAXOS_REQUEST_TIMEOUT", request_timeout);

    servers.start(index, &mut command);
    Node(wait_for("the HTTP address", || {
        servers[index].output().split_once("serving HTTP on ")?.1.split_once('\n')?.0.parse().ok()
    }))
}

fn start_all() -> (Servers, Vec<Node>) {
    let mut servers = Servers::new(0..3);
    let nodes = [0, 1, 2].map(|index| start(&mut servers, index, "30s"));
    for node in &nodes {
        wait_for("readiness", || (node.get("/readyz").0 == 200).then_some(()));
    }
    (servers, nodes.into())
}

/// A client of one node.
struct Node(SocketAddr);

impl Node {
    fn get(&self, path: &str) -> (u16, String) {
        self.request("GET", path, "")
    }

    fn post(&self, path: &str, body: &Value) -> (u16, String) {
        self.request("POST", path, &body.to_string())
    }

    /// Returns the status and the body of the response.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        let response = http::exchange(self.0, &request, PATIENCE).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (http::status(head).unwrap(), body.to_owned())
    }

    fn leads(&self) -> bool {
        let (_, metrics) = self.get("/metrics");
        metrics.lines().any(|line| line.starts_with("paxos_leads{") && line.ends_with(" 1"))
    }

    fn commands_applied(&self) -> String {
        let (_, metrics) = self.get("/metrics");
        metrics.lines().find(|line| line.starts_with("paxos_commands_applied")).unwrap().to_owned()
    }

    /// Waits for a job, and claims it.
    fn claim(&self, seconds: u16) -> Value {
        let (status, job) =
            self.post("/claims", &json!({ "seconds": seconds, "wait_seconds": 255 }));
        assert_eq!(status, 200, "{job}");
        serde_json::from_str(&job).unwrap()
    }
}

#[test]
fn jobs_and_claim_timeouts_survive_the_leader() {
    let (mut servers, mut nodes) = start_all();
    let job = |attempt: u64| json!({ "id": 1, "payload": "resize", "attempt": attempt });
    let submitted = nodes[0].post("/jobs", &json!({ "payload": "resize" }));
    assert_eq!(submitted, (201, r#"{"id":1}"#.to_owned()));
    assert_eq!(nodes[1].claim(1), job(1));
    assert_eq!(nodes[2].claim(2), job(2));

    // The successor must take over the requeueing.
    let leader = wait_for("a leader", || nodes.iter().position(Node::leads));
    servers.kill(leader);
    nodes.remove(leader);
    assert_eq!(nodes[0].claim(600), job(3));
    assert_eq!(nodes[1].get("/jobs").1, r#"{"waiting":0,"claimed":1}"#);
    assert_eq!(nodes[1].post("/jobs/1/complete", &json!({ "attempt": 2 })).0, 409);
    assert_eq!(nodes[1].post("/jobs/1/complete", &json!({ "attempt": 3 })).0, 204);
    assert_eq!(nodes[0].get("/jobs").1, r#"{"waiting":0,"claimed":0}"#);

    for (index, signal) in servers.started().into_iter().zip(["TERM", "INT"]) {
        servers[index].signal(signal);
        assert_eq!(servers[index].wait(), 0, "after SIG{signal}");
    }
}

#[test]
fn waiting_claim_ends_at_its_deadline_and_at_shutdown() {
    let (servers, nodes) = start_all();
    let node = &nodes[0];
    let claim = |wait: u16| node.post("/claims", &json!({ "seconds": 9, "wait_seconds": wait })).0;
    assert_eq!([0, 1, 256].map(claim), [204, 204, 422]);

    let applied = node.commands_applied();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| claim(255));
        wait_for("the claim", || (node.commands_applied() != applied).then_some(()));
        servers[0].signal("TERM");
        assert_eq!(waiting.join().unwrap(), 204);
    });
}

#[test]
fn node_without_peers_is_live_but_refuses_requests() {
    let mut servers = Servers::new(0..3);
    let node = start(&mut servers, 0, "1s");
    assert_eq!((node.get("/livez").0, node.get("/readyz").0), (200, 503));
    assert!(node.get("/metrics").1.contains("paxos_ready 0"));
    assert_eq!(node.post("/jobs", &json!({ "payload": "resize" })).0, 503);
    assert_eq!(node.post("/jobs", &json!({ "payload": "x".repeat(8192) })).0, 413);
    assert_eq!(node.post("/claims", &json!({ "seconds": 0 })).0, 422);
    servers[0].stop();
}

#[test]
fn removed_node_exits_with_an_error() {
    let (mut servers, _) = start_all();
    // Founders are numbered in the order of their addresses, so the last one is replica 3.
    // This is the request that `paxosctl remove --replica 3` sends.
    let mut admin = UnixStream::connect(servers.dir(0).join("admin.sock")).unwrap();
    writeln!(admin, r#"{{"v":1,"verb":"change","what":"remove","id":3}}"#).unwrap();
    assert_ne!(servers[2].wait(), 0);
    assert!(servers[2].output().contains("to join again"));
}
