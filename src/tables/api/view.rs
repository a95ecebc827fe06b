//! [`View`]: typed reads of one state.
//!
//! # Invariants
//!
//! - A failure unwinds the caller's code, and is remembered in case that code catches the unwinding.

use core::fmt;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;

use super::key::{AsKey, Key};
use super::progress::Step;
use super::schema::{AnyTable, Declared, Schema, Table, Value};
use super::watchers::{self, CLOCK, EVERYTHING, TableSet, Watchers};
use crate::service::StateDir;
use crate::tables::storage::state::{Source, State};

/// Whoever waits for a read.
pub(crate) trait Caller: Send + Sync {
    /// Returns whether the read should go on. It may first wait for its turn.
    fn allows_step(&self) -> bool;
}

/// All tables as they were after one command. Later commands do not affect it.
///
/// Its methods may block on the disk, and return no errors, so that a fault of one replica cannot
/// become a result. They unwind instead, as a panic does. After a failure of the disk, the replica
/// stops or is rebuilt. A command or a read is rejected if a table is not declared. If a row does
/// not fit its type, a read is rejected, and a command stops the node. A read is also unwound after its timeout.
pub struct View {
    pub(crate) state: State,
    pub(crate) schema: Arc<Schema>,
    pub(crate) level: u32,
    pub(crate) is_for_command: bool,
    pub(crate) step: Option<Box<Step>>,
    /// The replica's watchers and their generation, in a read.
    pub(crate) watched: Option<(Arc<Watchers>, u64)>,
    tables_read: AtomicU64,
    pub(crate) caller: Option<Arc<dyn Caller>>,
    /// Is told of failures of the disk, and of problems.
    pub(crate) dir: Option<StateDir>,
    pub(crate) failure: OnceLock<io::Error>,
    /// Why the current command cannot be stored. `None` where that is a failure like any other.
    pub(crate) refusal: Option<OnceLock<String>>,
    /// Whether that refusal counts as a panic. `None` where a panic stops the node.
    pub(crate) is_panic: Option<AtomicBool>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.note_read(EVERYTHING);
        let tables = self.state.summary.tables.iter();
        f.debug_map().entries(tables.map(|(name, table)| (name, table.totals.rows))).finish()
    }
}

impl View {
    pub(crate) fn new(state: State, schema: Arc<Schema>, dir: Option<StateDir>) -> Self {
        Self {
            state,
            schema,
            level: 0,
            is_for_command: false,
            step: None,
            watched: None,
            tables_read: AtomicU64::new(0),
            caller: None,
            dir,
            failure: OnceLock::new(),
            refusal: None,
            is_panic: None,
        }
    }

    /// Returns another view of the same state, for reads that `caller` waits for.
    pub(crate) fn for_caller(&self, caller: Arc<dyn Caller>) -> Self {
        Self {
            level: self.level,
            watched: self.watched.clone(),
            caller: Some(caller),
            ..Self::new(self.state.clone(), Arc::clone(&self.schema), self.dir.clone())
        }
    }

    /// Prepares the view for another read, and returns the failure of the last one.
    pub(crate) fn end_read(&mut self) -> Option<io::Error> {
        *self.tables_read.get_mut() = 0;
        self.failure.take()
    }

    /// Returns the value of a key.
    pub fn get<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> Option<V> {
        let table = self.declared(table);
        let (key, _) = self.or_refuse(table.encode_key(key))?;
        let source = self.or_unwind(self.state.find(&key))?;
        Some(self.decode(table, &key, &source))
    }

    /// Decodes the value of the row with this key.
    pub(crate) fn decode<V: Value>(&self, table: &Declared, key: &[u8], source: &Source<'_>) -> V {
        let decode = |value: Cow<'_, [u8]>| {
            table.decode_bytes(&value, source.head().hash, self.is_for_command)
        };
        self.or_unwind(source.value(key).and_then(decode))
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

    /// Returns the log's time at the last command, as [`Context::now`](crate::Context::now) gave it.
    /// It does not advance while no command arrives.
    pub fn now(&self) -> SystemTime {
        self.note_read(CLOCK);
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.state.summary.clock)
    }

    /// Returns the level that the cluster has been raised to.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Returns the digest of these tables' rows, which is the same on all replicas.
    pub fn digest(&self, tables: &[&dyn AnyTable]) -> u128 {
        self.note_read(EVERYTHING);
        let digests = tables.iter().map(|table| self.state.summary.totals_of(table.name()).digest);
        digests.fold(0, u128::wrapping_add)
    }

    /// Like [`View::digest`] of all tables, but reads the rows instead of their running totals.
    #[cfg(feature = "sim")]
    pub(crate) fn scanned_digest(&self) -> u128 {
        use crate::tables::storage::database::End;
        use crate::tables::storage::rows::{Totals, after};

        let mut scan = self.state.scan(after(None));
        let rows = core::iter::from_fn(|| self.or_unwind(scan.next(End::Front)));
        rows.map(|(key, row)| Totals::of(&key, row.head()).digest).fold(0, u128::wrapping_add)
    }

    pub(crate) fn declared<K: Key, V: Value>(&self, table: Table<K, V>) -> &Declared {
        let table = self.or_fail(self.schema.find(table));
        self.note_read(watchers::bit(table.position));
        if table.is_moved {
            self.or_refuse(self.check_is_current(table));
        }
        table
    }

    /// Returns the number of rows of the table at this position.
    pub(crate) fn rows_of(&self, table: usize) -> u64 {
        self.state.summary.totals_of(self.schema.tables[table].name).rows
    }

    fn note_read(&self, tables: TableSet) {
        if self.watched.is_some() {
            self.tables_read.fetch_or(tables, Ordering::Relaxed);
        }
    }

    /// Waits until something that was read from this view has changed.
    pub(crate) fn changed(&self) -> Option<BoxFuture<'static, ()>> {
        let (watchers, generation) = self.watched.as_ref()?;
        let read = self.tables_read.load(Ordering::Relaxed);
        // A new level or a copy changes everything, so one bit is enough to notice those.
        Some(watchers.changed(if read == 0 { CLOCK } else { read }, *generation))
    }

    pub(crate) fn or_unwind<T>(&self, result: io::Result<T>) -> T {
        if self.caller.as_ref().is_some_and(|caller| !caller.allows_step()) {
            resume_unwind(Box::new("the read was cancelled"));
        }
        result.unwrap_or_else(|error| self.unwind(error))
    }

    /// Ends only the current command, after an error that follows from that command alone. Returns
    /// `None` in a program that cannot unwind, where the command runs on and is undone afterwards.
    pub(crate) fn or_refuse<T>(&self, result: io::Result<T>) -> Option<T> {
        let (Some(refusal), Err(error)) = (&self.refusal, &result) else {
            return Some(self.or_unwind(result));
        };

        let reason = refusal.get_or_init(|| error.to_string());
        if cfg!(panic = "unwind") {
            resume_unwind(Box::new(reason.clone()));
        }
        None
    }

    /// Treats a mistake in the app's code as its panic, because other replicas may not make it.
    pub(crate) fn or_fail<T>(&self, result: io::Result<T>) -> T {
        if let Err(error) = &result
            && error.kind() == ErrorKind::Unsupported
            && let Some(is_panic) = &self.is_panic
        {
            is_panic.store(true, Ordering::Relaxed);
            return self.or_refuse(result).expect("this program unwinds");
        }
        self.or_unwind(result)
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
