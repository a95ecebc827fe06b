//! Tests the carrier on axum servers in this process, and its connections in memory.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use axum::Router;
use axum::serve::ListenerExt as _;
use futures::{SinkExt as _, StreamExt as _};
use paxos_transport_quic::StreamCarrier as _;
use testkit::free_address;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufStream, DuplexStream};
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::{Socket, WebSockets, byte_stream, limits};
use crate::shared_port::{CHUNK_BYTES_MAX, KEEPALIVE_INTERVAL, SILENCE_MAX};
use crate::tests::{
    accepts_only_with_room, dials_a_name_but_no_path, passes_the_scenario, passes_the_suite,
};

fn server() -> (String, WebSockets) {
    let address = free_address();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(1024).unwrap().tap_io(|socket| drop(socket.set_nodelay(true)));

    // The path is written out, because nodes of other releases dial it.
    let carrier = WebSockets::default();
    let router = Router::new().route_service("/paxos", carrier.clone());
    tokio::spawn(axum::serve(listener, router).into_future());
    (address.to_string(), carrier)
}

/// Returns a node's stream, and the other side of its connection in memory.
async fn connection() -> (DuplexStream, WebSocketStream<DuplexStream>) {
    let (near, far) = tokio::io::duplex(4 * CHUNK_BYTES_MAX);
    let near: Socket = Box::new(near);
    let near = WebSocketStream::from_raw_socket(near, Role::Server, Some(limits())).await;
    (byte_stream(near), WebSocketStream::from_raw_socket(far, Role::Client, None).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_suite() {
    passes_the_suite(server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn carrier_passes_the_shared_scenario() {
    passes_the_scenario(server).await;
}

#[tokio::test]
async fn route_accepts_only_while_the_node_listens_and_has_room() {
    accepts_only_with_room(server, "503").await;
}

#[tokio::test]
async fn address_may_be_a_name_but_cannot_choose_the_path() {
    dials_a_name_but_no_path(server).await;
}

#[tokio::test]
async fn carrier_with_tls_uses_the_stream_or_the_error_of_its_handshake() {
    let (address, node) = server();
    let mut listener = node.listen(&address).unwrap();
    // Like a TLS stream, this one sends nothing until it is flushed.
    let client = WebSockets::default().with_tls(async |host, socket| match host.as_str() {
        "localhost" => Ok(BufStream::new(socket)),
        _ => Err(std::io::Error::other(format!("no certificate for {host}"))),
    });

    let error = client.connect(&address).await.unwrap_err();
    assert_eq!(error.to_string(), "no certificate for 127.0.0.1");

    let mut dialled = client.connect(&address.replace("127.0.0.1", "localhost")).await.unwrap();
    dialled.write_u8(7).await.unwrap();
    assert_eq!(node.accept(&mut listener).await.unwrap().read_u8().await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn idle_connection_sends_pings_and_stays_open() {
    let (mut stream, mut other) = connection().await;
    let start = Instant::now();
    while start.elapsed() < 3 * SILENCE_MAX {
        let message = timeout(2 * KEEPALIVE_INTERVAL, other.next()).await.unwrap();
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
    for bytes in [CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1] {
        other.send(Message::binary(vec![0; bytes])).await.unwrap();
    }

    let received = timeout(KEEPALIVE_INTERVAL, stream.read_to_end(&mut Vec::new())).await;
    assert_eq!(received.unwrap().unwrap(), CHUNK_BYTES_MAX);
}
