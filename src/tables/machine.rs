//! [`Tables`]: the state machine that runs a [`TableApp`].
//!
//! # Invariants
//!
//! - A read takes its view between two batches, where any query would run, so it is as consistent.
//! - No reply leaves after a failure in the code that computed it.

use core::fmt;
use core::marker::PhantomData;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::{LogClock, Slot};

use crate::app::inspect::cpu_time;
use crate::app::{Answer, Context, QueryHandler, Read, Reply, due_clock};
use crate::base::blocking::spawn_blocking;
use crate::equal_states::migration_step::{Build, MigrationStep};
use crate::service::StateDir;
use crate::tables::TableApp;
use crate::tables::api::schema::Schema;
use crate::tables::api::transaction::Transaction;
use crate::tables::api::view::View;
use crate::tables::copies::image::export;
use crate::tables::copies::inspect;
use crate::tables::copies::restore::restore;
use crate::tables::migration_access::MigrationAccess;
use crate::tables::migrations::founding;
use crate::tables::migrations::pacing::Pacing;
use crate::tables::replica::audit::Audited;
use crate::tables::replica::reads::{ReadBatch, Readers};
use crate::tables::replica::record::forget_release;
use crate::tables::replica::scrub::Scrubber;
use crate::tables::replica::store::Store;
use crate::tables::storage::database::file_bytes;
use crate::tables::watch::history::Recent;
use crate::tables::watch_access::WatchAccess;
use crate::types::codec::program::{program, unreadable_program};
use crate::types::codec::{CodecError, cbor};
use crate::types::error::{Rejection, catching};
use crate::types::machine::files::StateFiles;
use crate::types::machine::founding::Founding;
use crate::types::machine::hooks::{Hooks, TableHooks, TableMachine};
use crate::types::machine::migrations::Migrations;
use crate::types::machine::outcomes::Outcomes;
use crate::types::machine::watch::WatchedTables;
use crate::types::machine::{
    AnswerQueries, Batch, CommandSpans, MigrationStatus, SnapshotError, SnapshotStream,
    StateDigest, StateMachine,
};

pub(super) const BELONGS_TO_APP: &str = "this group runs an `App`, which cannot change to tables in \
    place or one node at a time; start the `App` again, take a backup while it runs, and restore that \
    into empty directories for this program (docs/tables.md, \"Moving from an App\")";

/// The [`StateMachine`] that runs a [`TableApp`]. It also names such an app in the handles:
/// `AppNode<Tables<Ledger>>`, `connect::<Tables<Ledger>>` and `host.group::<Tables<Ledger>>`.
pub struct Tables<A> {
    store: Arc<Store>,
    audited: Arc<Audited>,
    /// Present if the release lists migrations.
    pacing: Option<Pacing>,
    /// The level of the image that is restored next, if it is known.
    image_level: Option<u32>,
    /// The founding entries of the next batch.
    foundings: Vec<Bytes>,
    queries: QueryHandler<View>,
    readers: Readers,
    app: PhantomData<fn() -> A>,
}

impl<A> fmt::Debug for Tables<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tables").field(&self.store.view()).finish()
    }
}

impl<A: TableApp> Tables<A> {
    /// Opens or creates the tables in `dir`, for the low-level API. Blocks on the disk, as does
    /// dropping them. To read a stopped node's tables, use [`crate::tables::StoppedTables`].
    ///
    /// # Errors
    ///
    /// Fails if the file is in use or damaged, or holds tables or rows that `A` cannot read. In the
    /// directories of a stopped node, it also fails instead of showing missing or outdated rows.
    pub fn open(dir: &StateDir) -> io::Result<Self> {
        if !dir.is_managed() {
            inspect::check_shows_current_rows(dir, A::CACHE_BYTES)?;
        }
        Self::open_with(dir, &[], QueryHandler::new(), Arc::default())
    }

    pub(super) fn open_with(
        dir: &StateDir,
        drop_fields: &[String],
        queries: QueryHandler<View>,
        recent: Arc<Recent>,
    ) -> io::Result<Self> {
        let schema = Schema::of::<A>(drop_fields)?;
        let store = Arc::new(Store::open(dir, schema, A::CACHE_BYTES, recent)?);
        let audited = Audited::new(program::<A>(), &store.schema, store.state());
        audited.inherit_panic(&store.schema, &store.state())?;
        let has_migrations = store.schema.listed_migrations().next().is_some();
        let build = || Build::of(program::<A>().unwrap_or_else(unreadable_program));
        let pacing = has_migrations.then(|| Pacing::new(build()));
        Ok(Self {
            store,
            audited: audited.into(),
            pacing,
            image_level: None,
            foundings: Vec::new(),
            queries,
            readers: Readers::new(),
            app: PhantomData,
        })
    }

    /// Returns the current state. It can be read until these tables are dropped or restored.
    pub fn view(&self) -> View {
        self.store.view()
    }

    fn new_batch(&self) -> ReadBatch {
        ReadBatch::new(self.readers.clone(), self.store.watched_view(), self.queries.clone())
    }

    fn describe_error(reply: &Reply<Result<A::Reply, A::Error>>) -> String {
        match reply.value() {
            Ok(Ok(_)) => String::new(),
            Ok(Err(error)) => {
                match catching(|| cbor::encode_one_way(error)).map_err(CodecError).flatten() {
                    Ok(bytes) => cbor::json::render(&bytes, true).to_string(),
                    Err(error) => error.0,
                }
            }
            Err(reason) => reason.clone(),
        }
    }

    fn query_beside(&self) -> AnswerQueries<Read<View>, Answer> {
        let batch = self.new_batch();
        Box::new(|reads, mut callers| {
            let batch = batch.begin(reads);
            async move { batch.answer(&mut *callers).await }.boxed()
        })
    }

    /// Runs `change` on a thread, as the content of one slot.
    async fn apply_slot<T: Default + Send + 'static>(
        &mut self,
        slot: Slot,
        clock: LogClock,
        mut change: impl FnMut(&mut Transaction, &Context) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(&self.store);
        let audited = Arc::clone(&self.audited);
        let applying = spawn_blocking(move || {
            let mut result = T::default();
            let applied = store.apply(slot, clock.millis(), &audited, &mut |tx, millis| {
                result = change(tx, &Context::at_millis(slot, millis).with_level(tx.level()));
            });
            store.dir.or_stop(applied);
            audited.update(store.state());
            result
        });

        let applied = applying.await;
        self.store.flush_in_background();
        applied.unwrap_or_else(|error| {
            resume_unwind(
                error.try_into_panic().unwrap_or_else(|error| Box::new(error.to_string())),
            )
        })
    }
}

impl<A> Drop for Tables<A> {
    fn drop(&mut self) {
        self.store.wake_watchers();
        self.store.histories.restart(None);
        if self.store.is_unused() {
            // An `App` would refuse a directory with this file.
            if let Err(error) = self.store.discard() {
                tracing::warn!(%error, "cannot delete the empty tables of a refused start");
            }
        } else if !self.audited.may_be_stored() {
            self.store.close_unsynced();
        } else if let Err(error) = self.store.close() {
            tracing::warn!(%error, "cannot sync the tables; the next start replays the log");
        }
    }
}

impl<A: TableApp> TableMachine for Tables<A> {
    fn pending_migration(&self) -> Option<MigrationStatus> {
        self.pacing.as_ref()?.status(&self.view(), self.store.buffer_bytes)
    }

    fn migration_access(&self) -> Option<Arc<dyn Migrations>> {
        let build = self.pacing.as_ref().map(|pacing| pacing.build);
        // A trial also lists the duplicates in these.
        let mut later = self.store.schema.becoming_unique(0);
        let build = build.or_else(|| later.next().map(|_| Build::NONE))?;
        Some(Arc::new(MigrationAccess::new(&self.store, build)))
    }

    fn watch_access(&self) -> Option<Arc<dyn WatchedTables>> {
        if self.store.schema.watched.is_empty() {
            return None;
        }
        Some(Arc::new(WatchAccess::new(&self.store)))
    }

    fn founding(&self) -> Founding {
        let schema = &self.store.schema;
        Founding {
            entry: founding::entry(schema),
            retired_level: schema.retired.last().map_or(0, |retired| retired.level),
            is_blank: self.applied() == Slot::ZERO,
        }
    }

    fn expect_founding(&mut self, entries: Vec<Bytes>) {
        self.foundings = entries;
    }

    fn expect_image_at(&mut self, level: u32) {
        self.image_level = Some(level);
    }

    fn apply_migration_step(
        &mut self,
        slot: Slot,
        clock: LogClock,
        step: MigrationStep,
    ) -> BoxFuture<'_, ()> {
        let take = move |tx: &mut Transaction, cx: &Context| {
            let began = cpu_time();
            let before = tx.visible_digest();
            let obstacle = A::migration_step(tx, cx, step).err();
            if tx.visible_digest() != before {
                tx.outcomes_mut().migrated = slot;
            }
            (obstacle, cpu_time().saturating_sub(began))
        };
        Box::pin(async move {
            let (obstacle, cost) = self.apply_slot(slot, clock, take).await;
            if let Some(pacing) = &mut self.pacing {
                pacing.on_step(&self.store.view(), step.rows, cost, obstacle);
            }
        })
    }

    fn outcomes(&self) -> Outcomes {
        self.store.state().summary.outcomes.clone()
    }

    fn objection_to_apps(&self) -> &'static str {
        BELONGS_TO_APP
    }
}

#[async_trait]
impl<A: TableApp> StateMachine for Tables<A> {
    type Command = A::Command;
    type Reply = Reply<Result<A::Reply, A::Error>>;
    type Query = Read<View>;
    type Answer = Answer;

    fn removed_fields() -> &'static [&'static str] {
        A::REMOVED_FIELDS
    }

    async fn apply(&mut self, batch: Batch<A::Command>) -> Vec<Self::Reply> {
        let Batch { slot, clock, mut commands } = batch;
        let foundings = core::mem::take(&mut self.foundings);
        // The apply task sees that the slot waits, and expects no replies.
        let Some(plan) = self.audited.begin(slot) else { return Vec::new() };
        let collision = self.pacing.as_ref().and_then(Pacing::collision);
        let spans = CommandSpans::current();
        let apply = move |tx: &mut Transaction, cx: &Context| {
            for entry in &foundings {
                A::found(tx, cx, entry);
            }
            tx.collision.clone_from(&collision);
            tx.plan = Some(plan.clone());
            let run = |(index, command)| {
                let outcome =
                    tx.run_command(|tx| spans.in_scope(index, || A::apply(tx, cx, command)));
                if !matches!(outcome, Ok(Ok(_))) {
                    tx.outcomes_mut().add_failure(slot, index);
                }
                Reply::of(outcome)
            };
            commands.drain(..).enumerate().map(run).collect()
        };
        self.apply_slot(slot, clock, apply).await
    }

    #[inline]
    fn hooks() -> Hooks<Self> {
        let tables = TableHooks::<Self> {
            is_error_reply: |reply| !matches!(reply.value(), Ok(Ok(_))),
            describe_error: Self::describe_error,
            query_beside: Self::query_beside,
            query_in_span: |tables, read, span| {
                read.in_span(span, tables.applied(), tables.queries.clone())
            },
            untyped: |tables| tables,
            untyped_mut: |tables| tables,
        };
        Hooks {
            state_access: Some(|tables| tables.audited.access()),
            lent_state: None,
            tables: Some(tables),
        }
    }

    fn next_timer(&self) -> Option<(LogClock, A::Command)> {
        let (due, command) = A::next_timer(&self.view())?;
        Some((due_clock(due), command))
    }

    async fn query(&self, read: Read<View>) -> Answer {
        let failed = |rejection: Rejection| Answer::new(Err(CodecError(rejection.to_string())));
        self.new_batch().answer_one(read).await.map_err(Rejection::from).unwrap_or_else(failed)
    }

    fn level(&self) -> u32 {
        A::level()
    }

    fn level_of(command: &A::Command) -> u32 {
        A::level_of(command)
    }

    fn adds_data(command: &A::Command) -> bool {
        A::adds_data(command)
    }

    fn raised(&mut self, level: u32) {
        self.store.set_level(level);
    }

    fn applied(&self) -> Slot {
        self.store.state().slot
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(Arc::clone(&self.store).sync(slot).boxed())
    }

    fn state_bytes(&self) -> u64 {
        let summary = self.store.state().summary;
        let tables = summary.tables.values().map(|table| table.totals);
        tables.chain(summary.indexes.values().map(|index| index.totals)).map(file_bytes).sum()
    }

    fn digest(&self) -> Option<StateDigest> {
        // A peer may still have the data that this replica has deleted. Audits allow for that.
        let is_comparable = self.store.schema.given_up.is_empty();
        is_comparable.then(|| StateDigest(self.store.state().summary.totals().digest))
    }

    fn files(&self) -> Option<Arc<dyn StateFiles>> {
        Some(Arc::new(Scrubber::new(&self.store)))
    }

    fn streams_copies(&self) -> bool {
        true
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(export(&self.store))
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        self.pacing = self.pacing.take().map(|pacing| Pacing::new(pacing.build));
        let level = self.image_level.take();
        let restored = restore(Arc::clone(&self.store), slot, level, from, A::import).await;
        let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::Unsupported;
        if restored.as_ref().is_err_and(is_refusal)
            && self.store.is_new
            && self.applied() == Slot::ZERO
        {
            let dir = self.store.dir.clone();
            // The refusal is the error to show.
            let _forgotten = spawn_blocking(move || forget_release(&dir)).await;
        }

        restored.map_err(SnapshotError::Io)?;
        self.audited.update(self.store.state());
        self.audited
            .inherit_panic(&self.store.schema, &self.store.state())
            .map_err(SnapshotError::Io)
    }

    async fn restore_in_place(
        &mut self,
        slot: Slot,
        from: SnapshotStream,
    ) -> Result<(), SnapshotError> {
        let store = Arc::clone(&self.store);
        let discarded = spawn_blocking(move || store.discard()).await.map_err(io::Error::from);
        discarded.flatten().map_err(SnapshotError::Io)?;
        self.restore(slot, from).await
    }
}
