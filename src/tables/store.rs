//! One replica's tables: the current state, and when it is written to the database.
//!
//! # Invariants
//!
//! - The current state includes exactly the slots up to its own, and so does every commit.
//! - It changes only under the database's lock. Reading it never waits for the disk.

use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use paxos_core::ids::Slot;
use paxos_env::fs;
use redb::Durability;

use super::audit::Audited;
use super::checks::{RELEASE_SKIPPED, check_at_startup, check_copy, record_release, warn_of_gaps};
use super::copy::OpenCopy;
use super::database::Database;
use super::duplicates::Duplicates;
use super::history::History;
use super::panics::Panics;
use super::rows::Summary;
use super::schema::Schema;
use super::state::State;
use super::transaction::Transaction;
use super::view::View;
use super::watchers::{CLOCK, EVERYTHING, Watchers};
use super::{index_build, index_update};
use crate::operations::backup::state_files::TABLES;
use crate::service::StateDir;

/// One part in this many of the cache holds unwritten changes. redb gets the rest.
const BUFFER_SHARE: usize = 4;

pub(super) struct Store {
    pub(super) dir: StateDir,
    pub(super) schema: Arc<Schema>,
    pub(super) buffer_bytes: usize,
    cache_bytes: usize,
    /// Whether this start has created the file.
    pub(super) is_new: bool,
    level: AtomicU32,
    has_applied: AtomicBool,
    watchers: Arc<Watchers>,
    panics: Mutex<Panics>,
    current: Mutex<Current>,
    /// `None` after [`Store::close`], and from [`Store::discard`] until a copy is installed.
    writer: Mutex<Option<Writer>>,
}

#[derive(Default)]
struct Current {
    state: State,
    /// The open copies of this or an earlier state of the same database.
    copies: Vec<Weak<OpenCopy>>,
}

impl Current {
    fn of(state: State) -> Self {
        Self { state, copies: Vec::new() }
    }
}

struct Writer {
    database: Database,
    /// A slot that is known to be durable.
    synced: Slot,
    duplicates: Duplicates,
}

fn absent() -> io::Error {
    io::Error::other("the tables are closed, or wait for a copy")
}

/// The methods that can fail block on the disk.
impl Store {
    pub(super) fn open(dir: &StateDir, schema: Schema, memory_bytes: usize) -> io::Result<Self> {
        let buffer_bytes = memory_bytes / BUFFER_SHARE;
        let cache_bytes = memory_bytes - buffer_bytes;
        let is_new = !fs::exists(dir.join(TABLES))?;
        let mut database = Database::open(dir, cache_bytes, schema.fingerprints())?;
        let indexes = check_at_startup(dir, &schema, &mut database)?;
        index_build::update(dir, &schema, &mut database, indexes, cache_bytes, &Err)?;
        let state = State::of(&database)?;
        let duplicates = Duplicates::find(dir, &schema, &state)?;
        record_release(dir, &schema)?;
        dir.require(&dir.join(TABLES));

        Ok(Self {
            dir: dir.clone(),
            schema: schema.into(),
            buffer_bytes,
            cache_bytes,
            is_new,
            level: AtomicU32::new(0),
            has_applied: AtomicBool::new(false),
            watchers: Arc::new(Watchers::new()),
            panics: Mutex::default(),
            // redb syncs the file when it opens it.
            writer: Mutex::new(Some(Writer { database, synced: state.slot, duplicates })),
            current: Mutex::new(Current::of(state)),
        })
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A panic in a command leaves the writer and the current state as they were.
    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self) -> State {
        self.current().state.clone()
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
        let mut current = self.current();
        let copy = Arc::new(OpenCopy::new(&self.dir, current.state.clone()));
        current.copies.retain(|copy| copy.strong_count() > 0);
        current.copies.push(Arc::downgrade(&copy));
        (copy, Arc::clone(&current.state.summary))
    }

    /// Lets `apply` change the state as of `slot`, with the highest clock so far.
    pub(super) fn apply(
        &self,
        slot: Slot,
        clock: u64,
        audited: &Audited,
        apply: &mut dyn FnMut(&mut Transaction, u64),
    ) -> io::Result<()> {
        let mut writer = self.writer();
        let writer = writer.as_mut().ok_or_else(absent)?;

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
        Panics::forget_place();

        let mut transaction = Transaction::on(view);
        apply(&mut transaction, clock);
        let changed = transaction.written | CLOCK;
        let duplicates = core::mem::take(&mut transaction.duplicates);
        let panics = core::mem::take(&mut transaction.panics);
        let must_be_stored = transaction.must_be_stored;
        let state = transaction.finish()?;
        writer.duplicates.update(duplicates, &self.dir, &self.schema, &state)?;

        if panics.count > 0 {
            audited.on_panic(slot);
            self.panics
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .add_and_report(panics, &self.dir);
        }

        let may_be_stored = audited.may_be_stored();
        writer.database.defers_durability = !may_be_stored;
        if must_be_stored && may_be_stored {
            self.write(&state, writer, Durability::Immediate)?;
            writer.synced = slot;
        } else if state.weight() > self.buffer_bytes {
            self.write(&state, writer, Durability::None)?;
        } else {
            // The old state goes first, so that it shares no layer.
            let mut current = self.current();
            current.state = state;
            current.state.merge_layers();
        }

        self.watchers.on_change(changed);
        Ok(())
    }

    /// Commits `state`, and makes it the current one.
    fn write(&self, state: &State, writer: &mut Writer, durability: Durability) -> io::Result<()> {
        let changes = state.changes();
        let written = state.write(&changes, &mut writer.database, durability)?;

        // One lock covers both, so these are exactly the copies that read the previous commit.
        let mut current = self.current();
        current.state = written.clone();
        let copies: Vec<_> = current.copies.iter().filter_map(Weak::upgrade).collect();
        drop(current);

        for copy in copies {
            copy.follow(&changes, &written);
        }
        Ok(())
    }

    /// Makes the state durable, with a slot of at least `slot`.
    pub(super) fn sync(&self, slot: Slot) -> io::Result<()> {
        // Most of the waiting happens here, where it holds up no batch.
        let file = self.state().reader.map(|reader| Arc::clone(&reader.file));
        file.ok_or_else(absent)?.sync()?;

        self.commit(self.writer().as_mut().ok_or_else(absent)?, slot)
    }

    fn commit(&self, writer: &mut Writer, slot: Slot) -> io::Result<()> {
        let mut state = self.state();
        state.slot = state.slot.max(slot);
        if state.slot > writer.synced {
            self.write(&state, writer, Durability::Immediate)?;
            writer.synced = state.slot;
        }
        Ok(())
    }

    /// Makes the state durable, so that the next release replays nothing, and frees the file.
    pub(super) fn close(&self) -> io::Result<()> {
        self.writer().take().map_or(Ok(()), |mut writer| self.commit(&mut writer, Slot::ZERO))
    }

    /// Returns whether the file is empty, and was made for a start that has not succeeded.
    pub(super) fn is_unused(&self) -> bool {
        self.is_new && self.dir.awaits_start() && self.state().slot == Slot::ZERO
    }

    /// Frees the file, and leaves it as a crash would.
    pub(super) fn close_unsynced(&self) {
        *self.writer() = None;
    }

    /// Deletes the database, to make room for a copy. Reads in progress fail.
    pub(super) fn discard(&self) -> io::Result<()> {
        let mut writer = self.writer();
        *writer = None;
        *self.current() = Current::default();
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

        let mut writer = self.writer();
        database.install(slot, &copy.summary)?;
        self.dir.require(&self.dir.join(TABLES));

        *self.current() = Current::of(State::of(&database)?);
        *writer = Some(Writer { database, synced: slot, duplicates });
        self.wake_watchers();
        Ok(())
    }
}
