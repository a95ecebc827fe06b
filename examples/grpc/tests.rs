//! Tests the carrier and the benchmark in one process.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::ErrorKind;
use std::time::Duration;

use adapter_kit::scenario;
use bytes::Bytes;
use futures::channel::mpsc::{Receiver, Sender, channel};
use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _};
use http::uri::PathAndQuery;
use paxos::bench::Load;
use paxos::quic::StreamCarrier as _;
use testkit::{PATIENCE, free_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic_prost::ProstCodec;

use crate::bench::{compare, serve_carrier};
use crate::carrier::{
    BACKLOG, CHUNK_BYTES_MAX, GrpcCarrier, KEEPALIVE_INTERVAL, SILENCE_MAX, WINDOW_BYTES,
    byte_stream,
};

/// Starts three gRPC servers, which outlive the restarts of their nodes.
async fn servers() -> ([String; 3], Vec<GrpcCarrier>) {
    let addresses = [(); 3].map(|()| free_address().to_string());
    let carriers = try_join_all(addresses.iter().map(|address| serve_carrier(address))).await;
    (addresses, carriers.unwrap())
}

async fn server() -> (String, GrpcCarrier) {
    let address = free_address().to_string();
    let carrier = serve_carrier(&address).await.unwrap();
    (address, carrier)
}

/// Returns a node's stream, and the other side of its call in memory.
fn call() -> (DuplexStream, Sender<Bytes>, Receiver<Bytes>) {
    let (to_node, incoming) = channel(1);
    let (outgoing, from_node) = channel(1);
    (byte_stream(incoming.map(Ok), outgoing), to_node, from_node)
}

/// Runs the conformance suite on carriers that are reached at `addresses`.
pub(crate) async fn run_suite(addresses: &[String; 3], carriers: &[GrpcCarrier]) {
    let addresses = addresses.each_ref().map(String::as_str);
    let make = async |address: &str| {
        carriers[addresses.iter().position(|own| *own == address).unwrap()].clone()
    };
    println!("{}", Box::pin(paxos::sim::suite::carrier(addresses, make)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_suite() {
    let (addresses, carriers) = servers().await;
    run_suite(&addresses, &carriers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_shared_scenario() {
    let (addresses, carriers) = servers().await;
    let scenario =
        scenario::run(addresses, |node, settings| settings.carrier(carriers[node].clone()));
    Box::pin(scenario).await.unwrap();
}

#[tokio::test]
async fn service_accepts_only_while_the_node_listens_and_has_room() {
    let (address, carrier) = server().await;
    let refusal = async || carrier.connect(&address).await.unwrap_err().to_string();
    assert!(refusal().await.contains("stopped or busy"));

    let listener = carrier.listen(&address).unwrap();
    assert_eq!(carrier.listen(&address).unwrap_err().kind(), ErrorKind::AddrInUse);
    for _ in 0..BACKLOG {
        carrier.connect(&address).await.unwrap();
    }
    assert!(refusal().await.contains("stopped or busy"));

    drop(listener);
    assert!(refusal().await.contains("stopped or busy"));
}

#[tokio::test]
async fn failure_to_connect_names_its_cause() {
    let error = GrpcCarrier::default().connect(&free_address().to_string()).await.unwrap_err();
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn address_cannot_choose_the_path() {
    let (address, carrier) = server().await;
    let error = carrier.connect(&format!("{address}/Numbers/List?:1")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn message_over_the_limit_ends_the_call() {
    let (address, carrier) = server().await;
    let mut listener = carrier.listen(&address).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    client.ready().await.unwrap();

    let chunks = [CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1].map(|bytes| vec![0_u8; bytes]);
    let request = Request::new(futures::stream::iter(chunks));
    let method = PathAndQuery::from_static("/paxos.Carrier/Connect");
    let _call = client.streaming(request, method, ProstCodec::<_, Bytes>::new()).await.unwrap();

    let mut stream = carrier.accept(&mut listener).await.unwrap();
    let received = timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
    assert_eq!(received.unwrap().unwrap(), CHUNK_BYTES_MAX);
}

#[tokio::test]
async fn writer_waits_for_a_side_that_does_not_read() {
    let (address, carrier) = server().await;
    let mut listener = carrier.listen(&address).unwrap();
    let mut dialled = carrier.connect(&address).await.unwrap();
    let mut accepted = carrier.accept(&mut listener).await.unwrap();

    let chunk = vec![0; CHUNK_BYTES_MAX];
    for stream in [&mut dialled, &mut accepted] {
        let mut written = 0;
        while let Ok(count) = timeout(Duration::from_millis(500), stream.write(&chunk)).await {
            written += count.unwrap();
            assert!(written < 2 * WINDOW_BYTES as usize, "the carrier buffers without a limit");
        }
    }
}

/// Returns whether a call delivers within `limit`, on a connection that also has stalled calls.
async fn passes_stalled_calls(address: &str, carrier: &GrpcCarrier, limit: Duration) -> bool {
    let mut listener = carrier.listen(address).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut proxy = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    let mut open = async || {
        let (sender, outgoing) = channel::<Bytes>(1);
        let method = PathAndQuery::from_static("/paxos.Carrier/Connect");
        proxy.ready().await.unwrap();
        let call = proxy.streaming(Request::new(outgoing), method, ProstCodec::<_, Bytes>::new());
        (sender, call.await.unwrap(), carrier.accept(&mut listener).await.unwrap())
    };

    let mut stalled = [open().await, open().await];
    let (mut sender, _call, mut stream) = open().await;
    let chunk = Bytes::from(vec![0; CHUNK_BYTES_MAX]);
    for (sender, ..) in &mut stalled {
        while timeout(Duration::from_millis(500), sender.send(chunk.clone())).await.is_ok() {}
    }

    sender.send(chunk).await.unwrap();
    let mut received = vec![0; CHUNK_BYTES_MAX];
    matches!(timeout(limit, stream.read_exact(&mut received)).await, Ok(Ok(_)))
}

#[tokio::test]
async fn stalled_calls_hold_up_no_other_unless_the_connection_window_is_small() {
    let (address, carrier) = server().await;
    assert!(passes_stalled_calls(&address, &carrier, SILENCE_MAX / 2).await);

    let address = free_address();
    let carrier = GrpcCarrier::default();
    let narrow = Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .add_service(carrier.clone());
    tokio::spawn(narrow.serve_with_incoming(TcpIncoming::bind(address).unwrap()));
    assert!(!passes_stalled_calls(&address.to_string(), &carrier, Duration::from_secs(1)).await);
}

#[tokio::test]
async fn carrier_dials_a_host_name() {
    let (address, carrier) = server().await;
    let _listener = carrier.listen(&address).unwrap();
    carrier.connect(&address.replace("127.0.0.1", "localhost")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn idle_call_sends_empty_messages_and_stays_open() {
    let (mut stream, mut to_node, mut from_node) = call();
    let start = Instant::now();
    while start.elapsed() < 3 * SILENCE_MAX {
        let message = timeout(2 * KEEPALIVE_INTERVAL, from_node.next()).await.unwrap();
        assert_eq!(message.unwrap(), "");
        to_node.send(Bytes::new()).await.unwrap();
    }

    stream.write_all(b"late").await.unwrap();
    assert_eq!(from_node.next().await.unwrap(), "late");
    to_node.send(Bytes::from_static(&[7])).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn reading_and_writing_end_when_the_other_side_is_silent() {
    let (mut stream, _to_node, _from_node) = call();
    let too_much = vec![0; 16 * CHUNK_BYTES_MAX];
    timeout(2 * SILENCE_MAX, stream.write_all(&too_much)).await.unwrap().unwrap_err();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn dropped_stream_sends_its_last_bytes_and_ends_a_call_that_the_other_side_keeps_open() {
    let (mut stream, mut to_node, from_node) = call();
    stream.write_all(b"last").await.unwrap();
    drop(stream);
    assert_eq!(from_node.collect::<Vec<_>>().await, ["last"]);

    let start = Instant::now();
    while to_node.send(Bytes::from_static(b"more")).await.is_ok() {
        assert!(start.elapsed() < 2 * SILENCE_MAX, "the call stays open");
        sleep(KEEPALIVE_INTERVAL).await;
    }
    assert!(start.elapsed() >= SILENCE_MAX, "the last bytes had no time to arrive");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: founds two clusters with the default timeouts"]
async fn benchmark_measures_grpc_beside_tcp() {
    let loads = [Load::closed(4).duration(Duration::from_secs(1))];
    let report = timeout(3 * PATIENCE, Box::pin(compare(&loads))).await.unwrap().unwrap();
    let cells = |name| &report.columns().iter().find(|column| column.name == name).unwrap().cells;

    assert_eq!(cells("setup"), &["tcp", "grpc"]);
    assert_eq!(cells("failed"), &["0"; 2]);
    assert!(cells("answers/s").iter().all(|rate| rate != "0"), "{report}");
}
