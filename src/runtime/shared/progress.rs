//! How far the state machine has come. The apply task writes it, unless a field says otherwise.

use core::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::Slot;
use paxos_core::value::Level;

use super::Shared;
use crate::base::problem::Problem;
use crate::types::machine::TableMachine;
use crate::types::machine::migrations::Migrations;
use crate::types::machine::watch::WatchedTables;

const STATE_INCOMPLETE: &str = "state_incomplete";

#[derive(Debug, Default)]
pub(super) struct Progress {
    applied: AtomicU64,
    /// The log's level, packed.
    level: AtomicU64,
    /// The number of commands applied without a value that other replicas may have used.
    fields_ignored: AtomicU64,
    /// Present if the state machine lists migrations.
    migrations: Mutex<Option<Arc<dyn Migrations>>>,
    /// Present if the state machine has tables that may be watched.
    watched_tables: Mutex<Option<Arc<dyn WatchedTables>>>,
    /// Set by the driver, and cleared by the apply task, which then waits for a snapshot above this
    /// slot, unless it has reached it. Rule N18.
    catch_up_above: AtomicU64,
}

impl Progress {
    pub(super) fn new(applied: Slot) -> Self {
        Self { applied: AtomicU64::new(applied.number()), ..Self::default() }
    }
}

impl Shared {
    pub(crate) fn applied(&self) -> Slot {
        Slot::new(self.progress.applied.load(Ordering::Acquire))
    }

    pub(in crate::runtime) fn set_applied(&self, slot: Slot) {
        self.progress.applied.store(slot.number(), Ordering::Release);
    }

    /// Returns the log's level as of the last applied slot.
    pub(crate) fn level(&self) -> Level {
        let packed = self.progress.level.load(Ordering::Acquire);
        Level { library: (packed >> 32) as u16, machine: packed as u32 }
    }

    pub(in crate::runtime) fn set_level(&self, level: Level) {
        let packed = u64::from(level.library) << 32 | u64::from(level.machine);
        self.progress.level.store(packed, Ordering::Release);
    }

    /// Returns the highest level to which this release raises the log. Beside an application, the
    /// library's level rises only when a feature needs it, because that ends rollback too.
    pub(crate) fn raisable_level(&self) -> Level {
        if self.is_catalog() {
            return self.known;
        }
        Level { library: self.level().library, ..self.known }
    }

    /// Returns the highest raisable level that all members support, once all have announced theirs.
    #[cfg(feature = "service")]
    pub(crate) fn common_level(&self) -> Option<Level> {
        let peers = self.published(|published| published.levels.clone());
        peers.into_iter().try_fold(self.raisable_level(), |lowest, (_, known)| {
            let Level { library, machine } = known?;
            Some(Level {
                library: lowest.library.min(library),
                machine: lowest.machine.min(machine),
            })
        })
    }

    pub(crate) fn migrations(&self) -> Option<Arc<dyn Migrations>> {
        self.progress.migrations.lock().clone()
    }

    #[cfg(feature = "service")]
    pub(crate) fn watched_tables(&self) -> Option<Arc<dyn WatchedTables>> {
        self.progress.watched_tables.lock().clone()
    }

    /// Publishes the ways into tables that have just been opened.
    pub(in crate::runtime) fn set_tables(&self, tables: &dyn TableMachine) {
        *self.progress.migrations.lock() = tables.migration_access();
        *self.progress.watched_tables.lock() = tables.watch_access();
    }

    #[inline]
    pub(in crate::runtime) fn catch_up_above(&self) -> Slot {
        Slot::new(self.progress.catch_up_above.load(Ordering::Relaxed))
    }

    pub(in crate::runtime) fn set_catch_up_above(&self, slot: Slot) {
        self.progress.catch_up_above.store(slot.number(), Ordering::Relaxed);
    }

    pub(crate) fn note_ignored_field(&self) {
        self.progress.fields_ignored.fetch_add(1, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn fields_ignored(&self) -> u64 {
        self.progress.fields_ignored.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.visibility.is_incomplete()
    }

    #[inline]
    pub(in crate::runtime) fn is_damaged(&self) -> bool {
        self.visibility.is_damaged()
    }

    pub(in crate::runtime) fn set_incomplete(&self, is_incomplete: bool) {
        self.visibility.change(|facts| facts.is_incomplete = is_incomplete);
        self.wake();
        if !is_incomplete {
            return self.problems.clear(STATE_INCOMPLETE);
        }

        self.problems.report(Problem::unready(
            STATE_INCOMPLETE,
            "this replica serves nothing until it has a whole copy of a peer's state",
            "wait, and keep the other replicas running; if none is intact, restore a backup, or \
             one group of it with `paxosctl recover-groups`",
        ));
    }
}
