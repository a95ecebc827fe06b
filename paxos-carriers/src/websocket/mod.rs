//! A carrier over WebSocket. Each connection's bytes are its binary messages.

use std::fmt;
use std::future::{Ready, ready};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use paxos_transport_quic::{Resolver, StreamCarrier};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use crate::shared_port::{
    Backlog, CHUNK_BYTES_MAX, KEEPALIVE_INTERVAL, Listener, REFUSAL, SILENCE_MAX, accept, authority,
};

/// Every kind of socket is boxed, so that the protocol's code is compiled once.
type Socket = Box<dyn Duplex>;
type Wrap = dyn Fn(String, TcpStream) -> BoxFuture<'static, io::Result<Socket>> + Send + Sync;

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Carries a node's traffic over WebSocket, on one route of your HTTP service.
///
/// Pass it to `settings.carrier`. A node also serves a clone at [`WebSockets::PATH`], in axum with
/// `route_service`. It is a tower service, so any server on hyper will do that allows upgrades.
/// The server's sockets need `TCP_NODELAY`, which a listener of `paxos::process` sets.
#[derive(Clone, Default)]
pub struct WebSockets {
    backlog: Backlog,
    names: Arc<Resolver>,
    tls: Option<Arc<Wrap>>,
}

impl WebSockets {
    /// The path that nodes and clients dial.
    pub const PATH: &str = "/paxos";

    /// Dials `wss://`, for a proxy or a port with HTTPS. `handshake` gets the host's name and the
    /// connected socket, and returns the stream of your TLS library.
    #[must_use]
    pub fn with_tls<F, S>(
        self,
        handshake: impl Fn(String, TcpStream) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let wrap = move |host, socket| {
            handshake(host, socket).map(|stream| Ok(Box::new(stream?) as Socket)).boxed()
        };
        Self { tls: Some(Arc::new(wrap)), ..self }
    }

    /// Answers a WebSocket handshake, and passes the connection to the node.
    fn upgrade(&self, request: Request<()>) -> Response<String> {
        let response = match create_response_with_body(&request, String::new) {
            Ok(response) => response,
            Err(error) => return refusal(StatusCode::BAD_REQUEST, &error),
        };
        let Some(place) = self.backlog.reserve() else {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, &REFUSAL);
        };

        // The upgrade completes only after the response is sent.
        let upgrading = hyper::upgrade::on(request);
        tokio::spawn(async move {
            let Ok(Ok(upgraded)) = timeout(SILENCE_MAX, upgrading).await else { return };
            let socket: Socket = Box::new(TokioIo::new(upgraded));
            let socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(limits()));
            place.send(byte_stream(socket.await));
        });
        response
    }
}

impl fmt::Debug for WebSockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebSockets").finish_non_exhaustive()
    }
}

impl StreamCarrier for WebSockets {
    type Stream = DuplexStream;
    type Listener = Listener;

    fn listen(&self, _address: &str) -> io::Result<Listener> {
        self.backlog.listen()
    }

    async fn accept(&self, listener: &mut Listener) -> io::Result<DuplexStream> {
        accept(listener).await
    }

    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        let authority = authority(address)?;
        let socket = TcpStream::connect(&self.names.lookup(address).await?[..]).await?;
        socket.set_nodelay(true)?;

        let socket: Socket = match &self.tls {
            // A URL has brackets around an IPv6 address, and a certificate does not.
            Some(wrap) => {
                wrap(authority.host().trim_matches(['[', ']']).to_owned(), socket).await?
            }
            None => Box::new(socket),
        };

        // The scheme is not sent, so this URL serves with TLS too.
        let url = format!("ws://{authority}{}", Self::PATH);
        let connected = client_async_with_config(url, socket, Some(limits())).await;
        Ok(byte_stream(connected.map_err(io::Error::other)?.0))
    }
}

impl<B> tower::Service<Request<B>> for WebSockets {
    type Response = Response<String>;
    type Error = !;
    type Future = Ready<Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        ready(Ok(self.upgrade(request.map(drop))))
    }
}

fn refusal(status: StatusCode, reason: &dyn fmt::Display) -> Response<String> {
    let mut response = Response::new(format!("{reason}\n"));
    *response.status_mut() = status;
    response
}

/// Limits the memory of a connection, whose other side is not authenticated yet.
fn limits() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(CHUNK_BYTES_MAX / 4)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * CHUNK_BYTES_MAX)
        .max_frame_size(Some(CHUNK_BYTES_MAX))
        .max_message_size(Some(CHUNK_BYTES_MAX))
}

/// Turns binary messages into a stream of bytes. A task copies them, so that pings are sent even
/// while nobody polls the stream.
fn byte_stream(socket: WebSocketStream<Socket>) -> DuplexStream {
    let (stream, pipe) = tokio::io::duplex(CHUNK_BYTES_MAX);
    tokio::spawn(relay(socket, pipe));
    stream
}

/// Copies in both directions until the connection ends. Neither direction waits for the other.
async fn relay(socket: WebSocketStream<Socket>, pipe: DuplexStream) {
    let (mut sink, mut messages) = socket.split();
    let (mut reader, mut writer) = tokio::io::split(pipe);

    let receive = async {
        while let Ok(Some(Ok(message))) = timeout(SILENCE_MAX, messages.next()).await {
            if let Message::Binary(bytes) = message {
                // Fails if the stream was dropped, whose last bytes must still be sent.
                let _ = writer.write_all(&bytes).await;
            }
        }
    };

    let send = async {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        loop {
            let message = match timeout(KEEPALIVE_INTERVAL, reader.read(&mut buffer)).await {
                Ok(Ok(0) | Err(_)) => break,
                Ok(Ok(count)) => Message::Binary(Bytes::copy_from_slice(&buffer[..count])),
                Err(_idle) => Message::Ping(Bytes::new()),
            };
            if sink.send(message).await.is_err() {
                break;
            }
        }

        // The other side answers the close once it has read everything, which ends `receive`.
        let _ = sink.close().await;
        sleep(SILENCE_MAX).await;
    };

    tokio::select! {
        () = receive => {}
        () = send => {}
    }
}

#[cfg(test)]
mod tests;
