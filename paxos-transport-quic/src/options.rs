//! What an operator can set, and why a transport could not be made.
//!
//! Owns: [`QuicOptions`], [`Limits`], [`QuicError`]. Every bound of this crate is a field here, with
//! its reason. Nothing in it needs to agree between replicas.

use core::time::Duration;
#[cfg(feature = "tcp")]
use std::net::TcpListener;
use std::net::UdpSocket;
use std::sync::Arc;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use quinn::Runtime;

use crate::authority::Authority;
use crate::carrier::Carrier;
use crate::error::QuicError;
use crate::identity::{Form, Identity};

/// Everything that a [`crate::QuicTransport`] is made from.
#[derive(Debug)]
pub struct QuicOptions {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    pub(crate) authority: Option<Authority>,
    pub(crate) form: Form,
    /// What QUIC runs on, where it is not plain tokio: runtime.rs.
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    /// Without repetition, the one that peers are dialled over first.
    pub(crate) carriers: Vec<Carrier>,
    pub(crate) listen: Vec<String>,
    pub(crate) sockets: Vec<UdpSocket>,
    #[cfg(feature = "tcp")]
    pub(crate) tcp_listeners: Vec<TcpListener>,
    pub(crate) limits: Limits,
}

impl QuicOptions {
    /// For the replica that `format` names, proving itself with `identity`. Without further calls
    /// its links go over QUIC, and it listens on the first address that the membership gives for it.
    pub fn new(format: &Format, identity: Identity) -> Self {
        Self {
            cluster: format.cluster,
            replica: format.replica,
            membership: format.membership.clone(),
            identity,
            authority: None,
            form: Form::default(),
            runtime: None,
            carriers: vec![Carrier::default()],
            listen: Vec::new(),
            sockets: Vec::new(),
            #[cfg(feature = "tcp")]
            tcp_listeners: Vec::new(),
            limits: Limits::default(),
        }
    }

    /// Believes what this authority says of members whose keys the membership does not pin. Every replica is
    /// given the same one.
    #[must_use]
    pub fn authority(mut self, authority: Authority) -> Self {
        self.authority = Some(authority);
        self
    }

    /// Proves the key as it is, with no certificate around it, and asks the same of the peers: raw public keys, RFC 7250.
    /// The membership's pins stay what they are, for they are of the key. Every replica says this or none does: one
    /// that shows certificates is not linked with one that shows raw keys, and both say so. An authority cannot help here,
    /// and the ports for clients go on with certificates.
    #[must_use]
    pub fn raw_public_keys(mut self) -> Self {
        self.form = Form::Raw;
        self
    }

    /// What links go over: peers are dialled over it, and may dial this replica. All replicas have the
    /// same one, but while they change it ([`QuicOptions::also_listen`]).
    #[must_use]
    pub fn carrier(mut self, carrier: Carrier) -> Self {
        self.carriers[0] = carrier;
        self.once_each()
    }

    /// Peers may dial this replica over `carrier` too, at the same addresses. This way a cluster changes
    /// its carrier replica by replica, and keeps its links: restart each so that it also listens on the new
    /// one, then each so that it dials that and also listens on the old one, then each without the old one. Between TCP with
    /// TLS and without it goes by way of QUIC, as both would listen at the same port.
    #[must_use]
    pub fn also_listen(mut self, carrier: Carrier) -> Self {
        self.carriers.push(carrier);
        self.once_each()
    }

    fn once_each(mut self) -> Self {
        let mut seen = Vec::new();
        self.carriers.retain(|carrier| {
            let new = !seen.contains(carrier);
            seen.push(*carrier);
            new
        });
        self
    }

    /// Listens on `address` (`host:port`, port 0 for any), and no more on those that the membership names for this
    /// replica; call it again for more. Peers dial what stands in the membership, which may differ, behind a
    /// translator for one.
    ///
    /// `[::]` listens on all interfaces over IPv6 and IPv4, or over IPv4 where IPv6 is off. If the
    /// replica's own host name resolves to loopback, such as 127.0.1.1, it is treated as `[::]`
    /// unless all peers are on loopback too. `localhost` and IP addresses are never widened.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen.push(address.into());
        self
    }

    /// The same with a socket that is bound already, for one inherited from a supervisor. It is used
    /// where links go over QUIC.
    #[must_use]
    pub fn socket(mut self, socket: UdpSocket) -> Self {
        self.sockets.push(socket);
        self
    }

    /// The same where links go over TCP.
    #[cfg(feature = "tcp")]
    #[must_use]
    pub fn tcp_listener(mut self, listener: TcpListener) -> Self {
        self.tcp_listeners.push(listener);
        self
    }

    /// The membership in force, where it is not the one that the directory was formatted with.
    #[must_use]
    pub fn membership(mut self, membership: Membership) -> Self {
        self.membership = membership;
        self
    }

    /// Other bounds than the defaults.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }
}

/// The bounds of a transport, with defaults for a local network.
///
/// Over TCP the system holds what is on its way: a `stream_window` of up to 200 KiB sets the buffers of each
/// socket, above that the system grows them as the way needs; `connection_window`, `ack_delay_max`,
/// `socket_buffer_bytes` and `segmentation_offload` are QUIC's alone.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Limits {
    /// The largest frame, in bytes; a peer that announces a larger one is cut off before anything
    /// is allocated. Default 8 MiB; from 1 KiB to 1 GiB.
    pub frame_bytes_max: u32,
    /// Bytes queued on the control lane of one peer; beyond it the oldest frames are dropped.
    /// Default 256 KiB.
    pub control_bytes_max: usize,
    /// Bytes queued on the log lane of one peer; beyond it frames are refused. Default 4 MiB.
    pub log_bytes_max: usize,
    /// Bytes queued on the bulk lane of one peer; beyond it frames are refused. Default 8 MiB.
    pub bulk_bytes_max: usize,
    /// Frames queued on one lane of one peer, whatever their size: tiny frames cost more memory
    /// than their bytes. Default 65,536.
    pub lane_frames_max: usize,
    /// Received bytes per peer and lane that wait for the host; beyond it the lane is not read, and
    /// flow control stops the peer. Default 4 MiB.
    pub receive_bytes_max: usize,
    /// How much of one stream a peer may send before it is read: bounds how long a full lane delays
    /// the others of its connection. Default 1 MiB.
    pub stream_window: u32,
    /// The same for all streams of one connection. Default 4 MiB.
    pub connection_window: u32,
    /// How long connecting and both Hellos may take together. Default 2 s.
    pub handshake_timeout: Duration,
    /// Handshakes from outside in progress at once; further ones are ignored, and those of one address beyond half of
    /// them. Default 64.
    pub handshakes_max: usize,
    /// A link that is silent for so long is gone. Failure detection is the protocol's; this only
    /// frees the link. Default 5 s.
    pub idle_timeout: Duration,
    /// How often a silent link is probed; less than a third of `idle_timeout`, so that two probes
    /// may be lost. Default 1.5 s.
    pub keep_alive: Duration,
    /// How long a peer may delay its acknowledgements: a lost lone packet is noticed after about
    /// this and a round trip. Default 2 ms.
    pub ack_delay_max: Duration,
    /// The first guess of the round trip; a lost first packet is repeated after three times this.
    /// Default 20 ms.
    pub initial_rtt: Duration,
    /// A bulk connection that carries nothing for so long is closed. Default 30 s.
    pub bulk_idle: Duration,
    /// The shortest and longest pause between two attempts to reach a peer. Default 20 ms, 2 s.
    pub backoff: (Duration, Duration),
    /// A link that lived for so long resets the pause between attempts. Default 1 s.
    pub stable_after: Duration,
    /// A refusal of the same kind by or of the same peer is reported once in so long; all are
    /// counted. Default 10 s.
    pub refused_interval: Duration,
    /// Send and receive buffers asked of the system for each socket, in bytes; the system may give
    /// less. Default 4 MiB.
    pub socket_buffer_bytes: usize,
    /// Whether many packets are handed to the system in one call. Some network drivers fail at it.
    /// Default true.
    pub segmentation_offload: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_bytes_max: 8 << 20,
            control_bytes_max: 256 << 10,
            log_bytes_max: 4 << 20,
            bulk_bytes_max: 8 << 20,
            lane_frames_max: 65_536,
            receive_bytes_max: 4 << 20,
            stream_window: 1 << 20,
            connection_window: 4 << 20,
            handshake_timeout: Duration::from_secs(2),
            handshakes_max: 64,
            idle_timeout: Duration::from_secs(5),
            keep_alive: Duration::from_millis(1500),
            ack_delay_max: Duration::from_millis(2),
            initial_rtt: Duration::from_millis(20),
            bulk_idle: Duration::from_secs(30),
            backoff: (Duration::from_millis(20), Duration::from_secs(2)),
            stable_after: Duration::from_secs(1),
            refused_interval: Duration::from_secs(10),
            socket_buffer_bytes: 4 << 20,
            segmentation_offload: true,
        }
    }
}

impl Limits {
    /// Bounds for replicas in different regions: wider windows, slower timers.
    pub fn wan() -> Self {
        Self {
            stream_window: 16 << 20,
            connection_window: 32 << 20,
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(15),
            keep_alive: Duration::from_secs(4),
            ack_delay_max: Duration::from_millis(25),
            initial_rtt: Duration::from_millis(100),
            ..Self::default()
        }
    }

    /// The most bytes that queues and windows hold for so many peers together. One frame for each lane and direction
    /// may come on top, as an empty lane takes a frame of any size up to `frame_bytes_max`.
    pub fn bytes_max(&self, peers: usize) -> usize {
        let sent = [self.control_bytes_max, self.log_bytes_max, self.bulk_bytes_max];
        let received = [self.receive_bytes_max; 3];
        let under_way = [self.connection_window as usize; 2];
        // A connection for bulk each way: both may receive, and one sends.
        let bulk = [self.stream_window as usize; 3];
        let each = sent.into_iter().chain(received).chain(under_way).chain(bulk);
        each.fold(0, usize::saturating_add).saturating_mul(peers)
    }

    /// These bounds, with queues and windows made smaller alike until [`Limits::bytes_max`] of so many peers is at most
    /// `bytes`. Each peer has a share of its own, so that a slow one takes nothing from the others. With too little,
    /// about half a MiB a peer at the defaults, the transport is refused: [`QuicError::Limits`].
    ///
    /// ```
    /// let limits = paxos_transport_quic::Limits::default().within(32 << 20, 4);
    /// assert!((31 << 20..=32 << 20).contains(&limits.bytes_max(4)));
    /// ```
    #[must_use]
    pub fn within(self, bytes: usize, peers: usize) -> Self {
        let whole = self.bytes_max(peers);
        if whole <= bytes {
            return self;
        }
        let share = |of: usize| (of as u128 * bytes as u128 / whole as u128) as usize;
        Self {
            control_bytes_max: share(self.control_bytes_max),
            log_bytes_max: share(self.log_bytes_max),
            bulk_bytes_max: share(self.bulk_bytes_max),
            receive_bytes_max: share(self.receive_bytes_max),
            stream_window: share(self.stream_window as usize) as u32,
            connection_window: share(self.connection_window as usize) as u32,
            ..self
        }
    }

    pub(crate) fn check(&self) -> Result<(), QuicError> {
        let rules = [
            (
                (1 << 10..=1 << 30).contains(&self.frame_bytes_max),
                "frame_bytes_max must be from 1 KiB to 1 GiB",
            ),
            (
                self.control_bytes_max > 0 && self.log_bytes_max > 0 && self.bulk_bytes_max > 0,
                "control_bytes_max, log_bytes_max and bulk_bytes_max must be above zero",
            ),
            (self.lane_frames_max > 0, "lane_frames_max must be above zero"),
            (self.receive_bytes_max > 0, "receive_bytes_max must be above zero"),
            (
                self.stream_window >= 16 << 10 && self.connection_window >= self.stream_window,
                "stream_window must be at least 16 KiB, and connection_window at least that",
            ),
            (
                !self.handshake_timeout.is_zero() && self.handshakes_max > 0,
                "handshake_timeout and handshakes_max must be above zero",
            ),
            (
                !self.keep_alive.is_zero() && self.keep_alive * 3 < self.idle_timeout,
                "keep_alive must be above zero and below a third of idle_timeout",
            ),
            (
                self.idle_timeout <= Duration::from_secs(3600),
                "idle_timeout must be at most an hour",
            ),
            (
                !self.initial_rtt.is_zero() && !self.bulk_idle.is_zero(),
                "initial_rtt and bulk_idle must be above zero",
            ),
            (
                !self.backoff.0.is_zero() && self.backoff.0 <= self.backoff.1,
                "backoff must be above zero, the shortest pause first",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(QuicError::Limits { rule }),
            None => Ok(()),
        }
    }
}
