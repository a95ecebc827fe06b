//! Produce, Fetch, `ListOffsets` and `DeleteRecords`, sent to broker processes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use paxos::operations::admin::{Answer, Request};
use testkit::eventually;
use tokio::time::timeout;
use topics::kafka::{
    ByTopic, DeleteRecordsPartition, DeleteRecordsRequest, ErrorCode, FetchPartition, FetchRequest,
    FetchResult, ListOffsetsPartition, ListOffsetsRequest, ProducePartition, ProduceRequest,
    ProduceResult,
};
use topics::records::Compression;

use super::{expected, numbered};
use crate::batch::{Batch, values};
use crate::client::Client;
use crate::cluster::Cluster;

const TOPIC: &str = "events";
/// Well below the longest wait of a fetch, which these tests ask for.
const WAKE_TIMEOUT: Duration = Duration::from_secs(45);

/// Starts one broker with the topic.
async fn single(partitions: i32, configs: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start_with(1, &["--retention-interval", "50ms"]).await;
    cluster.create_topic(TOPIC, partitions, configs).await;
    for index in 0..partitions {
        cluster.leader(TOPIC, index).await;
    }
    cluster
}

fn in_topic<P>(partitions: impl IntoIterator<Item = P>) -> Vec<ByTopic<P>> {
    vec![ByTopic { name: TOPIC.into(), partitions: partitions.into_iter().collect() }]
}

fn first<P>(mut topics: Vec<ByTopic<P>>) -> P {
    topics.remove(0).partitions.remove(0)
}

fn is_final(code: ErrorCode) -> bool {
    ![ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::REQUEST_TIMED_OUT].contains(&code)
}

fn produce_request(index: i32, records: Bytes) -> ProduceRequest {
    ProduceRequest { topics: in_topic([ProducePartition { index, records }]), ..Default::default() }
}

fn fetch_request(partitions: i32, fetch_offset: i64) -> FetchRequest {
    let entry = |index| FetchPartition { index, fetch_offset, ..Default::default() };
    FetchRequest { topics: in_topic((0..partitions).map(entry)), ..Default::default() }
}

fn offsets_request(timestamp: i64) -> ListOffsetsRequest {
    let topics = in_topic([ListOffsetsPartition { timestamp, ..Default::default() }]);
    ListOffsetsRequest { topics, ..Default::default() }
}

async fn leader(cluster: &Cluster) -> Client {
    cluster.client(cluster.leader(TOPIC, 0).await).await
}

/// Sends requests on one connection before reading any response. Repeats them after an election.
async fn produce(cluster: &Cluster, requests: &[ProduceRequest]) -> Vec<ProduceResult> {
    let mut results = Vec::new();
    let attempt = async || {
        let mut client = leader(cluster).await;
        for request in &requests[results.len()..] {
            client.send(request).await.ok()?;
        }
        while results.len() < requests.len() {
            let result = first(client.receive::<ProduceRequest>().await.ok()?.topics);
            results.push(Some(result).filter(|result| is_final(result.error_code))?);
        }
        Some(())
    };

    eventually("the results of Produce", attempt).await;
    results
}

/// Produces [`numbered`] batches, five at a time like a client, and checks their offsets.
async fn produce_numbered(cluster: &Cluster, index: i32, numbers: std::ops::Range<i32>) {
    for numbers in numbers.collect::<Vec<_>>().chunks(5) {
        let request = |number: &i32| produce_request(index, numbered(*number));
        let results = produce(cluster, &numbers.iter().map(request).collect::<Vec<_>>()).await;
        for (result, number) in results.iter().zip(numbers) {
            assert_eq!(result.base_offset, i64::from(*number), "{result:?}");
        }
    }
}

async fn fetch(cluster: &Cluster, offset: i64) -> FetchResult {
    let attempt = async || {
        let response = leader(cluster).await.call(&fetch_request(1, offset)).await.ok()?;
        Some(first(response.topics)).filter(|result| is_final(result.error_code))
    };
    eventually("the result of Fetch", attempt).await
}

async fn offset_at(cluster: &Cluster, timestamp: i64) -> i64 {
    let attempt = async || {
        let result =
            first(leader(cluster).await.call(&offsets_request(timestamp)).await.ok()?.topics);
        (result.error_code == ErrorCode::NONE).then_some(result.offset)
    };
    eventually("the result of ListOffsets", attempt).await
}

fn segments_in(path: &Path) -> Vec<PathBuf> {
    if path.extension().is_some_and(|extension| extension == "segment") {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.flat_map(|entry| segments_in(&entry.path())).collect()
}

#[tokio::test]
async fn refused_batches_carry_no_offset_and_store_nothing() {
    let cluster = single(1, &[("max.message.bytes", "2000")]).await;
    let valid = produce_request(0, numbered(0));
    let large = Batch::new().record(-1, [0; 2000]).build();
    let cases = [
        (produce_request(0, numbered(1)), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
        (produce_request(0, numbered(0).slice(..99)), ErrorCode::CORRUPT_MESSAGE),
        (produce_request(0, Bytes::new()), ErrorCode::CORRUPT_MESSAGE),
        (produce_request(0, large), ErrorCode::MESSAGE_TOO_LARGE),
        (produce_request(1, numbered(0)), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (ProduceRequest { acks: 2, ..valid.clone() }, ErrorCode::INVALID_REQUIRED_ACKS),
        (ProduceRequest { transactional_id: Some("t".into()), ..valid }, ErrorCode::INVALID_RECORD),
    ];

    for (request, code) in cases {
        let result = produce(&cluster, &[request]).await.remove(0);
        assert_eq!((result.error_code, result.base_offset), (code, -1));
    }
    assert_eq!(offset_at(&cluster, -1).await, 0);

    let beyond = fetch(&cluster, 1).await;
    assert_eq!((beyond.error_code, beyond.high_watermark), (ErrorCode::OFFSET_OUT_OF_RANGE, -1));

    let topics = in_topic(vec![ListOffsetsPartition::default(); 600]);
    let response = cluster.call(0, &ListOffsetsRequest { topics, ..Default::default() }).await;
    let codes = response.topics[0].partitions.iter().map(|result| result.error_code);
    assert_eq!(codes.filter(|code| *code == ErrorCode::INVALID_REQUEST).count(), 599);
}

#[tokio::test]
async fn batch_behind_a_failed_one_waits_for_its_retry() {
    let cluster = single(1, &[]).await;
    // The first fails when it is validated, and the second when it is applied.
    for failing in [numbered(0).slice(..99), numbered(1)] {
        let attempt = async || {
            let mut client = leader(&cluster).await;
            client.call(&produce_request(0, failing.clone())).await.ok()?;
            let behind = first(client.call(&produce_request(0, numbered(2))).await.ok()?.topics);
            (behind.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER).then_some(())
        };
        eventually("a refusal by the connection", attempt).await;
    }
    produce_numbered(&cluster, 0, 0..2).await;
}

#[tokio::test]
async fn pipelined_batches_keep_their_order_without_acknowledgements() {
    let cluster = single(1, &[]).await;
    let attempt = async || {
        let start = offset_at(&cluster, -1).await;
        let mut client = leader(&cluster).await;
        for offset in start..start + 200 {
            let compression = if offset % 3 == 0 { Compression::Lz4 } else { Compression::None };
            let batch = Batch::new().compression(compression).record(-1, format!("{offset:032}"));
            let request = ProduceRequest { acks: 0, ..produce_request(0, batch.build()) };
            client.send_one_way(&request).await.ok()?;
        }

        let result = first(client.call(&fetch_request(1, start)).await.ok()?.topics);
        (result.high_watermark == start + 200).then_some((start, result.records))
    };

    let (start, records) = eventually("200 records", attempt).await;
    assert_eq!(values(&records), expected(start..start + 200));
}

#[tokio::test]
async fn fetch_waits_for_its_minimum_and_serves_every_partition() {
    let cluster = single(3, &[]).await;
    let mut next = 0;
    let attempt = async || {
        let mut client = leader(&cluster).await;
        let request = fetch_request(3, next.into());
        client.send(&FetchRequest { max_wait_ms: 60_000, min_bytes: 300, ..request }).await.ok()?;
        next += 1;
        for index in 0..3 {
            produce_numbered(&cluster, index, next - 1..next).await;
        }

        let response = timeout(WAKE_TIMEOUT, client.receive::<FetchRequest>()).await.unwrap();
        let results = response.ok()?.topics.remove(0).partitions;
        results.iter().all(|result| result.records.len() == 100).then_some(())
    };
    eventually("a response with all three batches", attempt).await;

    let mut served = BTreeSet::new();
    let attempt = async || {
        let request = FetchRequest { max_bytes: 1, ..fetch_request(3, 0) };
        let mut results = cluster.call(0, &request).await.topics.remove(0).partitions;
        results.retain(|result| !result.records.is_empty());
        assert!(results.len() <= 1, "only the first batch may exceed the limit");
        served.extend(results.iter().map(|result| result.index));
        (served.len() == 3).then_some(())
    };
    eventually("a turn for each partition", attempt).await;
}

#[tokio::test]
async fn largest_batches_are_stored_and_responses_are_limited() {
    let cluster = single(1, &[("max.message.bytes", "2000000")]).await;
    let batch = |sequence| Batch::new().producer(1, 0, sequence).record(-1, vec![7; 1_999_926]);
    let requests = [0, 1, 2, 3, 4].map(|sequence| produce_request(0, batch(sequence).build()));

    assert_eq!(produce(&cluster, &requests).await[4].base_offset, 4);
    assert_eq!(fetch(&cluster, 0).await.records.len(), 8_000_000);

    // Consumers that read nothing make the others' responses smaller, but do not block them.
    let mut stalled = Vec::new();
    let is_smaller = async || {
        for _ in 0..5 {
            let mut client = cluster.client(0).await;
            client.send(&fetch_request(1, 0)).await.unwrap();
            stalled.push(client);
        }
        (fetch(&cluster, 0).await.records.len() < 8_000_000).then_some(())
    };
    eventually("a smaller response", is_smaller).await;
    assert_eq!(fetch(&cluster, 4).await.records.len(), 2_000_000);
}

#[tokio::test]
async fn idle_partition_frees_its_files_and_keeps_its_offsets() {
    let mut cluster = single(1, &[("segment.bytes", "1024"), ("retention.bytes", "1500")]).await;
    produce_numbered(&cluster, 0, 0..35).await;
    let has_segments = |count| (segments_in(&cluster.brokers.dir(0)).len() == count).then_some(());
    eventually("retention", async || has_segments(2)).await;
    assert_eq!(fetch(&cluster, 19).await.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    assert_eq!(values(&fetch(&cluster, 20).await.records), expected(20..30));

    for (offset, low_watermark) in [(36, -1), (33, 33), (-1, 35)] {
        let topics = in_topic([DeleteRecordsPartition { index: 0, offset }]);
        let request = DeleteRecordsRequest { topics, ..Default::default() };
        let attempt = async || {
            let result = first(cluster.call(0, &request).await.topics);
            is_final(result.error_code).then_some(result.low_watermark)
        };
        assert_eq!(eventually("the deletion", attempt).await, low_watermark);
    }
    eventually("no files", async || has_segments(0)).await;

    cluster.restart(0);
    assert_eq!(offset_at(&cluster, -2).await, 35);
    produce_numbered(&cluster, 0, 33..37).await;
}

#[tokio::test]
async fn retries_survive_a_leader_kill_and_a_lone_leader_sends_clients_away() {
    let mut cluster = Cluster::start(3).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    produce_numbered(&cluster, 0, 0..10).await;
    for broker in 0..3 {
        let attempt = async || {
            let result = first(cluster.call(broker, &offsets_request(-1)).await.topics);
            (result.error_code == ErrorCode::NONE).then_some(result.offset)
        };
        assert_eq!(eventually("the end offset from each replica", attempt).await, 10);
    }

    cluster.brokers.kill(cluster.leader(TOPIC, 0).await);
    produce_numbered(&cluster, 0, 5..15).await;
    assert_eq!(values(&fetch(&cluster, 0).await.records), expected(0..15));

    let survivor = cluster.leader(TOPIC, 0).await;
    let mut client = cluster.client(survivor).await;
    let waiting = FetchRequest { max_wait_ms: 60_000, min_bytes: 1, ..fetch_request(1, 15) };
    client.send(&waiting).await.unwrap();
    (0..3).filter(|broker| *broker != survivor).for_each(|broker| cluster.brokers.kill(broker));

    let requests = (fetch_request(1, 16), offsets_request(-1));
    let (beyond, listed) =
        tokio::join!(cluster.call(survivor, &requests.0), cluster.call(survivor, &requests.1));
    let woken = timeout(WAKE_TIMEOUT, client.receive::<FetchRequest>()).await.unwrap().unwrap();
    let produced = client.call(&produce_request(0, numbered(15))).await.unwrap();

    let codes = [
        first(beyond.topics).error_code,
        first(listed.topics).error_code,
        first(woken.topics).error_code,
        first(produced.topics).error_code,
    ];
    assert_eq!(codes, [ErrorCode::NOT_LEADER_OR_FOLLOWER; 4]);
}

#[tokio::test]
async fn damage_on_all_replicas_stops_neither_a_backup_nor_a_fetch() {
    let cluster = Cluster::start(3).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    produce_numbered(&cluster, 0, 0..5).await;
    let stored = fetch(&cluster, 0).await.records;

    let intact_segment = |broker| {
        let is_intact = |path: &PathBuf| fs::read(path).is_ok_and(|bytes| bytes == stored);
        segments_in(&cluster.brokers.dir(broker)).into_iter().find(is_intact)
    };
    let mut paths = Vec::new();
    for broker in 0..3 {
        paths.push(eventually("a segment", async || intact_segment(broker)).await);
    }
    let damage_all = || {
        for (path, position) in paths.iter().zip([90, 190, 290]) {
            fs::File::options()
                .write(true)
                .open(path)
                .unwrap()
                .write_all_at(b"x", position)
                .unwrap();
        }
    };

    damage_all();
    let url = Some(cluster.brokers.root().join("backups").display().to_string());
    let request = Request::Backup { url };
    let back_up = async || matches!(cluster.admin(0, &request), Answer::BackedUp(_)).then_some(());
    eventually("a backup", back_up).await;

    damage_all();
    for offset in 0..5 {
        assert_eq!(
            values(&fetch(&cluster, offset).await.records)[..1],
            expected(offset..offset + 1)
        );
    }

    // Nobody reads or writes this time.
    fs::remove_file(&paths[0]).unwrap();
    let repaired =
        eventually("a replacement of the deleted file", async || intact_segment(0)).await;
    assert_eq!(repaired, paths[0]);
}
