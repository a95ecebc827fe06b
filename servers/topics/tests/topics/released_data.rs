//! Tests that a directory and a scheduled backup of the released topics open with all of their data.
//!
//! `tests/compat/fixtures/fd3efc71/make`, under the repository root, has the commands that wrote them.

use std::path::Path;

use bytes::Bytes;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::restore_stored;
use tempfile::TempDir;
use testkit::eventually;
use topics::kafka::{
    ByTopic, DescribeConfigsRequest, DescribeConfigsResource, ErrorCode, FetchPartition,
    FetchRequest, FetchResult, OffsetFetchRequest, ProducePartition, ProduceRequest,
};
use topics::records;

use crate::batch::{Batch, values};
use crate::cluster::{Cluster, metadata_request};

const ARCHIVE: &str = "../../tests/compat/fixtures/fd3efc71/topics.tar.gz";
/// The backup of `ARCHIVE`, after release 0.1.9 has restored and started it.
const RESTORED: &str = "../../tests/compat/fixtures/c619036c/topics.tar.gz";
const TOPIC: &str = "events";
/// Each round of writes adds this many records to each partition.
const ROUND_RECORDS: i64 = 50;
/// Nothing may expire as the fixture ages.
const FLAGS: [&str; 2] = ["--producer-expiry=36500d", "--offsets-retention=36500d"];

fn unpack() -> TempDir {
    testkit::unpack(Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE))
}

fn in_topic<P>(partition: P) -> Vec<ByTopic<P>> {
    vec![ByTopic { name: TOPIC.into(), partitions: vec![partition] }]
}

async fn fetch(cluster: &Cluster, index: i32, fetch_offset: i64) -> FetchResult {
    let topics = in_topic(FetchPartition { index, fetch_offset, ..Default::default() });
    let request = FetchRequest { topics, ..Default::default() };
    let attempt = async || {
        let result = cluster.call(0, &request).await.topics[0].partitions.remove(0);
        (result.error_code == ErrorCode::NONE && !result.records.is_empty()).then_some(result)
    };
    eventually("records", attempt).await
}

/// Sends a batch, and returns its offset.
async fn produce(cluster: &Cluster, index: i32, records: Bytes) -> i64 {
    let topics = in_topic(ProducePartition { index, records });
    let request = ProduceRequest { topics, ..Default::default() };
    let result = cluster.call(0, &request).await.topics[0].partitions.remove(0);
    assert_eq!(result.error_code, ErrorCode::NONE);
    result.base_offset
}

/// Returns the gap between `end` and the offset of the next record.
async fn check_partition(cluster: &Cluster, index: i32, start: i64, end: i64) -> i64 {
    let high_watermark = fetch(cluster, index, start).await.high_watermark;
    let mut next = start;
    while next < end {
        let result = fetch(cluster, index, next).await;
        assert_eq!([result.log_start_offset, result.high_watermark], [start, high_watermark]);

        // The batch's producer is still known, so a repetition is not appended.
        let batch = result.records.slice(..records::verify(&result.records).unwrap().size);
        let mut repeated = batch.to_vec();
        records::set_base_offset(&mut repeated, 0);
        assert_eq!(produce(cluster, index, repeated.into()).await, next);

        for record in values(&batch) {
            assert_eq!(record, (next, format!("{index}:{next:040}").into_bytes()));
            next += 1;
        }
    }

    assert_eq!(next, end);
    if high_watermark > end {
        assert_eq!(values(&fetch(cluster, index, end).await.records)[0].0, high_watermark - 1);
    }
    let new = Batch::new().record(1, "new").build();
    assert_eq!(produce(cluster, index, new).await, high_watermark);
    high_watermark - end
}

/// Starts the broker, and checks that it has the writes of exactly this many rounds.
async fn start_and_check(mut cluster: Cluster, rounds: i64, is_restored: bool) {
    cluster.restart(0);
    cluster.ready().await;

    for (index, start) in [(0, 0), (1, 10)] {
        let gap = check_partition(&cluster, index, start, rounds * ROUND_RECORDS).await;
        assert_eq!(gap > 0, is_restored);
    }

    for round in 0..rounds {
        let group_id = format!("round-{round}");
        let request =
            OffsetFetchRequest { group_id, topics: Some(in_topic(0)), require_stable: false };
        let attempt = async || {
            let response = cluster.call(0, &request).await;
            (response.error_code == ErrorCode::NONE).then_some(response)
        };
        let response = eventually("a committed offset", attempt).await;
        assert_eq!(response.topics[0].partitions[0].offset, round * ROUND_RECORDS + 7);
    }

    let resources = vec![DescribeConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.into(),
        configuration_keys: Some(vec!["segment.bytes".into()]),
    }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let config = cluster.call(0, &request).await.results[0].configs.remove(0);
    assert_eq!(config.value.as_deref(), Some("1024"));

    let deleted = cluster.call(0, &metadata_request("deleted")).await.topics.remove(0);
    assert_eq!(deleted.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test]
async fn released_directory_keeps_its_records_producers_offsets_and_topics() {
    start_and_check(Cluster::stopped(unpack(), 1, &FLAGS).await, 3, false).await;
}

#[tokio::test]
async fn released_backup_restores_its_records_producers_offsets_and_topics() {
    let fixture = unpack();
    let url = format!("file://{}/backups", fixture.path().display());
    let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();

    let cluster = Cluster::stopped(TempDir::new().unwrap(), 1, &FLAGS).await;
    let address = cluster.peer_address(0);
    restore_stored(&backup, &cluster.brokers.dir(0), &address, &Progress::default()).await.unwrap();

    start_and_check(cluster, 1, true).await;
}

#[tokio::test]
async fn released_gap_of_a_restore_is_kept() {
    let fixture = testkit::unpack(Path::new(env!("CARGO_MANIFEST_DIR")).join(RESTORED));
    start_and_check(Cluster::stopped(fixture, 1, &FLAGS).await, 1, true).await;
}
