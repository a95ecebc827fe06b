//! Recoveries from survivors whose tables have unnoticed damage, or an unfinished replay.

use std::time::Duration;

use paxos::operations::backup::{Progress, survey};
use paxos::service::Survivors;
use paxos::sim::simulate;
use paxos::tables::Tables;
use paxos::{GroupId, Kinds, Opener, Service};
use paxos_env::fs::{self, File};
use scratch_space::{Scratch, copy_files};
use tokio::time::{sleep, timeout};

use super::cluster::{Tally, cluster, say, state_dir, times, wipe};
use super::map::FILE;
use crate::support::hosts::create_empty;
use crate::support::operator::recover_group;

#[test]
fn intact_tables_are_preferred_and_get_the_later_writes_of_the_damaged_survivor() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        nodes[0].execute(say("word")).await.unwrap().unwrap();
        for node in &nodes {
            assert_eq!(times(node, "word").await, 1);
            node.node().unwrap().snapshot().await.unwrap();
        }
        cluster.stop(1).await;
        nodes[0].execute(say("word")).await.unwrap().unwrap();
        cluster.stop(0).await;
        wipe(&cluster, 2).await;

        let log = cluster.dir(0).join("replica/data");
        assert_eq!(survey(&log).unwrap().state_damage(), [""; 0]);
        let file = File::options().write(true).open(state_dir(&cluster, 0).join(FILE)).unwrap();
        file.write_all_at(&[7; 4096], 4096).unwrap();
        assert!(survey(&log).unwrap().words().contains("tables.db cannot be read"));

        let progress = Progress::default();
        let survivors = Survivors::inspect(&cluster.dir(0), &[cluster.dir(1)], &progress).unwrap();
        assert!(survivors.groups()[0].damage[0].ends_with("it is not used"));
        survivors.recover(cluster.settings(0).wal, false, &progress).unwrap();

        wipe(&cluster, 1).await;
        for node in cluster.start_tables().await.unwrap() {
            assert_eq!(times(&node, "word").await, 2);
        }
    });
}

/// Recovers a group from a survivor that has recorded the digests of its second write, but whose log
/// is as it was just after `logged` writes. Returns the reply to the next write.
async fn recover_with_later_record(logged: u64) -> Result<u64, String> {
    let group = GroupId::new(1);
    let mut cluster = cluster();
    cluster.settings_mut().group_replicas = 2;
    let open = |settings| async {
        let opener = Opener::new(settings).kinds(Kinds::new().tables::<Tally>("tally"));
        opener.tables::<Tally>().await.map(|node| Service::clone(&node))
    };
    let nodes = cluster.start_with(open).await.unwrap();
    let hosts: Vec<_> = nodes.iter().map(Service::host).collect();
    create_empty(&hosts[0], GroupId::new(1), "tally").await;
    let voters = hosts[0].placement(group).unwrap().voters;
    let [survivor, lost] =
        [0, 1].map(|voter| hosts.iter().position(|host| host.id() == Some(voters[voter])).unwrap());

    // The third host would notice that the survivor's log goes back.
    let third = 3 - survivor - lost;
    cluster.stop(third).await;

    // The log records a commit only with the next write or heartbeat.
    let tally = hosts[survivor].group::<Tables<Tally>>(group).await.unwrap();
    let home = cluster.dir(survivor).join("replica");
    let scratch = Scratch::new();
    for count in 1..=2 {
        sleep(Duration::from_secs(3)).await;
        tally.execute(say("word")).await.unwrap().unwrap();
        if count == logged {
            copy_files(&home, &scratch.path().join("copy"));
        }
    }
    let replica = hosts[survivor].node::<Tables<Tally>>(group).await.unwrap();
    let written = replica.status().replica.committed;
    cluster.stop(survivor).await;
    cluster.stop(lost).await;
    for part in ["data", "state"] {
        fs::remove_dir_all(home.join(part)).unwrap();
        copy_files(&scratch.path().join("copy").join(part), &home.join(part));
    }

    let _third = cluster.open_with(third, open).await.unwrap();
    let node = cluster.open_with(survivor, open).await.unwrap();
    sleep(Duration::from_secs(10)).await;

    // Until a recovery is ordered, a leader may still complete the replay, so a request waits.
    let replaying = node.host().node::<Tables<Tally>>(group).await.unwrap();
    timeout(Duration::from_secs(1), replaying.snapshot()).await.unwrap_err();
    drop(replaying);

    let report = recover_group(&node.host(), group).await.unwrap();
    assert!(report.committed < written, "{report:?}");
    report.error.map_or(Ok(()), Err)?;

    let tally = node.host().group::<Tables<Tally>>(group).await.unwrap();
    tally.execute(say("word")).await.unwrap()
}

#[test]
#[ignore = "slow"]
fn survivor_whose_record_is_ahead_of_its_committed_prefix_seeds_the_successor() {
    simulate(async { assert_eq!(recover_with_later_record(2).await, Ok(3)) });
}

#[test]
#[ignore = "slow"]
fn survivor_that_cannot_reach_its_record_names_the_remedy() {
    simulate(async {
        let error = recover_with_later_record(1).await.unwrap_err();
        assert!(error.contains("use `paxosctl recover`"), "{error}");
    });
}
