//! Hosts of many groups as an operator sees them. A binary of its own, because one test counts the
//! threads and sockets of the process.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[cfg(target_os = "linux")]
mod footprint;
mod panics;
mod paxosctl;

use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use paxos::{App, Context, GroupId, HostService, Kinds, Secret, Settings};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// Generous, because other tests may be loading the machine.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default, Deserialize, Serialize)]
struct Counter(u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, amount: u64) -> u64 {
        self.0 = self.0.checked_add(amount).expect("the counter overflows");
        self.0
    }
}

/// Polls `look` until it returns a value.
async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns settings for `count` hosts in `dir/1` and up, of which the first `founders` are the peers.
fn settings(dir: &Path, count: usize, founders: usize) -> Vec<Settings> {
    // Below the ephemeral range, so that a port stays free until its host starts.
    let first = 26_000 + std::process::id() % 90 * 10 + founders as u32;
    let addresses = (first..27_000).map(|port| format!("127.0.0.1:{port}"));
    let addresses: Vec<_> =
        addresses.filter(|at| UdpSocket::bind(at).is_ok()).take(count).collect();
    let secret = Secret::generate();
    let of = |(address, number): (&String, u32)| {
        let dir = dir.join(number.to_string());
        let mut settings =
            Settings::new(dir, &addresses[..founders], secret.clone()).listen(address);
        settings.wal.segment_bytes = 256 << 10;
        settings
    };
    addresses.iter().zip(1..).map(of).collect()
}

async fn start(settings: &[Settings]) -> Vec<HostService> {
    let kinds = || Kinds::new().app("counter", |_| Counter(0)).app("spare", |_| Counter(0));
    let opening = settings.iter().map(|settings| paxos::open_host(settings.clone(), kinds()));
    let hosts = try_join_all(opening).await.unwrap();
    let are_ready = async || hosts.iter().all(|host| host.health().is_ready()).then_some(());
    eventually("the hosts", are_ready).await;
    hosts
}

/// Creates groups, and writes to each.
async fn create(host: &HostService, groups: RangeInclusive<u64>, kind: &str) {
    let write = async |group| {
        host.create(group, kind).await.ok()?;
        host.app::<Counter>(group).await.ok()?.execute(1).await.ok()
    };
    let create = |group| eventually("a write", async move || write(group).await);
    futures::future::join_all(groups.map(GroupId::new).map(create)).await;
}
