//! The metadata, the admin calls, connections and the binary.

mod admin;
mod balance;
mod connections;
mod failures;
mod metadata;
mod program;
mod survivors;

use paxos::operations::admin::{Answer, Request};
use testkit::eventually;
use topics::kafka::{ByTopic, ErrorCode, InitProducerIdRequest, ProducePartition, ProduceRequest};

use crate::batch::Batch;
use crate::cluster::Cluster;

/// Appends one record to partition 0.
fn produce_request(topic: &str, batch: Batch, value: &[u8]) -> ProduceRequest {
    let partitions = vec![ProducePartition { index: 0, records: batch.record(1, value).build() }];
    ProduceRequest {
        topics: vec![ByTopic { name: topic.into(), partitions }],
        ..Default::default()
    }
}

async fn producer_id(cluster: &Cluster, broker: usize) -> i64 {
    let allocate = async || {
        let response = cluster.call(broker, &InitProducerIdRequest::default()).await;
        (response.error_code == ErrorCode::NONE).then_some(response.producer_id)
    };
    eventually("a producer id", allocate).await
}

/// Appends one record exactly once, from a new producer, and returns its offset.
async fn append(cluster: &Cluster, topic: &str) -> i64 {
    let producer = producer_id(cluster, cluster.leader(topic, 0).await).await;
    let request = produce_request(topic, Batch::new().producer(producer, 0, 0), b"value");
    let send = async || {
        let response = cluster.call(cluster.leader(topic, 0).await, &request).await;
        let result = &response.topics[0].partitions[0];
        (result.error_code == ErrorCode::NONE).then_some(result.base_offset)
    };
    eventually("an acknowledgement", send).await
}

/// Waits until the first broker's metrics have this line.
async fn wait_for_metric(cluster: &Cluster, line: &str) {
    let look = async || {
        let Answer::Metrics(text) = cluster.admin(0, &Request::Metrics) else { return None };
        text.lines().any(|found| found == line).then_some(())
    };
    eventually(line, look).await;
}
