//! One call of a remote client, and the progress that its caller shares with the link task.
//!
//! A withdrawn call is never sent.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use paxos_core::ids::{GroupId, SessionId, SessionTtl};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::low_level::remote::client::session::Number;
use crate::low_level::remote::wire::{GROUP_BYTES, Operation, Outcome, Version};
use crate::runtime::wire::payload::Payload;
use crate::types::error::{Rejection, Uncertainty};
use crate::types::request::{Consistency, SessionRequest};

/// How far a call has progressed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Phase {
    /// It has certainly had no effect so far. Holds the rejection to report on a timeout.
    Waiting(Rejection),
    /// It may have reached a node.
    Sent,
    /// The caller gave up before it was sent.
    Withdrawn,
}

/// A call's phase, shared by the caller and the link task.
#[derive(Clone, Debug)]
pub(crate) struct Progress(Arc<Mutex<Phase>>);

impl Progress {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Phase::Waiting(Rejection::Unreachable))))
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Withdraws the call unless it has been sent, and returns its previous phase.
    pub(crate) fn withdraw(&self) -> Phase {
        let mut phase = self.lock();
        match *phase {
            Phase::Waiting(_) => core::mem::replace(&mut *phase, Phase::Withdrawn),
            Phase::Sent | Phase::Withdrawn => phase.clone(),
        }
    }

    /// Marks the call as sent. Returns false if it was withdrawn and must not be sent.
    pub(crate) fn send(&self) -> bool {
        let mut phase = self.lock();
        let goes = *phase != Phase::Withdrawn;
        if goes {
            *phase = Phase::Sent;
        }
        goes
    }

    /// Records that the call has certainly had no effect.
    pub(crate) fn refused(&self, why: Rejection) {
        *self.lock() = Phase::Waiting(why);
    }
}

/// The kind of a call, with its payload.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum CallKind {
    /// A command that is retried in the session.
    ExactlyOnce(Payload),
    /// A command that is not retried once it may have been proposed.
    AtMostOnce(Payload),
    /// A command in a session that the caller manages. It is retried under the same name.
    InSession(SessionRequest, Payload),
    /// Opens a session that the caller manages. It is not retried once it may have been proposed,
    /// because a delayed copy could reopen the session after it has ended.
    Open(SessionId, SessionTtl),
    /// Closes a session that the caller manages. Closing twice is harmless, so it is retried.
    Close(SessionId),
    /// A query.
    Read(Consistency, Bytes),
    /// One attempt for any group, which the node routes. The caller retries it.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only hosts route"))]
    Attempt(GroupId, Operation),
}

impl CallKind {
    /// Returns whether the call is a long poll. Those have their own limit, so that they delay no request.
    pub(crate) fn is_wait(&self) -> bool {
        matches!(self, Self::Attempt(_, Operation::Wait(version)) if *version != Version::default())
    }
}

/// A call in progress.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) kind: CallKind,
    pub(crate) deadline: Instant,
    pub(crate) progress: Progress,
    pub(crate) answer: oneshot::Sender<Outcome>,
    /// The call's share of `requests_max`, released on drop.
    #[expect(dead_code, reason = "held only to be dropped")]
    pub(crate) permit: OwnedSemaphorePermit,
    /// Its request number in the session, assigned when it is first sent.
    pub(crate) number: Option<Number>,
    /// Set once an attempt has ended with an unknown outcome, so the command may have been applied.
    pub(crate) uncertainty: Option<Uncertainty>,
}

impl Call {
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.answer.is_closed() || self.deadline <= now
    }

    /// Returns the group that the call is routed to, if it is.
    pub(crate) fn group(&self) -> Option<GroupId> {
        if let CallKind::Attempt(group, _) = self.kind { Some(group) } else { None }
    }

    /// Returns whether the call needs the client's own session.
    pub(crate) fn is_exactly_once(&self) -> bool {
        matches!(self.kind, CallKind::ExactlyOnce(_))
    }

    pub(crate) fn is_at_most_once(&self) -> bool {
        matches!(self.kind, CallKind::AtMostOnce(_) | CallKind::Open(..) | CallKind::Attempt(..))
    }

    /// Returns whether the call can still succeed if its link ends before the answer.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(
            self.kind,
            CallKind::AtMostOnce(_)
                | CallKind::Open(..)
                | CallKind::Attempt(_, Operation::Command(None, _) | Operation::Open(..))
        )
    }

    /// Returns whether the call writes to the log and may be retried after an unknown outcome.
    pub(crate) fn is_idempotent_write(&self) -> bool {
        matches!(self.kind, CallKind::ExactlyOnce(_) | CallKind::InSession(..) | CallKind::Close(_))
    }

    pub(crate) fn payload_len(&self) -> usize {
        match &self.kind {
            CallKind::ExactlyOnce(payload)
            | CallKind::AtMostOnce(payload)
            | CallKind::InSession(_, payload) => payload.bytes.len(),
            CallKind::Open(..) | CallKind::Close(_) => 0,
            CallKind::Read(_, query) => query.len(),
            CallKind::Attempt(_, operation) => GROUP_BYTES + operation.payload_len(),
        }
    }
}
