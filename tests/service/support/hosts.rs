//! Any number of hosts, in the numbered directories that `paxosctl` is given.

use std::ops::RangeInclusive;
use std::path::Path;

use futures::future::try_join_all;
use paxos::{GroupId, HostService, Kinds, Secret, Settings};
use testkit::{eventually, free_ports};

use super::counters::Counter;

/// Returns settings for `count` hosts in `dir/1` and up, of which the first `founders` are the peers.
pub(crate) fn settings(dir: &Path, count: usize, founders: usize) -> Vec<Settings> {
    let ports = (free_ports(count as u16)..).take(count);
    let addresses: Vec<_> = ports.map(|port| format!("127.0.0.1:{port}")).collect();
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

pub(crate) async fn start(settings: &[Settings]) -> Vec<HostService> {
    let kinds = || Kinds::new().app("counter", |_| Counter(0)).app("spare", |_| Counter(0));
    let opening =
        settings.iter().map(|settings| paxos::Opener::new(settings.clone()).kinds(kinds()).host());
    let hosts = try_join_all(opening).await.unwrap();
    let are_ready = async || hosts.iter().all(|host| host.health().is_ready()).then_some(());
    eventually("the hosts", are_ready).await;
    hosts
}

pub(crate) async fn create_empty(host: &HostService, group: GroupId, kind: &str) {
    eventually("a group", async || host.create(group, kind).await.ok()).await;
}

/// Creates groups, and writes to each.
pub(crate) async fn create(host: &HostService, groups: RangeInclusive<u64>, kind: &str) {
    let write = async |group| {
        host.create(group, kind).await.ok()?;
        host.app::<Counter>(group).await.ok()?.execute(1).await.ok()
    };
    let create = |group| eventually("a write", async move || write(group).await);
    futures::future::join_all(groups.map(GroupId::new).map(create)).await;
}
