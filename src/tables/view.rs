//! [`View`]: typed reads of one state.
//!
//! # Invariants
//!
//! - A failure unwinds the caller's code, and is remembered in case that code catches the unwinding.

use core::fmt;
use core::marker::PhantomData;
use core::ops::{Bound, RangeBounds};
use std::io::{self, ErrorKind};
use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use super::database::End;
use super::key::{AsKey, Key, Prefix};
use super::rows::Bounds;
use super::schema::{AnyTable, Declared, Schema, Table, Value, starting_with};
use super::state::{Scan, State};

/// Is told of a failed read or write of the disk.
pub(super) type Reporter = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// All tables as they were after one command. Later commands do not affect it.
///
/// Its methods may block on the disk, and return no errors, so that a fault of one replica cannot
/// become a result. They unwind instead, as a panic does. After a failure of the disk, the replica
/// stops or is rebuilt. If a table is not declared or a row does not fit its type, a read is
/// rejected, and a command stops the node. A read is also unwound after its timeout.
pub struct View {
    pub(super) state: State,
    pub(super) schema: Arc<Schema>,
    pub(super) is_for_command: bool,
    /// Lives for as long as someone waits for this read.
    pub(super) caller: Option<Weak<()>>,
    reporter: Option<Reporter>,
    pub(super) failure: OnceLock<io::Error>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.state.summary.tables.iter();
        f.debug_map().entries(tables.map(|(name, table)| (name, table.totals.rows))).finish()
    }
}

impl View {
    pub(super) fn new(state: State, schema: Arc<Schema>, reporter: Option<Reporter>) -> Self {
        Self {
            state,
            schema,
            is_for_command: false,
            caller: None,
            reporter,
            failure: OnceLock::new(),
        }
    }

    /// Returns the value of a key.
    pub fn get<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> Option<V> {
        let table = self.declared(table);
        let (key, _) = self.or_unwind(table.encode_key(key));
        let row = self.or_unwind(self.state.row(&key))?;
        Some(self.or_unwind(table.decode(&row, self.is_for_command)))
    }

    /// Returns whether the table has a key, without decoding its value.
    pub fn contains<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> bool {
        let (key, _) = self.or_unwind(self.declared(table).encode_key(key));
        self.or_unwind(self.state.head(&key)).is_some()
    }

    /// Returns the number of rows, without reading any.
    pub fn len<K: Key, V: Value>(&self, table: Table<K, V>) -> u64 {
        self.state.summary.totals_of(self.declared(table).name).rows
    }

    /// Returns the rows with keys in `range`, in order. `..` gives all of them, and a range that
    /// ends before its start gives none.
    pub fn range<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        let encode = |bound: Bound<&K>, outermost| match bound {
            Bound::Unbounded => outermost,
            Bound::Included(_) | Bound::Excluded(_) => {
                bound.map(|key| Bytes::from(self.or_unwind(table.encode_key(key)).0))
            }
        };

        let (first, last) = table.bounds();
        self.rows(table, (encode(range.start_bound(), first), encode(range.end_bound(), last)))
    }

    /// Returns the rows whose keys, which are tuples, start with the elements of `prefix`, in order.
    pub fn prefix<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        prefix: &(impl Prefix<K> + ?Sized),
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        self.rows(table, starting_with(self.or_unwind(table.encode_key(prefix)).0))
    }

    /// Returns the digest of these tables' rows, which is the same on all replicas.
    pub fn digest(&self, tables: &[&dyn AnyTable]) -> u128 {
        let digests = tables.iter().map(|table| self.state.summary.totals_of(table.name()).digest);
        digests.fold(0, u128::wrapping_add)
    }

    /// Like [`View::digest`] of all tables, but reads the rows instead of their running totals.
    #[cfg(feature = "sim")]
    pub(crate) fn scanned_digest(&self) -> u128 {
        use super::rows::{Totals, after};

        let mut scan = self.state.scan(after(None));
        let rows = core::iter::from_fn(|| self.or_unwind(scan.next(End::Front)));
        rows.map(|(key, row)| Totals::of(&key, row.head()).digest).fold(0, u128::wrapping_add)
    }

    fn rows<'a, K, V>(&'a self, table: &'a Declared, bounds: Bounds) -> Rows<'a, K, V> {
        Rows { view: self, table, scan: self.state.scan(bounds), types: PhantomData }
    }

    pub(super) fn declared<K: Key, V: Value>(&self, table: Table<K, V>) -> &Declared {
        self.or_unwind(self.schema.find(table))
    }

    pub(super) fn or_unwind<T>(&self, result: io::Result<T>) -> T {
        if self.caller.as_ref().is_some_and(|caller| caller.strong_count() == 0) {
            resume_unwind(Box::new("the read was cancelled"));
        }
        result.unwrap_or_else(|error| self.unwind(error))
    }

    #[cold]
    fn unwind(&self, error: io::Error) -> ! {
        let error = self.failure.get_or_init(|| error);
        assert!(error.kind() != ErrorKind::Unsupported, "{error}");

        // Before unwinding, because the program may be built to abort instead.
        if let Some(report) = self.reporter.as_ref().filter(|_| !self.state.is_closed()) {
            report(error);
        }
        resume_unwind(Box::new(error.to_string()))
    }
}

/// The keys and values of a range, which are read one by one. `rev` gives them in descending order.
#[must_use = "it reads nothing until it is iterated"]
pub struct Rows<'a, K, V> {
    view: &'a View,
    table: &'a Declared,
    scan: Scan<'a>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> fmt::Debug for Rows<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rows").field(&self.table.name).finish()
    }
}

impl<K: Key, V: Value> Rows<'_, K, V> {
    fn read(&mut self, end: End) -> Option<(K, V)> {
        let view = self.view;
        let (key, row) = view.or_unwind(self.scan.next(end))?;
        let key = view.or_unwind(self.table.decode_key(&key));
        Some((key, view.or_unwind(self.table.decode(&row, view.is_for_command))))
    }
}

impl<K: Key, V: Value> Iterator for Rows<'_, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.read(End::Front)
    }

    fn last(mut self) -> Option<(K, V)> {
        self.next_back()
    }
}

impl<K: Key, V: Value> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.read(End::Back)
    }
}
