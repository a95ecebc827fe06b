//! Options and results of client requests.

use core::time::Duration;

use paxos_core::ids::Slot;

pub use paxos_core::ids::{RequestNumber, SessionId};

/// The freshness that a read requires.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every command acknowledged before it began. Costs one round trip from the
    /// leader to a quorum, plus one to the leader if this node is a follower.
    #[default]
    Linearizable,
    /// Linearizable without a leader. This node asks a prepare quorum for the highest slot that
    /// each voter has accepted, and answers once it has applied that slot.
    ///
    /// Use it when there is no leader, or when the leader is farther away than a quorum. It costs
    /// two messages per voter, shared by all concurrent reads. If the slot holds an undecided
    /// proposal, the read waits for a leader to decide it. It fails with
    /// [`crate::Rejection::NoQuorum`] or [`crate::Rejection::Unsettled`] within twice
    /// [`crate::Config::quorum_read_timeout`], unless the request times out first.
    Quorum,
    /// The read sees this slot and all before it. Sends no message; waits until this node has
    /// applied the slot.
    AtLeast(Slot),
    /// The read sees every command acknowledged at least `lag_max` before it began. Costs one
    /// linearizable read per `lag_max`, and nothing in between.
    ///
    /// The lag is measured by this node's monotonic clock, which counts the time in which the machine
    /// sleeps. It may stop in a paused virtual machine.
    Stale {
        /// The maximum staleness.
        lag_max: Duration,
    },
}

/// The delivery guarantee of a command.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum Delivery {
    /// The command is sent in the node's session, which deduplicates it, and is retried
    /// automatically after a leader change or a lost connection until it times out. All clients of
    /// a node share the session; opening it takes one extra command.
    #[default]
    ExactlyOnce,
    /// The command is sent once, without a session, and is never retried automatically. Suits
    /// idempotent commands, such as setting a value. Saves 24 bytes and the deduplication work.
    AtMostOnce,
}

/// Identifies a request in a session opened with [`crate::Client::open_session`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct SessionRequest {
    /// The session.
    pub session: SessionId,
    /// The request's number: unique in the session, and the same for every retry.
    pub request: RequestNumber,
    /// The caller will never retry requests below this number, so their records can be dropped.
    pub acknowledged_below: RequestNumber,
}

/// The result of an applied command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Applied<R> {
    /// A read on any node with [`Consistency::AtLeast`] this slot sees the command.
    pub slot: Slot,
    /// The state machine's reply.
    pub reply: R,
}
