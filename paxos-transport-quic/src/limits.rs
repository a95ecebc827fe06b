//! The limits and timeouts of a transport. They may differ between replicas.

use core::time::Duration;

use crate::error::QuicError;

/// The limits and timeouts of a transport, with defaults for a local network.
///
/// Over TCP, a `stream_window` of up to 200 KiB sets each socket's buffer sizes. Above that, the
/// kernel tunes them. `connection_window`, `ack_delay_max`, `socket_buffer_bytes` and
/// `segmentation_offload` apply only to QUIC.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Limits {
    /// The largest frame, in bytes. A peer that announces a larger one is disconnected before
    /// anything is allocated. Default 8 MiB; from 1 KiB to 1 GiB.
    pub frame_bytes_max: u32,
    /// The most bytes queued on one peer's control lane. Above it, the oldest frames are dropped.
    /// Default 256 KiB.
    pub control_bytes_max: usize,
    /// The most bytes queued on one peer's log lane. Above it, frames are refused. Default 4 MiB.
    pub log_bytes_max: usize,
    /// The most bytes queued on one peer's bulk lane. Above it, frames are refused. Default 8 MiB.
    pub bulk_bytes_max: usize,
    /// The most frames queued on one lane of one peer, which limits the overhead of tiny frames.
    /// Default 65,536.
    pub lane_frames_max: usize,
    /// The most received bytes per peer and lane that wait for the host. Above it, the lane is not
    /// read and flow control applies backpressure to the peer. Default 4 MiB.
    pub receive_bytes_max: usize,
    /// The flow control window of one stream, and so the most that it carries per round trip. At
    /// most three quarters of `connection_window` are used, so that a full lane blocks no other.
    /// Default 3 MiB.
    pub stream_window: u32,
    /// The flow control window of one connection. Default 4 MiB.
    pub connection_window: u32,
    /// The time limit for connecting, and for the Hello exchange that follows. Default 2 s.
    pub handshake_timeout: Duration,
    /// The most concurrent incoming handshakes, of which one address may use half. Further ones are
    /// ignored. Default 64.
    pub handshakes_max: usize,
    /// The time without traffic after which a link is closed. This only frees the link; the
    /// protocol detects failures itself. Default 5 s.
    pub idle_timeout: Duration,
    /// The keep-alive interval. Must be less than a third of `idle_timeout`, so that two probes can
    /// be lost. Default 1.5 s.
    pub keep_alive: Duration,
    /// The longest that a peer may delay an acknowledgement. A single lost packet is detected after
    /// about this plus a round trip. Default 2 ms.
    pub ack_delay_max: Duration,
    /// The initial round-trip estimate. A lost first packet is retransmitted after three times
    /// this. Default 20 ms.
    pub initial_rtt: Duration,
    /// The time after which an idle bulk connection is closed. Default 30 s.
    pub bulk_idle: Duration,
    /// The shortest and longest delay between attempts to reach a peer. Default 20 ms, 2 s.
    pub backoff: (Duration, Duration),
    /// The time a link must last to reset the backoff. Default 1 s.
    pub stable_after: Duration,
    /// The minimum interval between reports of the same kind of refusal for one peer. All refusals
    /// are counted. Default 10 s.
    pub refused_interval: Duration,
    /// The send and receive buffer size requested for each socket, in bytes. The system may grant
    /// less. Default 4 MiB.
    pub socket_buffer_bytes: usize,
    /// Whether to use UDP segmentation offload (GSO), which some network drivers get wrong. Default
    /// true.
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
            stream_window: 3 << 20,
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
    /// Returns limits for replicas in different regions, with larger windows and longer timeouts.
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

    /// Returns the most bytes that queues and windows can hold for `peers` peers. One frame per
    /// lane and direction may come on top, as an empty lane accepts any frame up to
    /// `frame_bytes_max`.
    pub fn bytes_max(&self, peers: usize) -> usize {
        let sent = [self.control_bytes_max, self.log_bytes_max, self.bulk_bytes_max];
        let received = [self.receive_bytes_max; 3];
        let under_way = [self.connection_window as usize; 2];
        // There is a bulk connection in each direction: both may receive, and one sends.
        let bulk = [self.stream_window as usize; 3];
        let each = sent.into_iter().chain(received).chain(under_way).chain(bulk);
        each.fold(0, usize::saturating_add).saturating_mul(peers)
    }

    /// Scales the queues and windows down proportionally until [`Limits::bytes_max`] for `peers` is
    /// at most `bytes`.
    ///
    /// Each peer has a separate share, so a slow one does not affect the others. Below a quarter
    /// MiB per peer at the defaults, creating the transport fails with [`QuicError::Limits`].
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
            stream_window: share(self.stream_window.min(self.connection_window) as usize) as u32,
            connection_window: share(self.connection_window as usize) as u32,
            ..self
        }
    }

    /// Checks that every limit is in range. Creating a transport does this too.
    pub fn check(&self) -> Result<(), QuicError> {
        // Lowering only `connection_window` to 1 MiB has always been valid.
        let is_default = self.stream_window == Self::default().stream_window;
        let connection_window_min = if is_default { 1 << 20 } else { self.stream_window };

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
                self.stream_window >= 16 << 10 && self.connection_window >= connection_window_min,
                "stream_window must be at least 16 KiB, and connection_window at least that",
            ),
            (
                !self.handshake_timeout.is_zero() && self.handshakes_max > 0,
                "handshake_timeout and handshakes_max must be above zero",
            ),
            (
                !self.keep_alive.is_zero() && self.keep_alive.saturating_mul(3) < self.idle_timeout,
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
