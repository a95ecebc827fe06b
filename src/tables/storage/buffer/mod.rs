//! The current state, whose older layers are written to the database while newer ones fill. See
//! docs/adr/tables.md.
//!
//! # Invariants
//!
//! - The current state includes exactly the slots up to its own, and so does every durable commit.
//! - Frozen layers stay in the state, unchanged, until all their rows are committed. They cover every
//!   key that a step changes, so no step changes what a state reads.
//! - The rows of a flush become durable only with its last step, or after it. A failed step is never skipped.
//! - Between batches, the layers are within their [`Limits`].
//! - Whoever needs a step makes it, so nothing waits for a task.
//! - Locks are taken in the order of their fields. That of the state is never held during I/O.

use core::sync::atomic::{AtomicBool, Ordering};
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Slot;
use redb::Durability;

use crate::service::StateDir;
use crate::tables::storage::database::Database;
use crate::tables::storage::flush::{Flush, Frozen, Limits};
use crate::tables::storage::open_copy::OpenCopy;
use crate::tables::storage::rows::Summary;
use crate::tables::storage::state::State;

pub(crate) struct Buffer {
    limits: Limits,
    /// Held while waiting for the writer, so that a thread that has made a step cannot overtake.
    turn: Mutex<()>,
    /// `None` while there is no open database.
    writer: Mutex<Option<Writer>>,
    current: Mutex<Current>,
    /// Whether a task calls [`Buffer::continue_flush`].
    is_claimed: AtomicBool,
}

#[derive(Default)]
struct Current {
    state: State,
    /// Present exactly while the writer has a flush.
    frozen: Option<Frozen>,
    /// The rows of the largest batch since layers were last frozen.
    batch_rows: usize,
    /// Whether only a sync may make this state durable. Rule H20.
    defers_durability: bool,
    /// Whether a step has failed. The next batch repeats it, and so gets the file's error.
    has_failed: bool,
    /// The open copies of this or an earlier state of the same database.
    copies: Vec<Weak<OpenCopy>>,
}

struct Writer {
    database: Database,
    flush: Option<Flush>,
    /// A slot that is known to be durable.
    synced: Slot,
    /// The highest slot that a sync has asked for.
    wanted: Slot,
}

pub(crate) fn absent() -> io::Error {
    io::Error::other("the tables are closed, or wait for a copy")
}

/// The caller keeps a batch, from its `state` to its `push`, apart from other batches and from
/// `replace`, `close` and `discard`.
impl Buffer {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            turn: Mutex::default(),
            writer: Mutex::default(),
            current: Mutex::default(),
            is_claimed: AtomicBool::new(false),
        }
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        let _turn = self.turn.lock();
        self.writer.lock()
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock()
    }

    pub(crate) fn state(&self) -> State {
        self.current().state.clone()
    }

    /// Begins a copy of the current state, and returns it with that state's summary.
    pub(crate) fn open_copy(&self, dir: &StateDir) -> (Arc<OpenCopy>, Arc<Summary>) {
        let mut current = self.current();
        let copy = Arc::new(OpenCopy::new(dir, current.state.clone()));
        current.copies.retain(|copy| copy.strong_count() > 0);
        current.copies.push(Arc::downgrade(&copy));
        (copy, Arc::clone(&current.state.summary))
    }

    /// Adds a batch, whose changes are the newest layer of `applied`. Blocks on the disk if the flush is behind.
    pub(crate) fn push(&self, applied: State, may_be_stored: bool) -> io::Result<()> {
        let State { slot, summary, reader, mut layers } = applied;
        let layer = layers.pop();
        // A step may have outdated these, and a shared layer is expensive to merge.
        drop((reader, layers));

        let mut current = self.current();
        let frozen = current.frozen.map_or(0, |frozen| frozen.layers);
        current.defers_durability = !may_be_stored;
        current.state.slot = slot;
        current.state.summary = summary;
        let rows = layer.as_ref().map_or(0, |layer| layer.changes().len());
        current.batch_rows = current.batch_rows.max(rows);
        current.state.layers.extend(layer);
        current.state.merge_layers(frozen);
        drop(current);

        while self.is_behind() {
            let mut writer = self.writer();
            // Another thread may have made the step meanwhile.
            if self.is_behind() {
                self.advance(writer.as_mut().ok_or_else(absent)?)?;
            }
        }
        Ok(())
    }

    fn is_behind(&self) -> bool {
        let current = self.current();
        current.has_failed
            || self.limits.is_exceeded(&current.state, current.frozen, current.batch_rows)
    }

    /// Returns whether the flush can pause without holding up a batch.
    pub(crate) fn is_ahead(&self) -> bool {
        let current = self.current();
        let is_ahead = |frozen| self.limits.is_ahead(&current.state, frozen, current.batch_rows);
        current.frozen.is_some_and(is_ahead)
    }

    /// Returns whether the caller must now call [`Buffer::continue_flush`] until that returns false.
    pub(crate) fn claim_flush(&self) -> bool {
        self.current().frozen.is_some() && !self.is_claimed.swap(true, Ordering::SeqCst)
    }

    /// Makes a step if a flush is under way, and returns whether it has. A failure is reported
    /// before a copy can replace the database that it concerns.
    pub(crate) fn continue_flush(&self, report: &dyn Fn(&io::Error)) -> bool {
        let mut writer = self.writer();
        let flushing = writer.as_mut().filter(|writer| writer.flush.is_some());
        let has_advanced =
            flushing.is_some_and(|writer| self.advance(writer).inspect_err(report).is_ok());
        self.is_claimed.store(has_advanced, Ordering::SeqCst);
        has_advanced
    }

    /// Returns whether [`Buffer::settle`] has work. Blocks while a step is made.
    pub(crate) fn needs_settling(&self) -> bool {
        self.writer().as_ref().is_some_and(|writer| !writer.database.is_settled())
    }

    /// Speeds up the reads after a flush, unless the next has begun. See [`Database::settle`].
    pub(crate) fn settle(&self, report: &dyn Fn(&io::Error)) {
        let mut writer = self.writer();
        if let Some(writer) = writer.as_mut().filter(|writer| writer.flush.is_none())
            && let Err(error) = writer.database.settle()
        {
            report(&error);
            self.current().has_failed = true;
        }
    }

    /// Makes the state durable, with a slot of at least `slot`. Batches go on meanwhile.
    pub(crate) fn sync(&self, slot: Slot) -> io::Result<()> {
        {
            let mut writer = self.writer();
            let writer = writer.as_mut().ok_or_else(absent)?;
            writer.database.check()?;
            writer.wanted = writer.wanted.max(slot).max(self.current().state.slot);
        }

        loop {
            let mut writer = self.writer();
            let writer = writer.as_mut().ok_or_else(absent)?;
            if writer.synced >= writer.wanted {
                return Ok(());
            }
            self.advance(writer)?;
        }
    }

    /// Makes one step of the flush, or begins one.
    fn advance(&self, writer: &mut Writer) -> io::Result<()> {
        if writer.flush.is_some() {
            let stepped = self.step(writer);
            self.current().has_failed = stepped.is_err();
            return stepped;
        }

        let mut current = self.current();
        // The slots in between had no commands.
        current.state.slot = current.state.slot.max(writer.wanted);
        current.frozen = Some(writer.flush.insert(Flush::of(&current.state)).frozen());
        current.batch_rows = 0;
        writer.database.defers_durability = current.defers_durability;
        Ok(())
    }

    fn step(&self, writer: &mut Writer) -> io::Result<()> {
        let Writer { database, flush, synced, wanted } = writer;
        let flush = flush.as_mut().expect("a flush is under way");
        let step = flush.next_step(self.limits);
        database.check()?;
        if !step.is_last {
            database.write_ahead(&step.changes)?;
        } else if *synced < *wanted && *wanted <= flush.slot {
            database.write(&step.changes, flush.slot, &flush.summary, Durability::Immediate)?;
            *synced = flush.slot;
        } else {
            database.write(&step.changes, flush.slot, &flush.summary, Durability::None)?;
        }
        let reader = Arc::new(database.reader()?);
        flush.on_written(&step);

        // One lock covers both, so these are exactly the copies that read the previous commit.
        let mut current = self.current();
        current.state.reader = Some(Arc::clone(&reader));
        let copies: Vec<_> = current.copies.iter().filter_map(Weak::upgrade).collect();
        current.frozen = (!step.is_last).then(|| flush.frozen());
        if step.is_last {
            current.state.layers.drain(..flush.frozen().layers);
        }
        drop(current);

        // This frees the layers, which is too slow to do under the state's lock.
        writer.flush.take_if(|_| step.is_last);
        for copy in copies {
            copy.follow(&step.changes, &reader);
        }
        Ok(())
    }

    /// Runs `install` between two steps, and then changes to the database and the durable state that it returns.
    pub(crate) fn replace(
        &self,
        install: impl FnOnce() -> io::Result<(Database, State)>,
    ) -> io::Result<()> {
        let mut writer = self.writer();
        let (database, state) = install()?;
        let synced = state.slot;
        *self.current() = Current { state, ..Current::default() };
        *writer = Some(Writer { database, flush: None, synced, wanted: Slot::ZERO });
        Ok(())
    }

    /// Frees the file, and leaves it as a crash would.
    pub(crate) fn close(&self) {
        let mut writer = self.writer();
        *writer = None;
        self.current().frozen = None;
    }

    /// Frees the file, and empties the state.
    pub(crate) fn discard(&self) {
        self.close();
        *self.current() = Current::default();
    }
}

#[cfg(test)]
mod tests;
