//! What differs between the servers.

use std::process::Command;

use crate::node::Node;

pub(crate) struct Server {
    /// The program's path in the target directory.
    pub(crate) program: &'static str,
    /// Adds what the `PAXOS_` variables do not cover.
    pub(crate) configure: fn(&mut Command, &Node),
    /// The health check of the clients' protocol.
    pub(crate) ping: &'static [u8],
    /// A part of the first bytes of a good answer.
    pub(crate) pong: &'static [u8],
}

pub(crate) static SERVERS: [Server; 5] = [
    Server { program: "kv", configure: run, ping: b"PING\r\n", pong: b"+PONG" },
    Server { program: "shard-store", configure: shard_store, ping: b"PING\r\n", pong: b"+PONG" },
    Server {
        program: "topics",
        configure: run,
        // `ApiVersions`, whose correlation id spells the answer.
        ping: b"\0\0\0\x0a\0\x12\0\0PONG\0\0",
        pong: b"PONG\0\0",
    },
    Server {
        program: "consistent-core",
        configure: consistent_core,
        ping: b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n",
        pong: b"HTTP/1.1 200",
    },
    Server {
        program: "examples/job_queue",
        configure: job_queue,
        ping: b"GET /jobs HTTP/1.1\r\nHost: localhost\r\n\r\n",
        pong: b"HTTP/1.1 200",
    },
];

fn run(command: &mut Command, node: &Node) {
    command.args(["run", "--clients", &node.clients.to_string()]);
    if node.has_tls() {
        command.args(["cert", "key", "ca-cert"].map(|part| format!("--tls-{part}-file=tls.pem")));
    }
}

fn shard_store(command: &mut Command, node: &Node) {
    run(command, node);
    command.arg("--clock-bound=1ms");
}

fn consistent_core(command: &mut Command, node: &Node) {
    let scheme = if node.has_tls() { "https" } else { "http" };
    let members: Vec<_> = node.peers.iter().map(|peer| format!("{peer}=http://{peer}")).collect();

    command.args(["run", "--data-dir=node", "--name", &node.peers[0]]);
    command.args(["--initial-cluster", &members.join(",")]);
    command.arg(format!("--listen-client-urls={scheme}://{}", node.clients));
    command.arg(format!("--listen-metrics-urls=http://{}", node.etcd_metrics));
    if node.has_tls() {
        command.args(["cert", "key", "trusted-ca"].map(|part| format!("--{part}-file=tls.pem")));
    }
}

fn job_queue(command: &mut Command, node: &Node) {
    command.env("QUEUE_HTTP", node.clients.to_string());
    if node.has_tls() {
        command.envs(
            ["CERT", "KEY", "CA_CERT"].map(|part| (format!("QUEUE_TLS_{part}_FILE"), "tls.pem")),
        );
    }
}
