//! Founding, joining, replacing and recovering.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_storage::WalOptions;
use tokio::time::sleep;

use super::{Site, Words, count, has_voters, ready, say, simulate, waits_because};
use crate::operations::backup::{self, Backup};
use crate::service::{self, open};
use crate::settings::{Codec, Settings};
use crate::types::error::{ClientError, ReconfigureError, Rejection};

#[tokio::test]
async fn founds_only_with_all_peers_and_restarts_from_the_directory_alone() {
    let site = Site::new().await;
    let last = site.open(2).await;
    let first = site.open(0).await;
    waits_because(&first, &format!("{}: no answer", site.addresses[1])).await;
    assert_eq!(first.prometheus().lines().last(), Some("paxos_ready 0"));

    let nodes = [first, site.open_ready(1).await, last];
    assert_eq!(say(&nodes[2], "kept").await, 1);
    for node in &nodes {
        node.shutdown().await.unwrap();
    }

    let mut restarted = Vec::new();
    for node in 0..3 {
        let settings = Settings { dir: Some(site.dir(node)), ..Settings::default() };
        restarted.push(open(settings, Words::default()).await.unwrap());
    }

    assert_eq!(count(&restarted[0], "kept").await, 1);
    // They can still authenticate a new node, although they were not given the secret.
    assert_eq!(count(&site.open_ready(3).await, "kept").await, 1);
}

#[test]
fn each_wiped_node_replaces_itself_from_a_snapshot() {
    simulate(async {
        let site = Site::new().await;
        let mut nodes = site.founded().await;
        for node in &nodes {
            assert_eq!(count(node, "first").await, 1);
            node.node().unwrap().snapshot().await.unwrap();
            node.node().unwrap().trim(None).await.unwrap();
        }

        for (at, voters) in [(0, [2, 3, 4]), (1, [3, 4, 5]), (2, [4, 5, 6])] {
            site.wipe(at, &nodes[at]).await;
            nodes[at] = site.open_ready(at).await;
            has_voters(&nodes[at], &voters).await;
            assert_eq!(say(&nodes[at], "first").await, at as u64 + 2);
        }
    });
}

#[test]
#[ignore = "slow"]
fn two_more_nodes_join_at_once_whichever_list_they_have() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let mut longer = site.settings(4);
        longer.peers.clone_from(&site.addresses);

        let joined = [site.open(3).await, open(longer, Words::default()).await.unwrap()];
        for node in &joined {
            ready(node).await;
            assert_eq!(count(node, "first").await, 1);
        }
        has_voters(&nodes[0], &[1, 2, 3, 4, 5]).await;
    });
}

#[test]
fn two_wiped_nodes_serve_nothing_until_the_survivor_is_recovered() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        site.wipe(1, &nodes[1]).await;
        site.wipe(2, &nodes[2]).await;
        let mut impatient = site.settings(1);
        impatient.node.request_timeout = Duration::from_secs(2);
        let wiped = [open(impatient, Words::default()).await.unwrap(), site.open(2).await];
        waits_because(&wiped[0], "paxosctl recover").await;
        let read = wiped[0].read(|words| words.0.len()).await;
        assert_eq!(read, Err(ClientError::Rejected(Rejection::NoLeader)));

        nodes[0].shutdown().await.unwrap();
        let log = paxos_storage::report::directory::data(site.dir(0).to_str().unwrap());
        let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
        backup::survey(log).unwrap().recover(options).unwrap();
        let survivor = site.open_ready(0).await;
        has_voters(&survivor, &[1, 2, 3]).await;
        assert_eq!(count(&wiped[1], "first").await, 1);
    });
}

/// **J6** A member contacts the addresses of the members that it is not connected to. An empty node
/// does not agree to found a cluster in its first two seconds, nor while it knows of such a member.
#[test]
#[ignore = "slow"]
fn j6_wiped_founders_do_not_found_again_while_a_later_member_runs() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let _later = site.open_ready(3).await;
        for (at, node) in nodes.iter().enumerate() {
            site.wipe(at, node).await;
        }

        let wiped = [site.open(0).await, site.open(1).await, site.open(2).await];
        waits_because(&wiped[0], "has lost its quorum").await;
        sleep(Duration::from_secs(2)).await;
        assert!(wiped.iter().all(|node| node.id().is_none()));
    });
}

#[test]
#[ignore = "slow"]
fn wiped_seed_does_not_found_again_while_the_only_running_member_moves() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[2].shutdown().await.unwrap();
        nodes[1].shutdown().await.unwrap();

        // Nobody reaches it there, so it keeps announcing that address to the seed.
        let moving = site.settings(1).advertise(&site.addresses[4]);
        let _moving = open(moving, Words::default()).await.unwrap();
        sleep(Duration::from_secs(5)).await;

        site.wipe(0, &nodes[0]).await;
        let wiped = open(site.listing(0, &[0]), Words::default()).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(wiped.id(), None);
    });
}

#[test]
fn node_with_a_running_members_address_does_not_displace_it() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let mistaken = site.settings(3).advertise(&site.addresses[0]);
        let mistaken = open(mistaken, Words::default()).await.unwrap();
        waits_because(&mistaken, "another node answers at").await;

        // A member that listens elsewhere is still running, even if its address is free.
        nodes[2].shutdown().await.unwrap();
        let moved =
            open(site.settings(2).listen(&site.addresses[4]), Words::default()).await.unwrap();
        assert_eq!(count(&moved, "first").await, 1);
        mistaken.shutdown().await.unwrap();
        let usurper =
            open(site.settings(3).listen(&site.addresses[2]), Words::default()).await.unwrap();
        waits_because(&usurper, "is still running").await;
        has_voters(&nodes[1], &[1, 2, 3]).await;
    });
}

#[test]
fn j5_change_computed_from_an_outdated_membership_is_not_made() {
    simulate(async {
        let site = Site::new().await;
        let settings = Settings { peers: site.addresses[..1].to_vec(), ..site.settings(0) };
        let only = open(settings, Words::default()).await.unwrap();
        ready(&only).await;

        let node = only.node().unwrap();
        let outdated = only.membership().unwrap().epoch();
        node.reconfigure(Change::Leases(None)).await.unwrap();

        let refused = node.access().reconfigure_from(Change::Leases(None), Some(outdated)).await;
        assert_eq!(refused, Err(ReconfigureError::Superseded));
    });
}

#[test]
fn directory_and_cluster_refuse_another_codec() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let postcard = |node| Settings { codec: Codec::Postcard, ..site.settings(node) };
        let joining = open(postcard(3), Words::default()).await.unwrap();
        let error = joining.ready().await.unwrap_err().to_string();
        assert!(error.starts_with("the cluster uses the codec \"cbor\""), "{error}");
        assert!(!joining.health().is_live());

        let error = service::connect::<Words>(postcard(3)).await.unwrap_err().to_string();
        assert!(error.starts_with("the cluster uses the codec \"cbor\""), "{error}");
        nodes[0].shutdown().await.unwrap();

        let error = open(postcard(0), Words::default()).await.unwrap_err().to_string();
        assert!(error.starts_with("directory ") && error.contains("codec \"cbor\""), "{error}");
        assert_eq!(count(&site.open_ready(0).await, "first").await, 1);
    });
}

#[test]
fn backup_is_restored_into_one_node_that_the_others_join() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let file = site.scratch.path().join("backup");
        nodes[0].node().unwrap().export(&file).await.unwrap();

        let backup = Backup::open(&file).unwrap();
        nodes[2].shutdown().await.unwrap();
        let error = service::restore(&backup, &site.dir(2), &site.addresses[2]).unwrap_err();
        assert!(error.to_string().contains("holds a replica"), "{error}");

        for (at, node) in nodes.iter().enumerate() {
            site.wipe(at, node).await;
        }

        // The restored node is not among the peers, who must not found a cluster beside it.
        service::restore(&backup, &site.dir(3), &site.addresses[3]).unwrap();

        let restored = site.open(3).await;
        let nodes = [site.open(0).await, site.open(1).await, site.open(2).await];
        has_voters(&nodes[0], &[1, 2, 3, 4]).await;
        assert_eq!(restored.id(), Some(ReplicaId::new(1)));
        assert_eq!(count(&nodes[1], "first").await, 1);
    });
}
