//! The order of responses, bad input, limits and TLS.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::fs;
use std::sync::Arc;

use testkit::{PATIENCE, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use topics::kafka::{
    ApiVersionsRequest, ByTopic, FetchPartition, FetchRequest, ProduceRequest, REQUEST_BYTES_MAX,
};

use super::{append, produce_request, wait_for_metric};
use crate::batch::Batch;
use crate::cluster::Cluster;

/// Version 0 of `ApiVersions`, with correlation id 7.
const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x07\0\0";

async fn send_raw(cluster: &Cluster, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.address(0)).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

async fn read_until_closed(mut stream: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut received)).await.unwrap().unwrap();
    received
}

fn fetch_request(fetch_offset: i64) -> FetchRequest {
    let partitions = vec![FetchPartition { fetch_offset, ..Default::default() }];
    let topics = vec![ByTopic { name: "a".into(), partitions }];
    FetchRequest { topics, max_wait_ms: 1000, min_bytes: 1, ..Default::default() }
}

#[tokio::test]
async fn connections_keep_their_order_and_their_limits() {
    let mut cluster = Cluster::start(1).await;
    cluster.create_topic("a", 1, &[("max.message.bytes", "2000000")]).await;
    assert_eq!(append(&cluster, "a").await, 0);

    pipelined_requests_are_answered_in_order(&cluster).await;
    bad_input_closes_only_its_connection(&mut cluster).await;
    stop_answers_a_waiting_fetch(&mut cluster).await;
    clients_are_limited(&mut cluster).await;
    tls_is_served_and_not_dropped_by_mistake(&mut cluster).await;
}

async fn pipelined_requests_are_answered_in_order(cluster: &Cluster) {
    let request = produce_request("a", Batch::new(), b"value");
    let mut client = cluster.client(0).await;
    for _ in 0..300 {
        client.send(&request).await.unwrap();
        client.send_one_way(&ProduceRequest { acks: 0, ..request.clone() }).await.unwrap();
    }
    client.send(&fetch_request(600)).await.unwrap();
    client.send(&request).await.unwrap();

    for pair in 0..=300 {
        if pair == 300 {
            let response = client.receive::<FetchRequest>().await.unwrap();
            assert_eq!(response.topics[0].partitions[0].high_watermark, 601);
        }
        let response = client.receive::<ProduceRequest>().await.unwrap();
        assert_eq!(response.topics[0].partitions[0].base_offset, 1 + 2 * pair);
    }

    let lost = ProduceRequest { acks: 0, ..produce_request("missing", Batch::new(), b"value") };
    client.send_one_way(&lost).await.unwrap();
    client.call(&ApiVersionsRequest::default()).await.unwrap_err();
}

async fn bad_input_closes_only_its_connection(cluster: &mut Cluster) {
    let sasl = b"\0\0\0\x0a\0\x11\0\x01\0\0\0\x08\0\0";
    let huge_array = b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x08\0\0\x7f\xff\xff\xff";
    for bad in [&sasl[..], huge_array, b"GET / HTTP/1.1\r\n\r\n", &[0xff; 4], &[0; 4]] {
        let received =
            read_until_closed(send_raw(cluster, &[API_VERSIONS, bad].concat()).await).await;
        let mut rest = &received[..];
        assert_eq!(rest.read_u32().await.unwrap() as usize, rest.len(), "one whole response");
    }
    cluster.brokers[0].wait_for_output("without SASL");
    wait_for_metric(cluster, "topics_invalid_requests_total 5").await;

    // Together these announce 3 GiB, and must not hold up a request that needs all three pools.
    let mut stalled = Vec::new();
    for _ in 0..96 {
        let mut stream = send_raw(cluster, &[]).await;
        stream.write_u32(REQUEST_BYTES_MAX as u32).await.unwrap();
        stream.write_all(&[0; 100]).await.unwrap();
        stalled.push(stream);
    }
    let response = cluster.call(0, &produce_request("a", Batch::new(), &vec![0; 1_900_000])).await;
    assert_eq!(response.topics[0].partitions[0].base_offset, 602);
}

async fn stop_answers_a_waiting_fetch(cluster: &mut Cluster) {
    // A restart resets the count of requests, which shows when the fetch has been read.
    cluster.restart(0);
    cluster.ready().await;
    let mut client = cluster.client(0).await;
    client.send(&fetch_request(603)).await.unwrap();
    wait_for_metric(cluster, "topics_requests_total 1").await;

    cluster.brokers[0].signal("TERM");
    client.receive::<FetchRequest>().await.unwrap();
    drop(client);
    assert_eq!(cluster.brokers[0].wait(), 0);
}

async fn clients_are_limited(cluster: &mut Cluster) {
    let request = ApiVersionsRequest::default();
    cluster.flags = vec!["--clients-max=1".into()];
    cluster.restart(0);
    let mut first = cluster.client(0).await;
    first.call(&request).await.unwrap();
    cluster.client(0).await.call(&request).await.unwrap_err();
    drop(first);
    cluster.call(0, &request).await;

    cluster.flags = vec!["--idle-timeout=50ms".into()];
    cluster.restart(0);
    cluster.client(0).await;
    assert_eq!(read_until_closed(send_raw(cluster, &[0]).await).await, [0; 0]);
}

async fn tls_is_served_and_not_dropped_by_mistake(cluster: &mut Cluster) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = cluster.brokers.root().join("identity.pem");
    fs::write(&file, identity.cert.pem() + &identity.signing_key.serialize_pem()).unwrap();
    cluster.flags =
        ["cert", "key"].map(|part| format!("--tls-{part}-file={}", file.display())).into();
    cluster.restart(0);

    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let connector =
        TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
    let stream =
        eventually("the port", async || TcpStream::connect(cluster.address(0)).await.ok()).await;
    let mut stream = connector.connect("localhost".try_into().unwrap(), stream).await.unwrap();
    stream.write_all(API_VERSIONS).await.unwrap();
    let length_and_id = timeout(PATIENCE, stream.read_u64()).await.unwrap().unwrap();
    assert_eq!(length_and_id as u32, 7);

    cluster.flags.clear();
    cluster.restart(0);
    assert_eq!(cluster.brokers[0].wait(), 1);
    cluster.brokers[0].wait_for_output("last protected by --tls-cert-file");

    cluster.flags = vec!["--drop-protections".into()];
    cluster.restart(0);
    cluster.call(0, &ApiVersionsRequest::default()).await;
}
