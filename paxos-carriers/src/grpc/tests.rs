//! Tests the carrier on tonic servers in this process, and its calls in memory.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc::{Receiver, Sender, channel};
use futures::{SinkExt as _, StreamExt as _};
use http::uri::PathAndQuery;
use paxos_transport_quic::StreamCarrier as _;
use testkit::{PATIENCE, free_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic_prost::ProstCodec;

use super::{GrpcCarrier, WINDOW_BYTES, byte_stream};
use crate::shared_port::{CHUNK_BYTES_MAX, KEEPALIVE_INTERVAL, REFUSAL, SILENCE_MAX};
use crate::tests::{
    accepts_only_with_room, dials_a_name_but_no_path, passes_the_scenario, passes_the_suite,
};

fn server() -> (String, GrpcCarrier) {
    serve_on(GrpcCarrier::server())
}

fn serve_on(server: Server) -> (String, GrpcCarrier) {
    let address = free_address();
    let carrier = GrpcCarrier::default();
    let incoming = TcpIncoming::bind(address).unwrap().with_nodelay(Some(true));
    tokio::spawn(server.serve_with_incoming(carrier.clone(), incoming));
    (address.to_string(), carrier)
}

/// Returns a node's stream, and the other side of its call in memory.
fn call() -> (DuplexStream, Sender<Bytes>, Receiver<Bytes>) {
    let (to_node, incoming) = channel(1);
    let (outgoing, from_node) = channel(1);
    (byte_stream(incoming.map(Ok), outgoing), to_node, from_node)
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
async fn service_accepts_only_while_the_node_listens_and_has_room() {
    accepts_only_with_room(server, REFUSAL).await;
}

#[tokio::test]
async fn address_may_be_a_name_but_cannot_choose_the_path() {
    dials_a_name_but_no_path(server).await;
}

#[tokio::test]
async fn failure_to_connect_names_its_cause() {
    let error = GrpcCarrier::default().connect(&free_address().to_string()).await.unwrap_err();
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn carrier_dials_the_endpoint_that_it_is_given() {
    let address = free_address();
    let carrier = GrpcCarrier::default().with_endpoint(|address| {
        Endpoint::from_shared(format!("http://{address}"))?.user_agent("own")
    });
    let (agents, mut seen) = tokio::sync::mpsc::channel(1);
    let recording =
        tower::ServiceExt::map_request(carrier.clone(), move |call: http::Request<_>| {
            agents.try_send(call.headers()["user-agent"].clone()).unwrap();
            call
        });
    let incoming = TcpIncoming::bind(address).unwrap();
    tokio::spawn(GrpcCarrier::server().serve_with_incoming(recording, incoming));

    let _listener = carrier.listen(&address.to_string()).unwrap();
    carrier.connect(&address.to_string()).await.unwrap();
    assert!(seen.recv().await.unwrap().as_bytes().starts_with(b"own"));
}

#[tokio::test]
async fn message_over_the_limit_ends_the_call() {
    let (address, carrier) = server();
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
    let (address, carrier) = server();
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
    let (address, carrier) = server();
    assert!(passes_stalled_calls(&address, &carrier, SILENCE_MAX / 2).await);

    let narrow = GrpcCarrier::server().initial_connection_window_size(WINDOW_BYTES);
    let (address, carrier) = serve_on(narrow);
    assert!(!passes_stalled_calls(&address, &carrier, Duration::from_secs(1)).await);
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
