//! Connections over TCP, each lane on a socket of its own.
//!
//! Owns: [`Connection`], its life, and what is written to it. `receive` reads, `record` knows the bytes, and
//! `meet` dials and answers.
//! Invariants:
//! 1. A lane shares no socket with another, for what is in a socket cannot be overtaken.
//! 2. Whoever closes says why in a last record of each socket, as far as the socket takes it in time.
//! 3. A silent connection is noticed by records of life, and ends when its last holder drops it.

pub(crate) mod client;
mod connect;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod receive;
mod record;

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex as SyncMutex, MutexGuard, Weak};

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::Lane;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

pub(crate) use self::connect::{Acceptor, dial, listen};
pub(crate) use self::receive::RecvStream;
use crate::close::Close;
use crate::endpoint::Purpose;
use crate::options::Limits;
use crate::wire::Code;

/// How long a socket may take for the reason of a close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A socket, with or without TLS around it.
trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

type Socket = Box<dyn Duplex>;

/// The end of a connection: what its holders and its readers have in common.
#[derive(Debug)]
struct End(watch::Sender<Ending>);

#[derive(Debug, Default)]
struct Ending {
    /// Why it ends. The first reason counts.
    close: Option<Close>,
    /// Whether nothing more is written either, a reason included.
    over: bool,
}

impl End {
    /// Gives a reason. Returns whether it is the first.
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
        reason.expect("the sender lives in self, and there is a reason")
    }

    async fn over(&self) {
        // The sender lives in self, so that waiting cannot fail.
        let _ = self.0.subscribe().wait_for(|ending| ending.over).await;
    }
}

/// What is written to a socket.
struct Out {
    /// Taken out while it is written to: after a record that was left in the middle nothing can follow.
    half: Option<WriteHalf<Socket>>,
    records: Vec<u8>,
}

impl Out {
    /// Writes what is in `records`, unless the connection is over before.
    async fn write(&mut self, end: &End) -> Result<(), Close> {
        let records = &mut self.records;
        let mut half =
            self.half.take().ok_or_else(|| Close::lost("nothing more can be written"))?;
        let writing = async {
            half.write_all(records).await?;
            // TLS may keep what the socket did not take.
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

/// One or two sockets of the same two replicas.
pub(crate) struct Connection {
    end: Arc<End>,
    remote: SocketAddr,
    /// What the other side proved; nothing without TLS.
    key: Option<KeyPin>,
    purpose: Purpose,
    sought: ReplicaId,
    outs: Vec<Arc<Mutex<Out>>>,
    incoming: SyncMutex<VecDeque<RecvStream>>,
    /// Whoever closes it may be a thread of its own.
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

/// What a connection is made of.
struct Parts {
    sockets: Vec<Socket>,
    remote: SocketAddr,
    key: Option<KeyPin>,
    purpose: Purpose,
    sought: ReplicaId,
    registration: Registration,
}

impl Connection {
    /// The first socket is that of the control lane, or of bulk; a second one that of the log.
    fn new(parts: Parts, limits: &Limits) -> Arc<Self> {
        let Parts { sockets, remote, key, purpose, sought, registration } = parts;
        let end = Arc::new(End(watch::Sender::default()));
        let (mut outs, mut incoming) = (Vec::new(), VecDeque::new());
        for socket in sockets {
            let (read, write) = tokio::io::split(socket);
            // Of the other sockets of a link that is known once one came: an earlier release gives none there.
            let sends_keepalives = purpose == Purpose::Main && outs.is_empty();
            let limit = limits.idle_timeout;
            incoming.push_back(RecvStream::new(read, Arc::clone(&end), limit, sends_keepalives));
            outs.push(Arc::new(Mutex::new(Out { half: Some(write), records: Vec::new() })));
        }
        let (registry, number) = (Arc::clone(&registration.registry), registration.number);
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
            // Each for itself: one that the other side does not read must not silence the others.
            let (out, end) = (Arc::clone(out), Arc::clone(&end));
            tokio::spawn(keep_alive(out, Arc::downgrade(&connection), end, limits.keep_alive));
        }
        registry.hold(number, &connection);
        connection
    }

    pub(crate) fn open(self: &Arc<Self>, lane: Lane) -> SendStream {
        SendStream { connection: Arc::clone(self), at: usize::from(lane == Lane::Log) }
    }

    pub(crate) async fn accept(&self) -> Result<RecvStream, Close> {
        let next = self.incoming.lock().expect("no holder of this lock panics").pop_front();
        match next {
            Some(stream) => Ok(stream),
            None => Err(self.closed().await),
        }
    }

    pub(crate) fn close(self: &Arc<Self>, code: Code, text: &str) {
        if !self.end.begin(Close::lost("closed by this side"), false) {
            return;
        }
        let (connection, last) = (Arc::clone(self), record::close(code, text));
        let farewell = async move {
            for out in &connection.outs {
                let said = timeout(CLOSE_TIMEOUT, async {
                    let mut out = out.lock().await;
                    out.records.clone_from(&last);
                    let written = out.write(&connection.end).await;
                    if let (Ok(()), Some(half)) = (written, &mut out.half) {
                        // The other side reads the reason, and then the end.
                        let _ = half.shutdown().await;
                    }
                });
                let _ = said.await;
            }
            connection.end.begin(Close::lost("closed by this side"), true);
        };
        // After the end of the runtime it is closed without words.
        self.runtime.spawn(farewell);
    }

    /// Gives the sockets back, whoever still holds the connection.
    async fn release(&self) {
        self.incoming.lock().expect("no holder of this lock panics").clear();
        for out in &self.outs {
            out.lock().await.half = None;
        }
        *self.registration.lock().expect("no holder of this lock panics") = None;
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

    /// The replica that the dialling side looked for.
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

/// Says on a socket, once in an interval, that this side lives, and clears up after the end.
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
        // Whoever holds the lock writes, which says the same.
        if let Ok(mut out) = out.try_lock()
            && end.reason().is_none()
        {
            out.records.clone_from(&record::alive());
            // Its end is noticed by those who read.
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
            // Taken for each write, so that a close or a sign of life waits for no more than that.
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

/// The connections that a transport has over TCP, those that are being made or closed included.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    entries: SyncMutex<Entries>,
    left: Notify,
}

#[derive(Debug, Default)]
struct Entries {
    /// Each with its connection as soon as there is one.
    taken: BTreeMap<u64, Weak<Connection>>,
    next: u64,
    /// The code and text that everything is closed with, once the transport stops.
    stopped: Option<(Code, String)>,
}

/// A place in the register, given back when it is dropped.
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
        self.entries.lock().expect("no holder of this lock panics")
    }

    fn enter(self: &Arc<Self>) -> Registration {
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

    /// Closes every connection, and those that are made later too.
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

    /// Waits until there is none left. Cancel safe.
    pub(crate) async fn wait_idle(&self) {
        loop {
            // Made before the look, so that no waking in between is missed.
            let left = self.left.notified();
            if self.len() == 0 {
                return;
            }
            left.await;
        }
    }
}
