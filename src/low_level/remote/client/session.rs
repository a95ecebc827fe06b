//! The session that makes it safe for a remote client to retry commands (protocol.md §13, rules S6
//! to S8).
//!
//! # Invariants
//!
//! - Each session id is used in one open request. If that is not confirmed, a new id is generated.
//! - Each request number belongs to one command.
//! - A number that may still be sent is never acknowledged.

use std::collections::BTreeSet;

use paxos_core::ids::{RequestNumber, SessionId};
use paxos_env::random;

use crate::low_level::remote::wire::SESSION_ID_MASK;
use crate::types::request::SessionRequest;

/// Returns a random session id in the range of remote clients.
pub(crate) fn random_id() -> SessionId {
    let high = random::next_u64();
    let low = random::next_u64();
    SessionId::new((u128::from(high) << 64 | u128::from(low)) & SESSION_ID_MASK)
}

/// A request number, tagged with the generation of its session.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Number {
    generation: u64,
    request: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    Closed,
    /// An open request is in flight.
    Opening(SessionId),
    Open(SessionId),
}

/// A client's current session.
#[derive(Debug)]
pub(crate) struct Session {
    state: State,
    /// Incremented when a session is lost, which invalidates its numbers.
    generation: u64,
    next: u64,
    /// The request numbers that may still be sent.
    live: BTreeSet<u64>,
}

impl Session {
    pub(crate) fn new() -> Self {
        Self { state: State::Closed, generation: 0, next: 1, live: BTreeSet::new() }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Generates a session id to open, unless a session is already open or opening.
    pub(crate) fn start_open(&mut self) -> Option<SessionId> {
        if self.state != State::Closed {
            return None;
        }
        let id = random_id();
        self.state = State::Opening(id);
        Some(id)
    }

    /// Records the outcome of the open request. Pass `false` if the outcome is unknown.
    pub(crate) fn answered(&mut self, is_open: bool) {
        if let State::Opening(id) = self.state {
            self.state = if is_open { State::Open(id) } else { State::Closed };
        }
    }

    /// Records that the cluster no longer knows the session of `number`.
    pub(crate) fn lost(&mut self, number: Number) {
        if number.generation == self.generation {
            *self = Self { generation: self.generation + 1, ..Self::new() };
        }
    }

    /// Allocates the next request number.
    pub(crate) fn allocate(&mut self) -> Number {
        let number = Number { generation: self.generation, request: self.next };
        self.next += 1;
        self.live.insert(number.request);
        number
    }

    /// Releases the number of a command that will not be sent again.
    pub(crate) fn release(&mut self, number: Number) {
        if number.generation == self.generation {
            self.live.remove(&number.request);
        }
    }

    /// Returns the session header for `number`, if it belongs to the open session.
    pub(crate) fn header(&self, number: Number) -> Option<SessionRequest> {
        let State::Open(session) = self.state else { return None };
        let below = self.live.first().copied().unwrap_or(self.next);
        (number.generation == self.generation).then_some(SessionRequest {
            session,
            request: RequestNumber::new(number.request),
            acknowledged_below: RequestNumber::new(below),
        })
    }
}
