//! Operators' mistakes that could merge or split clusters.

use std::time::Duration;

use futures::future::join_all;

use super::simulate;
use super::support::nodes::{
    Site, Words, copy, count, has_voters, loses_conflict, refusal, say, start, start_ready,
    waits_because,
};
use crate::service::connect;
use crate::settings::Settings;

fn named(mut settings: Settings, name: &str) -> Settings {
    settings.cluster_name = Some(name.to_owned());
    settings
}

#[test]
fn names_are_checked_at_joining_connecting_and_restarting() {
    simulate(async {
        let site = Site::new().await;
        let settings = |node, name| named(site.listing(node, &[0]), name);
        let first = start_ready(settings(0, "production")).await;

        waits_because(&start(settings(1, "staging")).await, "`cluster_name` is \"production\"")
            .await;
        waits_because(&start(site.listing(2, &[0])).await, "but here it is unset").await;
        let mut other = settings(3, "production");
        other.application = Some("queue".to_owned());
        waits_because(&start(other).await, "`application` is unset").await;
        has_voters(&first, &[1]).await;

        let mut client = settings(4, "staging");
        client.node.request_timeout = Duration::from_secs(1);
        let error = connect::<Words>(client).await.unwrap_err().to_string();
        assert!(error.contains("`cluster_name` is \"production\""), "{error}");
        connect::<Words>(site.listing(4, &[0])).await.unwrap();

        // A node that only joins takes the cluster's name.
        let mut joining = site.listing(4, &[0]);
        joining.founding = false;
        let second = start_ready(joining).await;
        second.shutdown().await.unwrap();
        assert!(refusal(settings(4, "staging")).await.contains("`cluster_name` is \"production\""));
    });
}

#[test]
#[ignore = "slow"]
fn new_cluster_at_a_dead_members_address_waits_or_founds_under_its_own_name() {
    simulate(async {
        let site = Site::new().await;
        let production = (0..3).map(|node| start_ready(named(site.settings(node), "production")));
        let production = join_all(production).await;
        say(&production[0], "first").await;
        site.wipe(2, &production[2]).await;

        let copied = start(named(site.listing(2, &[2, 3]), "production")).await;
        waits_because(&copied, "contradict this node's peers").await;
        copied.shutdown().await.unwrap();

        let staging = [2, 3].map(|node| start_ready(named(site.listing(node, &[2, 3]), "staging")));
        assert_eq!(count(&join_all(staging).await[0], "first").await, 0);
        has_voters(&production[0], &[1, 2, 3]).await;
    });
}

/// **J11** A directory that may be a copy does not start while its replica is seen running. Of two
/// serving processes with one key, the one that started later stops.
#[tokio::test]
#[ignore = "slow"]
async fn j11_copy_does_not_displace_the_running_original() {
    let site = Site::new().await;
    let nodes = site.founded().await;
    nodes[2].shutdown().await.unwrap();
    copy(&site, 2, 3);

    let original = site.open_ready(2).await;
    assert!(refusal(site.settings(3)).await.contains("is already running at"));
    original.shutdown().await.unwrap();

    // Only the other members know where the original runs now.
    let moved = site.settings(2).listen(&site.addresses[4]).advertise(&site.addresses[4]);
    let original = start_ready(moved).await;
    assert!(refusal(site.settings(3)).await.contains("is connected to a running"));
    assert_eq!(say(&original, "first").await, 2);
}

#[test]
fn single_node_that_was_moved_stops_the_directory_that_it_left_behind() {
    simulate(async {
        let site = Site::new().await;
        start_ready(site.listing(0, &[0])).await.shutdown().await.unwrap();
        copy(&site, 0, 1);
        let moved = start_ready(site.listing(1, &[1])).await;
        assert_eq!(moved.membership().unwrap().voters()[0].addresses, site.addresses[1..2]);

        loses_conflict(&start(site.listing(0, &[0])).await).await;
        assert_eq!(say(&moved, "first").await, 1);
    });
}
