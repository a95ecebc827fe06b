//! One call of a remote client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos_core::ids::{GroupId, ReplicaId, SessionId, SessionTtl};
use paxos_core::value::CommandKind;
use tokio::sync::OwnedSemaphorePermit;

use crate::low_level::remote::client::progress::Progress;
use crate::low_level::remote::client::session::Number;
use crate::low_level::remote::wire::{GROUP_BYTES, Operation, Version};
use crate::runtime::pipeline::timeline::{Stage, Timeline};
use crate::runtime::wire::payload::Payload;
use crate::types::error::Uncertainty;
use crate::types::request::{Consistency, SessionRequest};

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
    /// One attempt for any group, which the node routes, and its patience. The caller retries it.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only hosts route"))]
    Attempt(GroupId, Operation, Option<Duration>),
}

impl CallKind {
    /// Returns whether the call is a long poll. Those have their own limit, so that they delay no request.
    pub(crate) fn is_wait(&self) -> bool {
        matches!(self, Self::Attempt(_, Operation::Wait(version), _) if *version != Version::default())
            || matches!(self, Self::Attempt(_, Operation::Feed(position), _) if !position.is_empty())
    }
}

/// A call in progress.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) kind: CallKind,
    pub(crate) deadline: Instant,
    pub(crate) progress: Progress,
    /// The call's share of `requests_max`, released on drop.
    #[expect(dead_code, reason = "held only to be dropped")]
    pub(crate) permit: OwnedSemaphorePermit,
    /// Its request number in the session, assigned when it is first sent.
    pub(crate) number: Option<Number>,
    /// Set once an attempt has ended with an unknown outcome, so the command may have been applied.
    pub(crate) uncertainty: Option<Uncertainty>,
    pub(crate) timeline: Timeline,
}

/// Notes in a request's timeline that an attempt goes to `node`.
#[cold]
pub(crate) fn note_sent(
    timeline: &Timeline,
    group: GroupId,
    node: ReplicaId,
    operation: &Operation,
) {
    timeline.begin_attempt(Stage::Remote);
    timeline.set_group(group);
    timeline.set_node(node);
    timeline.set_session(match *operation {
        Operation::Command(Some(SessionRequest { session, request, .. }), _) => {
            CommandKind::InSession { session, request }
        }
        Operation::Open(session, ttl) => CommandKind::OpenSession { session, ttl },
        Operation::Close(session) => CommandKind::CloseSession { session },
        Operation::Command(None, _)
        | Operation::Read(..)
        | Operation::Describe
        | Operation::VersionedRead(..)
        | Operation::Wait(_)
        | Operation::Feed(_) => return,
    });
}

impl Call {
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.progress.is_closed() || self.deadline <= now
    }

    /// Returns the group that the call is routed to, if it is.
    pub(crate) fn group(&self) -> Option<GroupId> {
        if let CallKind::Attempt(group, ..) = self.kind { Some(group) } else { None }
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
                | CallKind::Attempt(_, Operation::Command(None, _) | Operation::Open(..), _)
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
            CallKind::Attempt(_, operation, _) => GROUP_BYTES + operation.payload_len(),
        }
    }
}
