//! [`Transaction`]: the writes of commands, which go into the newest layer of a state.

use core::fmt;
use core::ops::{Deref, RangeBounds};
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::app::TableApp;
use super::collision::Collision;
use super::duplicates::Duplicate;
use super::duplicates::Duplicates;
use super::key::{AsKey, Key};
use super::order::list_sorted;
use super::panics::Panics;
use super::schema::{NewRow, Schema, Table, Value};
use super::view::View;
use super::watchers::{self, TableSet};
use crate::equal_states::skips::Plan;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{
    Change, Head, IndexSummary, Layer, PREFIX_BYTES, ROW, Row, TableSummary, Totals, bytes_of,
};
use crate::tables::storage::state::State;
use crate::types::machine::outcomes::Outcomes;

/// The limits of a table's sample keys, which are written with every commit.
const SAMPLE_KEYS_MAX: usize = 64;
const SAMPLE_KEY_BYTES_MAX: usize = 512;

/// Beyond this, a watch gets only the last value of a row that one slot writes several times. All
/// values of a row must fit into one page, and a thousand commands may each rewrite a large one.
const SUPERSEDED_BYTES_MAX: usize = 256 << 10;

/// Gets the state after each change that can no longer be undone, and may write its layers.
pub(crate) type Spill = Box<dyn FnMut(&mut State) -> io::Result<()> + Send + Sync>;

/// The tables as a command sees them. It dereferences to a [`View`] that includes its own writes.
///
/// A command's writes stay in memory until it ends, so spread a large change over many commands.
pub struct Transaction {
    pub(crate) view: View,
    /// The tables that were written, also by commands that were undone.
    pub(crate) written: TableSet,
    /// The keys that writes have repeated in indexes that are not unique yet.
    pub(crate) duplicates: Duplicates,
    /// The changes of the attempts in progress, oldest first.
    undo: Vec<Undo>,
    is_in_attempt: bool,
    pub(crate) spill: Option<Spill>,
    /// The number of commands that have begun.
    pub(crate) commands: u64,
    pub(crate) panics: Panics,
    pub(crate) plan: Option<Plan>,
    /// Whether the state must be durable before anything depends on this slot.
    pub(crate) must_be_stored: bool,
    /// The key at which a move is blocked.
    pub(crate) collision: Option<Arc<Collision>>,
    /// The row that a migration visits, until it is written. It saves the lookups of that key.
    pub(crate) visited: Option<(Bytes, Row)>,
    pub(crate) superseded: Superseded,
}

/// The changes to watched tables that the layer has lost, because a later command has written the same row.
#[derive(Default)]
pub(crate) struct Superseded {
    /// The oldest first.
    pub(crate) rows: Vec<(Bytes, Change)>,
    bytes: usize,
}

/// What one write replaced.
struct Undo {
    /// The table or the index.
    table: &'static str,
    key: Bytes,
    change: Option<Change>,
    totals: Totals,
    /// The sample key that it added.
    sample: Option<u32>,
}

impl Deref for Transaction {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view.fmt(f)
    }
}

impl Transaction {
    /// Creates empty tables in memory, for calling [`TableApp::apply`] in a unit test.
    ///
    /// # Panics
    ///
    /// Panics if the tables, indexes and migrations do not fit together. The transaction's methods panic on a row that
    /// cannot be read back, and on a prefix that misses an equal key.
    pub fn new<A: TableApp>() -> Self {
        let schema = Schema::of::<A>(&[]).unwrap_or_else(|error| panic!("{error}"));
        let schema = Schema { is_under_test: true, ..schema };
        Self::on_empty(schema.into())
    }

    pub(crate) fn on_empty(schema: Arc<Schema>) -> Self {
        let mut state = State::default();
        let names = schema.indexes.iter().map(|index| index.keys.name.to_owned());
        Arc::make_mut(&mut state.summary).indexes =
            names.map(|name| (name, IndexSummary::default())).collect();
        list_sorted(&schema, &mut state).expect("a state in memory cannot fail");
        Self::on(View::new(state, schema, None))
    }

    pub(crate) fn on(mut view: View) -> Self {
        view.is_for_command = true;
        view.state.layers.push(Arc::default());
        Self {
            view,
            written: 0,
            duplicates: Duplicates::default(),
            undo: Vec::new(),
            is_in_attempt: false,
            spill: None,
            commands: 0,
            panics: Panics::default(),
            plan: None,
            must_be_stored: false,
            collision: None,
            visited: None,
            superseded: Superseded::default(),
        }
    }

    /// Sets the value of a key.
    ///
    /// If the key or the value could not be read again, the command ends here and changes nothing.
    /// Its caller gets [`crate::Rejection::Codec`] with the reason. The same holds for a duplicate in
    /// a unique index, which [`Transaction::try_insert`] returns instead.
    pub fn insert<K: Key, V: Value>(
        &mut self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
        value: &V,
    ) {
        let table = self.declared(table);
        if let Some(new) = self.or_refuse(table.encode_row(key, value)) {
            self.insert_row(table.position, new);
        }
    }

    pub(crate) fn insert_row(&mut self, position: usize, new: NewRow) {
        let inserted = self.try_insert_row(position, new);
        self.or_refuse(inserted.map_err(|duplicate| self.schema.tables[position].error(duplicate)));
    }

    pub(crate) fn try_insert_row(&mut self, position: usize, new: NewRow) -> Result<(), Duplicate> {
        if let Err(duplicate) = self.check_unique(position, &new) {
            self.layer().on_dropped(new.key.len() + new.row.value.len());
            return Err(duplicate);
        }

        let NewRow { key, names, row } = new;
        let table = self.schema.tables[position].name;
        let sample = &key[PREFIX_BYTES..];
        let samples = self.state.summary.tables.get(table).map(|table| &table.sample_keys);
        let is_sample = sample.len() <= SAMPLE_KEY_BYTES_MAX
            && samples
                .is_none_or(|keys| keys.len() < SAMPLE_KEYS_MAX && !keys.contains_key(&names));

        if is_sample {
            self.summary(table).sample_keys.insert(names, sample.to_vec());
        }
        self.write(position, key, Some(row), is_sample.then_some(names));
        Ok(())
    }

    /// Removes a key, and returns its value.
    pub fn remove<K: Key, V: Value>(
        &mut self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
    ) -> Option<V> {
        let value = self.get(table, key)?;
        let table = self.declared(table);
        let (key, _) = self.or_unwind(table.encode_key(key));
        self.write(table.position, key.into(), None, None);
        Some(value)
    }

    /// Removes the rows with keys in `range`, and returns their number.
    pub fn remove_range<K: Key, V: Value>(
        &mut self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> u64 {
        let mut rows = self.range(table, range);
        let keys = core::iter::from_fn(move || rows.next_encoded_key(End::Front)).collect();
        self.remove_all(self.declared(table).position, keys)
    }

    /// Reads all rows in their stored order, removes those for which `keep` returns false, and returns their number.
    pub fn retain<K: Key, V: Value>(
        &mut self,
        table: Table<K, V>,
        mut keep: impl FnMut(&K, &V) -> bool,
    ) -> u64 {
        let declared = self.declared(table);
        let rows = self.rows::<K, V>(declared, declared.bounds()).unordered();
        let removed = rows.filter(|(key, value)| !keep(key, value));
        let keys =
            removed.map(|(key, _)| self.or_unwind(declared.encode_key(&key)).0.into()).collect();
        self.remove_all(declared.position, keys)
    }

    fn remove_all(&mut self, table: usize, keys: Vec<Bytes>) -> u64 {
        let count = keys.len() as u64;
        for key in keys {
            self.write(table, key, None, None);
        }
        count
    }

    /// Runs `work`, and undoes its writes if it returns an error. The library runs each command in
    /// this way. Calls may be nested.
    pub fn attempt<T, E>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        let start = self.undo.len();
        let is_nested = core::mem::replace(&mut self.is_in_attempt, true);
        let outcome = work(self);
        self.is_in_attempt = is_nested;

        if outcome.is_err() {
            self.roll_back(start);
        } else if !is_nested {
            self.undo.clear();
        }
        outcome
    }

    /// Runs a command as an [`attempt`](Self::attempt). Returns the reason if it was refused or has panicked.
    pub(crate) fn run_command<T, E>(
        &mut self,
        command: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<Result<T, E>, String> {
        self.commands += 1;
        Panics::forget_place();
        // A skipped command runs too, so that its caller learns where it panics.
        let is_skipped = self.is_skipped();
        self.is_in_attempt = true;
        let outcome = catch_unwind(AssertUnwindSafe(|| command(self)));
        self.is_in_attempt = false;

        // The command may have caught the unwinding.
        let refusal = self.view.refusal.as_mut().and_then(OnceLock::take);
        if refusal.is_none() && matches!(outcome, Ok(Ok(_))) && !is_skipped {
            if !self.schema.watched.is_empty() {
                self.note_superseded();
            }
            self.undo.clear();
        } else {
            self.roll_back(0);
        }

        // A failed disk unwinds like a panic, but only on this replica. Counting it as one would reject
        // a command here that the others apply, so `is_panic` is then `None`, as where panics stop the node.
        let has_failed = self.failure.get().is_some();
        let is_panic = self
            .view
            .is_panic
            .as_mut()
            .filter(|_| !has_failed)
            .map(|flag| core::mem::take(flag.get_mut()));
        match (refusal, outcome) {
            // A and B have panicked, and the log has skipped the command. It works in C's build, but C
            // must record what they have recorded, or its tables would differ.
            (None, Ok(_)) if is_skipped => Err(self
                .record_panic(&"only another build panics, but the log has skipped the command")),
            (None, Ok(outcome)) => Ok(outcome),
            (Some(reason), _) if is_panic == Some(true) => Err(self.record_panic(&reason)),
            // A corrected codec or migration would accept the row.
            (Some(reason), _)
                if is_skipped
                    || is_panic.is_some() && self.stops_at_panics() && Panics::has_place() =>
            {
                self.record_panic(&reason);
                Err(reason)
            }
            (Some(reason), _) => {
                // An earlier release refuses a row whose code panics without a note, and a later one may accept it.
                self.must_be_stored |= Panics::forget_place();
                Err(reason)
            }
            (None, Err(panic)) if is_panic.is_some() => Err(self.record_panic(panic.as_ref())),
            (None, Err(panic)) => resume_unwind(panic),
        }
    }

    /// Keeps what earlier commands had written to the rows that this one has changed.
    fn note_superseded(&mut self) {
        let Schema { tables, watched, .. } = &*self.view.schema;
        let mut seen = BTreeSet::new();
        for Undo { key, change, .. } in &self.undo {
            // A second write replaces the command's own value, which no state has had.
            if watched.iter().any(|table| key.starts_with(&tables[*table].prefix))
                && seen.insert(key)
                && let Some(change) = change
            {
                self.superseded.bytes += bytes_of(key, change.as_ref());
                if self.superseded.bytes <= SUPERSEDED_BYTES_MAX {
                    self.superseded.rows.push((key.clone(), change.clone()));
                }
            }
        }
    }

    pub(crate) fn outcomes_mut(&mut self) -> &mut Outcomes {
        &mut Arc::make_mut(&mut self.view.state.summary).outcomes
    }

    /// Returns the new state, unless a read or a write has failed.
    pub(crate) fn finish(self) -> io::Result<State> {
        let mut state = self.view.state;
        Arc::make_mut(&mut state.summary).tables.retain(|_, table| table.totals.rows > 0);
        self.view.failure.into_inner().map_or(Ok(state), Err)
    }

    /// Writes a row of the table at this position, and what is derived from it.
    pub(crate) fn write(
        &mut self,
        position: usize,
        key: Bytes,
        change: Change,
        sample: Option<u32>,
    ) {
        let known = self.visited.take_if(|(visited, _)| *visited == key).map(|(_, row)| row);
        let table = &self.schema.tables[position];
        let name = table.name;
        if table.is_moved || !table.indexes.is_empty() {
            let old = known.or_else(|| self.or_unwind(self.state.row(&key)));
            let rows = [old.as_ref(), change.as_ref()];
            // The row goes first, so that its sample key is undone if a later write is refused.
            self.replace(name, key.clone(), rows[0].map(Row::head), change.clone(), sample);
            self.update_indexes(position, &key, rows);
            self.repeat_in_new_table(position, &key, rows[0], rows[1]);
        } else if let Some(old) = known {
            self.replace(name, key, Some(old.head()), change, sample);
        } else {
            self.put(name, key, change, sample);
        }
        self.written |= watchers::bit(position);
    }

    /// Writes one row of a table, or one entry of an index. Returns whether the key was present.
    pub(crate) fn put(
        &mut self,
        table: &'static str,
        key: Bytes,
        change: Change,
        sample: Option<u32>,
    ) -> bool {
        let old = self.or_unwind(self.state.head(&key));
        self.replace(table, key, old, change, sample);
        old.is_some()
    }

    /// Like [`Transaction::put`], for a key that now has the content `old`.
    fn replace(
        &mut self,
        table: &'static str,
        key: Bytes,
        old: Option<Head>,
        change: Change,
        sample: Option<u32>,
    ) {
        if old.is_none() && change.is_some() {
            self.view.note_new_key(&key);
        }

        let [removed, added] = [old, change.as_ref().map(Row::head)]
            .map(|head| head.map_or_default(|head| Totals::of(&key, head)));
        let current = self.totals(table, &key);
        let totals = core::mem::replace(current, current.minus(removed).plus(added));
        let change = self.layer().replace(key.clone(), Some(change));

        if self.is_in_attempt {
            self.undo.push(Undo { table, key, change, totals, sample });
        } else if let Some(spill) = &mut self.spill {
            let spilled = spill(&mut self.view.state);
            self.or_unwind(spilled);
        }
    }

    fn roll_back(&mut self, start: usize) {
        for Undo { table, key, change, totals, sample } in
            self.undo.split_off(start).into_iter().rev()
        {
            *self.totals(table, &key) = totals;
            self.layer().replace(key, change);
            if let Some(names) = sample {
                self.summary(table).sample_keys.remove(&names);
            }
        }
    }

    fn totals(&mut self, name: &str, key: &[u8]) -> &mut Totals {
        if key[0] == ROW {
            return &mut self.summary(name).totals;
        }
        let indexes = &mut Arc::make_mut(&mut self.view.state.summary).indexes;
        &mut indexes.get_mut(name).expect("all indexes are built before the first command").totals
    }

    fn layer(&mut self) -> &mut Layer {
        Arc::make_mut(self.view.state.layers.last_mut().expect("a transaction has its own layer"))
    }

    fn summary(&mut self, table: &str) -> &mut TableSummary {
        let tables = &mut Arc::make_mut(&mut self.view.state.summary).tables;
        if !tables.contains_key(table) {
            tables.insert(table.to_owned(), TableSummary::default());
        }
        tables.get_mut(table).expect("it is present")
    }
}
