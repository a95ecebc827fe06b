//! Where one request has spent its time, for the event that its end logs.
//!
//! The caller's [`RequestEvent`](super::request_event::RequestEvent) owns the timeline. The parts
//! that the request passes get a clone, and note each stage as it begins.
//!
//! # Invariants
//!
//! - A timeline that is off is one null pointer. It allocates nothing, and uses no lock or clock.
//! - A request is in one stage at a time, so the stages add up to its duration.
//! - A timeline holds nothing of a command, a query, a reply or an error's text.

use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::{ClientId, GroupId, ReplicaId, RequestNumber, SessionId, Slot};
use paxos_core::value::{Command, CommandKind};
use paxos_env::time;
use tracing::Span;
use tracing::level_filters::LevelFilter;

use crate::types::error::ClientError;
use crate::types::machine::StateMachine;
use crate::types::machine::hooks;
use crate::types::request::{Applied, Consistency};

/// Returns whether any timeline can be on, at the cost of one load. Only the caller's subscriber
/// knows for certain, and the driver may run under another.
#[inline]
pub(crate) fn may_be_on() -> bool {
    LevelFilter::DEBUG <= LevelFilter::current()
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Write,
    Read(Consistency),
    OpenSession,
    CloseSession,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stage {
    /// It has not left this process, or has come back for another attempt.
    Queued,
    /// A command was proposed or forwarded, or a read has asked for its read index.
    Replicating,
    /// It is committed, or has its read index, and waits for the state machine to get to it.
    Backlog,
    Applying,
    /// Another process has it.
    Remote,
}

/// What the caller was told.
#[derive(Clone, Debug)]
pub(super) struct Ending {
    pub(super) outcome: &'static str,
    pub(super) reason: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) kind: Kind,
    pub(super) span: Span,
    /// The number of `RequestEvent`s that share it. The last one logs it.
    pub(super) owners: u32,
    pub(super) group: Option<GroupId>,
    pub(super) node: Option<ReplicaId>,
    pub(super) session: Option<SessionId>,
    pub(super) number: Option<RequestNumber>,
    pub(super) slot: Option<Slot>,
    pub(super) attempts: u32,
    pub(super) stage: Stage,
    pub(super) ending: Option<Ending>,
    /// The header of the log command that carries the current attempt.
    command: Option<(ClientId, RequestNumber)>,
    entered_at: Instant,
    /// By stage, or `None` for one that the request has not left yet.
    spent: [Option<Duration>; 5],
}

impl Record {
    fn enter(&mut self, stage: Stage) {
        let now = time::now();
        *self.spent[self.stage as usize].get_or_insert_default() +=
            now.saturating_duration_since(self.entered_at);
        self.stage = stage;
        self.entered_at = now;
    }

    /// Returns the final record, with the span, which may close before the node forgets the request.
    pub(super) fn end(&mut self) -> Self {
        self.enter(self.stage);
        let span = core::mem::replace(&mut self.span, Span::none());
        Self { span, ..self.clone() }
    }

    pub(super) fn spent(&self, stage: Stage) -> Option<Duration> {
        self.spent[stage as usize]
    }

    fn set_session(&mut self, kind: CommandKind) {
        if let CommandKind::InSession { session, request } = kind {
            self.session = Some(session);
            self.number = Some(request);
        } else if let CommandKind::OpenSession { session, .. }
        | CommandKind::CloseSession { session } = kind
        {
            self.session = Some(session);
        }
    }

    fn begin_attempt(&mut self, stage: Stage) {
        self.enter(stage);
        self.attempts += 1;
        self.command = None;
        self.slot = None;
    }

    fn fail(&mut self, error: &ClientError) {
        let (outcome, reason) = match error {
            ClientError::Rejected(rejection) => ("rejected", Some(variant_name(rejection))),
            ClientError::Unknown(uncertainty) => ("unknown", Some(variant_name(uncertainty))),
            ClientError::PartlyApplied { .. } => ("error", None),
            ClientError::ReplyNotKept { slot } => {
                self.slot = Some(*slot);
                ("reply_not_kept", None)
            }
        };
        self.ending = Some(Ending { outcome, reason });
    }
}

/// Omits the variant's fields, which may quote the user's data.
fn variant_name(variant: &dyn core::fmt::Debug) -> String {
    format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// The stages of one request. The default is off, and ignores every call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline(Option<Arc<Mutex<Record>>>);

impl Timeline {
    /// Begins a request in the current span.
    pub(super) fn start(kind: Kind) -> Self {
        Self(Some(Arc::new(Mutex::new(Record {
            kind,
            span: Span::current(),
            owners: 1,
            group: None,
            node: None,
            session: None,
            number: None,
            slot: None,
            attempts: 0,
            stage: Stage::Queued,
            ending: None,
            command: None,
            entered_at: time::now(),
            spent: [None; 5],
        }))))
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Record) -> T) -> Option<T> {
        #[cold]
        fn locked<T>(record: &Mutex<Record>, change: impl FnOnce(&mut Record) -> T) -> T {
            change(&mut record.lock())
        }

        self.0.as_deref().map(|record| locked(record, change))
    }

    #[inline]
    pub(crate) fn enter(&self, stage: Stage) {
        self.update(|record| record.enter(stage));
    }

    #[inline]
    pub(crate) fn set_group(&self, group: GroupId) {
        self.update(|record| record.group = Some(group));
    }

    pub(crate) fn set_node(&self, node: ReplicaId) {
        self.update(|record| record.node = Some(node));
    }

    pub(crate) fn set_slot(&self, slot: Slot) {
        self.update(|record| record.slot = Some(slot));
    }

    /// Notes the session that a command names, if any.
    #[inline]
    pub(crate) fn set_session(&self, kind: CommandKind) {
        self.update(|record| record.set_session(kind));
    }

    /// Begins an attempt: [`Stage::Queued`] on a local replica, or else [`Stage::Remote`].
    #[inline]
    pub(crate) fn begin_attempt(&self, stage: Stage) {
        self.update(|record| record.begin_attempt(stage));
    }

    /// Notes the log command that carries the current attempt.
    pub(crate) fn set_command(&self, command: &Command) {
        self.update(|record| {
            record.command = Some((command.client, command.request));
            record.set_session(command.kind);
        });
    }

    /// Returns the client id of the log command with this number, if the caller still waits for it.
    pub(crate) fn client_of(&self, number: u64) -> Option<ClientId> {
        let awaited = self.update(|record| record.command.filter(|_| record.owners > 0));
        let (client, request) = awaited.flatten()?;
        (request.number() == number).then_some(client)
    }

    /// Notes an error as the request's outcome.
    #[inline]
    pub(crate) fn fail(&self, error: &ClientError) {
        self.update(|record| record.fail(error));
    }

    /// Notes a success as the request's outcome. A remote read has no slot, which its answer gives
    /// as zero.
    #[inline]
    pub(crate) fn succeed(&self, slot: Slot, is_error_reply: impl FnOnce() -> bool) {
        if !self.is_on() {
            return;
        }

        let outcome = if is_error_reply() { "error" } else { "ok" };
        self.update(|record| {
            record.ending = Some(Ending { outcome, reason: None });
            record.slot = Some(slot).filter(|slot| *slot > Slot::ZERO).or(record.slot);
        });
    }

    /// Passes on the result of a step, and notes its error.
    #[inline]
    pub(crate) fn check<T>(&self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        result.inspect_err(|error| self.fail(error))
    }

    /// Notes the outcome of a read, or of a session's opening or closing.
    #[inline]
    pub(crate) fn finish<T>(&self, outcome: &Result<T, ClientError>) {
        match outcome {
            Ok(_) => self.succeed(Slot::ZERO, || false),
            Err(error) => self.fail(error),
        }
    }

    /// Notes the outcome of a write.
    #[inline]
    pub(crate) fn finish_write<T>(
        &self,
        outcome: &Result<Applied<T>, ClientError>,
        is_error_reply: fn(&T) -> bool,
    ) {
        match outcome {
            Ok(applied) => self.succeed(applied.slot, || is_error_reply(&applied.reply)),
            Err(error) => self.fail(error),
        }
    }

    /// Notes the outcome of a write of several commands.
    pub(crate) fn finish_group<M: StateMachine>(
        &self,
        outcome: &Result<Applied<Vec<M::Reply>>, ClientError>,
    ) {
        self.finish_write(outcome, |replies| replies.iter().any(hooks::is_error_reply::<M>));
    }
}
