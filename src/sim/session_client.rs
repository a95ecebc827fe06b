//! The state of a simulated client that has its own session and retries on different nodes.
//!
//! # Invariants
//!
//! 1. A request keeps its session and number as long as it may have been applied.
//! 2. Each session id is opened at most once.
//! 3. A request is dropped only when it is answered or can never be.

use core::task::{Context, Poll};
use core::time::Duration;
use std::pin::Pin;
use std::sync::Arc;

use paxos_core::ids::{RequestNumber, SessionId, Slot};
use paxos_core::sim::linear::OperationId;

use super::turn::Flag;
use crate::types::error::{ClientError, Rejection};
use crate::types::request::SessionRequest;

/// The current request, which is retried until its outcome is known.
#[derive(Clone, Debug)]
pub(super) struct Held<C> {
    pub(super) command: C,
    /// The request's operation in the history.
    pub(super) operation: OperationId,
    /// The command's number.
    pub(super) number: u64,
    /// Whether an attempt may have been applied.
    doubt: bool,
}

/// The next step for a request after an attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    /// The outcome is final.
    Done,
    /// Retry the request.
    Again,
    /// The outcome can never be determined.
    Lost,
}

type Opened = Pin<Box<dyn Future<Output = Result<Slot, ClientError>> + Send>>;

struct Opening {
    id: SessionId,
    future: Opened,
    flag: Arc<Flag>,
}

/// A client's session and current request.
pub(super) struct SessionClient<C> {
    by: u64,
    pub(super) ttl: Duration,
    ids: u64,
    opening: Option<Opening>,
    session: Option<SessionId>,
    next: u64,
    pub(super) held: Option<Held<C>>,
}

impl<C> SessionClient<C> {
    pub(super) fn new(by: u64, ttl: Duration) -> Self {
        Self { by, ttl, ids: 0, opening: None, session: None, next: 1, held: None }
    }

    /// Returns whether a session is being opened or a request is unfinished.
    pub(super) fn is_busy(&self) -> bool {
        self.opening.is_some() || self.held.is_some()
    }

    /// Returns a new session id to open, if the client needs a session.
    pub(super) fn wants_session(&mut self) -> Option<SessionId> {
        if self.session.is_some() || self.opening.is_some() {
            return None;
        }
        self.ids += 1;
        // The high bits keep this distinct from the ids of the nodes' own sessions.
        Some(SessionId::new(u128::from(self.by) << 120 | u128::from(self.ids)))
    }

    pub(super) fn opens(&mut self, id: SessionId, future: Opened) {
        self.opening = Some(Opening { id, future, flag: Flag::raised() });
    }

    /// Polls the pending request to open a session.
    pub(super) fn poll(&mut self) {
        let Some(opening) = &mut self.opening else { return };
        if !opening.flag.lower() {
            return;
        }

        let waker = Arc::clone(&opening.flag).into();
        if let Poll::Ready(opened) = opening.future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            self.session = opened.is_ok().then_some(opening.id);
            self.opening = None;
            self.next = 1;
        }
    }

    /// Abandons opening a session, because the node may never answer.
    pub(super) fn give_up_opening(&mut self) {
        self.opening = None;
    }

    /// Sets the current request.
    pub(super) fn takes(&mut self, command: C, operation: OperationId, number: u64) {
        self.held = Some(Held { command, operation, number, doubt: false });
    }

    /// Returns the id of the current or next request, or `None` without a session.
    pub(super) fn name(&self) -> Option<SessionRequest> {
        let request = RequestNumber::new(self.next);
        let session = self.session?;
        Some(SessionRequest { session, request, acknowledged_below: request })
    }

    /// Records an attempt whose outcome will stay unknown.
    pub(super) fn mark_uncertain(&mut self) {
        if let Some(held) = &mut self.held {
            held.doubt = true;
        }
    }

    /// Handles the result of an attempt.
    pub(super) fn on_outcome<T>(&mut self, told: &Result<T, ClientError>) -> Verdict {
        let Some(held) = &mut self.held else { return Verdict::Done };
        let verdict = match told {
            Ok(_) | Err(ClientError::ReplyNotKept { .. } | ClientError::PartlyApplied { .. }) => {
                Verdict::Done
            }
            Err(ClientError::Unknown(_)) => {
                held.doubt = true;
                Verdict::Again
            }
            Err(ClientError::Rejected(Rejection::SessionUnknown)) => {
                self.session = None;
                // A request that was certainly not applied can be retried in the next session.
                if held.doubt { Verdict::Lost } else { Verdict::Again }
            }
            // A retry would be just as large.
            Err(ClientError::Rejected(Rejection::TooLarge { .. })) => {
                if held.doubt {
                    Verdict::Lost
                } else {
                    Verdict::Done
                }
            }
            Err(ClientError::Rejected(_)) => Verdict::Again,
        };

        if verdict != Verdict::Again {
            self.held = None;
            self.next += 1;
        }
        verdict
    }
}
