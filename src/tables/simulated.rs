//! What the simulators do with tables in memory.

use std::io;
use std::sync::Arc;

use super::TableApp;
use super::audit::Digests;
use super::checks::check_rows;
use super::rows::Fingerprints;
use super::schema::Schema;
use super::transaction::Transaction;
use super::view::View;

impl View {
    /// Returns a view that later commands do not affect.
    pub(crate) fn copy(&self) -> Self {
        Self::new(self.state.clone(), Arc::clone(&self.schema), None)
    }

    pub(crate) fn digests(&self) -> Digests {
        Digests::of(&self.state.summary)
    }

    /// Gives these rows to the release `A`, after checking all of them as its first start would.
    pub(crate) fn reopen<A: TableApp>(&self) -> io::Result<Transaction> {
        let state = Transaction::on(self.copy()).finish()?;
        let schema = Schema { is_under_test: true, ..Schema::of::<A>(&[])? };
        check_rows(&schema, &state, &Fingerprints::new())?;
        Ok(Transaction::on(View::new(state, schema.into(), None)))
    }
}
