//! An empty node founds no cluster over the data of one.

use core::time::Duration;
use std::path::Path;

use paxos_env::fs;
use tokio::time::sleep;

use super::support::nodes::{alone, refusal};
use super::{Site, count, ready, say, simulate, start, start_ready, waits_because};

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
        waits_because(&start(site.listing(0, &[0])).await, "replica back").await;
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
