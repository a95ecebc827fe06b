//! How far each migration has come, and what commands and reads may ask about that.
//!
//! # Invariants
//!
//! - A migration's progress is a row, so it is copied, compared and restored with those that it covers.
//! - Of the two tables of a move, only the current one can be used.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::{AsKey, Key};
use super::migration::{DeclaredMigration, Migration};
use super::schema::{AnyTable as _, Declared, Table, Value};
use super::view::View;
use crate::tables::storage::rows::{PREFIX_BYTES, Summary};

/// The progress of each migration that has begun, by its name, and the library's notes.
pub(crate) const PROGRESS: Table<String, Progress> = Table::new("paxos-migrations");
/// Begins the name of each note.
pub(crate) const NOTE: &str = "paxos:";

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Phase {
    #[default]
    Visiting,
    /// The old table is being emptied.
    Clearing,
    Ended,
    /// The new table is being compared with the old one.
    Verifying,
    /// The new table is being emptied, so that the move can begin again.
    Resetting,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Progress {
    pub(crate) phase: Phase,
    /// The last key that was visited, without its table's prefix.
    pub(crate) cursor: Option<Vec<u8>>,
    pub(crate) visited: u64,
    /// The build of the last step. Absent once it has ended, so that release 0.1.5 reads the row.
    #[serde(default)]
    pub(crate) build: Option<u32>,
    #[serde(default)]
    pub(crate) is_paused: bool,
    /// Whether release 0.1.5 has moved some of the rows, with a function that may have been another.
    #[serde(default)]
    pub(crate) is_inherited: bool,
}

impl Progress {
    /// Returns a note, which release 0.1.5 takes for a migration that has ended.
    pub(crate) fn note(content: Vec<u8>) -> Self {
        Self { cursor: Some(content), ..Self::ended() }
    }

    pub(crate) fn ended() -> Self {
        Self { phase: Phase::Ended, ..Self::default() }
    }

    pub(crate) fn has_migrated(&self) -> bool {
        matches!(self.phase, Phase::Clearing | Phase::Ended)
    }

    pub(crate) fn has_passed(&self, key: &[u8]) -> bool {
        match self.phase {
            Phase::Visiting => {
                self.cursor.as_ref().is_some_and(|cursor| key[PREFIX_BYTES..] <= cursor[..])
            }
            Phase::Resetting => false,
            Phase::Verifying | Phase::Clearing | Phase::Ended => true,
        }
    }

    /// Returns whether a move keeps its new table up to date with the rows that it has passed.
    pub(crate) fn repeats_writes(&self) -> bool {
        let has_rows = self.phase == Phase::Verifying
            || self.phase == Phase::Visiting && self.cursor.is_some();
        has_rows && !self.is_paused
    }
}

/// A step in progress, during which the stored cursor is behind.
pub(crate) struct Step {
    pub(crate) migration: &'static str,
    pub(crate) keys: Vec<Bytes>,
    /// The position of the key that is being visited.
    pub(crate) current: usize,
    pub(crate) is_last: bool,
}

impl Step {
    /// A row that the step itself adds among its keys is never visited.
    fn has_passed(&self, key: &[u8]) -> bool {
        match self.keys.binary_search_by(|other| other[..].cmp(key)) {
            Ok(position) => position < self.current,
            Err(position) => position < self.keys.len() || self.is_last,
        }
    }
}

impl Summary {
    /// Returns whether any of the app's own tables has rows.
    pub(crate) fn has_app_rows(&self) -> bool {
        self.totals().rows > self.totals_of(PROGRESS.name()).rows
    }
}

impl View {
    /// Returns whether a migration has passed all rows.
    pub fn has_migrated(&self, migration: &dyn Migration) -> bool {
        migration.is_retired() || self.progress(migration).has_migrated()
    }

    /// Returns whether a migration of `table` has passed this key, which need not have a row.
    ///
    /// The migration has yet to visit any other key. So if it fills a total, a command adjusts that
    /// total exactly for the rows for which this is true. It is true for all once the migration has ended.
    ///
    /// Until then, a command or a read is rejected if the migration is not listed for this table.
    pub fn has_passed<K: Key, V: Value>(
        &self,
        migration: &dyn Migration,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> bool {
        let table = self.or_fail(self.schema.find(table));
        self.has_passed_key(migration, table, &self.encode_bound(table, key))
    }

    fn has_passed_key(&self, migration: &dyn Migration, table: &Declared, key: &[u8]) -> bool {
        let name = migration.name();
        let progress = self.progress(migration);
        // A later release need not list it any more.
        if migration.is_retired() || progress.has_migrated() {
            return true;
        }

        let mut listed = self.schema.migrations.iter();
        if !listed.any(|known| known.migration.name() == name && known.source == table.position) {
            let why = format!("`TableApp::MIGRATIONS` lists no migration {name:?} of its rows");
            self.or_refuse::<()>(Err(table.error(why)));
        }
        match self.step.as_ref().filter(|step| step.migration == name) {
            Some(step) => step.has_passed(key),
            None => progress.has_passed(key),
        }
    }

    pub(crate) fn progress(&self, migration: &dyn Migration) -> Progress {
        self.get(PROGRESS, migration.name()).unwrap_or_else(|| {
            let (level, ..) = migration.declare();
            let is_needless = self.founded_level().is_some_and(|founded| founded >= level);
            if is_needless { Progress::ended() } else { Progress::default() }
        })
    }

    /// Fails if the table's rows have been moved away, or have not all arrived.
    #[cold]
    pub(crate) fn check_is_current(&self, table: &Declared) -> io::Result<()> {
        for DeclaredMigration { migration, source, target, .. } in &self.schema.migrations {
            let Some(target) = *target else { continue };
            let what = if *source == table.position && self.has_migrated(*migration) {
                "has moved its rows away"
            } else if target == table.position && !self.has_migrated(*migration) {
                "has not filled it yet"
            } else {
                continue;
            };

            let name = migration.name();
            let why =
                format!("the migration {name:?} {what}; choose the table with `has_migrated`");
            return Err(table.error(why));
        }
        Ok(())
    }

    /// Returns a digest of the rows that the app can read. A move changes it only when it switches tables.
    pub(crate) fn visible_digest(&self) -> u128 {
        let tables = self.schema.own_tables().iter();
        let current = tables.filter(|table| self.check_is_current(table).is_ok());
        let digests = current.map(|table| self.state.summary.totals_of(table.name).digest);
        digests.fold(0, u128::wrapping_add)
    }

    /// Returns the first migration that the level allows, and that has not ended.
    pub(crate) fn next_migration(&self) -> Option<(DeclaredMigration, Progress)> {
        let allowed = self.schema.migrations.iter().filter(|declared| declared.level <= self.level);
        let mut all = allowed.map(|declared| (*declared, self.progress(declared.migration)));
        all.find(|(_, progress)| progress.phase != Phase::Ended)
    }
}
