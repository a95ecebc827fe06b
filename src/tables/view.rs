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
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Serialize;

use super::database::End;
use super::key::{AsKey, Key, Prefix};
use super::rows::Bounds;
use super::schema::{AnyTable, Declared, Schema, Table, Value, starting_with};
use super::state::{Scan, State};
use crate::service::StateDir;

/// Whoever waits for a read.
pub(super) trait Caller: Send + Sync {
    /// Returns whether the read should go on. It may first wait for its turn.
    fn allows_step(&self) -> bool;
}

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
    pub(super) caller: Option<Arc<dyn Caller>>,
    /// Is told of failures of the disk, and of problems.
    pub(super) dir: Option<StateDir>,
    pub(super) failure: OnceLock<io::Error>,
    /// Why the current command cannot be stored. `None` where that is a failure like any other.
    pub(super) refusal: Option<OnceLock<String>>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.state.summary.tables.iter();
        f.debug_map().entries(tables.map(|(name, table)| (name, table.totals.rows))).finish()
    }
}

impl View {
    pub(super) fn new(state: State, schema: Arc<Schema>, dir: Option<StateDir>) -> Self {
        Self {
            state,
            schema,
            is_for_command: false,
            caller: None,
            dir,
            failure: OnceLock::new(),
            refusal: None,
        }
    }

    /// Returns the value of a key.
    pub fn get<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> Option<V> {
        let table = self.declared(table);
        let (key, _) = self.or_refuse(table.encode_key(key))?;
        let row = self.or_unwind(self.state.row(&key))?;
        Some(self.or_unwind(table.decode(&row, self.is_for_command)))
    }

    /// Returns whether the table has a key, without decoding its value.
    pub fn contains<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> bool {
        let key = self.or_refuse(self.declared(table).encode_key(key));
        key.is_some_and(|(key, _)| self.or_unwind(self.state.head(&key)).is_some())
    }

    /// Returns the number of rows, without reading any.
    pub fn len<K: Key, V: Value>(&self, table: Table<K, V>) -> u64 {
        self.state.summary.totals_of(self.declared(table).name).rows
    }

    /// Returns the rows with keys in `range`, in order. `..` gives all of them, and a range that
    /// ends before its start gives none.
    ///
    /// # Panics
    ///
    /// In a test, it panics if `Ord` would give other rows or another order. See [`Key`].
    pub fn range<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        let encode = |bound: Bound<&K>| bound.map(|key| self.encode_bound(table, key).into());
        let range = (encode(range.start_bound()), encode(range.end_bound()));
        self.check_range(table, &range);

        let or = |bound, outermost| if bound == Bound::Unbounded { outermost } else { bound };
        let (first, last) = table.bounds();
        self.rows(table, (or(range.0, first), or(range.1, last)))
    }

    /// Returns the rows whose keys, which are tuples, start with the elements of `prefix`, in order.
    pub fn prefix<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        prefix: &(impl Prefix<K> + ?Sized),
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        let prefix = self.encode_bound(table, prefix);
        self.check_prefix(table, &prefix);
        self.rows(table, starting_with(prefix))
    }

    fn encode_bound(&self, table: &Declared, key: &(impl Serialize + ?Sized)) -> Vec<u8> {
        self.or_refuse(table.encode_key(key)).map_or_else(|| table.prefix.to_vec(), |(key, _)| key)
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
        Rows {
            view: self,
            table,
            scan: self.state.scan(bounds),
            passed: [None, None],
            types: PhantomData,
        }
    }

    pub(super) fn declared<K: Key, V: Value>(&self, table: Table<K, V>) -> &Declared {
        self.or_unwind(self.schema.find(table))
    }

    pub(super) fn or_unwind<T>(&self, result: io::Result<T>) -> T {
        if self.caller.as_ref().is_some_and(|caller| !caller.allows_step()) {
            resume_unwind(Box::new("the read was cancelled"));
        }
        result.unwrap_or_else(|error| self.unwind(error))
    }

    /// Ends only the current command, after an error that follows from that command alone. Returns
    /// `None` in a program that cannot unwind, where the command runs on and is undone afterwards.
    pub(super) fn or_refuse<T>(&self, result: io::Result<T>) -> Option<T> {
        let (Some(refusal), Err(error)) = (&self.refusal, &result) else {
            return Some(self.or_unwind(result));
        };

        let reason = refusal.get_or_init(|| error.to_string());
        if cfg!(panic = "unwind") {
            resume_unwind(Box::new(reason.clone()));
        }
        None
    }

    #[cold]
    fn unwind(&self, error: io::Error) -> ! {
        let error = self.failure.get_or_init(|| error);
        assert!(error.kind() != ErrorKind::Unsupported, "{error}");

        // Before unwinding, because the program may be built to abort instead.
        if let Some(dir) = self.dir.as_ref().filter(|_| !self.state.is_closed()) {
            dir.report(error);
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
    /// The last key from each [`End`], if the order of the keys is checked.
    passed: [Option<Bytes>; 2],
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
        if self.table.order.is_some()
            && let Some(previous) = self.passed[end as usize].replace(key.clone())
        {
            view.check_successive(self.table, &previous, &key);
        }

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
