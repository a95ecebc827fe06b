//! Accepts the clients of one replica and runs their connections.
//!
//! At most [`Shared::clients_max`] connections are served at a time.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::io::{self, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use crate::acceptor::{Acceptor, REFUSAL_TIMEOUT};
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
    slots: Arc<Semaphore>,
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
            access,
            started: Instant::now(),
            budget,
            commands: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            slots: Arc::new(Semaphore::new(clients_max)),
        })
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.clients_max - self.slots.available_permits()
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
    let admit = |socket| {
        shared.accepted.fetch_add(1, Ordering::Relaxed);
        let connection =
            Connection::accept(H::SERVER, socket, Arc::clone(&shared), closing.clone());
        let handler = handler();
        async move { connection.await?.run(handler).await }
    };
    let refuse = |socket, permit| {
        shared.refused.fetch_add(1, Ordering::Relaxed);
        refuse(socket, permit);
    };

    let acceptor = Acceptor::new(listener, Arc::clone(&shared.slots));
    acceptor.serve(closing.clone(), DRAIN_TIMEOUT, admit, refuse).await;
}

/// Tells a surplus client why it is disconnected.
fn refuse(mut socket: TcpStream, permit: Option<OwnedSemaphorePermit>) {
    let Some(permit) = permit else {
        // Tokio does not know yet that a new socket is writable; the system call does not block.
        let _sent = socket.into_std().and_then(|mut socket| socket.write_all(REFUSAL));
        return;
    };

    // Closing with a request unread would reset the connection, which can discard the reply.
    let linger = async move {
        socket.write_all(REFUSAL).await?;
        socket.shutdown().await?;
        io::copy(&mut socket, &mut io::sink()).await
    };
    tokio::spawn(async move {
        let _closed = timeout(REFUSAL_TIMEOUT, linger).await;
        drop(permit);
    });
}
