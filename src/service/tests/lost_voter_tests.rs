//! Groups that lose a voter while their membership changes.

use std::time::Duration;

use futures::future::try_join_all;
use paxos_env::fs;
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::{sleep, timeout};

use super::simulate;
use super::support::groups::{Counter, add, create, group, total};
use super::support::nodes::Site;
use crate::app::Replicated;
use crate::operations::admin::{Answer, LostGroupReport, RecoveryRequest, Request};
use crate::operations::backup::Progress;
use crate::service::Survivors;
use crate::sim::ask_node;
use crate::{Change, HostService, ReplicaId};

/// Orders the recovery of group 1, once it counts as lost.
async fn recover_group(host: &HostService) -> LostGroupReport {
    let order = RecoveryRequest { confirmed: true, only: Some(group(1)), ..Default::default() };
    let request = Request::RecoverGroups(order);
    let ask = async || match ask_node(host.probes(), &request).await {
        Ok(Answer::LostGroups(mut reports)) => reports.pop(),
        other => panic!("{other:?}"),
    };
    eventually("a lost group", ask).await
}

/// Leaves the first directory recovered and the others empty. Returns the sum of group 1.
async fn recover_first_host(site: &Site) -> u64 {
    let hosts = site.ready_hosts([0, 1, 2]).await;
    create(&hosts[0], [1], "sum").await;
    let sum = add(&hosts[0], 1, 10).await;
    for host in hosts {
        host.shutdown().await.unwrap();
    }

    let progress = Progress::default();
    let others = [site.dir(1), site.dir(2)];
    let refusal = Survivors::inspect(&site.dir(0), &others, &progress).unwrap_err();
    assert!(refusal.to_string().contains("inspect_async"), "{refusal}");

    let survivors = Survivors::inspect_async(&site.dir(0), &others, &progress).await.unwrap();
    survivors.recover(site.settings(0).wal, false, &progress).unwrap();
    for dir in others {
        fs::remove_dir_all(dir).unwrap();
    }
    sum
}

/// Returns the voter that group 1 gains first, before it gains another.
async fn second_voter(first: &HostService) -> ReplicaId {
    loop {
        if let Ok(node) = first.node::<Replicated<Counter>>(group(1)).await
            && let [_, second] = node.membership().voters()
        {
            return second.id;
        }
        sleep(Duration::from_millis(1)).await;
    }
}

fn names_recover_groups(host: &HostService) -> bool {
    host.probes().report().problems.iter().any(|problem| {
        problem.name == "groups_unavailable" && problem.remedy.contains("`paxosctl recover-groups`")
    })
}

#[test]
#[ignore = "slow"]
fn restored_host_names_a_group_that_loses_its_quorum_while_it_grows() {
    simulate(async {
        let site = Site::new().await;
        let sum = recover_first_host(&site).await;
        let first = site.host(0).await;
        let mut joiners = vec![site.host(1).await, site.host(2).await];

        let lost = timeout(PATIENCE, second_voter(&first)).await.unwrap();
        assert!(!names_recover_groups(&first));
        joiners.retain(|host| host.id() != Some(lost));
        until_within(PATIENCE, "the remedy", || names_recover_groups(&first)).await;
        assert!(!first.is_restored());

        assert_eq!(recover_group(&first).await.error, None);
        until_within(PATIENCE, "the end of the restore", || first.is_restored()).await;
        assert_eq!(total(&first, 1).await, sum);
        until_within(PATIENCE, "the end of the problem", || !names_recover_groups(&first)).await;
    });
}

/// Takes the third of five hosts out of group 1, whose sum is 11, while the catalog has no quorum.
/// Then stops all hosts, and returns the id of the second.
async fn shrink_unknown_to_the_catalog(site: &Site) -> ReplicaId {
    let [first, second, third] = site.ready_hosts([0, 1, 2]).await;
    create(&first, [1], "sum").await;
    add(&first, 1, 10).await;
    let [fourth] = site.ready_hosts([3]).await;
    let [fifth] = site.ready_hosts([4]).await;
    eventually("five voters", async || (first.hosts()?.voters().len() == 5).then_some(())).await;
    // The last three hosts must know these voters too, to elect a leader on their own.
    sleep(Duration::from_secs(3)).await;

    let removal = Change::Remove(third.id().unwrap());
    for host in [third, fourth, fifth] {
        host.shutdown().await.unwrap();
    }

    let nodes = [&first, &second].map(|host| host.node::<Replicated<Counter>>(group(1)));
    let nodes = try_join_all(nodes).await.unwrap();
    let remove = async || {
        for node in &nodes {
            drop(node.reconfigure(removal.clone()).await);
        }
        nodes.iter().all(|node| node.membership().voters().len() == 2).then_some(())
    };
    eventually("the removal", remove).await;

    first.shutdown().await.unwrap();
    second.shutdown().await.unwrap();
    second.id().unwrap()
}

#[test]
#[ignore = "slow"]
fn group_that_loses_a_quorum_unknown_to_the_catalog_is_recovered() {
    simulate(async {
        let site = Site::new().await;
        let lost = shrink_unknown_to_the_catalog(&site).await;

        // These elect a leader first, so that the first host's vote cannot revive a report.
        let third = site.host(2).await;
        let _others = site.ready_hosts([3, 4]).await;
        let first = site.host(0).await;
        sleep(Duration::from_secs(10)).await;

        until_within(PATIENCE, "the remedy", || names_recover_groups(&first)).await;
        assert_eq!(first.placement(group(1)).unwrap().voters.len(), 3, "two of these are up");

        let report = recover_group(&first).await;
        assert_eq!(report.lost, [lost]);
        assert_eq!(report.error, None);
        let survivor = if report.survivor == first.id() { &first } else { &third };
        assert_eq!(total(survivor, 1).await, 11);
    });
}
