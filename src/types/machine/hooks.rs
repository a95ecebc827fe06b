//! What the library's own state machines, for an `App` and for tables, tell a node beyond
//! [`StateMachine`].
//!
//! The hooks are constants of the machine's type, so the compiler removes the checks for absent ones.

use core::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::{LogClock, Slot};

use super::founding::Founding;
use super::migrations::Migrations;
use super::outcomes::Outcomes;
use super::watch::WatchedTables;
use super::{MigrationStatus, StateMachine};
use crate::equal_states::audit::StateAccess;
use crate::equal_states::migration_step::MigrationStep;

#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "it holds only functions")]
pub struct Hooks<M: StateMachine> {
    /// Gives audits access to the state.
    pub state_access: Option<fn(&M) -> StateAccess>,
    /// Returns a state that callers may read on their own tasks, while no call of the machine runs.
    pub lent_state: Option<fn(&M) -> AnyState>,
    pub tables: Option<TableHooks<M>>,
}

pub(crate) type AnyState = Arc<dyn Any + Send + Sync>;

#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "it holds only functions")]
pub struct TableHooks<M: StateMachine> {
    /// Returns whether a reply says that its command has changed nothing.
    pub is_error_reply: fn(&M::Reply) -> bool,
    /// Shows the error in such a reply to an operator.
    pub describe_error: fn(&M::Reply) -> String,
    /// Captures the state for queries that then run beside later batches, in place of
    /// [`StateMachine::query`].
    pub query_beside: fn(&M) -> AnswerQueries<M::Query, M::Answer>,
    /// Makes such a query enter its caller's span.
    pub query_in_span: fn(&M, M::Query, tracing::Span) -> M::Query,
    pub untyped: fn(&M) -> &dyn TableMachine,
    pub untyped_mut: fn(&mut M) -> &mut dyn TableMachine,
}

/// The hooks of tables that name none of the machine's types.
#[doc(hidden)]
pub trait TableMachine {
    /// Describes the migration that wants a step.
    fn pending_migration(&self) -> Option<MigrationStatus>;

    /// Returns `None` if this release lists no migration.
    fn migration_access(&self) -> Option<Arc<dyn Migrations>>;

    /// Returns `None` if this release lets nobody watch a table.
    fn watch_access(&self) -> Option<Arc<dyn WatchedTables>>;

    /// Returns what a founder needs to record the first level.
    fn founding(&self) -> Founding;

    /// Gives the founding entries of the next batch, which must be applied even without commands.
    fn expect_founding(&mut self, entries: Vec<Bytes>);

    /// Gives the level of the image that is restored next.
    fn expect_image_at(&mut self, level: u32);

    /// Takes a step, as the content of a slot.
    fn apply_migration_step(
        &mut self,
        slot: Slot,
        clock: LogClock,
        step: MigrationStep,
    ) -> BoxFuture<'_, ()>;

    /// Returns which recent commands have failed, and the last step that has changed rows.
    fn outcomes(&self) -> Outcomes;

    /// Returns why this machine must stop if its log shows that other replicas run an `App`.
    fn objection_to_apps(&self) -> &'static str;
}

/// Returns whether a reply says that its command has changed nothing.
#[inline]
pub(crate) fn is_error_reply<M: StateMachine>(reply: &M::Reply) -> bool {
    let Some(tables) = M::hooks().tables else { return false };
    (tables.is_error_reply)(reply)
}

/// Answers several queries from one state, and ends when none of their callers waits.
#[doc(hidden)]
pub type AnswerQueries<Q, A> =
    Box<dyn FnOnce(Vec<Q>, Box<dyn QueryCallers<A>>) -> BoxFuture<'static, ()> + Send>;

/// The callers of queries that run beside the apply task, by the position of their queries.
#[doc(hidden)]
pub trait QueryCallers<A>: Send {
    /// Sends an answer, unless that caller no longer waits.
    fn answer(&mut self, position: usize, answer: Result<A, QueryFailure>);

    /// Returns whether a caller still waits. One whose time is up gets its error here.
    fn is_waiting(&mut self, position: usize) -> bool;

    /// Says whether the queries wait for a disk that has stalled. A caller that can go to another
    /// node then waits only for its patience.
    fn set_disk_stalled(&mut self, _is_stalled: bool) {}

    /// Returns whether no caller waits.
    fn is_empty(&self) -> bool;
}

/// Why a query that ran beside the apply task has no answer.
#[doc(hidden)]
#[derive(Debug)]
pub enum QueryFailure {
    /// The query itself failed, for this reason.
    Answer(String),
    /// This replica's state is damaged.
    Damaged,
    /// The runtime is stopping.
    Stopped,
    /// Too many slow queries are in progress.
    Busy,
}
