//! A node's limits and timeouts. The protocol's own settings are in [`crate::Config`].

pub(crate) mod timeouts;
pub(crate) mod trace;

use core::time::Duration;
use std::sync::Arc;

use paxos_core::codec::{BATCH_HEADER_LEN, COMMAND_HEADER_LEN};
use paxos_core::config::Config;

use crate::types::error::StartError;
use crate::types::options::trace::TraceSink;

/// A node's limits and timeouts. Start from [`NodeOptions::default`].
#[derive(Clone, Debug)]
#[cfg_attr(feature = "service", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "service", serde(default, deny_unknown_fields))]
pub struct NodeOptions {
    /// Maximum number of pending requests of all local clients; further ones are rejected as
    /// `Busy`. Default 65,536.
    ///
    /// One client may hold eight times as many as remain free, so it gets at most eight ninths of
    /// the limit (58,254 by default) and leaves room for others.
    pub requests_max: usize,
    /// Maximum bytes of commands forwarded by peers and waiting to be proposed here. A frame beyond
    /// the limit is refused as busy, unless the queue is empty. Default 64 MiB.
    pub forwarded_bytes_max: usize,
    /// Maximum number of frames forwarded to the leader and not yet acknowledged, up to 512.
    /// Commands that arrive meanwhile are batched. Frames grow larger once half the limit is in
    /// use. Default 256.
    pub forwards_max: usize,
    /// Default timeout of a client's request. Must exceed the election timeout. Default 5 s, which
    /// grows to at most 16 s on a slow network or disk.
    pub request_timeout: Duration,
    /// Idle time, by the log's clock, after which this node's session expires; the next command
    /// opens a new one. Keep it above any request timeout: a command retried after its session
    /// expired has an unknown outcome. Default 1 h.
    pub session_ttl: Duration,
    /// Time that [`crate::Node::shutdown`] waits for pending requests. Default 5 s.
    pub shutdown_timeout: Duration,
    /// Initial backoff before retrying a forwarded command or read index request that the leader
    /// refused. It doubles with each refusal, and the actual wait is drawn from its upper half.
    /// Default 5 ms.
    pub backoff_min: Duration,
    /// Maximum backoff. Default 200 ms.
    pub backoff_max: Duration,
    /// Makes a snapshot after this many bytes of log, or after as many as the last snapshot has if
    /// that is more, so snapshots never cause more writing than the log. Default 64 MiB.
    ///
    /// The disk holds roughly this much log, plus [`NodeOptions::trim_reserve_bytes`], plus
    /// whatever is applied while a snapshot is being written. If an app's snapshot takes over 50 ms
    /// of CPU time, the next waits for 40 times that time, or for eight times as much log.
    pub snapshot_log_bytes: u64,
    /// Also makes a snapshot after this many slots. Default 1,048,576.
    ///
    /// While this, `snapshot_log_bytes` and `snapshot_interval` all have their defaults, a node also
    /// makes an interim snapshot whenever a replay would take 3 s, and ten times as long as a snapshot.
    /// That one does not cause the log to be trimmed.
    pub snapshot_slots: u64,
    /// Also makes a snapshot after this much time, if anything was applied. Default `None`.
    pub snapshot_interval: Option<Duration>,
    /// Number of slots below the last applied one that stay in the log even if a snapshot includes
    /// them. A replica that was briefly away catches up from them, which is cheaper than a
    /// snapshot. Default 10,000.
    pub trim_tail_slots: u64,
    /// Maximum bytes of log kept below a snapshot, for that tail and for connected replicas that
    /// lag. For lagging replicas the limit rises to the size of the newest snapshot, which they
    /// would otherwise be sent. Default 64 MiB.
    pub trim_reserve_bytes: u64,
    /// Rate limit for writing this node's snapshots. Writing a large image at full speed would
    /// delay the log's fsyncs. Default 64 MiB.
    pub snapshot_write_bytes_per_second: u64,
    /// Rate limit for sending snapshots, shared by all peers. Default 128 MiB.
    pub snapshot_send_bytes_per_second: u64,
    /// Rate limit for receiving a snapshot. Default 128 MiB.
    pub snapshot_receive_bytes_per_second: u64,
    /// Maximum number of peers that are sent a snapshot at once. Others ask another replica or
    /// retry later. Default 2.
    pub snapshot_senders_max: usize,
    /// Size of a snapshot chunk, capped by the transport's frame size. A few chunks per receiving
    /// peer are held in memory. Default 256 KiB.
    pub snapshot_chunk_bytes: usize,
    /// Compares state digests ([`crate::StateMachine::digest`]) with the other members after every
    /// slot that is a multiple of this. Use the same value on all nodes, or [`u64::MAX`] to
    /// disable. Default 1,024.
    ///
    /// A replica whose state diverges serves for about this many slots before it stops. Each
    /// comparison costs one `digest` call and one or two 49-byte frames per peer.
    pub digest_slots: u64,
    /// Receives every event of the replica: messages, writes, values and leader changes. Default
    /// `None`, which costs nothing.
    #[cfg_attr(feature = "service", serde(skip))]
    pub trace: Option<Arc<dyn TraceSink>>,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            requests_max: 65_536,
            forwarded_bytes_max: 64 << 20,
            forwards_max: 256,
            request_timeout: Duration::from_secs(5),
            session_ttl: Duration::from_secs(3600),
            shutdown_timeout: Duration::from_secs(5),
            backoff_min: Duration::from_millis(5),
            backoff_max: Duration::from_millis(200),
            snapshot_log_bytes: 64 << 20,
            snapshot_slots: 1 << 20,
            snapshot_interval: None,
            trim_tail_slots: 10_000,
            trim_reserve_bytes: 64 << 20,
            snapshot_write_bytes_per_second: 64 << 20,
            snapshot_send_bytes_per_second: 128 << 20,
            snapshot_receive_bytes_per_second: 128 << 20,
            snapshot_senders_max: 2,
            snapshot_chunk_bytes: 256 << 10,
            digest_slots: 1024,
            trace: None,
        }
    }
}

impl NodeOptions {
    pub(crate) fn check(&self, config: &Config) -> Result<(), StartError> {
        let rules = [
            (self.requests_max > 0, "requests_max"),
            (self.forwarded_bytes_max > 0, "forwarded_bytes_max"),
            (self.forwards_max > 0, "forwards_max"),
            (!self.request_timeout.is_zero(), "request_timeout"),
            (!self.session_ttl.is_zero(), "session_ttl"),
            (!self.backoff_min.is_zero(), "backoff_min"),
            (!self.backoff_max.is_zero(), "backoff_max"),
            (self.snapshot_log_bytes > 0, "snapshot_log_bytes"),
            (self.snapshot_slots > 0, "snapshot_slots"),
            (self.snapshot_interval != Some(Duration::ZERO), "snapshot_interval"),
            (self.trim_reserve_bytes > 0, "trim_reserve_bytes"),
            (self.snapshot_write_bytes_per_second > 0, "snapshot_write_bytes_per_second"),
            (self.snapshot_send_bytes_per_second > 0, "snapshot_send_bytes_per_second"),
            (self.snapshot_receive_bytes_per_second > 0, "snapshot_receive_bytes_per_second"),
            (self.snapshot_senders_max > 0, "snapshot_senders_max"),
            (self.snapshot_chunk_bytes > 0, "snapshot_chunk_bytes"),
            (self.digest_slots > 0, "digest_slots"),
        ];
        if let Some((_, field)) = rules.into_iter().find(|(holds, _)| !holds) {
            return Err(StartError::Options(field));
        }

        let fits = [
            (self.backoff_min <= self.backoff_max, "backoff_min must not be above backoff_max"),
            (
                self.request_timeout > config.election_timeout,
                "request_timeout must be above the election timeout, or commands time out during an election",
            ),
            (
                config.batch_bytes_max >= BATCH_HEADER_LEN + COMMAND_HEADER_LEN,
                "batch_bytes_max is too small for any command; a size without a unit is in bytes",
            ),
        ];

        match fits.into_iter().find(|(holds, _)| !holds) {
            Some((_, why)) => Err(StartError::Unfit(why)),
            None => Ok(()),
        }
    }
}
