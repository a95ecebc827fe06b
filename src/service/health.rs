//! The health of a node, for probes.

use core::fmt;

/// Whether a node can serve requests. [`fmt::Display`] gives a line for the body of a probe.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Health {
    /// The node is not a member yet. Holds what it is waiting for.
    Waiting(String),
    /// The node knows no leader, so commands and linearizable reads wait.
    NoLeader,
    /// The node has started or joined, and is still fetching the log or awaiting its promotion.
    CatchingUp,
    /// The node serves requests.
    Ready,
    /// The node is shutting down.
    Stopping,
    /// The node has stopped permanently. Holds the reason.
    Stopped(String),
}

impl Health {
    /// Returns whether to send requests to this node. Use it for a readiness probe.
    pub fn is_ready(&self) -> bool {
        *self == Self::Ready
    }

    /// Returns whether the node is still running. Use it for a liveness probe: it stays true
    /// without a quorum, which a restart would not bring back.
    pub fn is_live(&self) -> bool {
        !matches!(self, Self::Stopped(_))
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(reason) => write!(f, "waiting: {reason}"),
            Self::NoLeader => f.write_str("no leader: check that a majority is up and connected"),
            Self::CatchingUp => f.write_str("catching up"),
            Self::Ready => f.write_str("ready"),
            Self::Stopping => f.write_str("stopping"),
            Self::Stopped(reason) => write!(f, "stopped: {reason}"),
        }
    }
}
