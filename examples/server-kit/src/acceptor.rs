//! Accepts client connections up to a limit, and sets the surplus aside to be refused.
//!
//! # Invariants
//!
//! - Admitted and lingering connections each hold a permit, so their descriptors are bounded.
//! - A failing `accept` is retried after a pause, and warnings are rate-limited.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use paxos_core::pacing;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::timeout;

/// The most refused connections that stay open while their clients read the reason.
const LINGERING_MAX: usize = 16;
/// How long each of them may stay open.
pub const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed `accept`. Without a free descriptor it would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The least time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A new connection. Its permit must be kept until it is closed.
#[derive(Debug)]
pub enum Accepted {
    /// Within the limit.
    Admitted(TcpStream, OwnedSemaphorePermit),
    /// Over the limit. With a permit it may linger for [`REFUSAL_TIMEOUT`]; without one it must be
    /// closed at once.
    Surplus(TcpStream, Option<OwnedSemaphorePermit>),
}

/// A listener with a connection limit.
#[derive(Debug)]
pub struct Acceptor {
    listener: TcpListener,
    slots: Arc<Semaphore>,
    lingering: Arc<Semaphore>,
    refusals: Throttle,
    failures: Throttle,
}

impl Acceptor {
    /// Admits one connection for each permit of `slots`.
    pub fn new(listener: TcpListener, slots: Arc<Semaphore>) -> Self {
        Self {
            listener,
            slots,
            lingering: Arc::new(Semaphore::new(LINGERING_MAX)),
            refusals: Throttle::default(),
            failures: Throttle::default(),
        }
    }

    /// Waits for the next connection. Cancel safe.
    pub async fn next(&mut self) -> Accepted {
        let socket = loop {
            match self.listener.accept().await {
                Ok((socket, _)) => break socket,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if let Some(failures) = self.failures.count() {
                        let port = self.port();
                        tracing::warn!(port, failures, %error, "cannot accept a client; retrying");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        };
        if let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() {
            return Accepted::Admitted(socket, slot);
        }

        if let Some(refused) = self.refusals.count() {
            tracing::warn!(
                port = self.port(),
                refused,
                "max number of clients reached: refusing new connections until others close"
            );
        }
        Accepted::Surplus(socket, Arc::clone(&self.lingering).try_acquire_owned().ok())
    }

    /// Runs a task for each admitted client until `closing` becomes true. Then closes the listener,
    /// and waits up to `drain_timeout` for the tasks.
    pub async fn serve<F: Future<Output = io::Result<()>> + Send + 'static>(
        mut self,
        mut closing: watch::Receiver<bool>,
        drain_timeout: Duration,
        mut admit: impl FnMut(TcpStream) -> F,
        mut refuse: impl FnMut(TcpStream, Option<OwnedSemaphorePermit>),
    ) {
        // Each connection holds a sender; the receiver ends when the last one is dropped.
        let (alive, mut all_gone) = mpsc::channel::<()>(1);
        loop {
            let accepted = tokio::select! {
                accepted = self.next() => accepted,
                _ = closing.wait_for(|closing| *closing) => break,
            };
            match accepted {
                Accepted::Surplus(socket, permit) => refuse(socket, permit),
                Accepted::Admitted(socket, slot) => {
                    // Without the box, the task would have space for the future twice.
                    let connection = Box::pin(admit(socket));
                    let alive = alive.clone();
                    tokio::spawn(async move {
                        if let Err(error) = connection.await {
                            tracing::debug!(%error, "client connection failed");
                        }
                        drop((slot, alive));
                    });
                }
            }
        }

        drop((self, alive));
        if timeout(drain_timeout, all_gone.recv()).await.is_err() {
            tracing::warn!(
                connections = all_gone.sender_strong_count(),
                "closing clients that did not read their replies in time"
            );
        }
    }

    fn port(&self) -> Option<u16> {
        self.listener.local_addr().ok().map(|address| address.port())
    }
}

/// Counts and rate-limits one kind of warning.
#[derive(Debug, Default)]
pub struct Throttle {
    total: u64,
    warnings: pacing::Throttle<Instant>,
}

impl Throttle {
    /// Counts an occurrence. Returns the total so far if a warning is due.
    pub fn count(&mut self) -> Option<u64> {
        self.total += 1;
        self.warnings.admit(Instant::now(), WARNING_INTERVAL).then_some(self.total)
    }
}
