//! Runs three processes under writes. Each node is this test program running only [`node_process`].

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod nginx;
#[cfg(target_os = "linux")]
mod switch;

use std::collections::BTreeSet;
use std::env;
use std::process::{Command, ExitCode};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Parser as _;
use testkit::{PATIENCE, Servers, eventually};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api;

/// The variable that holds a node's command line.
const COMMAND_LINE: &str = "GRPC_TEST_NODE";
const SECRET: &str = "the secret of the grpc example's tests";

#[test]
#[ignore = "the entry point of the processes that the other tests start"]
fn node_process() -> ExitCode {
    let line = env::var(COMMAND_LINE).expect("this is not a test: skip it");
    crate::run(crate::Command::parse_from(line.split(' ')))
}

/// Returns the command of a node. Nodes and clients dial only the addresses in `public`.
fn node_command(nodes: &Servers, index: usize, public: &[String; 3], line: &str) -> Command {
    let mut command = testkit::command(env::current_exe().unwrap());
    command
        .args(["--ignored", "--exact", "process_tests::node_process"])
        .env(COMMAND_LINE, line)
        .env("PAXOS_DIR", nodes.dir(index))
        .env("PAXOS_PEERS", public.join(","))
        .env("PAXOS_LISTEN", nodes.peer_address(index).to_string())
        .env("PAXOS_ADVERTISE", &public[index])
        .env("PAXOS_SECRET", SECRET);
    command
}

/// A client for each node, which inserts new numbers through the node's API.
struct Writers {
    addresses: [String; 3],
    /// The numbers that each node has acknowledged.
    acknowledged: Arc<Mutex<[Vec<u64>; 3]>>,
    _tasks: JoinSet<()>,
}

impl Writers {
    fn start(addresses: &[String; 3]) -> Self {
        let acknowledged: Arc<Mutex<[Vec<u64>; 3]>> = Arc::default();
        let mut tasks = JoinSet::new();
        for (index, address) in addresses.iter().cloned().enumerate() {
            let acknowledged = Arc::clone(&acknowledged);
            tasks.spawn(async move {
                for number in (index as u64..1_000_000).step_by(3) {
                    let insert = timeout(PATIENCE / 6, api::insert(&address, number));
                    if matches!(insert.await, Ok(Ok(()))) {
                        acknowledged.lock().unwrap()[index].push(number);
                    }
                    sleep(Duration::from_millis(20)).await;
                }
            });
        }
        Self { addresses: addresses.clone(), acknowledged, _tasks: tasks }
    }

    /// Waits until each of these nodes has acknowledged further writes, and checks that it has
    /// every number that any node has acknowledged.
    async fn expect_service(&self, nodes: impl IntoIterator<Item = usize>) {
        let before = self.acknowledged.lock().unwrap().clone();
        for index in nodes {
            let count = || self.acknowledged.lock().unwrap()[index].len();
            let what = format!("writes through node {index}");
            eventually(&what, async || (count() >= before[index].len() + 5).then_some(())).await;

            let acknowledged = self.acknowledged.lock().unwrap().concat();
            let list = async || api::list(&self.addresses[index]).await.ok();
            let stored = BTreeSet::from_iter(eventually("the numbers", list).await);
            let missing: Vec<_> = acknowledged.iter().filter(|one| !stored.contains(one)).collect();
            assert!(missing.is_empty(), "node {index} lacks {missing:?}");
        }
    }
}
