//! [`Migration`]: a change to all rows of a table, which the library makes in steps through the log.
//!
//! # Invariants
//!
//! - A migration's progress is a row, so it is copied, compared and restored with those that it covers.
//! - While rows are being moved, the new table holds exactly the converted rows up to the cursor.
//! - Of the two tables of a move, only the current one can be used.

use core::any::Any;
use core::fmt;
use core::ops::Bound;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::database::End;
use super::key::{AsKey, Key};
use super::rows::{PREFIX_BYTES, ROW_WEIGHT, Row};
use super::schema::{AnyTable, Declared, NewRow, Schema, Table, Value, unsupported};
use super::state::State;
use super::transaction::Transaction;
use super::view::View;
use crate::types::machine::MigrationStatus;

/// The progress of each migration that has begun, by its name.
pub(crate) const PROGRESS: Table<String, Progress> = Table::new("paxos-migrations");
const STEP_ROWS_MAX: u64 = 1000;

/// A change to all rows of a table: a [`MoveRows`] or a [`ForEachRow`]. List it in
/// [`TableApp::MIGRATIONS`](super::TableApp::MIGRATIONS).
///
/// It begins when the cluster is raised to its level, which must be new in the release that adds it.
/// The leader then puts steps of up to 1,000 rows in the log, between other commands, until it has
/// ended. Its function must be deterministic, as `apply` must, and may not change afterwards.
pub trait Migration: Sync + fmt::Debug {
    /// Returns the name under which its progress is stored.
    fn name(&self) -> &'static str;

    /// Returns its level, its table, and the table that it moves the rows to.
    #[doc(hidden)]
    fn declare(&self) -> (u32, &dyn AnyTable, Option<&dyn AnyTable>);

    /// Takes a pair of its table's types. Only for a migration that moves no rows.
    #[doc(hidden)]
    fn visit(&self, _tx: &mut Transaction, _row: Box<dyn Any>) {}

    /// Takes a pair of its table's types. Only for a migration that moves rows.
    #[doc(hidden)]
    fn convert(&self, target: &Declared, _row: Box<dyn Any>) -> io::Result<NewRow> {
        Err(target.error("this migration moves no rows"))
    }
}

/// A [`Migration`] that moves all rows to a new table, to change the type of their keys or values.
///
/// Use the old table until [`View::has_migrated`], and the new one from then on. Each has all rows
/// in its time, because the library repeats your writes in the new table while it fills that. It
/// empties the old one afterwards. A command or a read that uses the wrong table is rejected.
///
/// No two rows may get the same key. The migration waits at such a row, and health says so.
///
/// ```
/// use paxos::tables::{Borrowed, Migration, MoveRows, Table, View};
///
/// const STOCK: Table<String, u32> = Table::new("stock");
/// const SHELVES: Table<(u16, String), u32> = Table::new("shelves");
/// const TO_SHELVES: &dyn Migration =
///     &MoveRows::new("to_shelves", 1, STOCK, SHELVES, |item, count| ((0, item), count));
///
/// fn stock(view: &View, item: &str) -> Option<u32> {
///     if view.has_migrated(TO_SHELVES) {
///         view.get(SHELVES, &Borrowed((0, item)))
///     } else {
///         view.get(STOCK, item)
///     }
/// }
/// ```
pub struct MoveRows<K, V, NewK, NewV> {
    name: &'static str,
    level: u32,
    from: Table<K, V>,
    to: Table<NewK, NewV>,
    convert: fn(K, V) -> (NewK, NewV),
}

impl<K, V, NewK, NewV> MoveRows<K, V, NewK, NewV> {
    /// Declares the migration. Both tables must be in [`TableApp::TABLES`](super::TableApp::TABLES).
    pub const fn new(
        name: &'static str,
        level: u32,
        from: Table<K, V>,
        to: Table<NewK, NewV>,
        convert: fn(K, V) -> (NewK, NewV),
    ) -> Self {
        Self { name, level, from, to, convert }
    }
}

impl<K, V, NewK, NewV> fmt::Debug for MoveRows<K, V, NewK, NewV> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MoveRows").field(&self.name).finish()
    }
}

impl<K: Key, V: Value, NewK: Key, NewV: Value> Migration for MoveRows<K, V, NewK, NewV> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn declare(&self) -> (u32, &dyn AnyTable, Option<&dyn AnyTable>) {
        (self.level, &self.from, Some(&self.to))
    }

    fn convert(&self, target: &Declared, row: Box<dyn Any>) -> io::Result<NewRow> {
        let (key, value) = *row.downcast().expect("the schema has checked the types");
        let convert = || Ok((self.convert)(key, value));
        let (key, value) = target.catching("cannot convert a row", convert)?;
        target.encode_row(&key, &value)
    }
}

/// A [`Migration`] that calls a function once for each row, in the order of the keys, to fill a new
/// field or table.
///
/// Commands go on meanwhile, so from its level on they must write the new form themselves, and the
/// function must allow for a row that already has it. For a total, which must count each row once,
/// they ask [`View::has_passed`] instead.
///
/// ```
/// use paxos::tables::{ForEachRow, Migration, Table};
///
/// const EMAILS: Table<u64, String> = Table::new("emails");
/// const LOWERCASE: &dyn Migration = &ForEachRow::new("lowercase", 1, EMAILS, |tx, id, email| {
///     tx.insert(EMAILS, &id, &email.to_lowercase());
/// });
/// ```
pub struct ForEachRow<K, V> {
    name: &'static str,
    level: u32,
    table: Table<K, V>,
    visit: fn(&mut Transaction, K, V),
}

impl<K, V> ForEachRow<K, V> {
    /// Declares the migration.
    pub const fn new(
        name: &'static str,
        level: u32,
        table: Table<K, V>,
        visit: fn(&mut Transaction, K, V),
    ) -> Self {
        Self { name, level, table, visit }
    }
}

impl<K, V> fmt::Debug for ForEachRow<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ForEachRow").field(&self.name).finish()
    }
}

impl<K: Key, V: Value> Migration for ForEachRow<K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn declare(&self) -> (u32, &dyn AnyTable, Option<&dyn AnyTable>) {
        (self.level, &self.table, None)
    }

    fn visit(&self, tx: &mut Transaction, row: Box<dyn Any>) {
        let (key, value) = *row.downcast().expect("the schema has checked the types");
        (self.visit)(tx, key, value);
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DeclaredMigration {
    pub(super) migration: &'static dyn Migration,
    pub(super) level: u32,
    /// The positions of its tables in the schema.
    pub(super) source: usize,
    pub(super) target: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
enum Phase {
    #[default]
    Visiting,
    /// The old table is being emptied.
    Clearing,
    Ended,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Progress {
    phase: Phase,
    /// The last key that was visited, without its table's prefix.
    cursor: Option<Vec<u8>>,
    visited: u64,
}

/// A step in progress, during which the stored cursor is behind.
pub(super) struct Step {
    migration: &'static str,
    keys: Vec<Bytes>,
    /// The position of the key that is being visited.
    current: usize,
    is_last: bool,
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

impl View {
    /// Returns whether a migration has passed all rows.
    pub fn has_migrated(&self, migration: &dyn Migration) -> bool {
        self.progress(migration).phase != Phase::Visiting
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
        let table = self.or_unwind(self.schema.find(table));
        self.has_passed_key(migration, table, &self.encode_bound(table, key))
    }

    fn has_passed_key(&self, migration: &dyn Migration, table: &Declared, key: &[u8]) -> bool {
        let name = migration.name();
        let Progress { phase, cursor, .. } = self.progress(migration);
        // A later release need not list it any more.
        if phase != Phase::Visiting {
            return true;
        }

        let mut listed = self.schema.migrations.iter();
        if !listed.any(|known| known.migration.name() == name && known.source == table.position) {
            let why = format!("`TableApp::MIGRATIONS` lists no migration {name:?} of its rows");
            self.or_refuse::<()>(Err(table.error(why)));
        }
        match self.step.as_ref().filter(|step| step.migration == name) {
            Some(step) => step.has_passed(key),
            None => cursor.is_some_and(|cursor| key[PREFIX_BYTES..] <= cursor[..]),
        }
    }

    fn progress(&self, migration: &dyn Migration) -> Progress {
        self.get(PROGRESS, migration.name()).unwrap_or_default()
    }

    /// Fails if the table's rows have been moved away, or have not all arrived.
    #[cold]
    pub(super) fn check_is_current(&self, table: &Declared) -> io::Result<()> {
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

    /// Returns the first migration that the level allows, and that has not ended.
    fn next_migration(&self) -> Option<(DeclaredMigration, Progress)> {
        let allowed = self.schema.migrations.iter().filter(|declared| declared.level <= self.level);
        let mut all = allowed.map(|declared| (*declared, self.progress(declared.migration)));
        all.find(|(_, progress)| progress.phase != Phase::Ended)
    }

    /// Describes that migration. A step's writes should fit in `buffer_bytes`.
    pub(super) fn migration_status(&self, buffer_bytes: usize) -> Option<MigrationStatus> {
        let (declared, Progress { phase, visited, .. }) = self.next_migration()?;
        let totals = self.state.summary.totals_of(self.schema.tables[declared.source].name);
        let row_weight = totals.bytes / totals.rows.max(1) + ROW_WEIGHT as u64;

        let name = declared.migration.name();
        let rows = totals.rows;
        let progress = if phase == Phase::Visiting {
            format!("the migration {name:?} has passed {visited} of about {rows} rows")
        } else {
            format!("the migration {name:?} has {rows} old rows left to remove")
        };
        Some(MigrationStatus {
            progress,
            step_rows: (buffer_bytes as u64 / (2 * row_weight)).clamp(1, STEP_ROWS_MAX) as u16,
            adds_data: phase == Phase::Visiting,
            obstacle: None,
        })
    }
}

impl Transaction {
    /// Raises these tables to `level`, and runs its migrations to their end, in a unit test.
    ///
    /// # Panics
    ///
    /// Panics if a migration cannot end, or if the tables are not those of [`Transaction::new`].
    pub fn run_migrations(&mut self, level: u32) {
        assert!(self.refusal.is_none(), "a node runs its migrations by itself");
        self.view.level = level;
        while self.next_migration().is_some() {
            self.migrate(STEP_ROWS_MAX as u16).unwrap_or_else(|reason| panic!("{reason}"));
        }
    }

    /// Takes one step of the current migration, if there is one. Fails at a row that it cannot pass.
    pub(crate) fn migrate(&mut self, rows: u16) -> Result<(), String> {
        let Some((declared, mut progress)) = self.next_migration() else { return Ok(()) };
        let keys = self.next_keys(&self.schema.tables[declared.source], &progress, rows);
        let is_last = keys.len() < rows.into();
        let migration = declared.migration.name();
        self.view.step =
            Some(Box::new(Step { migration, keys: keys.clone(), current: 0, is_last }));

        let outcome = keys.into_iter().try_for_each(|key| {
            if progress.phase == Phase::Clearing {
                self.write(declared.source, key, None, None);
                return Ok(());
            }

            let visit = |tx: &mut Self| {
                tx.visit(declared, &key);
                Ok::<_, ()>(())
            };
            self.run_command(visit).map(drop).map_err(|why| self.obstacle(declared, &key, &why))?;
            progress.cursor = Some(key[PREFIX_BYTES..].to_vec());
            progress.visited += 1;
            if let Some(step) = &mut self.view.step {
                step.current += 1;
            }
            Ok(())
        });

        self.view.step = None;
        if is_last && outcome.is_ok() {
            let has_old_rows = progress.phase == Phase::Visiting && declared.target.is_some();
            progress.phase = if has_old_rows { Phase::Clearing } else { Phase::Ended };
            progress.cursor = None;
        }
        self.insert(PROGRESS, declared.migration.name(), &progress);
        outcome
    }

    fn obstacle(&self, declared: DeclaredMigration, key: &[u8], why: &str) -> String {
        let name = declared.migration.name();
        let table = &self.schema.tables[declared.source];
        let key = table.show_key(key);
        format!("the migration {name:?} waits at the row {key} of {:?}: {why}", table.name)
    }

    fn next_keys(&self, table: &Declared, progress: &Progress, rows: u16) -> Vec<Bytes> {
        let (mut start, end) = table.bounds();
        if let Some(cursor) = &progress.cursor {
            start = Bound::Excluded([&table.prefix, &cursor[..]].concat().into());
        }

        let mut scan = self.state.scan((start, end));
        let keys = core::iter::from_fn(|| self.or_unwind(scan.next_key(End::Front)));
        keys.take(rows.into()).collect()
    }

    fn visit(&mut self, declared: DeclaredMigration, key: &[u8]) {
        // The visit of an earlier row may have removed this one.
        let Some(row) = self.or_unwind(self.state.row(key)) else { return };
        if declared.target.is_some() {
            return self.insert_converted(declared, key, &row);
        }

        let row = self.or_unwind(self.schema.tables[declared.source].decode_for_command(key, &row));
        declared.migration.visit(self, row);
    }

    /// Repeats a write in the new table, if a migration has moved that key already.
    pub(super) fn repeat_in_new_table(
        &mut self,
        table: usize,
        key: &[u8],
        old: Option<&Row>,
        new: Option<&Row>,
    ) {
        let schema = Arc::clone(&self.schema);
        for declared in schema.migrations.iter().filter(|declared| declared.source == table) {
            let Some(target) = declared.target else { continue };
            let cursor = self.progress(declared.migration).cursor;
            if cursor.is_none_or(|cursor| cursor[..] < key[PREFIX_BYTES..]) {
                continue;
            }

            if let Some(converted) = old.and_then(|old| self.convert(*declared, key, old)) {
                self.write(target, converted.key, None, None);
            }
            if let Some(new) = new {
                self.insert_converted(*declared, key, new);
            }
        }
    }

    fn convert(&self, declared: DeclaredMigration, key: &[u8], row: &Row) -> Option<NewRow> {
        let row = self.or_unwind(self.schema.tables[declared.source].decode_for_command(key, row));
        self.or_refuse(declared.migration.convert(&self.schema.tables[declared.target?], row))
    }

    fn insert_converted(&mut self, declared: DeclaredMigration, key: &[u8], row: &Row) {
        let Some((new, target)) = self.convert(declared, key, row).zip(declared.target) else {
            return;
        };
        if self.or_unwind(self.state.head(&new.key)).is_none() {
            return self.insert_row(target, new);
        }

        let name = declared.migration.name();
        let key = self.schema.tables[target].show_key(&new.key);
        let why = format!("the migration {name:?} gives two rows the key {key}");
        self.or_refuse::<()>(Err(self.schema.tables[target].error(why)));
    }
}

/// Returns the names of the migrations that have begun. Fails if one has not ended and is not
/// declared, or if one would move rows into a table that is in use.
pub(super) fn begun(schema: &Schema, state: &State) -> io::Result<Vec<String>> {
    let table = schema.find(PROGRESS)?;
    let mut names = Vec::new();
    let mut scan = state.scan(table.bounds());
    while let Some((key, row)) = scan.next(End::Front)? {
        let name: String = table.decode_key(&key)?;
        let is_declared = schema.migrations.iter().any(|known| known.migration.name() == name);
        if !is_declared && table.decode::<Progress>(&row, false)?.phase != Phase::Ended {
            return Err(unsupported(format!(
                "the migration {name:?} has not ended, but `TableApp::MIGRATIONS` does not list it; \
                 run the release that began it until health no longer shows it"
            )));
        }
        names.push(name);
    }

    let is_waiting =
        |declared: &&DeclaredMigration| names.iter().all(|name| name != declared.migration.name());
    for declared in schema.migrations.iter().filter(is_waiting) {
        let target = declared.target.map(|target| &schema.tables[target]);
        if let Some(target) = target.filter(|table| state.summary.totals_of(table.name).rows > 0) {
            let name = declared.migration.name();
            return Err(
                target.error(format!("it has rows, but the migration {name:?} needs a new table"))
            );
        }
    }
    Ok(names)
}
