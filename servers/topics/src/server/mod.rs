//! The client port: accepts connections, and limits their number, memory and time.

mod connection;
mod memory;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::process::Port;
use paxos::process::acceptor::{Acceptor, Throttle};
use paxos::process::tls::{Socket, Tls};
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::memory::Memory;
use crate::broker::Broker;

/// The time in which each step of a request must arrive, and a response must make progress.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that outstanding requests get once their connection is ending.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a client port.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The most connections. Further ones are closed at once.
    pub clients_max: usize,
    /// A connection without a request for this long is closed.
    pub idle_timeout: Duration,
    /// The certificates, if clients must use TLS.
    pub tls: Option<Arc<Tls>>,
}

impl ServerOptions {
    /// Returns a new port with these settings, for one broker.
    pub fn port(&self) -> Port {
        Port::new("clients", self.clients_max, self.tls.clone())
    }
}

/// The state that the connections of one broker share.
#[derive(Debug)]
struct Server {
    broker: Broker,
    options: ServerOptions,
    memory: Memory,
    closing: watch::Receiver<bool>,
    warnings: Mutex<Throttle>,
}

/// Serves clients until `closing` becomes true, and then answers the requests that it has started.
pub async fn serve(
    listener: TcpListener,
    port: Port,
    broker: Broker,
    options: ServerOptions,
    closing: watch::Receiver<bool>,
) {
    let acceptor = Acceptor::for_port(listener, port);

    let server = Arc::new(Server {
        broker,
        options,
        memory: Memory::new(),
        closing,
        warnings: Mutex::default(),
    });

    let admit = |stream| {
        let server = Arc::clone(&server);
        async move {
            let socket = Socket::accept(stream, server.options.tls.as_deref()).await?;
            let connections = &server.broker.traffic().connections;
            connections.fetch_add(1, Ordering::Relaxed);
            let outcome = connection::run(&server, socket).await;
            connections.fetch_sub(1, Ordering::Relaxed);
            outcome
        }
    };
    let refuse = |_, _| {
        server.broker.traffic().refused_connections.fetch_add(1, Ordering::Relaxed);
    };
    acceptor.serve(server.closing.clone(), DRAIN_TIMEOUT, admit, refuse).await;
}
