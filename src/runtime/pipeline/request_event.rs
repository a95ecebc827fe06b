//! The event that each request logs at debug level when it ends (docs/troubleshooting.md).
//!
//! # Invariants
//!
//! - A request logs one event in a process, in the span in which it began, also if it is cancelled.
//!   A handle that passes it to another handle therefore lends that one its timeline.
//! - Beginning a request asks the subscriber nothing that could affect another event.

use core::ops::Deref;
use core::time::Duration;

use futures::future::Either;
use paxos_core::ids::{GroupId, ReplicaId, RequestNumber, Slot};
use tracing::callsite::DefaultCallsite;
use tracing::{Level, Metadata, Span};

use crate::runtime::pipeline::timeline::{Kind, Record, Stage, Timeline, may_be_on};
#[cfg(feature = "service")]
use crate::types::error::ClientError;
use crate::types::request::Consistency;

const TARGET: &str = "paxos::requests";

/// Stands for the event, and caches whether any subscriber may want it. `tracing::enabled!` would ask
/// the layers' filters, and a filter that refuses then also drops the thread's next event.
static CALLSITE: DefaultCallsite = DefaultCallsite::new(&METADATA);
static METADATA: Metadata<'static> = tracing::metadata! {
    name: "request ended",
    target: TARGET,
    level: Level::DEBUG,
    fields: &[],
    callsite: &CALLSITE,
    kind: tracing::metadata::Kind::EVENT,
};

tokio::task_local! {
    /// A timeline that the next request may continue, and its number of owners when it was lent.
    static LENT: (Timeline, u32);
}

/// Logs a request's timeline when it is dropped.
#[derive(Debug)]
pub(crate) struct RequestEvent(Timeline);

impl RequestEvent {
    /// Begins a request, or continues the one that was lent to this call.
    #[inline]
    pub(crate) fn begin(kind: Kind) -> Self {
        let is_enabled = may_be_on() && !CALLSITE.interest().is_never();
        Self(if is_enabled { continue_or_start(kind) } else { Timeline::default() })
    }

    /// Runs a call that would otherwise log an event of its own for this request.
    #[inline]
    pub(crate) fn lend<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        lend(&self.0, call)
    }

    /// Ends the request if this step has failed. Otherwise logs nothing, since a later step will.
    #[cfg(feature = "service")]
    pub(crate) fn unless_ok<T>(mut self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        let value = self.check(result)?;
        core::mem::take(&mut self.0).update(|record| record.owners -= 1);
        Ok(value)
    }
}

/// Like [`RequestEvent::lend`], for a part that does not own the timeline.
#[inline]
pub(crate) fn lend<F: Future>(
    timeline: &Timeline,
    call: F,
) -> impl Future<Output = F::Output> + use<F> {
    match timeline.update(|record| record.owners) {
        None => Either::Left(call),
        Some(owners) => Either::Right(Box::pin(LENT.scope((timeline.clone(), owners), call))),
    }
}

#[cold]
fn continue_or_start(kind: Kind) -> Timeline {
    let continued = LENT.try_with(|(timeline, owners)| {
        // While a call has it, that call's own requests, as to the catalog, are not part of it.
        let is_free = timeline.update(|record| {
            let is_free = record.owners == *owners;
            if is_free {
                record.owners += 1;
                record.kind = kind;
                record.ending = None;
            }
            is_free
        });
        is_free?.then(|| timeline.clone())
    });
    continued.ok().flatten().unwrap_or_else(|| Timeline::start(kind))
}

impl Deref for RequestEvent {
    type Target = Timeline;

    #[inline]
    fn deref(&self) -> &Timeline {
        &self.0
    }
}

impl Drop for RequestEvent {
    #[inline]
    fn drop(&mut self) {
        if self.0.is_on() {
            release(&self.0);
        }
    }
}

#[cold]
fn release(timeline: &Timeline) {
    let ended = timeline.update(|record| {
        record.owners -= 1;
        (record.owners == 0).then(|| record.end())
    });

    // The subscriber may be slow, and the driver must not wait for it at the record's lock.
    if let Some(record) = ended.flatten() {
        // A subscriber may log or time each entry into a span.
        let _entered = (Span::current() != record.span).then(|| record.span.enter());
        log(&record);
    }
}

fn log(record: &Record) {
    let ending = record.ending.as_ref();
    let outcome = ending.map_or("cancelled", |ending| ending.outcome);
    let is_answered = matches!(outcome, "ok" | "error");

    let spent = |stage| record.spent(stage).unwrap_or_default();
    let remote = record.spent(Stage::Remote);
    // Only the node that serves a request knows how its time there divides.
    let local = |stage| record.spent(stage).or(remote.is_none().then_some(Duration::ZERO));

    tracing::debug!(
        target: TARGET,
        kind = kind_name(record.kind),
        group = record.group.map(GroupId::number),
        node = record.node.map(ReplicaId::number),
        session = record.session.map(|session| format!("{:x}", session.bits())),
        number = record.number.map(RequestNumber::number),
        slot = record.slot.map(Slot::number),
        outcome,
        reason = ending.and_then(|ending| ending.reason.as_deref()),
        stage = (!is_answered).then(|| stage_name(record.stage)),
        attempts = record.attempts,
        queued_ms = millis(spent(Stage::Queued) + spent(Stage::Backlog)),
        backlog_ms = local(Stage::Backlog).map(millis),
        replicating_ms = local(Stage::Replicating).map(millis),
        applying_ms = local(Stage::Applying).map(millis),
        remote_ms = remote.map(millis),
        "request ended"
    );
}

/// Rounds to microseconds.
fn millis(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Write => "write",
        Kind::Read(Consistency::Linearizable) => "linearizable_read",
        Kind::Read(Consistency::Quorum) => "quorum_read",
        Kind::Read(Consistency::AtLeast(_)) => "at_least_read",
        Kind::Read(Consistency::Stale { .. }) => "stale_read",
        Kind::OpenSession => "open_session",
        Kind::CloseSession => "close_session",
    }
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Queued => "queued",
        Stage::Replicating => "replicating",
        Stage::Backlog => "backlog",
        Stage::Applying => "applying",
        Stage::Remote => "remote",
    }
}
