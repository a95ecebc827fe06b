//! Directories and addresses for the tests' clusters, and waiting for their results.

use std::fmt::Debug;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use paxos::{AppNode, HostService, Opener, Secret, Settings};
use tokio::time::{sleep, timeout};

use crate::bank::{Bank, kinds};

pub const PATIENCE: Duration = Duration::from_secs(120);
pub const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";

/// Returns a free address below the ephemeral ports, which no other test of this process gets.
fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 22_200 + (std::process::id() % 150) as u16 * 10;
    let candidate = |_| format!("127.0.0.1:{}", first + NEXT.fetch_add(1, Ordering::Relaxed));
    (0..1000).map(candidate).find(|address| UdpSocket::bind(address).is_ok()).unwrap()
}

pub struct Site {
    pub dir: PathBuf,
    pub peers: Vec<String>,
}

impl Site {
    pub fn new(dir: &Path, members: usize) -> Self {
        Self { dir: dir.to_owned(), peers: (0..members).map(|_| free_address()).collect() }
    }

    pub fn settings(&self, index: usize) -> Settings {
        let secret: Secret = SECRET.parse().unwrap();
        let mut settings = Settings::new(self.dir.join(index.to_string()), &self.peers, secret);
        settings.node.request_timeout = PATIENCE;
        settings.wal.segment_bytes = 256 << 10;
        settings.group_replicas = 2;
        settings.listen(&self.peers[index]).advertise(&self.peers[index])
    }

    /// Opens a node at each address, and waits until all are ready.
    pub async fn nodes(&self) -> Vec<AppNode<Bank>> {
        let mut nodes = Vec::new();
        for index in 0..self.peers.len() {
            // Spawning needs the future to be `Send`.
            let opening = tokio::spawn(paxos::open(self.settings(index), Bank::default()));
            nodes.push(opening.await.unwrap().unwrap());
        }

        for node in &nodes {
            timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
        }
        nodes
    }

    /// Opens a host at each address, and waits until all are ready. They are in order of their ids.
    pub async fn hosts(&self) -> Vec<HostService> {
        let mut hosts = Vec::new();
        for index in 0..self.peers.len() {
            let opening = tokio::spawn(Opener::new(self.settings(index)).kinds(kinds()).host());
            hosts.push(opening.await.unwrap().unwrap());
        }

        for host in &hosts {
            timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
        }
        hosts.sort_by_key(HostService::id);
        hosts
    }
}

/// Retries an idempotent call until it succeeds.
pub async fn retry<T, E: Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

pub async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    retry(async || holds().then_some(()).ok_or(what)).await;
}
