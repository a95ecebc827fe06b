//! A carrier over gRPC, which is one more service of a tonic server. It also needs [`Names`].
//! The library's mutual TLS runs inside each call, so the service checks no credentials.

use std::future::ready;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use adapter_kit::Names;
use bytes::{Bytes, BytesMut};
use futures::channel::mpsc::{Receiver, Sender, channel};
use futures::{SinkExt as _, Stream, StreamExt as _, future::BoxFuture};
use http::uri::{Authority, PathAndQuery};
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming, body::Body, transport::Endpoint};
use tonic_prost::ProstCodec;

/// Its messages are `google.protobuf.BytesValue`, which prost implements for `Bytes`.
const METHOD: &str = "/paxos.Carrier/Connect";
/// The most calls that wait for the node to accept them. Further ones get `UNAVAILABLE`.
pub(crate) const BACKLOG: usize = 128;
pub(crate) const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// A chunk with its tag and length. A larger message ends the call.
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES_MAX + 4;
/// A call carries at most one flow-control window per round trip. Set it on the server too.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;
/// The largest window of HTTP/2, for the server. A proxy may put many calls on one connection, and
/// a call whose reader has stalled keeps its share of that connection's window.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// An idle call sends empty messages, because a proxy does not forward the pings of HTTP/2.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The other side counts as gone after this long without a message.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The carrier of one node or client. A node also passes a clone to its server's `add_service`.
#[derive(Clone, Default)]
pub(crate) struct GrpcCarrier {
    /// Leads to the node's listener, and is closed once that is dropped.
    incoming: Arc<Mutex<Option<Sender<DuplexStream>>>>,
    names: Names,
}

impl paxos::quic::StreamCarrier for GrpcCarrier {
    type Stream = DuplexStream;
    type Listener = Receiver<DuplexStream>;

    /// Binds nothing, because the server owns the port.
    fn listen(&self, _address: &str) -> io::Result<Self::Listener> {
        let mut incoming = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        if incoming.as_ref().is_some_and(|sender| !sender.is_closed()) {
            return Err(ErrorKind::AddrInUse.into());
        }

        // The channel has one further slot for its sender.
        let (sender, listener) = channel(BACKLOG - 1);
        *incoming = Some(sender);
        Ok(listener)
    }

    async fn accept(&self, listener: &mut Self::Listener) -> io::Result<DuplexStream> {
        listener.next().await.ok_or_else(|| ErrorKind::NotConnected.into())
    }

    /// Gives each call its own TCP connection, so that a snapshot cannot delay a heartbeat.
    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        // The address may come from another node, and must not choose the path.
        let invalid = |error| io::Error::new(ErrorKind::InvalidInput, error);
        let authority: Authority = address.parse().map_err(invalid)?;
        let endpoint = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(io::Error::other)?
            .initial_stream_window_size(WINDOW_BYTES)
            .http2_keep_alive_interval(SILENCE_MAX);

        let found = self.names.resolve(address).await?;
        let resolver = tower::service_fn(move |_| ready(io::Result::Ok(found.clone().into_iter())));
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.enforce_http(false);
        connector.set_nodelay(true);

        // This error displays only "transport error", whatever its cause.
        let with_cause = |error| io::Error::other(Status::from_error(Box::new(error)));
        let connection = endpoint.connect_with_connector(connector).await.map_err(with_cause)?;
        let mut client =
            tonic::client::Grpc::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX);
        client.ready().await.map_err(with_cause)?;

        let (sender, outgoing) = channel(1);
        let method = PathAndQuery::from_static(METHOD);
        let response = client.streaming(Request::new(outgoing), method, ProstCodec::new()).await;
        Ok(byte_stream(response.map_err(io::Error::other)?.into_inner(), sender))
    }
}

impl tonic::server::NamedService for GrpcCarrier {
    const NAME: &str = "paxos.Carrier";
}

impl tower::Service<http::Request<Body>> for GrpcCarrier {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let incoming = Arc::clone(&self.incoming);
        let accept = tower::service_fn(move |call: Request<Streaming<Bytes>>| {
            let (sender, outgoing) = channel(1);
            let stream = byte_stream(call.into_inner(), sender);
            let mut node = incoming.lock().unwrap_or_else(PoisonError::into_inner);
            ready(match node.as_mut().map(|node| node.try_send(stream)) {
                Some(Ok(())) => Ok(Response::new(outgoing.map(Ok))),
                Some(Err(_)) | None => Err(Status::unavailable("the node is stopped or busy")),
            })
        });
        let mut server = tonic::server::Grpc::new(ProstCodec::new())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        Box::pin(async move { Ok(server.streaming(accept, request).await) })
    }
}

/// Turns a call's messages into a stream of bytes. Each direction waits only for its own reader.
pub(crate) fn byte_stream(
    mut incoming: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
    mut outgoing: Sender<Bytes>,
) -> DuplexStream {
    let (stream, pipe) = tokio::io::duplex(CHUNK_BYTES_MAX);
    let (mut reader, mut writer) = tokio::io::split(pipe);

    let receive = async move {
        while let Ok(Some(Ok(chunk))) = timeout(SILENCE_MAX, incoming.next()).await {
            // Fails if the stream was dropped, whose last bytes must still be sent.
            let _ = writer.write_all(&chunk).await;
        }
    };
    let send = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES_MAX);
            let read = timeout(KEEPALIVE_INTERVAL, reader.read_buf(&mut buffer)).await;
            let has_ended = matches!(read, Ok(Ok(0) | Err(_)));
            if has_ended || outgoing.send(buffer.split().freeze()).await.is_err() {
                break;
            }
        }
        // Cancelling the call would discard bytes in flight, so the other side gets time to end it.
        drop(outgoing);
        sleep(SILENCE_MAX).await;
    };

    tokio::spawn(async { tokio::select!(() = receive => {}, () = send => {}) });
    stream
}
