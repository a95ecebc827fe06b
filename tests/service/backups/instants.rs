//! Backups of several groups: that they hold a state which existed, and what they cost the clients.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use paxos::dump::Dump;
use paxos::operations::admin::{Answer, Request};
use paxos::sim::{ask_node, simulate};
use paxos::{Group, GroupId, HostService, Kinds, Opener, Service, TestCluster};
use scratch_space::Scratch;
use tokio::time::{Instant, sleep};

use crate::support::counters::Counter;
use crate::support::hosts::create_empty;

/// Starts three hosts with a main group, and the groups from 1 to `groups`. Each counter is at 1.
async fn start(cluster: &TestCluster, groups: u64) -> Vec<HostService> {
    let open = |settings| async {
        let kinds = Kinds::new().app("counter", |_| Counter(0));
        let node = Opener::new(settings).kinds(kinds).app(Counter(1)).await?;
        Ok(Service::clone(&node))
    };
    let hosts: Vec<_> = cluster.start_with(open).await.unwrap().iter().map(Service::host).collect();
    let create = async |group| {
        create_empty(&hosts[0], group, "counter").await;
        hosts[0].group::<Counter>(group).await.unwrap().execute(1).await.unwrap();
    };
    join_all((1..=groups).map(GroupId::new).map(create)).await;
    hosts
}

/// Returns the backup's directory, or the node's other answer.
pub(super) async fn back_up(host: &HostService, destination: &Path) -> Result<PathBuf, String> {
    let request = Request::Backup { url: Some(format!("file://{}", destination.display())) };
    match ask_node(host.probes(), &request).await {
        Ok(Answer::BackedUp(report)) => Ok(report.url.trim_start_matches("file://").into()),
        other => Err(format!("{other:?}")),
    }
}

fn count_in(backup: &Path, group: u64) -> u64 {
    let mut json = Vec::new();
    Dump::new().write(backup.join(format!("{group}.backup")), &mut json).unwrap();
    serde_json::from_slice::<serde_json::Value>(&json).unwrap()["state"].as_u64().unwrap()
}

async fn counter(hosts: &[HostService], group: u64) -> Group<Counter> {
    hosts[group as usize % hosts.len()].group::<Counter>(GroupId::new(group)).await.unwrap()
}

/// Runs `work` while each counter has a client. Also returns the longest time that a write took.
async fn beside_writes<T>(
    counters: &[Group<Counter>],
    pause: Duration,
    work: impl Future<Output = T>,
) -> (T, Duration) {
    let longest = Cell::new(Duration::ZERO);
    let is_done = Cell::new(false);
    let write = async |counter: &Group<Counter>| {
        while !is_done.get() {
            let began = Instant::now();
            counter.execute(1).await.unwrap();
            longest.set(longest.get().max(began.elapsed()));
            sleep(pause).await;
        }
    };
    let working = async { (work.await, is_done.set(true)).0 };
    let (outcome, _) = tokio::join!(working, join_all(counters.iter().map(write)));
    (outcome, longest.get())
}

/// **B14** A backup takes each group at the slot where its leader's log ended during a hold. It uses a
/// cut only if every listed group has passed all checks of the second round.
#[test]
#[ignore = "slow"]
fn backup_has_every_write_that_preceded_one_of_its_own() {
    const GROUPS: u64 = 8;
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let scratch = Scratch::new();
        let hosts = start(&cluster, GROUPS).await;
        let counters = join_all((0..=GROUPS).map(|group| counter(&hosts, group))).await;

        // One client goes round the groups, so none is ahead of an earlier one or a whole round behind.
        let writing = async {
            for counter in counters.iter().cycle() {
                counter.execute(1).await.unwrap();
            }
        };
        let checking = async {
            for host in hosts.iter().cycle().take(6) {
                let backup = back_up(host, scratch.path()).await.unwrap();
                let counts: Vec<_> = (0..=GROUPS).map(|group| count_in(&backup, group)).collect();
                let is_one_round = counts[0] <= counts[GROUPS as usize] + 1;
                assert!(counts.is_sorted_by(|a, b| a >= b) && is_one_round, "{counts:?}");
            }
        };
        tokio::select! {
            biased;
            () = checking => {}
            () = writing => {}
        }
    });
}

#[test]
fn backup_succeeds_while_groups_are_created_all_the_time() {
    simulate(async {
        let cluster = TestCluster::with_settings(3, paxos::Settings::default()).unwrap();
        let scratch = Scratch::new();
        let hosts = start(&cluster, 1).await;

        let creating = async {
            for group in (2..u64::MAX).map(GroupId::new) {
                hosts[1].create(group, "counter").await.unwrap();
                sleep(Duration::from_millis(50)).await;
            }
        };
        let backup = async {
            sleep(Duration::from_millis(300)).await;
            back_up(&hosts[0], scratch.path()).await.unwrap()
        };
        tokio::select! {
            biased;
            backup = backup => assert_eq!(count_in(&backup, 1), 1),
            () = creating => {}
        }
    });
}

#[test]
#[ignore = "slow"]
fn backup_of_busy_groups_fails_no_write_and_delays_none_for_long() {
    const GROUPS: u64 = 300;
    simulate(async {
        let cluster = TestCluster::with_settings(3, paxos::Settings::default()).unwrap();
        let scratch = Scratch::new();
        let hosts = start(&cluster, GROUPS).await;
        let counters = join_all((0..=GROUPS).map(|group| counter(&hosts, group))).await;

        let backup = back_up(&hosts[0], scratch.path());
        let (backup, longest) = beside_writes(&counters, Duration::from_millis(200), backup).await;
        assert!(count_in(&backup.unwrap(), GROUPS) >= 1);
        assert!(longest < Duration::from_secs(1), "{longest:?}");
    });
}

#[test]
#[ignore = "slow"]
fn only_a_group_without_a_quorum_fails_the_backup_and_it_holds_up_no_other() {
    simulate(async {
        for replicas in [3, 2] {
            let mut cluster = TestCluster::new(3).unwrap();
            cluster.settings_mut().group_replicas = replicas;
            let scratch = Scratch::new();
            let hosts = start(&cluster, 3).await;
            let lost = hosts[2].id().unwrap();
            cluster.stop(2).await;

            let mut counters = Vec::new();
            for placement in hosts[0].placements() {
                if replicas == 3 || !placement.voters.contains(&lost) {
                    counters.push(hosts[0].group::<Counter>(placement.group).await.unwrap());
                }
            }
            let backup = back_up(&hosts[0], scratch.path());
            let (backup, longest) =
                beside_writes(&counters, Duration::from_millis(50), backup).await;

            assert!(!counters.is_empty() && longest < Duration::from_millis(250), "{longest:?}");
            match backup {
                Ok(_) => assert_eq!(replicas, 3),
                Err(error) => assert!(replicas == 2 && error.contains("quorum"), "{error}"),
            }
        }
    });
}
