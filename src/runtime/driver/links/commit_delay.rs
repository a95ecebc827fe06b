//! Delays a leader's `Commit` briefly, so that the next `Accept` can carry the committed prefix.
//!
//! To the protocol this is a slow or lossy link, so safety is unaffected. It is off by default,
//! because a leader cannot know whether a follower's state machine has watchers.
//!
//! # Invariants
//!
//! - A `Commit` is delayed by at most the limit. It is dropped only for an equally new watermark,
//!   or when the leadership ends.
//! - It is delayed only in a stream of writes: an `Accept` followed the last one within the limit.
//! - It is not delayed while a peer forwards commands or serves linearizable reads.

use core::time::Duration;

use paxos_core::ids::Time;
use paxos_core::message::{Body, Message};

/// How long after its last request a peer is assumed to wait for commits.
const PEER_WAITS_FOR: Duration = Duration::from_secs(1);

/// The delayed `Commit`, and the recent traffic that decides whether to delay the next.
#[derive(Debug, Default)]
pub(super) struct CommitDelay {
    /// The longest wait for an `Accept`. Zero delays nothing.
    pub(super) limit: Duration,
    /// The message and its deadline.
    held: Option<(Message, Time)>,
    /// The time of the last `Commit`, until an `Accept` follows it.
    committed_at: Option<Time>,
    is_streaming: bool,
    peer_waits_until: Option<Time>,
}

impl CommitDelay {
    /// Observes a message to all peers. Returns whether it is delayed, and must not be sent now.
    pub(super) fn holds(&mut self, message: &Message, now: Time) -> bool {
        if let Body::Accept(_) = message.body {
            // It carries the leader's current committed prefix.
            self.held = None;
            if let Some(at) = self.committed_at.take() {
                self.is_streaming = now.since(at) < self.limit;
            }
        } else if let Body::Commit(_) = message.body {
            self.committed_at = Some(now);
            let due = self.held.take().map_or(now.after(self.limit), |(_, due)| due);
            if self.is_streaming && self.peer_waits_until.is_none_or(|until| until <= now) {
                self.held = Some((message.clone(), due));
                return true;
            }
        }
        false
    }

    /// Notes a request from a peer whose client then waits for a slot to be committed there.
    pub(super) fn on_peer_request(&mut self, now: Time) {
        self.peer_waits_until = Some(now.after(PEER_WAITS_FOR));
        if let Some((_, due)) = &mut self.held {
            *due = now;
        }
    }

    /// Returns the deadline of the delayed message.
    pub(super) fn due(&self) -> Option<Time> {
        self.held.as_ref().map(|(_, due)| *due)
    }

    /// Takes the delayed message, which ends the stream of writes.
    pub(super) fn take(&mut self) -> Option<Message> {
        self.is_streaming = false;
        self.held.take().map(|(message, _)| message)
    }
}
