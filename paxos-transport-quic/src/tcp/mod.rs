//! Connections over TCP or a custom carrier, with one socket per lane.
//!
//! This module writes, `receive` reads, `record` defines the format, and `connect` does the
//! handshake.
//!
//! # Invariants
//!
//! - Lanes never share a socket, which avoids head-of-line blocking between them.
//! - The closing side sends its reason in a final record on each socket, time permitting.
//! - Keep-alive records detect a dead connection, and dropping the last handle closes it.

pub(crate) mod client;
mod connect;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod receive;
mod record;
mod reverse;
mod target;

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex as SyncMutex, MutexGuard};
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::Lane;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

pub(crate) use self::connect::{
    Acceptor, Pairing, adopt, dial, key_of, listen, next, read_answer, refuse, secure, tune,
};
pub(crate) use self::receive::RecvStream;
pub(crate) use self::reverse::{ReverseSockets, TAKEN};
pub(crate) use self::target::{NO_ADDRESS, Target};
use crate::close::Close;
use crate::endpoint::Purpose;
use crate::limits::Limits;
use crate::priority::prioritized;
use crate::stream_carrier::Socket;
use crate::wire::Code;

/// The time limit for sending the close reason on one socket.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection's close state, shared by its handles and readers.
#[derive(Debug)]
struct End(watch::Sender<Ending>);

#[derive(Debug, Default)]
struct Ending {
    /// The first close reason.
    close: Option<Close>,
    /// Whether writing has stopped, including of the reason.
    over: bool,
}

impl End {
    /// Sets the close reason, and returns whether it is the first.
    fn begin(&self, close: Close, over: bool) -> bool {
        let mut first = false;
        self.0.send_modify(|ending| {
            first = ending.close.is_none();
            ending.close.get_or_insert(close);
            ending.over |= over;
        });
        first
    }

    fn reason(&self) -> Option<Close> {
        self.0.borrow().close.clone()
    }

    async fn closed(&self) -> Close {
        let mut watched = self.0.subscribe();
        let ending = watched.wait_for(|ending| ending.close.is_some()).await;
        let reason = ending.ok().and_then(|ending| ending.close.clone());
        reason.expect("self owns the sender, and the wait ends only once a reason is set")
    }

    async fn over(&self) {
        // `self` owns the sender, so waiting cannot fail.
        let _ = self.0.subscribe().wait_for(|ending| ending.over).await;
    }
}

/// The write half of a socket.
struct Out {
    /// Taken during a write, so that nothing can follow a partly written record.
    half: Option<WriteHalf<Socket>>,
    records: Vec<u8>,
}

impl Out {
    /// Writes `records`, unless the connection ends first.
    async fn write(&mut self, end: &End) -> Result<(), Close> {
        let records = &mut self.records;
        let mut half =
            self.half.take().ok_or_else(|| Close::lost("nothing more can be written"))?;
        let writing = async {
            half.write_all(records).await?;
            // TLS may buffer what the socket did not accept.
            half.flush().await
        };
        let written = tokio::select! {
            written = writing => written,
            () = end.over() => return Err(end.closed().await),
        };

        records.clear();
        written.map_err(|error| Close::lost(error.to_string()))?;
        self.half = Some(half);
        Ok(())
    }
}

/// A connection between two replicas, made of one or two sockets.
pub(crate) struct Connection {
    end: Arc<End>,
    remote: SocketAddr,
    /// The other side's authenticated key, or `None` without TLS.
    key: Option<KeyPin>,
    purpose: Purpose,
    sought: ReplicaId,
    outs: Vec<Arc<Mutex<Out>>>,
    incoming: SyncMutex<VecDeque<RecvStream>>,
    /// Needed because the connection may be closed from outside the runtime.
    runtime: Handle,
    registration: SyncMutex<Option<Registration>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("remote", &self.remote)
            .field("purpose", &self.purpose)
            .finish_non_exhaustive()
    }
}

/// The result of a handshake, from which a connection is built.
struct Parts {
    sockets: Vec<Socket>,
    remote: SocketAddr,
    key: Option<KeyPin>,
    purpose: Purpose,
    sought: ReplicaId,
    registration: Registration,
}

impl Connection {
    /// The first socket carries the control or bulk lane, and the second the log lane.
    fn new(parts: Parts, limits: &Limits) -> Arc<Self> {
        let Parts { sockets, remote, key, purpose, sought, registration } = parts;
        let end = Arc::new(End(watch::Sender::default()));
        let mut outs = Vec::new();
        let mut incoming = VecDeque::new();
        for socket in sockets {
            let (read, write) = tokio::io::split(socket);
            // Other sockets expect keep-alives only after the first one arrives, as an earlier
            // release sends none there.
            let sends_keepalives = purpose == Purpose::Main && outs.is_empty();
            let limit = limits.idle_timeout;
            incoming.push_back(RecvStream::new(read, Arc::clone(&end), limit, sends_keepalives));
            outs.push(Arc::new(Mutex::new(Out { half: Some(write), records: Vec::new() })));
        }

        let registry = Arc::clone(&registration.registry);
        let number = registration.number;
        let connection = Arc::new(Self {
            end: Arc::clone(&end),
            remote,
            key,
            purpose,
            sought,
            outs,
            incoming: SyncMutex::new(incoming),
            runtime: Handle::current(),
            registration: SyncMutex::new(Some(registration)),
        });

        for out in &connection.outs {
            // One task per socket, so that a blocked socket does not stop the others' keep-alives.
            let out = Arc::clone(out);
            let end = Arc::clone(&end);
            let task = keep_alive(out, Arc::downgrade(&connection), end, limits.keep_alive);
            tokio::spawn(prioritized(task));
        }

        registry.hold(number, &connection);
        connection
    }

    pub(crate) fn open(self: &Arc<Self>, lane: Lane) -> SendStream {
        SendStream { connection: Arc::clone(self), at: usize::from(lane == Lane::Log) }
    }

    pub(crate) async fn accept(&self) -> Result<RecvStream, Close> {
        let next = self.incoming.lock().pop_front();
        match next {
            Some(stream) => Ok(stream),
            None => Err(self.closed().await),
        }
    }

    pub(crate) fn close(self: &Arc<Self>, code: Code, text: &str) {
        if !self.end.begin(Close::lost("closed by this side"), false) {
            return;
        }

        let connection = Arc::clone(self);
        let last = record::close(code, text);
        let farewell = async move {
            for out in &connection.outs {
                let said = timeout(CLOSE_TIMEOUT, async {
                    let mut out = out.lock().await;
                    out.records.clone_from(&last);
                    let written = out.write(&connection.end).await;
                    if let (Ok(()), Some(half)) = (written, &mut out.half) {
                        // The other side reads the reason, then the end of the stream.
                        let _ = half.shutdown().await;
                    }
                });
                let _ = said.await;
            }
            connection.end.begin(Close::lost("closed by this side"), true);
        };

        // If the runtime has shut down, the connection closes without a reason.
        self.runtime.spawn(farewell);
    }

    /// Closes the sockets, even if handles to the connection remain.
    async fn release(&self) {
        self.incoming.lock().clear();
        for out in &self.outs {
            out.lock().await.half = None;
        }
        *self.registration.lock() = None;
    }

    pub(crate) async fn closed(&self) -> Close {
        self.end.closed().await
    }

    pub(crate) fn close_reason(&self) -> Option<Close> {
        self.end.reason()
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.remote
    }

    pub(crate) fn asks_for_keys(&self) -> bool {
        self.key.is_some()
    }

    pub(crate) fn key(&self) -> Option<KeyPin> {
        self.key
    }

    /// Returns the replica that the dialer asked for.
    pub(crate) fn sought(&self) -> ReplicaId {
        self.sought
    }

    pub(crate) fn purpose(&self) -> Purpose {
        self.purpose
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end.begin(Close::lost("closed by this side"), true);
    }
}

/// Sends a keep-alive on one socket at every interval, and releases the connection after it ends.
async fn keep_alive(
    out: Arc<Mutex<Out>>,
    connection: Weak<Connection>,
    end: Arc<End>,
    interval: Duration,
) {
    loop {
        tokio::select! {
            () = end.over() => break,
            () = tokio::time::sleep(interval) => {}
        }

        // If the lock is held, data is being written, which serves as a keep-alive.
        if let Ok(mut out) = out.try_lock()
            && end.reason().is_none()
        {
            out.records.clone_from(&record::alive());
            // The readers detect a failed socket.
            let _ = out.write(&end).await;
        }
    }

    if let Some(connection) = connection.upgrade() {
        connection.release().await;
    }
}

/// The sending end of a lane.
#[derive(Debug)]
pub(crate) struct SendStream {
    connection: Arc<Connection>,
    at: usize,
}

impl SendStream {
    pub(crate) async fn write(&mut self, chunks: Vec<Bytes>) -> Result<(), Close> {
        let mut chunks = VecDeque::from(chunks);
        while !chunks.is_empty() {
            // Locked per write, so that a close or a keep-alive waits for at most one write.
            let mut out = self.connection.outs[self.at].lock().await;
            if let Some(reason) = self.connection.close_reason() {
                return Err(reason);
            }
            record::pack(&mut out.records, &mut chunks);
            out.write(&self.connection.end).await?;
        }
        Ok(())
    }
}

/// A transport's TCP connections, including those being opened or closed.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    entries: SyncMutex<Entries>,
    left: Notify,
}

#[derive(Debug, Default)]
struct Entries {
    /// An entry's connection is empty until its handshake completes.
    taken: BTreeMap<u64, Weak<Connection>>,
    next: u64,
    /// The close code and reason, once the transport has stopped.
    stopped: Option<(Code, String)>,
}

/// An entry in the registry, removed on drop.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Arc<Registry>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.lock().taken.remove(&self.number);
        self.registry.left.notify_waiters();
    }
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock()
    }

    pub(crate) fn enter(self: &Arc<Self>) -> Registration {
        let mut entries = self.lock();
        entries.next += 1;
        let number = entries.next;
        entries.taken.insert(number, Weak::new());
        Registration { registry: Arc::clone(self), number }
    }

    fn hold(&self, number: u64, connection: &Arc<Connection>) {
        let mut entries = self.lock();
        entries.taken.insert(number, Arc::downgrade(connection));
        let stopped = entries.stopped.clone();
        drop(entries);
        if let Some((code, text)) = stopped {
            connection.close(code, &text);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().taken.len()
    }

    /// Closes all current and future connections.
    pub(crate) fn stop(&self, code: Code, text: &str) {
        let live: Vec<_> = {
            let mut entries = self.lock();
            entries.stopped = Some((code, text.to_owned()));
            entries.taken.values().filter_map(Weak::upgrade).collect()
        };
        for connection in live {
            connection.close(code, text);
        }
    }

    /// Waits until no connection is left. Cancel safe.
    pub(crate) async fn wait_idle(&self) {
        loop {
            // Created before the check, so that no wakeup is missed.
            let left = self.left.notified();
            if self.len() == 0 {
                return;
            }
            left.await;
        }
    }
}
