//! A leader's part in a cut: the instant at which a backup takes all groups. Rule B14.

use core::time::Duration;

use paxos_core::ids::Slot;
use tokio::sync::oneshot;

use super::OpenRequest;

/// Where a leader's log ends. It is unchanged only while the leader stays and proposes nothing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Deserialize, serde::Serialize))]
pub(crate) struct LogEnd {
    /// The round of the leader's ballot.
    pub(crate) round: u64,
    /// The last slot that it has proposed or inherited.
    pub(crate) slot: Slot,
}

/// A request to the driver about one cut.
#[derive(Debug)]
#[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only services take backups"))]
pub(crate) enum CutRequest {
    /// Stops proposing for at most `limit`. The answer is `None` if the replica could not propose now.
    Hold { limit: Duration, answer: oneshot::Sender<Option<LogEnd>> },
    /// Ends the hold. If the log still ends at `end`, keeps the state of that slot, and answers true.
    Keep { end: LogEnd, answer: oneshot::Sender<bool> },
    /// Opens the state that is kept, once.
    Open(OpenRequest),
    /// Ends the hold, and drops the state.
    End,
}
