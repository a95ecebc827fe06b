//! The state shared by all tasks of a transport.
//!
//! # Invariants
//!
//! - Locks are taken in this order: peers, link, queue, inbox.
//! - No lock is held across an await.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use paxos_core::ids::{ClusterId, Incarnation, ReplicaId};
use paxos_core::membership::KeyPin;
use paxos_core::pacing::Throttle;
use paxos_core::port::TransportCounters;
use quinn::Endpoint;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::carrier::Carrier;
use crate::close::{Close, KeyFault, NEW_REPLICA_HINT};
use crate::connection::Connection;
use crate::identity::Identity;
use crate::inbox::Inbox;
use crate::limits::Limits;
use crate::paths::LinkPath;
use crate::peer::{Candidate, Installed, Peer};
use crate::port::Port;
use crate::resolve::Resolver;
use crate::send_errors::SendErrors;
use crate::tcp;
use crate::tls::SharedRoster;
use crate::wire::{self, Code, Hello};

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    pub(crate) identity: Identity,
    pub(crate) limits: Limits,
    pub(crate) roster: SharedRoster,
    /// The carrier used for dialling.
    pub(crate) carrier: Carrier,
    /// The port of the control endpoint that the transport runs on. It overrides `carrier`.
    pub(crate) port: Option<Arc<Port>>,
    pub(crate) dials_on_request: bool,
    /// Unused with a port, which has its own.
    pub(crate) resolver: Resolver,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) send_errors: SendErrors,
    pub(crate) tcp: Arc<tcp::Registry>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) counts: Counts,
    pub(crate) incarnation: OnceLock<Incarnation>,
    pub(crate) peers: RwLock<BTreeMap<ReplicaId, Entry>>,
    /// Set under the lock of `peers` when the transport is dropped.
    pub(crate) stopped: AtomicBool,
    /// Needed because the membership may be changed from outside the runtime.
    pub(crate) runtime: Handle,
    numbers: AtomicU64,
    reported: Mutex<BTreeMap<Reported, Throttle<Instant>>>,
    /// The first and the latest of each peer's recent refusals of an unknown key.
    unknown_keys: Mutex<BTreeMap<Option<ReplicaId>, (Instant, Instant)>>,
    /// Limits concurrent removal notices.
    pub(crate) dismissals: Semaphore,
}

/// The most concurrent removal notices, which also limits what a stolen former key can occupy.
const DISMISSALS_MAX: usize = 4;

/// How long a node may have a member's address without being a member before that is reported.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// A peer and the task that dials it.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) peer: Arc<Peer>,
    pub(crate) dialer: Option<AbortHandle>,
}

/// A kind of refusal, for rate limiting its reports.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Reported {
    peer: Option<ReplicaId>,
    code: Code,
    by_peer: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) frames_sent: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) frames_received: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    pub(crate) dropped_oldest: AtomicU64,
    /// Shared with the peers, which increment it.
    pub(crate) dropped_down: Arc<AtomicU64>,
    pub(crate) refused_full: AtomicU64,
    pub(crate) refused_down: AtomicU64,
    pub(crate) coalesced: AtomicU64,
    pub(crate) links_up: AtomicU64,
    pub(crate) handshakes_refused: AtomicU64,
}

impl Counts {
    pub(crate) fn read(&self) -> TransportCounters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut counters = TransportCounters::default();
        counters.frames_sent = read(&self.frames_sent);
        counters.bytes_sent = read(&self.bytes_sent);
        counters.frames_received = read(&self.frames_received);
        counters.bytes_received = read(&self.bytes_received);
        counters.dropped_oldest = read(&self.dropped_oldest);
        counters.dropped_down = read(&self.dropped_down);
        counters.refused_full = read(&self.refused_full);
        counters.refused_down = read(&self.refused_down);
        counters.coalesced = read(&self.coalesced);
        counters.links_up = read(&self.links_up);
        counters.handshakes_refused = read(&self.handshakes_refused);
        counters
    }
}

impl Shared {
    pub(crate) fn new(
        cluster: ClusterId,
        replica: ReplicaId,
        identity: Identity,
        limits: Limits,
        roster: SharedRoster,
        carrier: Carrier,
        (endpoints, send_errors): (Vec<Endpoint>, SendErrors),
    ) -> Self {
        Self {
            cluster,
            replica,
            identity,
            limits,
            roster,
            carrier,
            port: None,
            dials_on_request: false,
            resolver: Resolver::default(),
            endpoints,
            send_errors,
            tcp: Arc::default(),
            inbox: Arc::default(),
            counts: Counts::default(),
            incarnation: OnceLock::new(),
            peers: RwLock::default(),
            stopped: AtomicBool::new(false),
            runtime: Handle::current(),
            numbers: AtomicU64::new(0),
            reported: Mutex::default(),
            unknown_keys: Mutex::default(),
            dismissals: Semaphore::new(DISMISSALS_MAX),
        }
    }

    /// Returns this replica's Hello. Panics before the transport is started.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            versions: wire::SPOKEN,
            replica: self.replica,
            frame_max: self.limits.frame_bytes_max,
            features: 0,
            cluster: self.cluster,
            incarnation: *self.incarnation.get().expect("handshakes run only after `start`"),
        }
    }

    /// Checks a Hello's version and cluster, and that its replica id is `owner`.
    pub(crate) fn check(&self, hello: &Hello, owner: ReplicaId) -> Result<(), Close> {
        let refuse = |code, text| Err(Close::ours(code, text));
        // With several supported versions, the agreed one would apply to the following frames.
        if wire::SPOKEN.agree(hello.versions).is_none() {
            let text = format!(
                "no common protocol version: {} offered, {} supported",
                hello.versions,
                wire::SPOKEN
            );
            return refuse(Code::Version, text);
        }

        if hello.cluster != self.cluster {
            return refuse(
                Code::Cluster,
                format!("cluster {} does not match cluster {}", hello.cluster, self.cluster),
            );
        }

        if hello.replica != owner {
            return refuse(
                Code::Replica,
                format!("it claims to be {}, expected {owner}", hello.replica),
            );
        }
        Ok(())
    }

    /// Returns whether a replica takes over the address of the member that it replaces.
    fn inherits_addresses(&self) -> bool {
        self.port.is_some()
    }

    /// Returns whether `id` is the earlier holder of this replica's address, so that dialling it
    /// would reach this replica.
    pub(crate) fn is_predecessor(&self, id: ReplicaId) -> bool {
        let roster = self.roster.current();
        let addresses = |id| roster.addresses(id).iter().map(|at| at.to_ascii_lowercase());
        self.inherits_addresses() && id < self.replica && addresses(id).eq(addresses(self.replica))
    }

    pub(crate) fn path_of(&self, connection: &Connection) -> LinkPath {
        match (&self.port, connection) {
            (Some(port), _) => port.paths.of_connection(connection),
            (None, Connection::Quic(_)) => LinkPath::Quic,
            (None, Connection::Tcp(_)) => LinkPath::Tcp,
        }
    }

    pub(crate) fn peer(&self, id: ReplicaId) -> Option<Arc<Peer>> {
        let peers = self.peers.read();
        peers.get(&id).map(|entry| Arc::clone(&entry.peer))
    }

    /// Makes a handshaken connection the peer's link, if its key is still the peer's.
    pub(crate) fn install(&self, peer: &Peer, candidate: Candidate) -> Result<Installed, Close> {
        let pin = candidate.pin;
        if let Some(reason) = candidate.connection.close_reason() {
            return Err(reason);
        }

        let number = || self.numbers.fetch_add(1, Ordering::Relaxed) + 1;
        let installed = peer.install(candidate, &self.limits, &self.inbox, number)?;
        if installed.new_link.is_some() {
            self.counts.links_up.fetch_add(1, Ordering::Relaxed);
        }

        // Checked after the link is visible, so that either this or a concurrent membership change
        // sees the other.
        let known =
            self.peer(peer.id).is_some_and(|known| core::ptr::eq(Arc::as_ptr(&known), peer));
        if !known || !self.roster.current().knows(peer.id, pin.as_ref()) {
            let close = Close::ours(Code::Key, "its key was removed from the membership");
            peer.lost(installed.connection_number, &close, &self.inbox);
            return Err(close);
        }

        Ok(installed)
    }

    /// Counts a dropped handshake. Emits no event, as unauthenticated peers control the rate.
    pub(crate) fn reject_handshake(&self, remote: SocketAddr, why: &str) {
        self.counts.handshakes_refused.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(%remote, error = why, "dropped an incoming handshake");
    }

    /// Returns whether a refusal is expected while a new replica takes over a member's address: its
    /// key is first unknown, and then known while the old member is still dialled.
    fn is_part_of_replacement(&self, peer: Option<ReplicaId>, close: &Close, now: Instant) -> bool {
        if !self.inherits_addresses() {
            return false;
        }
        if close.key_fault != Some(KeyFault::Unknown) {
            return close.key_fault == Some(KeyFault::OtherMember);
        }

        let mut refusals = self.unknown_keys.lock();
        let pause_max = self.limits.backoff.1 + self.limits.handshake_timeout;
        refusals.retain(|_, (_, latest)| now.duration_since(*latest) <= pause_max);
        let (first, latest) = refusals.entry(peer).or_insert((now, now));
        *latest = now;
        now.duration_since(*first) < REPLACEMENT_TIMEOUT
    }

    /// Counts a refusal, and reports it unless the same kind was reported recently.
    pub(crate) fn refused(&self, peer: Option<ReplicaId>, close: &Close) {
        let Some(code) = close.code.filter(|code| code.is_refusal()) else {
            return;
        };
        self.counts.handshakes_refused.fetch_add(1, Ordering::Relaxed);

        let kind = Reported { peer, code, by_peer: close.by_peer };
        let now = paxos_env::time::now();
        if self.is_part_of_replacement(peer, close, now) {
            return tracing::debug!(reason = %close.text, "a member is being replaced");
        }

        {
            let mut reported = self.reported.lock();
            if !reported.entry(kind).or_default().admit(now, self.limits.refused_interval) {
                return;
            }
        }

        let what = match code {
            Code::Cluster => "wrong cluster",
            Code::Replica => "wrong replica id",
            Code::Version => "wrong version",
            Code::Incarnation => "wrong incarnation",
            Code::Key if close.key_fault == Some(KeyFault::Certificate) => "bad certificate",
            Code::Key
                if self.inherits_addresses() && close.key_fault == Some(KeyFault::Unknown) =>
            {
                "not a member"
            }
            Code::Key => "wrong key",
            Code::Timeout => "too slow",
            Code::Removed => "no longer a member",
            Code::Protocol | Code::Shutdown | Code::Superseded | Code::Idle | Code::NotLinked => {
                "protocol violation"
            }
        };

        let reason = if close.by_peer {
            format!("{what}: refused by the peer, which says: {}", close.text)
        } else {
            format!("{what}: {}", close.text)
        };
        // The host logs the event.
        self.inbox.push_refused(peer, reason);
    }
}

/// Returns the member and key that the other side authenticated as, or `None` without TLS.
pub(crate) fn proven(
    shared: &Shared,
    connection: &Connection,
) -> Result<Option<(ReplicaId, KeyPin)>, Close> {
    if !connection.asks_for_keys() {
        return Ok(None);
    }

    let unknown = || {
        Close::ours(Code::Key, format!("its key is not pinned for any member; {NEW_REPLICA_HINT}"))
    };
    let pin = connection.key().ok_or_else(unknown)?;
    let owner = shared.roster.current().owner(&pin).ok_or_else(unknown)?;
    Ok(Some((owner, pin)))
}
