//! Recoveries from a broker on which a record has gone bad.

use std::fs;
use std::path::PathBuf;

use paxos::operations::admin::{Answer, Request};
use paxos::operations::backup::Progress;
use paxos::service::Survivors;
use paxos::storage::WalOptions;
use paxos::types::cluster::GroupId;
use testkit::eventually;

use super::append;
use crate::cluster::Cluster;

const DAMAGED: GroupId = GroupId::new(16);

/// Returns the segment of the topic `old` in each state that a broker has.
fn segments(cluster: &Cluster, broker: usize) -> Vec<PathBuf> {
    let children = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let states = children(cluster.brokers.dir(broker).join("replica/state")).flat_map(children);
    let states = states.filter(|dir| dir.file_name().unwrap().to_str().unwrap().starts_with("16-"));
    let files = states.flat_map(children);
    files.filter(|file| file.extension().is_some_and(|kind| kind == "segment")).collect()
}

/// Stops three brokers that have a record in `old` and in `other`, and damages the first's of `old`.
async fn stopped_with_damage() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    for topic in ["old", "other"] {
        cluster.create_topic(topic, 1, &[]).await;
        assert_eq!(append(&cluster, topic).await, 0);
    }

    let snapshot = Request::InGroup { group: DAMAGED, request: Box::new(Request::Snapshot) };
    for broker in 0..2 {
        let is_stored = async || {
            let written = fs::read(segments(&cluster, broker).first()?).ok()?;
            let is_whole = written.windows(5).any(|bytes| bytes == b"value");
            (is_whole && matches!(cluster.admin(broker, &snapshot), Answer::Snapshot(_)))
                .then_some(())
        };
        eventually("a snapshot with the record", is_stored).await;
    }
    for broker in 0..3 {
        cluster.brokers[broker].stop();
    }

    let segment = &segments(&cluster, 0)[0];
    let mut bytes = fs::read(segment).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(segment, bytes).unwrap();
    cluster
}

/// Recovers the first broker, and returns the damage that was reported.
fn recover(cluster: &Cluster, others: &[PathBuf]) -> String {
    let progress = Progress::default();
    let survivors = Survivors::inspect(&cluster.brokers.dir(0), others, &progress).unwrap();
    let damage = survivors.groups().iter().flat_map(|group| group.damage.clone()).collect();

    let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
    survivors.recover(options, false, &progress).unwrap();
    damage
}

#[tokio::test]
async fn damaged_segment_is_reported_and_taken_from_another_survivor() {
    let cluster = stopped_with_damage().await;
    let old = segments(&cluster, 0).remove(0);
    let damaged = fs::read(&old).unwrap();

    let report = recover(&cluster, &[cluster.brokers.dir(1)]);

    assert!(report.contains("does not match its checksum"), "{report}");
    let new = segments(&cluster, 0).into_iter().find(|segment| *segment != old).unwrap();
    assert_eq!(fs::read(new).unwrap(), fs::read(&segments(&cluster, 1)[0]).unwrap());
    assert_eq!(fs::read(old).unwrap(), damaged);
}

#[tokio::test]
async fn damage_in_the_only_copy_of_one_topic_keeps_no_broker_unready() {
    let mut cluster = stopped_with_damage().await;
    let report = recover(&cluster, &[]);
    assert!(report.contains("no survivor has an intact copy"), "{report}");

    for broker in 1..3 {
        cluster.brokers.wipe(broker);
    }
    (0..3).for_each(|broker| cluster.restart(broker));
    cluster.ready().await;

    assert!(append(&cluster, "other").await > 0);
    let Answer::Health(health) = cluster.admin(0, &Request::Health) else { panic!("no health") };
    assert!(health.problems.iter().any(|problem| problem.name == "state_repair"), "{health:?}");
}
