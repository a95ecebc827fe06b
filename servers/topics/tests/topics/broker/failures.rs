//! Crashes, isolation, a wiped broker, a restore and forced recoveries.

use std::{env, fs};

use paxos::Settings;
use paxos::operations::admin::{Answer, ChangeRequest, RecoveryRequest, Request};
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{Destination, StoredBackup};
use paxos::service::{Survivors, restore_stored};
use paxos::storage::WalOptions;
use paxos::types::cluster::GroupId;
use testkit::eventually;
use topics::kafka::{CreateTopicsRequest, ErrorCode, MetadataResponse, ProduceRequest};

use super::{append, produce_request, producer_id};
use crate::batch::Batch;
use crate::cluster::{Cluster, delete_request, metadata_request, new_topic};

const FIRST_PARTITION: GroupId = GroupId::new(16);

/// Waits until these brokers list only each other, and the same leader for each partition of `a`.
async fn agreed_metadata(cluster: &Cluster, brokers: &[usize]) -> MetadataResponse {
    let compare = async || {
        let mut responses = Vec::new();
        for broker in brokers {
            let response = cluster.call(*broker, &metadata_request("a")).await;
            assert_eq!(response.topics[0].error_code, ErrorCode::NONE);
            responses.push(response);
        }

        let last = responses.pop()?;
        let is_complete = last.brokers.len() == brokers.len()
            && last.brokers.iter().all(|broker| brokers.contains(&cluster.index_of(broker.port)))
            && last.topics[0].partitions.iter().all(|partition| partition.leader_id >= 0);
        (is_complete && responses.iter().all(|other| *other == last)).then_some(last)
    };
    eventually("the brokers to agree", compare).await
}

/// `PARTITIONS` sets the topic's size.
#[tokio::test]
async fn five_brokers_know_all_leaders_and_never_deny_a_topic() {
    let partitions = env::var("PARTITIONS").map_or(6, |text| text.parse().unwrap());
    let mut cluster = Cluster::start(5).await;
    cluster.create_topic("a", partitions, &[]).await;
    let before = agreed_metadata(&cluster, &[0, 1, 2, 3, 4]).await;
    assert!(before.topics[0].partitions.iter().all(|partition| partition.replica_nodes.len() < 5));
    assert_eq!(append(&cluster, "a").await, 0);

    cluster.brokers.kill(4);
    agreed_metadata(&cluster, &[0, 1, 2, 3]).await;
    cluster.brokers.wipe(4);
    cluster.restart(4);
    let after = agreed_metadata(&cluster, &[0, 1, 2, 3, 4]).await;
    assert_eq!(cluster.index_of(after.brokers[4].port), 4);
    assert!(after.brokers[4].node_id > before.brokers[4].node_id);
    cluster.ready().await;
    assert_eq!(append(&cluster, "a").await, 1);

    // Broker 3 misses a topic, and returns alone.
    cluster.brokers.kill(3);
    cluster.create_topic("missed", 1, &[]).await;
    (0..5).for_each(|broker| cluster.brokers.kill(broker));
    cluster.restart(3);
    let mut client = cluster.client(3).await;
    let lookup = metadata_request("missed");
    let produce = produce_request("missed", Batch::new(), b"value");
    let (metadata, produced) = tokio::join!(client.call(&lookup), cluster.call(3, &produce));
    metadata.unwrap_err();
    assert_eq!(produced.topics[0].partitions[0].error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

async fn wait_for_in_sync(cluster: &Cluster, counts: &[usize]) {
    let compare = async || {
        let response = cluster.call(0, &metadata_request("a")).await;
        let found = response.topics[0].partitions.iter().map(|partition| partition.isr_nodes.len());
        found.eq(counts.iter().copied()).then_some(())
    };
    eventually("the in-sync replicas", compare).await;
}

#[tokio::test]
async fn replica_that_cannot_open_its_data_is_not_in_sync() {
    let mut cluster = Cluster::start(1).await;
    cluster.create_topic("a", 2, &[]).await;
    append(&cluster, "a").await;
    cluster.brokers.kill(0);

    let state = fs::read_dir(cluster.brokers.dir(0).join("replica/state")).unwrap().next().unwrap();
    fs::write(state.unwrap().path().join("16-1/paxos-owner"), "another replica").unwrap();
    cluster.restart(0);
    wait_for_in_sync(&cluster, &[0, 1]).await;
}

/// Takes a broker out of the first partition, and waits until `remaining` replicas are left.
async fn leave(cluster: &Cluster, broker: usize, remaining: usize) {
    let remove = async || {
        let Answer::Groups(report) = cluster.admin(broker, &Request::Groups) else { return None };
        let request = Box::new(Request::Change(ChangeRequest::Remove { id: report.replica }));
        cluster.admin(broker, &Request::InGroup { group: FIRST_PARTITION, request });

        let response = cluster.call(broker, &metadata_request("a")).await;
        (response.topics[0].partitions[0].replica_nodes.len() == remaining).then_some(())
    };
    eventually("the move", remove).await;
}

#[tokio::test]
async fn isolated_broker_stops_serving_its_partition_and_a_successor_takes_over() {
    let mut cluster = Cluster::start(3).await;
    cluster.create_topic("a", 1, &[]).await;
    wait_for_in_sync(&cluster, &[3]).await;
    leave(&cluster, 0, 2).await;
    leave(&cluster, 1, 1).await;
    assert_eq!(append(&cluster, "a").await, 0);

    // The partition still has its quorum, but the others could have deleted the topic.
    cluster.brokers.kill(0);
    cluster.brokers.kill(1);
    let request = produce_request("a", Batch::new(), b"value");
    let produce = async || {
        let code = cluster.call(2, &request).await.topics[0].partitions[0].error_code;
        (code == ErrorCode::NOT_LEADER_OR_FOLLOWER).then_some(())
    };
    eventually("the end of the lease", produce).await;

    let impatient = ProduceRequest { timeout_ms: 1, ..request };
    let produce = async || {
        let code = cluster.call(2, &impatient).await.topics[0].partitions[0].error_code;
        (code == ErrorCode::REQUEST_TIMED_OUT).then_some(())
    };
    eventually("the request's own timeout", produce).await;

    cluster.brokers.kill(2);
    cluster.restart(0);
    cluster.restart(1);
    cluster.ready().await;
    let mut request = RecoveryRequest::default();
    request.confirmed = true;
    request.allow_empty = true;
    let request = Request::RecoverGroups(request);
    let recover = async || {
        cluster.admin(0, &request);
        let response = cluster.call(0, &metadata_request("a")).await;
        (response.topics[0].partitions[0].leader_id >= 0).then_some(())
    };
    eventually("the successor", recover).await;

    // The controller collects garbage before it creates a group, and must keep the successor.
    let floor = append(&cluster, "a").await;
    assert!(floor > 1 << 37, "the offsets of the lost records are not used again: {floor}");
    cluster.create_topic("b", 1, &[]).await;
    assert_eq!(append(&cluster, "a").await, floor + 1);

    shared_address_makes_a_broker_unready(cluster);
}

fn shared_address_makes_a_broker_unready(mut cluster: Cluster) {
    cluster.flags = vec![format!("--advertise-clients={}", cluster.address(0))];
    cluster.restart(1);
    cluster.brokers[0].wait_for_output("problem=client_address_shared severity=unready");
}

async fn wait_for_groups(cluster: &Cluster, partitions: usize) {
    let count = async || {
        let Answer::Groups(report) = cluster.admin(0, &Request::Groups) else { return None };
        let groups =
            report.groups.iter().filter(|replica| replica.group > topics::coordinator::GROUP);
        (groups.count() == partitions).then_some(())
    };
    eventually("one group for each partition", count).await;
}

#[tokio::test]
async fn groups_follow_the_topics_through_crashes_a_restore_and_a_recovery() {
    let mut cluster = Cluster::start(1).await;
    cluster.create_topic("a", 1, &[]).await;
    assert_eq!(append(&cluster, "a").await, 0);

    // Both calls return before the groups have changed.
    let topics = vec![new_topic("brief", 8, &[])];
    cluster.call(0, &CreateTopicsRequest { topics, timeout_ms: 0, validate_only: false }).await;
    cluster.restart(0);
    cluster.ready().await;
    wait_for_groups(&cluster, 9).await;
    cluster.call(0, &delete_request("brief")).await;
    cluster.restart(0);
    cluster.ready().await;
    wait_for_groups(&cluster, 1).await;

    let url = cluster.brokers.root().join("backups").display().to_string();
    let answer = cluster.admin(0, &Request::Backup { url: Some(url.clone()) });
    assert!(matches!(answer, Answer::BackedUp(_)), "{answer:?}");
    assert_eq!(append(&cluster, "a").await, 1);
    let lost_producer = producer_id(&cluster, 0).await;

    cluster.brokers.wipe(0);
    let progress = Progress::default();
    let destination = Destination::open(&url, &Settings::default().backup).unwrap();
    let backup =
        StoredBackup::open(&destination, &destination.list().await.unwrap()[0]).await.unwrap();
    restore_stored(&backup, &cluster.brokers.dir(0), &cluster.peer_address(0), &progress)
        .await
        .unwrap();
    cluster.restart(0);
    cluster.ready().await;
    assert!(producer_id(&cluster, 0).await > lost_producer);
    let restored = append(&cluster, "a").await;
    assert!(restored > 1, "that offset was given to a lost record");

    cluster.brokers[0].stop();
    let survivors = Survivors::inspect(&cluster.brokers.dir(0), &[], &progress).unwrap();
    let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
    survivors.recover(options, false, &progress).unwrap();
    cluster.restart(0);
    cluster.ready().await;
    assert!(append(&cluster, "a").await > restored + 1);

    // This is what a restore finds if a topic was deleted during a backup of release 0.1.9.
    cluster
        .admin(0, &Request::InGroup { group: FIRST_PARTITION, request: Box::new(Request::Retire) });
    cluster.brokers[0].wait_for_output("starts again without records");
    assert!(append(&cluster, "a").await > restored + 2, "a new partition begins at a floor");
}
