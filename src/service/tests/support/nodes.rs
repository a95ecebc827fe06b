//! Nodes whose main group counts words.

use std::collections::HashMap;
use std::path::PathBuf;

use paxos_env::fs;
use scratch_space::{Scratch, copy_files, free_ports};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::app::{App, Context};
use crate::service::{AppClient, AppNode, Health, ServiceError, connect, open};
use crate::settings::{Secret, Settings};

/// How often each word was said.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Words(pub(crate) HashMap<String, u64>);

impl App for Words {
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, _: &Context, word: String) -> u64 {
        let count = self.0.entry(word).or_default();
        *count += 1;
        *count
    }
}

pub(crate) type Words3 = [AppNode<Words>; 3];

/// Directories and addresses for five nodes, of which the first three are the founders.
pub(crate) struct Site {
    pub(crate) scratch: Scratch,
    pub(crate) addresses: Vec<String>,
    pub(crate) secret: Secret,
    _turn: Option<SemaphorePermit<'static>>,
}

impl Site {
    pub(crate) async fn new() -> Self {
        // Unoptimised handshakes are slow, and all nodes of a test share one thread.
        static RUNNING: Semaphore = Semaphore::const_new(3);

        let turn = if paxos_env::is_simulated() { None } else { RUNNING.acquire().await.ok() };
        Self {
            scratch: Scratch::new(),
            addresses: Self::free_addresses(),
            secret: Secret::generate(),
            _turn: turn,
        }
    }

    pub(crate) fn free_addresses() -> Vec<String> {
        (free_ports(5)..).take(5).map(|port| format!("127.0.0.1:{port}")).collect()
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.scratch.path().join(node.to_string())
    }

    pub(crate) fn settings(&self, node: usize) -> Settings {
        let settings = Settings::new(self.dir(node), &self.addresses[..3], self.secret.clone());
        let mut settings = settings.listen(&self.addresses[node]);
        settings.wal.segment_bytes = 256 << 10;
        // A test then sees each step of a node as a whole.
        settings.host.apply_thread = false;
        settings
    }

    /// Returns the settings of `node` with other peers.
    pub(crate) fn listing(&self, node: usize, peers: &[usize]) -> Settings {
        let mut settings = self.settings(node);
        settings.peers = peers.iter().map(|peer| self.addresses[*peer].clone()).collect();
        settings
    }

    pub(crate) async fn open(&self, node: usize) -> AppNode<Words> {
        open(self.settings(node), Words::default()).await.unwrap()
    }

    pub(crate) async fn open_ready(&self, node: usize) -> AppNode<Words> {
        let node = self.open(node).await;
        ready(&node).await;
        node
    }

    /// Founds a cluster in which "first" was said once.
    pub(crate) async fn founded(&self) -> Words3 {
        let nodes = [self.open(0).await, self.open(1).await, self.open(2).await];
        for node in &nodes {
            ready(node).await;
        }
        assert_eq!(say(&nodes[0], "first").await, 1);
        nodes
    }

    pub(crate) async fn wipe(&self, node: usize, running: &AppNode<Words>) {
        running.shutdown().await.unwrap();
        fs::remove_dir_all(self.dir(node)).unwrap();
    }
}

pub(crate) async fn ready(node: &AppNode<Words>) {
    let outcome = timeout(PATIENCE, node.ready()).await;
    outcome.unwrap_or_else(|_| panic!("not ready: {}", node.health())).unwrap();
}

pub(crate) async fn say(node: &AppNode<Words>, word: &str) -> u64 {
    let attempt = async || match node.execute(word.to_owned()).await {
        Err(error) if error.is_retryable() => None,
        outcome => Some(outcome.unwrap()),
    };
    eventually("a reply", attempt).await
}

pub(crate) async fn count(node: &AppNode<Words>, word: &'static str) -> u64 {
    let read = async || node.read(move |words| words.0.get(word).copied()).await.ok();
    eventually("a read", read).await.unwrap_or_default()
}

/// Waits until the node says that it waits for a reason that contains `expected`.
pub(crate) async fn waits_because(node: &AppNode<Words>, expected: &str) {
    let is_expected =
        |health| matches!(health, Health::Waiting(reason) if reason.contains(expected));
    eventually(expected, async || is_expected(node.health()).then_some(())).await;
}

pub(crate) async fn start(settings: Settings) -> AppNode<Words> {
    open(settings, Words::default()).await.unwrap()
}

pub(crate) async fn start_ready(settings: Settings) -> AppNode<Words> {
    let node = start(settings).await;
    ready(&node).await;
    node
}

/// Waits until the node knows exactly these voters, and no observers.
pub(crate) async fn has_voters(node: &AppNode<Words>, expected: &[u16]) {
    let look = async || {
        let membership = node.membership()?;
        let ids = membership.voters().iter().map(|voter| voter.id.number());
        (ids.eq(expected.iter().copied()) && membership.observers().is_empty()).then_some(())
    };
    eventually("the voters", look).await;
}

/// Starts a cluster whose only member is at the first address.
pub(crate) async fn alone(mut settings: Settings) -> AppNode<Words> {
    settings.peers.truncate(1);
    let node = open(settings, Words::default()).await.unwrap();
    ready(&node).await;
    node
}

pub(crate) async fn connected(settings: &Settings) -> AppClient<Words> {
    let client = eventually("a connection", async || connect(settings.clone()).await.ok()).await;
    AppClient::with_timeout(client, PATIENCE)
}

pub(crate) async fn refusal(settings: Settings) -> String {
    open(settings, Words::default()).await.unwrap_err().to_string()
}

pub(crate) async fn loses_conflict(node: &AppNode<Words>) {
    let error = timeout(PATIENCE, node.stopped()).await.expect("the node stops");
    assert!(matches!(error, ServiceError::Conflict(_)), "{error}");
}

pub(crate) fn copy(site: &Site, from: usize, to: usize) {
    copy_files(&site.dir(from), &site.dir(to));
}
