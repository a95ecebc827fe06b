//! An empty node founds no cluster over the data of one.

use core::time::Duration;
use std::path::Path;

use paxos_env::fs;
use paxos_env::time::system_now;
use testkit::eventually;
use tokio::time::{Instant, sleep};

use super::support::nodes::{alone, refusal};
use super::{Site, count, ready, say, simulate, start, start_ready, waits_because};
use crate::operations::backup_store::{BucketFault, FaultEffect, SimBucket};
use crate::service::directory::evidence::START_EMPTY;
use crate::service::state::FOUNDING_DELAY;
use crate::settings::Settings;

/// Leaves a stopped cluster of one node, in which "first" was said once.
async fn stopped_alone(site: &Site) {
    let node = alone(site.settings(0)).await;
    say(&node, "first").await;
    node.shutdown().await.unwrap();
}

/// Moves the replica of a node to a path below its directory, and leaves nothing else there.
fn misplace(site: &Site, node: usize, path: &str) {
    let dir = site.dir(node);
    let aside = site.scratch.path().join("aside");
    fs::rename(dir.join("replica"), &aside).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
    fs::rename(&aside, dir.join(path)).unwrap();
}

#[test]
fn misplaced_replica_forbids_founding_until_it_is_moved_away() {
    for path in ["replica.old", "node/replica", "shop/node/replica"] {
        simulate(async {
            let site = Site::new().await;
            stopped_alone(&site).await;
            misplace(&site, 0, path);

            let node = start(site.listing(0, &[0])).await;
            let found = site.dir(0).join(path);
            waits_because(&node, "holds data of an earlier cluster").await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(node.id(), None);
            node.shutdown().await.unwrap();

            fs::rename(found, site.dir(4)).unwrap();
            assert_eq!(count(&alone(site.settings(0)).await, "first").await, 0);
        });
    }
}

#[test]
fn evidence_on_one_node_stops_all_founders() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[0].shutdown().await.unwrap();
        misplace(&site, 0, "node/replica");
        site.wipe(1, &nodes[1]).await;
        site.wipe(2, &nodes[2]).await;

        let nodes = [site.open(0).await, site.open(1).await, site.open(2).await];
        waits_because(&nodes[2], "set `dir` to").await;
        sleep(Duration::from_secs(10)).await;
        assert!(nodes.iter().all(|node| node.id().is_none()));
    });
}

#[test]
fn node_with_evidence_still_joins() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[2].shutdown().await.unwrap();
        misplace(&site, 2, "replica.old");

        assert_eq!(count(&site.open_ready(2).await, "first").await, 1);
    });
}

#[test]
fn own_replica_one_level_up_or_a_leftover_record_forbids_founding() {
    simulate(async {
        let site = Site::new().await;
        stopped_alone(&site).await;

        let mut deeper = site.listing(0, &[0]);
        deeper.dir = Some(site.dir(0).join("node"));
        let node = start(deeper).await;
        waits_because(&node, "set `dir` to").await;
        node.shutdown().await.unwrap();

        fs::remove_dir_all(site.dir(0).join("replica")).unwrap();
        let node = start(site.listing(0, &[0])).await;
        waits_because(&node, "replica back").await;

        fs::create_dir(site.dir(0).join(START_EMPTY)).unwrap();
        ready(&node).await;
        assert_eq!(say(&node, "first").await, 1);
    });
}

#[test]
fn remark_after_the_directory_of_a_node_is_refused() {
    simulate(async {
        let site = Site::new().await;
        stopped_alone(&site).await;

        for remark in [" #new disk", " #2", "#old", " ; moved", " ", "\r"] {
            let dir = format!("{}{remark}", site.dir(0).display());
            let mut settings = site.listing(0, &[0]);
            settings.dir = Some(dir.clone().into());
            let error = refusal(settings).await;
            assert!(error.contains("a comment"), "{remark:?}: {error}");
            assert!(!fs::is_present(Path::new(&dir)));
        }

        let second = site.scratch.path().join("0 #2");
        fs::create_dir_all(second.join(START_EMPTY)).unwrap();
        start_ready(Settings { dir: Some(second), ..site.listing(0, &[0]) }).await;
    });
}

#[test]
fn first_start_accepts_other_files_and_other_services() {
    simulate(async {
        let site = Site::new().await;
        stopped_alone(&site).await;
        misplace(&site, 0, ".snapshot/daily/replica");
        for folder in ["lost+found", "audit", "config/keys"] {
            fs::create_dir_all(site.dir(0).join(folder)).unwrap();
        }

        let nested = |node: usize, path: &str| {
            let mut settings = site.listing(node, &[node]);
            settings.dir = Some(site.dir(0).join(path));
            settings
        };
        let _earlier = start_ready(nested(1, "earlier")).await;
        let outer = start(site.listing(0, &[0])).await;
        ready(&outer).await;
        start_ready(nested(2, "later")).await;
    });
}

fn backed_up_to(bucket: &SimBucket, name: Option<&str>, mut settings: Settings) -> Settings {
    settings.backup.url = Some(bucket.url());
    Settings { cluster_name: name.map(str::to_owned), ..settings }
}

/// Returns a bucket with a backup of a cluster at the first address, whose disk is lost.
async fn lose_disk(site: &Site, name: Option<&str>) -> SimBucket {
    let bucket = SimBucket::new("backups", system_now);
    let node = start_ready(backed_up_to(&bucket, name, site.listing(0, &[0]))).await;
    eventually("a backup", async || bucket.backups().pop()).await;
    site.wipe(0, &node).await;
    bucket
}

#[test]
fn own_backup_forbids_founding_until_the_operator_decides() {
    for (name, at) in [(None, 0), (Some("shop"), 1)] {
        simulate(async {
            let site = Site::new().await;
            let bucket = lose_disk(&site, name).await;

            let node = start(backed_up_to(&bucket, name, site.listing(at, &[at]))).await;
            waits_because(&node, "paxosctl restore").await;
            sleep(Duration::from_secs(20)).await;
            assert_eq!(node.id(), None);

            let decision = site.dir(at).join(START_EMPTY);
            fs::create_dir(&decision).unwrap();
            ready(&node).await;
            eventually("its deletion", async || (!fs::is_present(&decision)).then_some(())).await;
        });
    }
}

#[test]
fn destination_of_another_cluster_or_without_an_answer_does_not_hold_up_founding() {
    for (earlier, name, at, fault) in [
        (Some("bank"), Some("shop"), 0, None),
        (Some("bank"), None, 0, None),
        (None, None, 1, None),
        (None, None, 0, Some(FaultEffect::Fail)),
        (None, None, 0, Some(FaultEffect::Hang)),
    ] {
        simulate(async {
            let site = Site::new().await;
            let bucket = lose_disk(&site, earlier).await;
            if let Some(effect) = fault {
                bucket.inject(BucketFault::new(effect));
            }

            let began = Instant::now();
            start_ready(backed_up_to(&bucket, name, site.listing(at, &[at]))).await;
            assert!(began.elapsed() < FOUNDING_DELAY * 3, "{fault:?}: {:?}", began.elapsed());
        });
    }
}

#[test]
fn backup_that_is_found_late_forbids_founding_but_not_joining() {
    simulate(async {
        let site = Site::new().await;
        let bucket = lose_disk(&site, None).await;
        bucket.inject(BucketFault::new(FaultEffect::Fail));
        let node = start(backed_up_to(&bucket, None, site.listing(0, &[0, 1]))).await;
        sleep(Duration::from_secs(10)).await;

        bucket.heal();
        waits_because(&node, "paxosctl restore").await;
        node.shutdown().await.unwrap();

        let _member = start_ready(site.listing(2, &[2])).await;
        start_ready(backed_up_to(&bucket, None, site.listing(0, &[0, 2]))).await;
    });
}
