//! Tests of nodes in one process, with real directories and QUIC on loopback.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod adapters;
mod audits;
mod bootstrap;
mod calls;
mod clients;
mod commands;
mod crashes;
mod credentials;
mod disputes;
mod gossip;
mod groups;
mod growth;
mod handles;
mod handovers;
mod health;
mod host_changes;
mod large_states;
mod majorities;
mod mistakes;
mod orders;
mod overload;
mod replays;
mod returns;
mod rollouts;
mod routing;
mod snapshots;
mod test_cluster;
mod transports;

use core::time::Duration;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use testkit::{PATIENCE, eventually, free_ports};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::{AppNode, Health, open};
use crate::app::{App, Context};
use crate::settings::{Secret, Settings};

/// How often each word was said.
#[derive(Default, Deserialize, Serialize)]
struct Words(HashMap<String, u64>);

impl App for Words {
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, _: &Context, word: String) -> u64 {
        let count = self.0.entry(word).or_default();
        *count += 1;
        *count
    }
}

type Words3 = [AppNode<Words>; 3];

/// Directories and addresses for five nodes, of which the first three are the founders.
struct Site {
    scratch: TempDir,
    addresses: Vec<String>,
    secret: Secret,
    _turn: SemaphorePermit<'static>,
}

impl Site {
    async fn new() -> Self {
        // Unoptimised handshakes are slow, and all nodes of a test share one thread.
        static RUNNING: Semaphore = Semaphore::const_new(3);

        let turn = RUNNING.acquire().await.unwrap();
        Self {
            scratch: tempfile::tempdir().unwrap(),
            addresses: Self::free_addresses(),
            secret: Secret::generate(),
            _turn: turn,
        }
    }

    fn free_addresses() -> Vec<String> {
        (free_ports(5)..).take(5).map(|port| format!("127.0.0.1:{port}")).collect()
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.scratch.path().join(node.to_string())
    }

    fn settings(&self, node: usize) -> Settings {
        let settings = Settings::new(self.dir(node), &self.addresses[..3], self.secret.clone());
        let mut settings = settings.listen(&self.addresses[node]);
        settings.wal.segment_bytes = 256 << 10;
        // A test then sees each step of a node as a whole.
        settings.host.apply_thread = false;
        settings
    }

    /// Returns the settings of `node` with other peers.
    fn listing(&self, node: usize, peers: &[usize]) -> Settings {
        let peers = peers.iter().map(|peer| self.addresses[*peer].clone()).collect();
        Settings { peers, ..self.settings(node) }
    }

    async fn open(&self, node: usize) -> AppNode<Words> {
        open(self.settings(node), Words::default()).await.unwrap()
    }

    async fn open_ready(&self, node: usize) -> AppNode<Words> {
        let node = self.open(node).await;
        ready(&node).await;
        node
    }

    /// Founds a cluster in which "first" was said once.
    async fn founded(&self) -> Words3 {
        let nodes = [self.open(0).await, self.open(1).await, self.open(2).await];
        for node in &nodes {
            ready(node).await;
        }
        assert_eq!(say(&nodes[0], "first").await, 1);
        nodes
    }

    async fn wipe(&self, node: usize, running: &AppNode<Words>) {
        running.shutdown().await.unwrap();
        std::fs::remove_dir_all(self.dir(node)).unwrap();
    }
}

async fn ready(node: &AppNode<Words>) {
    let outcome = timeout(PATIENCE, node.ready()).await;
    outcome.unwrap_or_else(|_| panic!("not ready: {}", node.health())).unwrap();
}

async fn say(node: &AppNode<Words>, word: &str) -> u64 {
    let attempt = async || match node.execute(word.to_owned()).await {
        Err(error) if error.is_retryable() => None,
        outcome => Some(outcome.unwrap()),
    };
    eventually("a reply", attempt).await
}

async fn count(node: &AppNode<Words>, word: &'static str) -> u64 {
    let read = async || node.read(move |words| words.0.get(word).copied()).await.ok();
    eventually("a read", read).await.unwrap_or_default()
}

/// Waits until the node says that it waits for a reason that contains `expected`.
async fn waits_because(node: &AppNode<Words>, expected: &str) {
    let is_expected =
        |health| matches!(health, Health::Waiting(reason) if reason.contains(expected));
    eventually(expected, async || is_expected(node.health()).then_some(())).await;
}

/// Waits until the node's health contains `expected`.
async fn reports(node: &AppNode<Words>, expected: &str) {
    eventually(expected, async || node.health().to_string().contains(expected).then_some(())).await;
}

async fn start(settings: Settings) -> AppNode<Words> {
    open(settings, Words::default()).await.unwrap()
}

async fn start_ready(settings: Settings) -> AppNode<Words> {
    let node = start(settings).await;
    ready(&node).await;
    node
}

/// Waits until the node knows exactly these voters, and no observers.
async fn has_voters(node: &AppNode<Words>, expected: &[u16]) {
    let look = async || {
        let membership = node.membership()?;
        let ids = membership.voters().iter().map(|voter| voter.id.number());
        (ids.eq(expected.iter().copied()) && membership.observers().is_empty()).then_some(())
    };
    eventually("the voters", look).await;
}
