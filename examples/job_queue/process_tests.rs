//! Runs the service as real processes on loopback.
//!
//! `cargo test` builds no binary for an example that has tests, so each node is this test program
//! running only [`node_process`].

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::env;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{PATIENCE, Process, free_address, wait_for};

const IS_NODE: &str = "QUEUE_TEST_NODE";

#[test]
#[ignore = "the entry point of the processes that the other tests start"]
fn node_process() -> ExitCode {
    assert!(env::var_os(IS_NODE).is_some(), "this is not a test: skip it");
    crate::main()
}

/// The settings of three nodes.
struct Cluster {
    scratch: TempDir,
    peers: [String; 3],
}

impl Cluster {
    fn new() -> Self {
        let peers = [(); 3].map(|()| free_address().to_string());
        Self { scratch: TempDir::new().unwrap(), peers }
    }

    fn start(&self, index: usize, request_timeout: &str) -> Node {
        let dir = self.scratch.path().join(index.to_string());
        let mut command = testkit::command(env::current_exe().unwrap());
        command
            .args(["--ignored", "--exact", "process_tests::node_process"])
            .env(IS_NODE, "1")
            .env("QUEUE_HTTP", "127.0.0.1:0")
            .env("PAXOS_DIR", &dir)
            .env("PAXOS_PEERS", self.peers.join(","))
            .env("PAXOS_LISTEN", &self.peers[index])
            .env("PAXOS_SECRET", "the secret of the job queue's process tests")
            .env("PAXOS_REQUEST_TIMEOUT", request_timeout);

        let process = Process::spawn(&mut command);
        let mut node = Node { process, dir, http: String::new() };
        node.http = wait_for("the HTTP address", || {
            Some(
                node.process
                    .output()
                    .split_once("serving HTTP on ")?
                    .1
                    .split_once('\n')?
                    .0
                    .to_owned(),
            )
        });
        node
    }

    fn start_all(&self) -> Vec<Node> {
        let nodes = [0, 1, 2].map(|index| self.start(index, "30s"));
        for node in &nodes {
            wait_for("readiness", || (node.get("/readyz").0 == 200).then_some(()));
        }
        nodes.into()
    }
}

struct Node {
    process: Process,
    dir: PathBuf,
    http: String,
}

impl Node {
    fn get(&self, path: &str) -> (u16, String) {
        self.request("GET", path, "")
    }

    fn post(&self, path: &str, body: &Value) -> (u16, String) {
        self.request("POST", path, &body.to_string())
    }

    /// Returns the status and the body of the response.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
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
    let cluster = Cluster::new();
    let mut nodes = cluster.start_all();
    let job = |attempt: u64| json!({ "id": 1, "payload": "resize", "attempt": attempt });
    let submitted = nodes[0].post("/jobs", &json!({ "payload": "resize" }));
    assert_eq!(submitted, (201, r#"{"id":1}"#.to_owned()));
    assert_eq!(nodes[1].claim(1), job(1));
    assert_eq!(nodes[2].claim(2), job(2));

    // Dropping a node kills it. Its successor must take over the requeueing.
    drop(nodes.remove(wait_for("a leader", || nodes.iter().position(Node::leads))));
    assert_eq!(nodes[0].claim(600), job(3));
    assert_eq!(nodes[1].get("/jobs").1, r#"{"waiting":0,"claimed":1}"#);
    assert_eq!(nodes[1].post("/jobs/1/complete", &json!({ "attempt": 2 })).0, 409);
    assert_eq!(nodes[1].post("/jobs/1/complete", &json!({ "attempt": 3 })).0, 204);
    assert_eq!(nodes[0].get("/jobs").1, r#"{"waiting":0,"claimed":0}"#);

    for (node, signal) in nodes.iter_mut().zip(["TERM", "INT"]) {
        node.process.signal(signal);
        assert_eq!(node.process.wait(), 0, "after SIG{signal}");
    }
}

#[test]
fn waiting_claim_ends_at_its_deadline_and_at_shutdown() {
    let cluster = Cluster::new();
    let nodes = cluster.start_all();
    let node = &nodes[0];
    let claim = |wait: u16| node.post("/claims", &json!({ "seconds": 9, "wait_seconds": wait })).0;
    assert_eq!([0, 1, 256].map(claim), [204, 204, 422]);

    let applied = node.commands_applied();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| claim(255));
        wait_for("the claim", || (node.commands_applied() != applied).then_some(()));
        node.process.signal("TERM");
        assert_eq!(waiting.join().unwrap(), 204);
    });
}

#[test]
fn node_without_peers_is_live_but_refuses_requests() {
    let cluster = Cluster::new();
    let mut node = cluster.start(0, "1s");
    assert_eq!((node.get("/livez").0, node.get("/readyz").0), (200, 503));
    assert!(node.get("/metrics").1.contains("paxos_ready 0"));
    assert_eq!(node.post("/jobs", &json!({ "payload": "resize" })).0, 503);
    assert_eq!(node.post("/jobs", &json!({ "payload": "x".repeat(8192) })).0, 413);
    assert_eq!(node.post("/claims", &json!({ "seconds": 0 })).0, 422);
    node.process.signal("TERM");
    assert_eq!(node.process.wait(), 0);
}

#[test]
fn removed_node_exits_with_an_error() {
    let cluster = Cluster::new();
    let mut nodes = cluster.start_all();
    // Founders are numbered in the order of their addresses.
    let last = (0..3).max_by_key(|index| &cluster.peers[*index]).unwrap();
    let mut removed = nodes.remove(last);
    // This is the request that `paxosctl remove --replica 3` sends.
    let mut admin = UnixStream::connect(nodes[0].dir.join("admin.sock")).unwrap();
    writeln!(admin, r#"{{"v":1,"verb":"change","what":"remove","id":3}}"#).unwrap();
    assert_ne!(removed.process.wait(), 0);
    assert!(removed.process.output().contains("to join again"));
}
