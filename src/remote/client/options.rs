//! Options and connection errors of a remote client.

use core::fmt;
use core::time::Duration;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use tokio::sync::Semaphore;

use crate::remote::wire::GREETING_BYTES_MAX;

/// The bounds and timeouts of a remote client.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RemoteOptions {
    /// The cluster that is meant: nodes of another refuse.
    pub cluster: ClusterId,
    /// The group that is meant. Default the first.
    pub group: GroupId,
    /// How long a call waits for its answer unless the client says otherwise. Default 5 s.
    pub request_timeout: Duration,
    /// How long one node may take over its greeting, a read, or a command in the session, before
    /// another is asked. Longer than an election takes, or calls wander while there is none.
    /// Default 2 s.
    pub attempt_timeout: Duration,
    /// How long the session in which commands are sent outlives its last use, by the clock of the
    /// log; the next command after that opens another. Longer than any call may take: one that is
    /// sent again after its session expired ends as unknown. Default 10 min.
    pub session_ttl: Duration,
    /// How many calls may wait for an answer at once; one more is refused as `Busy`. Default 1,024.
    pub requests_max: usize,
    /// The largest answer that is taken, in bytes; at least 2 KiB. Default 8 MiB.
    pub frame_bytes_max: usize,
    /// Whether a node that does not lead is left at once for the one that does, where it is known.
    /// Any node serves; the leader saves a round trip between nodes. Default true.
    pub follow_leader: bool,
}

impl RemoteOptions {
    /// The defaults, for this cluster.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            group: GroupId::default(),
            request_timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(2),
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

/// Why there is no client.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ConnectError {
    /// An option is out of its bounds: the rule.
    Options(&'static str),
    /// The connector knows no node.
    NoNodes,
    /// Every node was tried, each in vain: why.
    Unreachable(Vec<(ReplicaId, String)>),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Options(rule) => f.write_str(rule),
            Self::NoNodes => f.write_str("no node to connect to is given"),
            Self::Unreachable(tried) => {
                f.write_str("no node can be reached")?;
                tried.iter().try_for_each(|(replica, why)| write!(f, "; {replica}: {why}"))
            }
        }
    }
}

impl std::error::Error for ConnectError {}
