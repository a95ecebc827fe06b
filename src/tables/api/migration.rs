//! [`Migration`]: a change to all rows of a table, which the library makes in steps through the log.

use core::any::Any;
use core::fmt;
use std::io;

use bytes::Bytes;

use super::key::Key;
use super::progress::PROGRESS;
use super::schema::{AnyTable, Declared, NewRow, Table, Value};
use super::transaction::Transaction;

/// A change to all rows of a table: a [`MoveRows`] or a [`ForEachRow`]. List it in
/// [`TableApp::MIGRATIONS`](crate::tables::TableApp::MIGRATIONS).
///
/// It begins when the cluster is raised to its level, which must be new in the release that adds it.
/// The leader then puts steps of up to 1,000 rows in the log, between other commands, until it has
/// ended. Its function must be deterministic, as `apply` must. A later release puts a [`Retired`]
/// in its place.
pub trait Migration: Sync + fmt::Debug {
    /// Returns the name under which its progress is stored.
    fn name(&self) -> &'static str;

    /// Returns its level, its table, and the table that it moves the rows to.
    #[doc(hidden)]
    fn declare(&self) -> (u32, &dyn AnyTable, Option<&dyn AnyTable>);

    #[doc(hidden)]
    fn is_retired(&self) -> bool {
        false
    }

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
/// Use the old table until [`View::has_migrated`](crate::tables::View::has_migrated), and the new one from then on. Each has all rows
/// in its time, because the library repeats your writes in the new table while it fills that. It
/// empties the old one afterwards. A command or a read that uses the wrong table is rejected.
///
/// No two rows may get the same key. The migration waits at such a row, and health says so. It
/// begins again once the row or the function is corrected.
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
    /// Declares the migration. Both tables must be in [`TableApp::TABLES`](crate::tables::TableApp::TABLES).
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
/// they ask [`View::has_passed`](crate::tables::View::has_passed) instead.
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

/// Takes the place of a [`Migration`] that has ended, so that its function and its old table can be
/// deleted. The release then refuses data that has not had the migration, such as an old backup.
///
/// ```
/// use paxos::tables::{Migration, Retired};
///
/// const MIGRATIONS: &[&dyn Migration] = &[&Retired::new("to_shelves", 1)];
/// ```
#[derive(Debug)]
pub struct Retired {
    name: &'static str,
    level: u32,
}

impl Retired {
    /// Takes the name and the level that the migration had.
    pub const fn new(name: &'static str, level: u32) -> Self {
        Self { name, level }
    }
}

impl Migration for Retired {
    fn name(&self) -> &'static str {
        self.name
    }

    fn declare(&self) -> (u32, &dyn AnyTable, Option<&dyn AnyTable>) {
        (self.level, &PROGRESS, None)
    }

    fn is_retired(&self) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DeclaredMigration {
    pub(crate) migration: &'static dyn Migration,
    pub(crate) level: u32,
    /// The positions of its tables in the schema.
    pub(crate) source: usize,
    pub(crate) target: Option<usize>,
}

/// A row that a step cannot pass.
#[derive(Debug)]
pub struct Obstacle {
    pub(crate) key: Bytes,
    pub(crate) cause: String,
}
