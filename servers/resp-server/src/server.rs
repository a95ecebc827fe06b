//! Accepts the clients of one replica and runs their connections.
//!
//! At most [`Shared::clients_max`] connections are served at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use paxos::process::Port;
use paxos::process::acceptor::{Acceptor, refuse};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::access::Access;
use crate::budget::Budget;
use crate::connection::{Connection, Handler};
use crate::limits::DRAIN_TIMEOUT;

/// The reply to a connection over the limit. Clients match on Redis's wording.
const REFUSAL: &[u8] = b"-ERR max number of clients reached\r\n";

/// State shared by the connections of one replica.
#[derive(Debug)]
pub struct Shared {
    /// When the server started.
    pub started: Instant,
    /// Upper limit on the process's memory, excluding keys and values.
    pub memory_bound: usize,
    /// Maximum number of connections.
    pub clients_max: usize,
    /// Buffer memory for the connections.
    pub budget: Arc<Budget>,
    /// Commands answered.
    pub commands: AtomicU64,
    /// Connections accepted since startup.
    pub accepted: AtomicU64,
    /// Connections refused because there were too many.
    pub refused: AtomicU64,
    pub(crate) access: Access,
    port: Port,
    has_data: AtomicBool,
}

impl Shared {
    /// Returns the state of a server without connections.
    pub fn new(
        budget: Arc<Budget>,
        memory_bound: usize,
        clients_max: usize,
        access: Access,
    ) -> Arc<Self> {
        Arc::new(Self {
            memory_bound,
            clients_max,
            port: Port::new("clients", clients_max, access.tls.clone()),
            access,
            started: Instant::now(),
            budget,
            commands: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            has_data: AtomicBool::new(false),
        })
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.port.connections()
    }

    /// Returns the client port, for [`paxos::process::monitor()`].
    pub fn port(&self) -> Port {
        self.port.clone()
    }

    /// Returns whether the server has had its data at any time.
    pub(crate) fn has_data(&self, handler: &impl Handler) -> bool {
        if !self.has_data.load(Ordering::Relaxed) && handler.has_data() {
            self.has_data.store(true, Ordering::Relaxed);
        }
        self.has_data.load(Ordering::Relaxed)
    }
}

/// Serves each client with a new handler, until `closing` becomes true. Then stops accepting, and
/// gives open connections [`DRAIN_TIMEOUT`] to receive their outstanding replies.
pub async fn serve<H: Handler>(
    listener: TcpListener,
    mut handler: impl FnMut() -> H,
    shared: Arc<Shared>,
    closing: watch::Receiver<bool>,
) {
    if shared.access.denies(listener.local_addr().ok()) {
        tracing::warn!(
            "protected mode refuses clients on other machines: pass --password-file, or \
             --protected-mode no"
        );
    }

    let admit = |socket| {
        shared.accepted.fetch_add(1, Ordering::Relaxed);
        let connection =
            Connection::accept(H::SERVER, socket, Arc::clone(&shared), closing.clone());
        let handler = handler();
        async move { connection.await?.run(handler).await }
    };
    let refuse = |socket, permit| {
        shared.refused.fetch_add(1, Ordering::Relaxed);
        refuse(socket, permit, REFUSAL);
    };

    let acceptor = Acceptor::for_port(listener, shared.port());
    acceptor.serve(closing.clone(), DRAIN_TIMEOUT, admit, refuse).await;
}
