//! A carrier over gRPC. Each connection is one bidirectional call, whose messages are its bytes.

use std::fmt;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures::channel::mpsc::{Sender, channel};
use futures::{SinkExt as _, Stream, StreamExt as _, future::BoxFuture};
use http::uri::PathAndQuery;
use hyper_util::client::legacy::connect::HttpConnector;
use paxos_transport_quic::{Resolver, StreamCarrier};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{sleep, timeout};
use tonic::transport::{Endpoint, Error, Server};
use tonic::{Request, Response, Status, Streaming, body::Body};
use tonic_prost::ProstCodec;

use crate::shared_port::{
    Backlog, CHUNK_BYTES_MAX, KEEPALIVE_INTERVAL, Listener, REFUSAL, SILENCE_MAX, accept, authority,
};

/// Its messages are `google.protobuf.BytesValue`, which prost implements for `Bytes`.
const METHOD: &str = "/paxos.Carrier/Connect";
/// A chunk with its tag and length. A larger message ends the call.
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES_MAX + 4;
/// A call carries at most one flow-control window per round trip.
const WINDOW_BYTES: u32 = 4 << 20;
/// The largest window of HTTP/2, for the server. A proxy may put many calls on one connection, and
/// a call whose reader has stalled keeps its share of that connection's window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

type MakeEndpoint = dyn Fn(&str) -> Result<Endpoint, Error> + Send + Sync;

/// Carries a node's traffic over calls of `/paxos.Carrier/Connect`, beside your own gRPC services.
///
/// Pass it to `settings.carrier`. A node also passes a clone to `add_service`, on the server that
/// [`GrpcCarrier::server`] begins.
#[derive(Clone, Default)]
pub struct GrpcCarrier {
    backlog: Backlog,
    names: Arc<Resolver>,
    endpoint: Option<Arc<MakeEndpoint>>,
}

impl GrpcCarrier {
    /// Returns `Server::builder()` with the flow-control windows and the keep-alive that links
    /// need. With tonic's smaller windows, a stalled call holds up the others on its connection.
    pub fn server() -> Server {
        Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keepalive_interval(Some(SILENCE_MAX))
    }

    /// Dials the endpoint that `make` returns for `HOST:PORT`, in place of `http://HOST:PORT`. For
    /// a port with TLS, return an `https` endpoint with a `tls_config`.
    ///
    /// The carrier still opens the socket to `HOST:PORT`, and sets the window and the keep-alive.
    #[must_use]
    pub fn with_endpoint(
        self,
        make: impl Fn(&str) -> Result<Endpoint, Error> + Send + Sync + 'static,
    ) -> Self {
        Self { endpoint: Some(Arc::new(make)), ..self }
    }
}

impl fmt::Debug for GrpcCarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcCarrier").finish_non_exhaustive()
    }
}

impl StreamCarrier for GrpcCarrier {
    type Stream = DuplexStream;
    type Listener = Listener;

    fn listen(&self, _address: &str) -> io::Result<Listener> {
        self.backlog.listen()
    }

    async fn accept(&self, listener: &mut Listener) -> io::Result<DuplexStream> {
        accept(listener).await
    }

    /// Gives each call its own TCP connection, so that a snapshot cannot delay a heartbeat.
    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        // This error displays only "transport error", whatever its cause.
        let with_cause = |error| io::Error::other(Status::from_error(Box::new(error)));

        let authority = authority(address)?;
        let endpoint = match &self.endpoint {
            Some(make) => make(authority.as_str()),
            None => Endpoint::from_shared(format!("http://{authority}")),
        };
        let endpoint = endpoint
            .map_err(with_cause)?
            .initial_stream_window_size(WINDOW_BYTES)
            .http2_keep_alive_interval(SILENCE_MAX);

        let found = self.names.lookup(address).await?;
        let resolver = tower::service_fn(move |_| ready(io::Result::Ok(found.clone().into_iter())));
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.enforce_http(false);
        connector.set_nodelay(true);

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
        let backlog = self.backlog.clone();
        let pass_on = tower::service_fn(move |call: Request<Streaming<Bytes>>| {
            let Some(place) = backlog.reserve() else {
                return ready(Err(Status::unavailable(REFUSAL)));
            };
            let (sender, outgoing) = channel(1);
            place.send(byte_stream(call.into_inner(), sender));
            ready(Ok(Response::new(outgoing.map(Ok))))
        });
        let mut server = tonic::server::Grpc::new(ProstCodec::new())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        Box::pin(async move { Ok(server.streaming(pass_on, request).await) })
    }
}

/// Turns a call's messages into a stream of bytes. Each direction waits only for its own reader.
fn byte_stream(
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
            // An idle call sends empty messages, because a proxy does not forward HTTP/2's pings.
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

#[cfg(test)]
mod tests;
