//! Runs three processes behind a real nginx on loopback, with the example's `nginx.conf`.
//!
//! Each node is this test program running only [`node_process`].

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs};

use paxos::operations::admin::{Answer, Request};
use paxos::service::{OperationError, RemoteAdmin};
use paxos::types::request::{RequestNumber, SessionRequest};
use paxos::{AppClient, Secret, Settings};
use testkit::{Process, Servers, eventually, find_program, http};

use crate::{Counter, with_carrier};

const IS_NODE: &str = "WEBSOCKET_TEST_NODE";
const SECRET: &str = "the secret of the websocket example's tests";

#[test]
#[ignore = "the entry point of the processes that the other tests start"]
fn node_process() -> ExitCode {
    assert!(env::var_os(IS_NODE).is_some(), "this is not a test: skip it");
    crate::serve()
}

struct Cluster {
    nodes: Servers,
    /// The addresses of nginx. Nodes and clients dial only these.
    public: [String; 3],
}

impl Cluster {
    fn new() -> Self {
        let nodes = Servers::new(0..3);
        Self { public: [0, 1, 2].map(|index| nodes.client_address(index).to_string()), nodes }
    }

    fn start_nginx(&self) -> Process {
        let mut config = include_str!("nginx.conf").to_owned();
        for index in 0..3 {
            let private = self.nodes.peer_address(index).to_string();
            config = config
                .replace(&format!("127.0.0.1:808{}", index + 1), &self.public[index])
                .replace(&format!("127.0.0.1:908{}", index + 1), &private);
        }
        let path = self.nodes.root().join("nginx.conf");
        fs::write(&path, config).unwrap();

        // On Debian, only root has /usr/sbin on its path.
        let mut nginx = testkit::command(find_program("NGINX", &["nginx", "/usr/sbin/nginx"]));
        nginx.arg("-p").arg(self.nodes.root()).arg("-c").arg(path);
        // A single process keeps its user, and leaves no worker behind when it is killed.
        Process::spawn(nginx.args(["-e", "stderr", "-g", "master_process off;"]))
    }

    fn start_node(&mut self, index: usize) {
        let mut command = testkit::command(env::current_exe().unwrap());
        command
            .args(["--ignored", "--exact", "nginx_tests::node_process"])
            .env(IS_NODE, "1")
            .env("PAXOS_DIR", self.nodes.dir(index))
            .env("PAXOS_PEERS", self.public.join(","))
            .env("PAXOS_LISTEN", self.nodes.peer_address(index).to_string())
            .env("PAXOS_ADVERTISE", &self.public[index])
            .env("PAXOS_SECRET", SECRET);
        self.nodes.start(index, &mut command);
    }

    fn remote_settings(&self, secret: Secret) -> Settings {
        let mut settings = with_carrier(Settings::default());
        settings.peers = self.public.to_vec();
        settings.credentials = Some(secret.into());
        settings
    }

    /// Waits until each node tells `admin` that it is ready, and serves `count` over plain HTTP.
    async fn expect_count(&self, admin: &RemoteAdmin, count: u64) {
        for address in &self.public {
            eventually("readiness", async || {
                let mut answers = admin.send(address, &Request::Health).await.ok()?;
                matches!(answers.next().await.ok()??, Answer::Health(it) if it.ready).then_some(())
            })
            .await;
            let body = eventually("the counter", async || get(address, "/counter", 200)).await;
            assert_eq!(body, count.to_string());
        }
    }

    /// Returns the index of a node that says that it leads.
    async fn leader(&self, admin: &RemoteAdmin) -> Option<usize> {
        for (index, address) in self.public.iter().enumerate() {
            let mut answers = admin.send(address, &Request::Watch).await.ok()?;
            if let Answer::Leadership(report) = answers.next().await.ok()??
                && report.leader == Some(report.replica)
            {
                return Some(index);
            }
        }
        None
    }
}

/// Returns the body of the response, if that has this status.
fn get(address: &str, path: &str, status: u16) -> Option<String> {
    let response = http::get(address.parse().unwrap(), path).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with(&format!("HTTP/1.1 {status} ")).then(|| body.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs nginx"]
async fn nodes_clients_and_admins_share_the_http_port_behind_nginx() {
    let mut cluster = Cluster::new();
    let mut nginx = cluster.start_nginx();
    (0..3).for_each(|index| cluster.start_node(index));
    let settings = cluster.remote_settings(SECRET.parse().unwrap());
    let admin = RemoteAdmin::new(settings.clone()).await.unwrap();
    cluster.expect_count(&admin, 0).await;

    let client: AppClient<Counter> =
        eventually("a client", async || Box::pin(paxos::connect(settings.clone())).await.ok())
            .await;
    let ttl = Duration::from_secs(600);
    let session = eventually("a session", async || client.open_session(ttl).await.ok()).await;
    // The session applies each command once, however often it is sent.
    let count_to = async |count: u64| {
        let number = RequestNumber::new(count);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        let attempt = async || client.execute_in_session(request, 1).await.ok();
        assert_eq!(eventually("a reply", attempt).await.reply, count);
    };
    count_to(1).await;

    // The route needs a WebSocket handshake, and then the cluster's secret.
    assert!(get(&cluster.public[0], "/paxos", 400).is_some());
    let stranger = RemoteAdmin::new(cluster.remote_settings(Secret::generate())).await.unwrap();
    eventually("a refusal", async || {
        let error = stranger.send(&cluster.public[0], &Request::Health).await.unwrap_err();
        matches!(error, OperationError::Refused(_)).then_some(())
    })
    .await;

    // Restarting nginx breaks every connection.
    nginx.kill();
    let _nginx = cluster.start_nginx();
    count_to(2).await;
    cluster.expect_count(&admin, 2).await;

    // The leader dies, and returns with an empty directory.
    let leader = eventually("a leader", async || cluster.leader(&admin).await).await;
    cluster.nodes.wipe(leader);
    count_to(3).await;
    cluster.start_node(leader);
    cluster.expect_count(&admin, 3).await;

    (0..3).for_each(|index| cluster.nodes[index].stop());
}
