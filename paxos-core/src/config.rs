//! The local settings of a replica.
//!
//! Replicas may use different settings, and safety depends on none of them. Parameters that must
//! match across the cluster are in the membership.
//!
//! # LAN and WAN defaults
//!
//! [`Config::default`] is for a local network and [`Config::wan`] for replicas in different
//! regions. They differ in these settings:
//!
//! | setting | LAN | WAN | reason |
//! |---|---|---|---|
//! | `heartbeat_interval` | 100 ms | 500 ms | a few round trips, so late is not taken for lost |
//! | `election_timeout` | 500 ms | 3000 ms | tolerates two lost heartbeats and a slow third |
//! | `election_jitter` | 250 ms | 1500 ms | above a round trip, or candidates keep colliding |
//! | `disk_stall` | 2000 ms | 6000 ms | replacing a leader costs more when elections are slow |
//! | `retransmit_interval` | 100 ms | 500 ms | above a round trip, or everything is sent twice |
//! | `fetch_timeout` | 200 ms | 1000 ms | one page must arrive in this time |
//! | `quorum_read_timeout` | 2000 ms | 12000 ms | a new leader must have time to fill open slots |
//!
//! With either, a command takes one round trip plus a disk write on an accept quorum. A leader
//! failure is detected after 500 to 750 ms on a LAN and 3 to 4.5 s on a WAN.

use core::fmt;
use core::time::Duration;

use crate::codec::PROMISE_ENTRY_LEN;
use crate::ids::Priority;
use crate::membership::Membership;

/// A replica's local settings. Start from [`Config::default`] (local network) or [`Config::wan`].
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(default, deny_unknown_fields))]
pub struct Config {
    /// Time between heartbeats to each peer. At most a third of `election_timeout`, so that two
    /// heartbeats can be lost. Default 100 ms.
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat before a peer is considered unreachable. A replica that knows no
    /// leader campaigns after this time plus a random part of `election_jitter`. Default 500 ms.
    pub election_timeout: Duration,
    /// Upper limit of the random delay added to each election timeout, so that candidates rarely
    /// collide. Default 250 ms.
    pub election_jitter: Duration,
    /// This replica's preference as leader (protocol.md E10, E11). When there is no leader,
    /// replicas of lower priority let it campaign first. A leader of lower priority transfers
    /// leadership to it once it has caught up and four election timeouts have passed. Equal
    /// priorities cause no transfers. Default 0.
    pub priority: Priority,
    /// Time that a write may wait for the disk before the leader steps down. Default 2 s.
    pub disk_stall: Duration,
    /// Time before a leader or candidate retransmits an unanswered `Accept` or `Prepare`. It is
    /// extended for a voter with much data outstanding (protocol.md F5). Default 100 ms.
    pub retransmit_interval: Duration,
    /// Time to wait for fetched values before asking another peer. Default 200 ms.
    pub fetch_timeout: Duration,
    /// Time limit for one quorum read round: a prepare quorum must answer, and the resulting read
    /// index must be committed here. A read may first wait for one earlier round, so it fails after
    /// at most twice this time. Four election timeouts give a new leader time to fill the slots
    /// that its predecessor left open. Default 2 s.
    pub quorum_read_timeout: Duration,
    /// Maximum bytes of values proposed and not yet chosen. Together with the membership's window
    /// of slots, it limits memory use on the leader and on each acceptor. Default 64 MiB.
    pub window_bytes_max: usize,
    /// Maximum encoded size of one batch. Default 1 MiB; at most 7 MiB, so that a message fits in a
    /// transport frame.
    pub batch_bytes_max: usize,
    /// Maximum bytes of committed values cached for peers that lag slightly. Older values are read
    /// back from the log. Default 16 MiB.
    pub tail_bytes_max: usize,
    /// Maximum bytes of values in one `Promise` page, `Fetched`, log read or retransmitted
    /// `Accept`. A larger value is sent by itself. A page of many small values takes milliseconds
    /// to process, which delays heartbeats. Default 256 KiB; at most 7 MiB.
    pub page_bytes_max: usize,
    /// Maximum slots delivered to the state machine and not yet reported as applied. This limits
    /// the host's apply queue. Default 1,024.
    pub apply_slots_max: u32,
    /// Maximum bytes of values delivered to the state machine and not yet reported as applied.
    /// Default 16 MiB.
    pub apply_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(500),
            election_jitter: Duration::from_millis(250),
            priority: Priority::default(),
            disk_stall: Duration::from_secs(2),
            retransmit_interval: Duration::from_millis(100),
            fetch_timeout: Duration::from_millis(200),
            quorum_read_timeout: Duration::from_secs(2),
            window_bytes_max: 64 << 20,
            batch_bytes_max: 1 << 20,
            tail_bytes_max: 16 << 20,
            page_bytes_max: 256 << 10,
            apply_slots_max: 1024,
            apply_bytes_max: 16 << 20,
        }
    }
}

/// The largest allowed `batch_bytes_max` and `page_bytes_max`.
#[doc(hidden)]
pub const PAGE_BYTES_LIMIT: usize = 7 << 20;

/// Upper limit on the length of a message without its values, or of a forwarded batch's header.
const MESSAGE_AROUND: usize = 128;
/// Upper limit on the length of a heartbeat that echoes two full memberships (189 peers).
const HEARTBEAT_BYTES_MAX: usize = 4096;

/// A setting that is out of range.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ConfigError {
    /// The name of the setting.
    pub field: &'static str,
    /// The requirement that it violates.
    pub bound: &'static str,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "config field {} must be {}", self.field, self.bound)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Returns defaults for replicas in different regions: 500 ms heartbeats and a 3 s election
    /// timeout.
    pub fn wan() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(500),
            election_timeout: Duration::from_secs(3),
            election_jitter: Duration::from_millis(1500),
            disk_stall: Duration::from_secs(6),
            retransmit_interval: Duration::from_millis(500),
            fetch_timeout: Duration::from_secs(1),
            quorum_read_timeout: Duration::from_secs(12),
            ..Self::default()
        }
    }

    /// Returns the size of the largest message under these settings: a page of values, one batch,
    /// or the heartbeat of a full membership. The transport must carry frames of this size.
    pub fn message_bytes_max(&self) -> usize {
        let values = self.page_bytes_max.max(PROMISE_ENTRY_LEN + self.batch_bytes_max);
        (MESSAGE_AROUND + values).max(HEARTBEAT_BYTES_MAX)
    }

    /// Checks that every setting is in range and that `election_timeout` is at least the
    /// membership's lease duration.
    pub fn check_for(&self, membership: &Membership) -> Result<(), ConfigError> {
        let waits =
            membership.lease().is_some_and(|lease| lease.duration() > self.election_timeout);
        if waits {
            let field = "election_timeout";
            let bound = "at least the lease of the membership";
            return Err(ConfigError { field, bound });
        }
        self.check()
    }

    /// Checks that every setting is in range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let rule = |holds: bool, field, bound| {
            if holds { Ok(()) } else { Err(ConfigError { field, bound }) }
        };
        rule(!self.heartbeat_interval.is_zero(), "heartbeat_interval", "above zero")?;
        rule(
            self.heartbeat_interval <= self.election_timeout / 3,
            "heartbeat_interval",
            "at most a third of election_timeout",
        )?;

        rule(!self.election_jitter.is_zero(), "election_jitter", "above zero")?;
        rule(!self.disk_stall.is_zero(), "disk_stall", "above zero")?;
        rule(!self.retransmit_interval.is_zero(), "retransmit_interval", "above zero")?;
        rule(!self.fetch_timeout.is_zero(), "fetch_timeout", "above zero")?;
        rule(!self.quorum_read_timeout.is_zero(), "quorum_read_timeout", "above zero")?;
        rule(
            (1..=PAGE_BYTES_LIMIT).contains(&self.batch_bytes_max),
            "batch_bytes_max",
            "above zero and at most 7 MiB",
        )?;

        rule(
            (1..=PAGE_BYTES_LIMIT).contains(&self.page_bytes_max),
            "page_bytes_max",
            "above zero and at most 7 MiB",
        )?;

        rule(
            self.window_bytes_max >= self.batch_bytes_max,
            "window_bytes_max",
            "at least batch_bytes_max",
        )?;
        rule(self.apply_slots_max > 0, "apply_slots_max", "above zero")?;
        rule(self.apply_bytes_max > 0, "apply_bytes_max", "above zero")
    }
}
