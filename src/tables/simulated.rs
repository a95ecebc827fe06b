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

        let mut rows = Layer::default();
        let mut tx = Transaction::on_empty(Arc::clone(&schema));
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
        list_sorted(&schema, state)?;
        Ok(tx)
    }
}

impl Transaction {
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
