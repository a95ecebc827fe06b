//! The values of `--transport`, and the servers that some of them need.

use std::fmt;
use std::io;

use clap::ValueEnum;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use paxos::Settings;
use paxos::transport::{Carrier, ChannelCarrier, StreamCarrier};
use paxos_carriers::{GrpcCarrier, WebSockets};
use tokio::task::JoinSet;
use tonic::transport::server::TcpIncoming;

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Transport {
    /// Frames in memory, without TLS; not with --app
    Memory,
    /// QUIC
    Quic,
    /// TCP with mutual TLS
    Tcp,
    /// TCP without TLS; not with --app
    TcpPlain,
    /// Mutual TLS inside gRPC calls; needs --app
    Grpc,
    /// Mutual TLS inside WebSocket connections; needs --app
    Websocket,
    /// A carrier of messages over a channel in this process; needs --app
    Messages,
}

impl Transport {
    /// Returns the protocol, if it is one that the library has sockets for.
    pub(crate) fn built_in(self) -> Option<Carrier> {
        match self {
            Self::Quic => Some(Carrier::Quic),
            Self::Tcp => Some(Carrier::Tcp),
            Self::TcpPlain => Some(Carrier::TcpPlain),
            Self::Memory | Self::Grpc | Self::Websocket | Self::Messages => None,
        }
    }

    /// Returns whether only `Settings` can choose it, which plain nodes do not have.
    pub(crate) fn needs_app(self) -> bool {
        matches!(self, Self::Grpc | Self::Websocket | Self::Messages)
    }

    /// Adds it to the settings that all nodes and clients of one cluster share.
    pub(crate) fn add_to(self, settings: Settings) -> Settings {
        let settings = settings.transport(self.built_in());
        match self {
            Self::Grpc => settings.carrier(Served::new(serve_grpc)),
            Self::Websocket => settings.carrier(Served::new(serve_websockets)),
            Self::Messages => settings.message_carrier(ChannelCarrier::default()),
            Self::Memory | Self::Quic | Self::Tcp | Self::TcpPlain => settings,
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no value is skipped").get_name())
    }
}

type Serve<C> = fn(C, TcpIncoming) -> BoxFuture<'static, ()>;

/// Starts a carrier and its server for each node that listens, so that all can share their settings.
struct Served<C> {
    dialler: C,
    serve: Serve<C>,
}

impl<C: Default> Served<C> {
    fn new(serve: Serve<C>) -> Self {
        Self { dialler: C::default(), serve }
    }
}

impl<C: StreamCarrier + Clone + Default> StreamCarrier for Served<C> {
    type Stream = C::Stream;
    type Listener = (C, C::Listener, JoinSet<()>);

    fn listen(&self, address: &str) -> io::Result<Self::Listener> {
        let incoming = TcpIncoming::bind(address.parse().map_err(io::Error::other)?)?;
        let carrier = C::default();
        let listener = carrier.listen(address)?;

        let mut server = JoinSet::new();
        server.spawn((self.serve)(carrier.clone(), incoming.with_nodelay(Some(true))));
        Ok((carrier, listener, server))
    }

    async fn accept(&self, (carrier, listener, _): &mut Self::Listener) -> io::Result<C::Stream> {
        carrier.accept(listener).await
    }

    async fn connect(&self, address: &str) -> io::Result<C::Stream> {
        self.dialler.connect(address).await
    }

    fn allows_tcp_fallback(&self, _: &str) -> bool {
        false
    }
}

// Neither server has a router, which would add axum to the build.

fn serve_grpc(carrier: GrpcCarrier, incoming: TcpIncoming) -> BoxFuture<'static, ()> {
    GrpcCarrier::server().serve_with_incoming(carrier, incoming).map(drop).boxed()
}

fn serve_websockets(carrier: WebSockets, incoming: TcpIncoming) -> BoxFuture<'static, ()> {
    let service = TowerToHyperService::new(carrier);
    let connections = incoming.for_each(move |socket| {
        if let Ok(socket) = socket {
            let http = http1::Builder::new();
            tokio::spawn(
                http.serve_connection(TokioIo::new(socket), service.clone()).with_upgrades(),
            );
        }
        std::future::ready(())
    });
    connections.boxed()
}
