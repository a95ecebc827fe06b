//! Tests the carrier and the benchmark in one process.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::ErrorKind;
use std::time::Duration;

use adapter_kit::scenario;
use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _};
use paxos::bench::Load;
use paxos::quic::StreamCarrier as _;
use testkit::{PATIENCE, free_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::bench::{compare, serve_route};
use crate::carrier::{
    MESSAGE_BYTES_MAX, PING_INTERVAL, SILENCE_MAX, WebSockets, byte_stream, limits,
};

/// Starts three HTTP servers, which outlive the restarts of their nodes.
async fn servers() -> ([String; 3], Vec<WebSockets>) {
    let addresses = [(); 3].map(|()| free_address().to_string());
    let carriers = try_join_all(addresses.iter().map(|address| serve_route(address))).await;
    (addresses, carriers.unwrap())
}

/// Returns a node's stream, and the other side of its connection in memory.
async fn connection() -> (DuplexStream, WebSocketStream<DuplexStream>) {
    let (near, far) = tokio::io::duplex(4 * MESSAGE_BYTES_MAX);
    let near = WebSocketStream::from_raw_socket(near, Role::Server, Some(limits())).await;
    (byte_stream(near), WebSocketStream::from_raw_socket(far, Role::Client, None).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_suite() {
    let (addresses, carriers) = servers().await;
    let addresses = addresses.each_ref().map(String::as_str);
    let make = async |address: &str| {
        carriers[addresses.iter().position(|own| *own == address).unwrap()].clone()
    };
    println!("{}", Box::pin(paxos::sim::suite::carrier(addresses, make)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_shared_scenario() {
    let (addresses, carriers) = servers().await;
    let scenario =
        scenario::run(addresses, |node, settings| settings.carrier(carriers[node].clone()));
    Box::pin(scenario).await.unwrap();
}

#[tokio::test]
async fn route_accepts_only_while_the_node_listens() {
    let address = free_address().to_string();
    let carrier = serve_route(&address).await.unwrap();
    let refusal = async || carrier.connect(&address).await.unwrap_err().to_string();
    assert!(refusal().await.contains("503"));

    let listener = carrier.listen(&address).unwrap();
    assert_eq!(carrier.listen(&address).unwrap_err().kind(), ErrorKind::AddrInUse);
    carrier.connect(&address).await.unwrap();

    drop(listener);
    assert!(refusal().await.contains("503"));
}

#[tokio::test]
async fn address_cannot_choose_the_path() {
    let address = free_address().to_string();
    let carrier = serve_route(&address).await.unwrap();
    let error = carrier.connect(&format!("{address}/counter?:1")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn idle_connection_sends_pings_and_stays_open() {
    let (mut stream, mut other) = connection().await;
    let start = Instant::now();
    while start.elapsed() < 3 * SILENCE_MAX {
        let message = timeout(2 * PING_INTERVAL, other.next()).await.unwrap();
        assert!(message.unwrap().unwrap().is_ping());
    }

    stream.write_all(b"late").await.unwrap();
    assert_eq!(other.next().await.unwrap().unwrap(), Message::binary(b"late".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn reading_ends_when_the_other_side_is_silent() {
    let (mut stream, _other) = connection().await;
    assert_eq!(timeout(2 * SILENCE_MAX, stream.read(&mut [0])).await.unwrap().unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn message_over_the_limit_ends_the_connection() {
    let (mut stream, mut other) = connection().await;
    for bytes in [MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX + 1] {
        other.send(Message::binary(vec![0; bytes])).await.unwrap();
    }

    let received = timeout(PING_INTERVAL, stream.read_to_end(&mut Vec::new())).await;
    assert_eq!(received.unwrap().unwrap(), MESSAGE_BYTES_MAX);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: founds three clusters with the default timeouts"]
async fn benchmark_measures_each_transport() {
    let loads = [Load::closed(4).duration(Duration::from_secs(1))];
    let report = timeout(3 * PATIENCE, Box::pin(compare(&loads))).await.unwrap().unwrap();
    let cells = |name| &report.columns().iter().find(|column| column.name == name).unwrap().cells;

    assert_eq!(cells("setup"), &["quic", "tcp", "websocket"]);
    assert_eq!(cells("failed"), &["0"; 3]);
    assert!(cells("answers/s").iter().all(|rate| rate != "0"), "{report}");
}
