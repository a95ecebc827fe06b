//! A carrier over WebSocket, which accepts its connections on a route of an axum service.
//!
//! It also needs [`Names`]. The library's mutual TLS runs inside each connection, so
//! the route has no authentication of its own, and a proxy cannot read what it forwards.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use adapter_kit::Names;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::uri::Authority;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use futures::{SinkExt as _, StreamExt as _};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

const PATH: &str = "/paxos";
/// The most connections that wait for the node to accept them. Further ones get 503.
const BACKLOG: usize = 128;
/// A larger message ends its connection.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Proxies close idle connections, nginx after 60 s, and a client's link may be idle for longer.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(15);
/// The other side counts as gone after this long without a message.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The carrier of one node or client. Clones share the route.
#[derive(Clone, Default)]
pub(crate) struct WebSockets {
    /// Leads to the node's listener, and is closed once that is dropped.
    incoming: Arc<Mutex<Option<Sender<DuplexStream>>>>,
    names: Names,
}

impl WebSockets {
    /// Returns the route to merge into the node's service. A client needs none.
    pub(crate) fn route(&self) -> Router {
        Router::new().route(PATH, get(upgrade)).with_state(self.clone())
    }

    fn incoming(&self) -> MutexGuard<'_, Option<Sender<DuplexStream>>> {
        self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl paxos::quic::StreamCarrier for WebSockets {
    type Stream = DuplexStream;
    type Listener = Receiver<DuplexStream>;

    /// Binds nothing, because the service owns the port.
    fn listen(&self, _address: &str) -> io::Result<Self::Listener> {
        let mut incoming = self.incoming();
        if incoming.as_ref().is_some_and(|sender| !sender.is_closed()) {
            return Err(ErrorKind::AddrInUse.into());
        }

        let (sender, listener) = mpsc::channel(BACKLOG);
        *incoming = Some(sender);
        Ok(listener)
    }

    async fn accept(&self, listener: &mut Self::Listener) -> io::Result<DuplexStream> {
        listener.recv().await.ok_or_else(|| ErrorKind::NotConnected.into())
    }

    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        // The address may come from another node, and must not choose the path.
        let invalid = |error| io::Error::new(ErrorKind::InvalidInput, error);
        let authority: Authority = address.parse().map_err(invalid)?;

        let socket = TcpStream::connect(&self.names.resolve(address).await?[..]).await?;
        socket.set_nodelay(true)?;

        let url = format!("ws://{authority}{PATH}");
        let connected = client_async_with_config(url, socket, Some(limits())).await;
        Ok(byte_stream(connected.map_err(io::Error::other)?.0))
    }
}

/// Answers a WebSocket handshake, and passes the connection to the node.
async fn upgrade(State(carrier): State<WebSockets>, request: Request) -> Response {
    let response = match create_response_with_body(&request, Body::empty) {
        Ok(response) => response,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let sender = carrier.incoming().clone();
    let Some(permit) = sender.and_then(|sender| sender.try_reserve_owned().ok()) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is stopped or busy\n").into_response();
    };

    // The upgrade completes only after the response is sent.
    let upgrading = hyper::upgrade::on(request);
    tokio::spawn(async move {
        let Ok(Ok(upgraded)) = timeout(SILENCE_MAX, upgrading).await else { return };
        let stream = TokioIo::new(upgraded);
        let socket = WebSocketStream::from_raw_socket(stream, Role::Server, Some(limits())).await;
        permit.send(byte_stream(socket));
    });
    response
}

/// Limits the memory of a connection, whose other side is not authenticated yet.
pub(crate) fn limits() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(MESSAGE_BYTES_MAX / 4)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * MESSAGE_BYTES_MAX)
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX))
}

/// Turns binary messages into a stream of bytes. A task copies them, so that pings are sent even
/// while nobody polls the stream.
pub(crate) fn byte_stream<S>(socket: WebSocketStream<S>) -> DuplexStream
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (stream, pipe) = tokio::io::duplex(MESSAGE_BYTES_MAX);
    tokio::spawn(relay(socket, pipe));
    stream
}

/// Copies in both directions until the connection ends. Neither direction waits for the other.
async fn relay<S: AsyncRead + AsyncWrite + Unpin>(socket: WebSocketStream<S>, pipe: DuplexStream) {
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
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        loop {
            let message = match timeout(PING_INTERVAL, reader.read(&mut buffer)).await {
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
