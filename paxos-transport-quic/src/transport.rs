//! The [`Transport`] implementation, and the handle that reconfigures it.
//!
//! # Invariants
//!
//! - Dropping the transport closes every connection and socket, and ends every task.
//! - A peer whose key the membership does not accept has no link.

use core::fmt;
use core::task::{Context, Poll};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::membership::{FormerMember, Member, Membership};
use paxos_core::port::{Frame, Released, Sent, Transport, TransportCounters, TransportEvent};
use quinn::Endpoint;
use quinn::crypto::rustls::QuicServerConfig;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::carrier::Carrier;
use crate::closable::{DRAIN_TIMEOUT, Sockets};
use crate::close::Close;
use crate::connection::Connection;
use crate::control::{self, Admission, ControlEndpoint};
use crate::endpoint::Purpose;
use crate::error::{QuicError, RosterError};
use crate::expiry::ExpiryWatch;
use crate::handshakes::Handshakes;
use crate::identity::{Form, Identity};
use crate::inbox::{Outlet, StopOnDrop};
use crate::listen::{ListenSpec, Listeners};
use crate::options::QuicOptions;
use crate::paths::LinkPath;
use crate::peer::Peer;
use crate::port::Handler;
use crate::shared::{Entry, Shared};
use crate::tcp;
use crate::tls::{self, FormerMembers, Roster, SharedRoster, Trust};
use crate::wire::Code;
use crate::{endpoint, hello, moving, port_links, redial, wire};

/// Carries frames between replicas over QUIC, or over the configured [`QuicOptions::carrier`].
pub struct QuicTransport {
    shared: Arc<Shared>,
    _expiry: Option<ExpiryWatch>,
    outlet: Outlet,
    server: Option<quinn::ServerConfig>,
    listeners: Vec<tcp::Acceptor>,
    /// Given to the control endpoint's port when the transport starts.
    handler: Option<Handler>,
    address: Option<SocketAddr>,
    control: Option<ControlEndpoint>,
    /// Taken when the transport closes.
    sockets: Option<Sockets>,
    /// The accept tasks, and the task that detects the runtime's shutdown.
    tasks: Vec<JoinHandle<()>>,
}

/// Reconfigures and observes a transport that a node owns.
#[derive(Clone)]
pub struct QuicHandle {
    shared: Arc<Shared>,
}

/// The current state of a link.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The peer.
    pub peer: ReplicaId,
    /// The peer's incarnation.
    pub incarnation: Incarnation,
    /// The side that dialled.
    pub dialled_by: ReplicaId,
    /// The peer's address.
    pub remote: SocketAddr,
    /// QUIC's round-trip estimate, or `None` over TCP.
    pub round_trip: Option<core::time::Duration>,
    /// QUIC's count of lost packets, or `None` over TCP.
    pub packets_lost: Option<u64>,
    /// What its main connection runs on.
    pub path: LinkPath,
    /// A path that is not the port's own, and on which it still has a connection of any kind.
    #[doc(hidden)]
    pub foreign_path: Option<LinkPath>,
}

impl fmt::Debug for QuicTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicTransport")
            .field("replica", &self.shared.replica)
            .field("cluster", &self.shared.cluster)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for QuicHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicHandle").field("replica", &self.shared.replica).finish_non_exhaustive()
    }
}

impl QuicTransport {
    /// Validates the options and binds the sockets. Dialling and accepting begin with
    /// [`Transport::start`].
    ///
    /// Call it within a tokio runtime with the time and I/O drivers enabled, and keep that runtime
    /// alive.
    pub fn new(mut options: QuicOptions) -> Result<Self, QuicError> {
        if let Some(control) = &options.control {
            options.carriers = vec![Carrier::Quic];
            options.form = Form::Certificate;
            options.limits = control.limits().clone();
        }
        let QuicOptions { cluster, replica, membership, identity, carriers, limits, .. } = options;
        let carrier = carriers[0];
        limits.check()?;
        if carriers.contains(&Carrier::Tcp) && carriers.contains(&Carrier::TcpPlain) {
            return Err(QuicError::OneTcp);
        }
        if options.form == Form::Raw && options.authority.is_some() {
            return Err(QuicError::NothingToCertify);
        }
        let roster =
            Roster::new(&membership, options.authority.as_ref()).map_err(QuicError::Roster)?;
        if !roster.contains(replica) {
            return Err(QuicError::NotMember(replica));
        }
        roster.check_own(replica, &identity)?;
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(QuicError::NoRuntime);
        }
        let roster = SharedRoster::new(roster, options.form);
        let spec = ListenSpec {
            carriers,
            names: options.listen,
            udp: options.sockets,
            runtime: options.runtime,
            tcp: options.tcp_listeners,
            replica,
        };
        let listeners = match &options.control {
            Some(control) => Listeners::of_control(control)?,
            None => Listeners::open(spec, &limits, &identity, &roster)?,
        };
        let expiry = options.authority.map(|_| ExpiryWatch::start(&identity, replica.to_string()));
        let crypto = server_crypto(&identity, &roster, options.control.as_ref())?;
        let server = endpoint::server_config(crypto, &limits, Purpose::Main);
        let endpoints = (listeners.endpoints, listeners.send_errors);
        let mut shared =
            Shared::new(cluster, replica, identity, limits, roster, carrier, endpoints);
        shared.port = options.control.as_ref().map(|control| Arc::clone(control.port()));
        shared.dials_on_request = options.dials_on_request;
        let shared = Arc::new(shared);
        let handler = shared.port.as_ref().map(|_| port_links::handler(&shared)).transpose()?;

        // The sockets die with this runtime, which may not be the host's, so end the event queue
        // then.
        let stop = StopOnDrop(Arc::clone(&shared.inbox));
        let sentinel = tokio::spawn(async move {
            let _stop = stop;
            core::future::pending::<()>().await;
        });
        Ok(Self {
            _expiry: expiry,
            outlet: Outlet::new(Arc::clone(&shared.inbox)),
            shared,
            handler,
            server: Some(server),
            listeners: listeners.tcp,
            address: listeners.first,
            control: options.control,
            sockets: Some(listeners.sockets),
            tasks: vec![sentinel],
        })
    }

    /// Returns the address of the first socket, which shows the port chosen for port 0.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.address.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }

    /// Returns a handle that remains usable after a node takes the transport.
    pub fn handle(&self) -> QuicHandle {
        QuicHandle { shared: Arc::clone(&self.shared) }
    }
}

/// Returns the TLS configuration for accepting members, and control connections if there are any.
fn server_crypto(
    identity: &Identity,
    roster: &SharedRoster,
    control: Option<&ControlEndpoint>,
) -> Result<QuicServerConfig, QuicError> {
    let roster = roster.clone();
    let (trust, alpn) = match control {
        Some(control) => (
            Trust::MembersOrControl(roster, control.credentials().clone()),
            &tls::ALPN_WITH_CONTROL[..],
        ),
        None => (Trust::Members { roster, expected: None }, &[tls::ALPN_MAIN, tls::ALPN_BULK][..]),
    };
    tls::server_config(identity, trust, alpn).map_err(QuicError::tls)
}

impl Transport for QuicTransport {
    fn replica(&self) -> ReplicaId {
        self.shared.replica
    }

    fn frame_bytes_max(&self) -> usize {
        self.shared.limits.frame_bytes_max as usize
    }

    fn start(&mut self, incarnation: Incarnation) {
        let server = self.server.take().expect("a transport is started once");
        self.shared.incarnation.set(incarnation).expect("a transport is started once");

        let roster = self.shared.roster.current();
        let peers = roster.members().filter(|id| *id != self.shared.replica);
        for id in peers {
            add_peer(&self.shared, id);
        }

        // Accept only now that the peers are registered.
        let control = self.control.as_ref().map(ControlEndpoint::stop_accepting);
        for endpoint in &self.shared.endpoints {
            endpoint.set_server_config(Some(match &self.shared.port {
                Some(port) => port.adapt(endpoint, server.clone()),
                None => server.clone(),
            }));
            let accepting = accept(Arc::clone(&self.shared), endpoint.clone(), control.clone());
            self.tasks.push(self.shared.runtime.spawn(accepting));
        }

        if let Some((port, handler)) = self.shared.port.as_ref().zip(self.handler.take()) {
            port.replicas.get_or_init(|| handler);
        }
        for acceptor in self.listeners.drain(..) {
            let accepting = accept_tcp(Arc::clone(&self.shared), acceptor);
            self.tasks.push(self.shared.runtime.spawn(accepting));
        }
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let counts = &self.shared.counts;
        let peers = self.shared.peers.read();
        let Some(Entry { peer, .. }) = peers.get(&to) else {
            counts.refused_down.fetch_add(1, Ordering::Relaxed);
            return Sent::Down;
        };

        let pushed = peer.queue(frame.lane).push(frame, peer.frame_max());
        match pushed.sent {
            Sent::Full => {
                counts.refused_full.fetch_add(1, Ordering::Relaxed);
            }
            Sent::Down => {
                counts.refused_down.fetch_add(1, Ordering::Relaxed);
            }
            Sent::Queued | Sent::TooLarge => {}
        }

        if pushed.dropped > 0 {
            counts.dropped_oldest.fetch_add(pushed.dropped, Ordering::Relaxed);
            tracing::debug!(peer = %to, dropped = pushed.dropped, "control lane is full");
        }
        if pushed.coalesced {
            counts.coalesced.fetch_add(1, Ordering::Relaxed);
        }
        pushed.sent
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.outlet.poll(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.shared.counts.read()
    }

    fn admits(&self, members: &[Member]) -> Result<(), String> {
        let lonely = members.iter().find(|member| member.addresses.is_empty());
        if let Some(member) = lonely {
            return Err(format!("{} has no address: add one so that peers can dial it", member.id));
        }
        let roster = self.shared.roster.current();
        let next = Roster::of(members, roster.authority()).map_err(|error| error.to_string())?;
        roster.check_change(&next)
    }

    fn locked_out_by(&self, members: &[Member]) -> Vec<ReplicaId> {
        let shared = &self.shared;
        // An unusable list is reported by `admits`.
        let Ok(roster) = Roster::of(members, shared.roster.current().authority()) else {
            return Vec::new();
        };

        let peers = shared.peers.read();
        let proven =
            peers.iter().filter_map(|(id, entry)| Some((*id, entry.peer.link().as_ref()?.pin?)));
        let proven = proven.chain([(shared.replica, shared.identity.pin())]);
        let invalid =
            proven.filter(|(id, pin)| roster.contains(*id) && !roster.knows(*id, Some(pin)));
        invalid.map(|(id, _)| id).collect()
    }

    fn set_former(&mut self, former: &[FormerMember], farewell: &Frame) {
        let header = wire::header(farewell.len() as u32, farewell.channel);
        let mut frame = header.to_vec();
        farewell.chunks.iter().for_each(|chunk| frame.extend_from_slice(chunk));
        self.shared.roster.replace_former(FormerMembers::new(former, frame.into()));
    }

    fn set_members(&mut self, members: &[Member]) {
        let authority = self.shared.roster.current().authority().cloned();
        match Roster::of(members, authority.as_ref()) {
            Ok(roster) => apply_roster(&self.shared, roster),
            // The membership is already in the log and cannot be refused here.
            Err(error) => tracing::error!(
                replica = self.shared.replica.number(),
                %error,
                "cannot apply the membership, keeping the current links: change the membership \
                 again"
            ),
        }
    }

    fn release(&mut self) -> Released {
        let closing = self.close();
        Box::pin(async move {
            if let Some(closing) = closing {
                // A task that its runtime cancelled has closed the sockets too.
                let _ = closing.await;
            }
        })
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.close();
    }
}

impl QuicTransport {
    /// Closes everything, once. Returns the task that closes the sockets, if they are still open.
    fn close(&mut self) -> Option<JoinHandle<()>> {
        let sockets = self.sockets.take()?;
        self.close_links();
        self.listeners.clear();
        if let Some(port) = &self.shared.port {
            port.close();
        }

        if self.server.is_some() {
            // Never started, so there is no peer to notify.
            return None;
        }
        let handle = self.handle();
        let tasks = core::mem::take(&mut self.tasks);
        Some(self.shared.runtime.spawn(async move {
            for task in tasks {
                // An acceptor holds its TCP listener until the abort takes effect.
                let _ = task.await;
            }
            let _ = timeout(DRAIN_TIMEOUT, handle.wait_idle()).await;
            drop(sockets);
        }))
    }

    fn close_links(&self) {
        let close = Close::ours(Code::Shutdown, "the replica is stopping");
        // Close first, because a connection dropped with its task sends no reason.
        for endpoint in &self.shared.endpoints {
            endpoint.close(Code::Shutdown.number(), close.text.as_bytes());
        }

        self.shared.tcp.stop(Code::Shutdown, &close.text);
        for task in &self.tasks {
            task.abort();
        }

        let mut peers = self.shared.peers.write();
        for entry in peers.values() {
            if let Some(dialer) = &entry.dialer {
                dialer.abort();
            }
            entry.peer.cut(&close, &self.shared.inbox, |_| true);
        }

        peers.clear();
        // Stops a surviving handle from starting new dialers.
        self.shared.stopped.store(true, Ordering::Relaxed);
        drop(peers);
        self.shared.inbox.stop();
    }
}

impl QuicHandle {
    /// Makes one attempt to link to `member`, under [`QuicOptions::dial_on_request`]. Does nothing
    /// during a link, another attempt or the pause after either, so repeat it as long as needed.
    pub fn dial(&self, member: ReplicaId) {
        if let Some(peer) = self.shared.peer(member) {
            peer.dial_requested.notify_waiters();
        }
    }

    /// Moves the link to `member` to one of the port's own paths, with no loss of frames. One call
    /// at a time per member.
    #[doc(hidden)]
    pub async fn move_link(&self, member: ReplicaId) -> Result<(), String> {
        let Some(peer) = self.shared.peer(member) else { return Ok(()) };
        Box::pin(moving::move_link(&self.shared, &peer)).await.map_err(|close| close.text)
    }

    /// Also dials `member` at `address`, in place of any address suggested earlier.
    pub fn suggest_address(&self, member: ReplicaId, address: &str) {
        self.shared.roster.suggest(member, address.to_owned());
    }

    /// Applies a new membership. Links whose keys it does not accept end immediately, and new
    /// members are dialled unless the transport was dropped.
    pub fn set_membership(&self, membership: &Membership) -> Result<(), RosterError> {
        let authority = self.shared.roster.current().authority().cloned();
        apply_roster(&self.shared, Roster::new(membership, authority.as_ref())?);
        Ok(())
    }

    /// Switches to another key, which the membership must accept for this replica.
    ///
    /// To rotate a key, pin the new one beside the old, call this, and then unpin the old one,
    /// which reconnects its links. Clones of the identity, such as a client listener's, switch too.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), QuicError> {
        let replica = self.shared.replica;
        self.shared.roster.current().check_own(replica, identity)?;
        self.shared.identity.replace(identity);
        Ok(())
    }

    /// Returns the links that are up, ordered by peer id.
    pub fn links(&self) -> Vec<LinkStatus> {
        let peers = self.shared.peers.read();
        let port = self.shared.port.as_ref();
        let status = |entry: &Entry| {
            let slot = entry.peer.link();
            let link = slot.as_ref()?;
            let (round_trip, packets_lost) = link.connection.path();
            Some(LinkStatus {
                peer: entry.peer.id,
                incarnation: link.incarnation,
                dialled_by: link.dialled_by,
                remote: link.connection.remote_address(),
                round_trip,
                packets_lost,
                path: self.shared.path_of(&link.connection),
                foreign_path: port.and_then(|port| moving::foreign_path(&port.paths, link)),
            })
        };
        peers.values().filter_map(status).collect()
    }

    /// Returns the number of open connections, including those being opened or closed.
    pub fn connections(&self) -> usize {
        let endpoints = self.shared.endpoints.iter();
        let quic: usize = endpoints.map(Endpoint::open_connections).sum();
        quic + self.shared.tcp.len()
    }

    /// Waits until every closed connection has finished shutting down. Cancel safe.
    pub async fn wait_idle(&self) {
        for endpoint in &self.shared.endpoints {
            endpoint.wait_idle().await;
        }
        self.shared.tcp.wait_idle().await;
    }
}

/// Installs a roster, ends the links whose keys it does not accept, and dials new members.
fn apply_roster(shared: &Arc<Shared>, roster: Roster) {
    let wanted: Vec<_> = roster.members().filter(|id| *id != shared.replica).collect();
    shared.roster.replace(roster);
    if shared.incarnation.get().is_none() {
        return;
    }
    let roster = shared.roster.current();
    if let Some(port) = &shared.port {
        port.reverse.set_members(&roster);
    }

    {
        let mut peers = shared.peers.write();
        let close = Close::ours(Code::Key, "its key was removed from the membership");
        for entry in peers.values() {
            let id = entry.peer.id;
            entry.peer.cut(&close, &shared.inbox, |link| !roster.knows(id, link.pin.as_ref()));
            entry.peer.cut_bulk(&close, |pin| roster.knows(id, pin));
        }

        peers.retain(|id, entry| {
            let stays = wanted.contains(id);
            if let (false, Some(dialer)) = (stays, &entry.dialer) {
                dialer.abort();
            }
            stays
        });
    }
    for id in wanted {
        add_peer(shared, id);
    }
}

fn add_peer(shared: &Arc<Shared>, id: ReplicaId) {
    let mut peers = shared.peers.write();
    if shared.stopped.load(Ordering::Relaxed) {
        return;
    }

    peers.entry(id).or_insert_with(|| {
        let peer = Peer::new(id, &shared.limits, Arc::clone(&shared.counts.dropped_down));
        let dialing = redial::keep(Arc::clone(shared), Arc::clone(&peer));
        let offering = port_links::offer_reverse_sockets(Arc::clone(shared), Arc::clone(&peer));
        let task = shared.runtime.spawn(async { tokio::join!(dialing, offering) });
        Entry { peer, dialer: Some(task.abort_handle()) }
    });
}

/// Accepts QUIC connections, with a limit on concurrent handshakes.
async fn accept(shared: Arc<Shared>, endpoint: Endpoint, control: Option<Arc<Admission>>) {
    let handshakes = Handshakes::new(shared.limits.handshakes_max);
    while let Some(incoming) = endpoint.accept().await {
        let remote = incoming.remote_address();
        let reject_handshake = |remote| shared.reject_handshake(remote, "too many handshakes");
        let Some((incoming, handshake)) = handshakes.admit(incoming, reject_handshake) else {
            continue;
        };

        let control = control.clone();
        let connecting = async move {
            let connection = incoming.await?;
            let Some(control) = control.filter(|_| control::is_control(&connection)) else {
                return Ok(Some(Connection::Quic(connection)));
            };
            tokio::spawn(async move { control.deliver(connection).await });
            Ok(None)
        };

        let answering = hello::answer(Arc::clone(&shared), remote, connecting);
        tokio::spawn(async move {
            answering.await;
            drop(handshake);
        });
    }

    // The endpoint was closed, or its driver died of a socket error or with its runtime.
    shared.inbox.stop();
}

/// Accepts TCP sockets, with a limit on concurrent handshakes.
async fn accept_tcp(shared: Arc<Shared>, acceptor: tcp::Acceptor) {
    // A connection has at most two sockets.
    let handshakes = Handshakes::new(shared.limits.handshakes_max.saturating_mul(2));
    let mut spoken = tokio::task::JoinSet::new();
    loop {
        let (stream, remote) = tokio::select! {
            biased;
            Some(Ok(ended)) = spoken.join_next() => match ended {
                Ok(socket) => socket,
                Err(remote) => {
                    shared.reject_handshake(remote, "it sent nothing");
                    continue;
                }
            },
            (stream, remote) = acceptor.next() => {
                let silent = handshakes.silent(remote);
                let limit = shared.limits.handshake_timeout;
                spoken.spawn(async move {
                    silent.until(limit, stream.peek(&mut [0])).await.ok_or(remote)?.ok();
                    Ok((stream, remote))
                });
                continue;
            }
        };
        let Some(handshake) = handshakes.begin(remote) else {
            shared.reject_handshake(remote, "too many handshakes");
            continue;
        };

        let joining = acceptor.handshake(stream, remote, &shared.tcp, shared.limits.clone());
        let connecting = async move { Ok(joining.await?.map(Connection::Tcp)) };
        let answering = hello::answer(Arc::clone(&shared), remote, connecting);
        tokio::spawn(async move {
            answering.await;
            drop(handshake);
        });
    }
}
