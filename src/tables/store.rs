//! One replica's tables: opens them, applies batches, and replaces them with a copy.
//!
//! # Invariants
//!
//! - Batches, closing and replacing exclude each other. A flush or a sync runs beside a batch.

use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use core::time::Duration;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use paxos_core::ids::Slot;
use paxos_env::fs;
use tokio::sync::Notify;

use super::audit::Audited;
use super::buffer::{Buffer, absent};
use super::checks::{RELEASE_SKIPPED, check_at_startup, check_copy, record_release, warn_of_gaps};
use super::copy::OpenCopy;
use super::database::Database;
use super::duplicates::Duplicates;
use super::flush::Limits;
use super::history::History;
use super::panics::Panics;
use super::rows::Summary;
use super::schema::Schema;
use super::state::State;
use super::transaction::Transaction;
use super::view::View;
use super::watchers::{CLOCK, EVERYTHING, Watchers};
use super::{index_build, index_update};
use crate::base::blocking::spawn_blocking;
use crate::operations::backup::state_files::TABLES;
use crate::service::StateDir;

/// A flush that is ahead pauses until batches catch up, or for this long. At full speed, it would
/// take the processor and the disk from commands, on all replicas at once.
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) struct Store {
    pub(super) dir: StateDir,
    pub(super) schema: Arc<Schema>,
    /// What a restore, a trial or a step of a migration may write at once.
    pub(super) buffer_bytes: usize,
    cache_bytes: usize,
    /// Whether this start has created the file.
    pub(super) is_new: bool,
    level: AtomicU32,
    has_applied: AtomicBool,
    watchers: Arc<Watchers>,
    panics: Mutex<Panics>,
    buffer: Buffer,
    /// Ends the pause of a flush.
    step_due: Arc<Notify>,
    /// Locked for the whole of a batch. `None` while the buffer has no database.
    duplicates: Mutex<Option<Duplicates>>,
}

/// The methods that can fail block on the disk.
impl Store {
    pub(super) fn open(dir: &StateDir, schema: Schema, memory_bytes: usize) -> io::Result<Self> {
        let limits = Limits::within(memory_bytes);
        let cache_bytes = memory_bytes - limits.bytes;
        let is_new = !fs::exists(dir.join(TABLES))?;
        let mut database = Database::open(dir, cache_bytes, schema.fingerprints())?;
        let indexes = check_at_startup(dir, &schema, &mut database)?;
        index_build::update(dir, &schema, &mut database, indexes, cache_bytes, &Err)?;
        let state = State::of(&database)?;
        let duplicates = Duplicates::find(dir, &schema, &state)?;
        record_release(dir, &schema)?;
        dir.require(&dir.join(TABLES));

        // redb syncs the file when it opens it.
        let buffer = Buffer::new(limits);
        buffer.replace(|| Ok((database, state)))?;
        Ok(Self {
            dir: dir.clone(),
            schema: schema.into(),
            buffer_bytes: memory_bytes / 4,
            cache_bytes,
            is_new,
            level: AtomicU32::new(0),
            has_applied: AtomicBool::new(false),
            watchers: Arc::new(Watchers::new()),
            panics: Mutex::default(),
            buffer,
            step_due: Arc::default(),
            duplicates: Mutex::new(Some(duplicates)),
        })
    }

    /// A panic in a command leaves the duplicates and the current state as they were.
    fn exclude_batches(&self) -> MutexGuard<'_, Option<Duplicates>> {
        self.duplicates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self) -> State {
        self.buffer.state()
    }

    pub(super) fn view(&self) -> View {
        let mut view = View::new(self.state(), Arc::clone(&self.schema), Some(self.dir.clone()));
        view.level = self.level();
        view
    }

    /// Returns a view that can tell when what was read from it changes.
    pub(super) fn watched_view(&self) -> View {
        let generation = self.watchers.generation();
        let mut view = self.view();
        view.watched = Some((Arc::clone(&self.watchers), generation));
        view
    }

    pub(super) fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    pub(super) fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
        if level >= self.schema.level {
            self.dir.clear_problem(RELEASE_SKIPPED);
        }
        self.wake_watchers();
    }

    pub(super) fn wake_watchers(&self) {
        self.watchers.on_change(EVERYTHING);
    }

    /// Begins a copy of the current state, and returns it with that state's summary.
    pub(super) fn open_copy(&self) -> (Arc<OpenCopy>, Arc<Summary>) {
        self.buffer.open_copy(&self.dir)
    }

    /// Lets `apply` change the state as of `slot`, with the highest clock so far. A panic that the
    /// log must decide leaves the state as it was.
    pub(super) fn apply(
        &self,
        slot: Slot,
        clock: u64,
        audited: &Audited,
        apply: &mut dyn FnMut(&mut Transaction, u64),
    ) -> io::Result<()> {
        let mut known = self.exclude_batches();
        let known = known.as_mut().ok_or_else(absent)?;

        let mut view = self.view();
        // The start knew only the level of the previous release, which may be this one.
        if !self.has_applied.swap(true, Ordering::Relaxed) {
            warn_of_gaps(
                &self.dir,
                &self.schema,
                &History::unread(&self.schema, &view.state.summary),
                view.level,
            );
        }

        let clock = clock.max(view.state.summary.clock);
        view.state.slot = slot;
        Arc::make_mut(&mut view.state.summary).clock = clock;
        view.refusal = Some(OnceLock::new());
        view.is_panic = audited.compares_panics().then(AtomicBool::default);

        let mut transaction = Transaction::on(view);
        apply(&mut transaction, clock);
        let changed = transaction.written | CLOCK;
        let duplicates = core::mem::take(&mut transaction.duplicates);
        let panics = core::mem::take(&mut transaction.panics);
        let must_be_stored = transaction.must_be_stored;
        let is_stuck = transaction.stops_at_panics() && !panics.undecided.is_empty();
        let state = transaction.finish()?;
        if is_stuck {
            panics.report_undecided(&self.dir);
            audited.on_stuck(panics, &self.state().summary);
            return Ok(());
        }
        known.update(duplicates, &self.dir, &self.schema, &state)?;

        if panics.count > 0 {
            audited.on_panic(slot, &panics);
            self.panics
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .add_and_report(panics, &self.dir);
        }

        let may_be_stored = audited.may_be_stored();
        self.buffer.push(state, may_be_stored)?;
        if must_be_stored && may_be_stored {
            self.buffer.sync(slot)?;
        }

        audited.on_applied(slot)?;
        self.watchers.on_change(changed);
        Ok(())
    }

    /// Starts a task that writes the frozen layers, if they need one. Each step is a job of its own,
    /// so that batches run between the steps in a simulated process too.
    pub(super) fn flush_in_background(self: &Arc<Self>) {
        if !self.buffer.is_ahead() {
            self.step_due.notify_waiters();
        }
        if !self.buffer.claim_flush() {
            return;
        }

        let store = Arc::downgrade(self);
        let step = move || {
            let store = store.upgrade()?;
            let has_advanced = store.buffer.continue_flush(&|error| store.dir.report(error));
            has_advanced.then(|| store.buffer.is_ahead())
        };
        let step_due = Arc::clone(&self.step_due);
        tokio::spawn(async move {
            while let Ok(Some(is_ahead)) = spawn_blocking(step.clone()).await {
                if is_ahead {
                    let _elapsed = tokio::time::timeout(PAUSE_MAX, step_due.notified()).await;
                }
            }
        });
    }

    /// Makes the state durable, with a slot of at least `slot`.
    pub(super) fn sync(&self, slot: Slot) -> io::Result<()> {
        self.buffer.sync(slot)
    }

    /// Makes the state durable, so that the next release replays nothing, and frees the file.
    pub(super) fn close(&self) -> io::Result<()> {
        let mut known = self.exclude_batches();
        let synced = known.take().map_or(Ok(()), |_| self.buffer.sync(Slot::ZERO));
        self.buffer.close();
        synced
    }

    /// Returns whether the file is empty, and was made for a start that has not succeeded.
    pub(super) fn is_unused(&self) -> bool {
        self.is_new && self.dir.awaits_start() && self.state().slot == Slot::ZERO
    }

    /// Frees the file, and leaves it as a crash would.
    pub(super) fn close_unsynced(&self) {
        let mut known = self.exclude_batches();
        *known = None;
        self.buffer.close();
    }

    /// Deletes the database, to make room for a copy. Reads in progress fail.
    pub(super) fn discard(&self) -> io::Result<()> {
        let mut known = self.exclude_batches();
        *known = None;
        self.buffer.discard();
        self.wake_watchers();

        self.dir.release(&self.dir.join(TABLES));
        Database::delete(&self.dir)
    }

    /// Begins the database for a copy.
    pub(super) fn create(&self) -> io::Result<Database> {
        Database::create(&self.dir, self.cache_bytes, self.schema.fingerprints())
    }

    /// Replaces the state atomically with a complete copy, if this release can read that.
    pub(super) fn install(
        &self,
        mut database: Database,
        slot: Slot,
        level: Option<u32>,
    ) -> io::Result<()> {
        let unindexed = State::of(&database)?;
        check_copy(&self.dir, &self.schema, &unindexed, level)?;
        let indexes = index_build::verified(&self.schema, &unindexed)?;
        drop(unindexed);

        // A running replica has given up its own tables for this copy, and the quorum may need it.
        let on_bad_row = |error| {
            if self.dir.awaits_start() || !self.dir.is_managed() {
                return Err(error);
            }
            self.dir.report_problem(index_update::unusable(&error));
            Ok(())
        };
        self.dir.clear_problem(index_update::PROBLEM);
        index_build::update(
            &self.dir,
            &self.schema,
            &mut database,
            indexes,
            self.cache_bytes,
            &on_bad_row,
        )?;
        let copy = State::of(&database)?;
        let duplicates = Duplicates::find(&self.dir, &self.schema, &copy)?;

        let mut known = self.exclude_batches();
        let old = self.state().reader.as_ref().map(|reader| Arc::clone(&reader.file));
        self.buffer.replace(|| {
            database.install_over(old.as_deref(), slot, &copy.summary)?;
            self.dir.require(&self.dir.join(TABLES));
            State::of(&database).map(|state| (database, state))
        })?;

        *known = Some(duplicates);
        self.wake_watchers();
        Ok(())
    }
}
