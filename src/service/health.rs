//! The health of a node, for probes.

use core::fmt;

use crate::machine::StateMachine;
use crate::node::Node;
use crate::problem::Problem;
use crate::service::certificates;
use crate::service::state::{Phase, State};
use crate::status::Leadership;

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
    /// The node runs, but has a problem that makes it unready. Holds the first such problem.
    Unready(Problem),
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
            Self::Unready(problem) => write!(f, "not ready: {problem}"),
            Self::Ready => f.write_str("ready"),
            Self::Stopping => f.write_str("stopping"),
            Self::Stopped(reason) => write!(f, "stopped: {reason}"),
        }
    }
}

impl<M: StateMachine> State<M> {
    pub(super) fn health(&self) -> Health {
        let phase = self.phase.borrow().clone();
        let mut problems = self.problems.list();
        problems.extend(self.node().into_iter().flat_map(|node| node.problems().list()));
        let has_leader =
            || self.node().is_some_and(|node| *node.leadership().borrow() != Leadership::Unknown);

        match (phase, problems.into_iter().find(Problem::is_unready)) {
            (Phase::Stopped(error), _) => Health::Stopped(error.to_string()),
            _ if *self.closing.borrow() => Health::Stopping,
            (Phase::Waiting(reason), _) => Health::Waiting(reason),
            (_, Some(problem)) => Health::Unready(problem),
            _ if !has_leader() => Health::NoLeader,
            (Phase::CatchingUp, None) => Health::CatchingUp,
            (Phase::Serving, None) => Health::Ready,
        }
    }

    pub(super) fn prometheus(&self) -> String {
        let of_host = self.groups.get().map(|groups| groups.metrics());
        format!(
            "# HELP paxos_ready Whether the node serves requests.\n\
             # TYPE paxos_ready gauge\npaxos_ready {}\n{}{}",
            u8::from(self.health().is_ready()),
            certificates::metrics(self.endpoint.credentials()),
            of_host.or_else(|| self.node().map(Node::prometheus)).unwrap_or_default()
        )
    }
}
