//! Options and connection errors of a remote client.

use core::fmt;
use core::time::Duration;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use tokio::sync::Semaphore;

use crate::low_level::remote::wire::GREETING_BYTES_MAX;

pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The limits and timeouts of a remote client.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct RemoteOptions {
    /// The cluster to connect to. Nodes of other clusters refuse the client.
    pub cluster: ClusterId,
    /// The group to connect to. Default the first.
    pub group: GroupId,
    /// The timeout of a call, unless [`crate::RemoteClient::with_timeout`] overrides it. Default 5
    /// s.
    pub request_timeout: Duration,
    /// How long to wait for a node that is silent or makes no headway, before trying another. It does
    /// not limit a slow query or command. Keep it longer
    /// than an election, or calls move from node to node while there is no leader. Default 2 s, which
    /// grows to at most 16 s while the network or the disks are slow.
    /// The client leaves sooner if the node greets no new link and another names a different leader.
    pub attempt_timeout: Duration,
    /// How long the session survives without use, measured in log time. The next command then opens
    /// a new one. Keep it longer than any call: a command retried after its session expired ends as
    /// unknown. Default 10 min.
    pub session_ttl: Duration,
    /// The maximum number of concurrent calls. Further ones are rejected as `Busy`. Default 1,024.
    pub requests_max: usize,
    /// The maximum size of an answer in bytes, at least 2 KiB. Default 8 MiB.
    pub frame_bytes_max: usize,
    /// Whether to move to the leader that a node's greeting names, once that is reached. Any node can
    /// serve requests, but the leader saves a round trip between nodes. Default true.
    pub follow_leader: bool,
}

impl RemoteOptions {
    /// Returns the default options for `cluster`.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            group: GroupId::default(),
            request_timeout: Duration::from_secs(5),
            attempt_timeout: ATTEMPT_TIMEOUT,
            session_ttl: Duration::from_secs(600),
            requests_max: 1024,
            frame_bytes_max: 8 << 20,
            follow_leader: true,
        }
    }

    pub(super) fn check(&self) -> Result<(), ConnectError> {
        let frames = 2 * GREETING_BYTES_MAX..=u32::MAX as usize;
        let rules = [
            (!self.request_timeout.is_zero(), "request_timeout must be above zero"),
            (!self.attempt_timeout.is_zero(), "attempt_timeout must be above zero"),
            (!self.session_ttl.is_zero(), "session_ttl must be above zero"),
            (
                (1..=Semaphore::MAX_PERMITS).contains(&self.requests_max),
                "requests_max must be above zero",
            ),
            (frames.contains(&self.frame_bytes_max), "frame_bytes_max must be from 2 KiB to 4 GiB"),
        ];

        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(ConnectError::Options(rule)),
            None => Ok(()),
        }
    }
}

/// An error connecting a remote client.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ConnectError {
    /// An option is invalid. The text states the requirement.
    Options(&'static str),
    /// The connector lists no nodes.
    NoNodes,
    /// No node could be reached. Holds the reason for each.
    Unreachable(Vec<(ReplicaId, String)>),
}

impl ConnectError {
    /// Returns whether connecting again with the same options may succeed.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable(_) => true,
            Self::Options(_) | Self::NoNodes => false,
        }
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Options(rule) => f.write_str(rule),
            Self::NoNodes => f.write_str("the connector lists no nodes"),
            Self::Unreachable(tried) => {
                f.write_str("no node can be reached")?;
                tried.iter().try_for_each(|(replica, why)| write!(f, "; {replica}: {why}"))
            }
        }
    }
}

impl std::error::Error for ConnectError {}
