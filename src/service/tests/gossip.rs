//! Gossip of load and addresses.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use paxos_env::fs;
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

use super::simulate;
use super::support::groups::{add, create, group, kinds, total};
use super::support::nodes::Site;
use crate::LOAD_BYTES_MAX;
use crate::service::{HostService, Opener};
use crate::settings::Settings;

async fn sees(host: &HostService, of: &HostService, load: &str, is_reachable: bool) {
    let look = async || {
        let found = host.gossip().into_iter().find(|info| Some(info.id) == of.id())?;
        (found.load == load && found.is_reachable == is_reachable).then_some(())
    };
    eventually(load, look).await;
}

#[test]
fn load_reports_spread_and_a_restart_supersedes_them() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
        c.publish_load("busy".into());
        c.publish_load(vec![0; LOAD_BYTES_MAX + 1].into());

        for host in [&a, &b, &c] {
            sees(host, &c, "busy", true).await;
        }

        c.shutdown().await.unwrap();
        sees(&a, &c, "busy", false).await;

        let [c] = site.ready_hosts([2]).await;
        c.publish_load("idle".into());
        sees(&a, &c, "idle", true).await;
    });
}

fn last_write(path: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    entries.map(|entry| last_write(&entry.path())).chain([own]).max().flatten()
}

#[test]
fn gossip_writes_nothing_to_disk_on_a_drained_host() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, _c] = site.ready_hosts([0, 1, 2]).await;
        a.host().unwrap().drain().await;

        // A loaded machine may cause an election, which does write.
        let mut reports = 0;
        let is_silent = async || {
            let before = last_write(&site.dir(0)).unwrap();
            for (from, to) in [(&a, &b), (&b, &a)].repeat(3) {
                reports += 1;
                from.publish_load(reports.to_string().into());
                sees(to, from, &reports.to_string(), true).await;
            }
            (last_write(&site.dir(0)) == Some(before)).then_some(())
        };
        eventually("six reports without a write", is_silent).await;
    });
}

async fn open_all(settings: impl Fn(usize) -> Settings) -> Vec<HostService> {
    let hosts = try_join_all((0..5).map(|host| Opener::new(settings(host)).kinds(kinds()).host()))
        .await
        .unwrap();
    for host in &hosts {
        let outcome = timeout(PATIENCE, host.ready()).await;
        outcome.unwrap_or_else(|_| panic!("not ready: {}", host.health())).unwrap();
    }
    hosts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn five_hosts_restarted_on_new_addresses_with_one_seed_serve_again() {
    let site = Site::new().await;
    let settings = |host, peers: &[String]| {
        let mut settings = site.settings(host);
        settings.peers = peers.to_vec();
        // Five unoptimized hosts share two threads.
        settings.config.election_timeout = Duration::from_millis(1500);
        settings
    };
    let hosts = open_all(|host| settings(host, &site.addresses)).await;
    create(&hosts[0], [1], "sum").await;
    let voter = hosts[0].placement(group(1)).unwrap().voters[0];
    let voter = hosts.iter().position(|host| host.id() == Some(voter)).unwrap();
    assert_eq!(add(&hosts[voter], 1, 10).await, 11);
    try_join_all(hosts.iter().map(HostService::shutdown)).await.unwrap();

    let new = Site::free_addresses();
    let moved = |host: usize| {
        let settings = settings(host, &new[..1]).listen(&new[host]);
        if host < 3 { settings } else { settings.advertise(&new[host]) }
    };
    let hosts = open_all(moved).await;
    assert_eq!(total(&hosts[voter], 1).await, 11);
    for observer in &hosts {
        let look = async || {
            let members = observer.hosts()?;
            let gossip = observer.gossip();
            let is_known = |(host, address): (&HostService, &String)| {
                let id = host.id().unwrap();
                members.members().any(|it| it.id == id && it.addresses == [address.clone()])
                    && gossip.iter().any(|it| it.id == id && it.address == *address)
            };
            hosts.iter().zip(&new).all(is_known).then_some(())
        };
        eventually("the new addresses to be recorded", look).await;
    }

    // A wiped host can replace its predecessor only if the membership has its new address.
    hosts[4].shutdown().await.unwrap();
    fs::remove_dir_all(site.dir(4)).unwrap();
    let joiner = Opener::new(moved(4)).kinds(kinds()).host().await.unwrap();
    timeout(PATIENCE, joiner.ready()).await.unwrap().unwrap();
    assert!(!joiner.hosts().unwrap().contains(hosts[4].id().unwrap()));
}
