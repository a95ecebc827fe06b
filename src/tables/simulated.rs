//! What the simulators do with tables in memory.

use std::io;
use std::sync::Arc;

use crate::app::{Context, due_clock};
use crate::tables::TableApp;
use crate::tables::api::order::list_sorted;
use crate::tables::api::schema::Schema;
use crate::tables::api::transaction::Transaction;
use crate::tables::api::view::View;
use crate::tables::migrations::history::History;
use crate::tables::replica::audit::Digests;
use crate::tables::replica::checks::check_rows;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{Fingerprints, Layer, SortedKeys, Summary, after};
use crate::tables::storage::state::State;

const STEP_ROWS: u16 = 2;

impl View {
    /// Returns a view that later commands do not affect.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self::new(self.state.clone(), Arc::clone(&self.schema), None);
        copy.level = self.level;
        copy
    }

    pub(crate) fn digests(&self) -> Digests {
        Digests::of(&self.state.summary)
    }

    /// Gives these rows to the release `A`, after checking all of them as its first start would.
    pub(crate) fn reopen<A: TableApp>(&self) -> io::Result<Transaction> {
        let old = Transaction::on(self.copy()).finish()?;
        let schema = Arc::new(Schema { is_under_test: true, ..Schema::of::<A>(&[])? });
        check_rows(&schema, &old, &Fingerprints::new())?;
        History::check(&schema, &old)?;
        let mut tx = Transaction::of_rows(&schema, &old)?;
        tx.view.level = self.level;
        Ok(tx)
    }

    /// Shows these rows to an earlier release, which ignores the tables and fields that it lacks.
    /// Returns `None` once a migration may have moved one of its tables.
    pub(crate) fn as_seen_by<A: TableApp>(&self) -> Option<Transaction> {
        let schema = Arc::new(Schema { is_under_test: true, ..Schema::of::<A>(&[]).ok()? });
        let is_moved = |name| self.schema.named(name).is_some_and(|table| table.is_moved);
        let mut tables = schema.own_tables().iter();
        if self.level > A::LEVEL && tables.any(|table| !table.is_moved && is_moved(table.name)) {
            return None;
        }

        let state = Transaction::on(self.copy()).finish().ok()?;
        let mut tx = Transaction::of_rows(&schema, &state).ok()?;
        tx.view.level = self.level;
        Some(tx)
    }

    /// Returns whether the release `A` reads all of every row.
    pub(crate) fn has_rows_of<A: TableApp>(&self) -> bool {
        let checked = Transaction::on(self.copy())
            .finish()
            .and_then(|state| check_rows(&Schema::of::<A>(&[])?, &state, &Fingerprints::new()));
        checked.is_ok()
    }
}

impl Transaction {
    /// Returns tables with the rows of `old`, and the indexes of `schema`.
    fn of_rows(schema: &Arc<Schema>, old: &State) -> io::Result<Self> {
        let mut rows = Layer::default();
        let mut tx = Self::on_empty(Arc::clone(schema));
        let mut scan = old.scan(after(None));
        while let Some((key, row)) = scan.next(End::Front)? {
            if let Some(table) = schema.tables.iter().find(|table| key.starts_with(&table.prefix)) {
                tx.update_indexes(table.position, &key, [None, Some(&row)]);
            }
            rows.replace(key, Some(Some(row)));
        }

        let state = &mut tx.view.state;
        let indexes = state.summary.indexes.clone();
        let sorted = SortedKeys::new();
        state.summary = Arc::new(Summary { indexes, sorted, ..Summary::clone(&old.summary) });
        state.layers.insert(0, rows.into());
        list_sorted(schema, state)?;
        Ok(tx)
    }

    /// Sets the time and the level that reads see.
    pub(crate) fn enter(&mut self, cx: &Context) {
        self.view.level = cx.level();
        Arc::make_mut(&mut self.view.state.summary).clock = due_clock(cx.now()).millis();
    }

    /// Applies a command after a short step of the current migration, so that it meets every phase.
    pub(crate) fn apply_simulated<A: TableApp>(
        &mut self,
        cx: &Context,
        command: A::Command,
    ) -> Result<A::Reply, A::Error> {
        self.enter(cx);
        self.migrate(STEP_ROWS).unwrap_or_else(|reason| panic!("{reason}"));
        self.attempt(|tx| A::apply(tx, cx, command))
    }
}
