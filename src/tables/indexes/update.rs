//! Keeps the indexes up to date with each write, and takes one out of use if its function proves
//! not to depend on its row alone.

use core::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::problem::Problem;
use crate::tables::api::index::DeclaredIndex;
use crate::tables::api::transaction::Transaction;
use crate::tables::storage::rows::{IndexSummary, Row};

pub(crate) const PROBLEM: &str = "index_unusable";
/// The writes to a table of up to this many rows get further checks, and so do those of one slot in [`CHECKED_SLOTS`].
const CHECKED_ROWS_MAX: u64 = 1000;
const CHECKED_SLOTS: u64 = 16;

type Entries = Vec<(Bytes, Row)>;

pub(crate) fn unusable(cause: &io::Error) -> Problem {
    let remedy = "this node rejects the requests that need the index; roll out a release whose function \
                  depends only on its row, and never panics";
    Problem::warning(PROBLEM, cause.to_string(), remedy).quoting_data()
}

fn lacks(entries: &Entries, key: &Bytes) -> bool {
    entries.binary_search_by(|(other, _)| other.cmp(key)).is_err()
}

impl Transaction {
    /// Replaces the entries of a row's old content with those of its new one.
    pub(crate) fn update_indexes(&mut self, position: usize, key: &[u8], rows: [Option<&Row>; 2]) {
        let schema = Arc::clone(&self.schema);
        let table = &schema.tables[position];
        if table.indexes.is_empty() {
            return;
        }

        // A build sees only the stored row, so this decodes even the one that was just encoded.
        let rows = rows.map(|row| Some(self.or_unwind(table.decode_row(key, row?))));
        for index in table.indexes.iter().map(|index| &schema.indexes[*index]) {
            if !self.update_index(index, key, rows.each_ref().map(Option::as_deref)) {
                let row = table.show_key(key);
                let why = format!("its function has given two results for the row {row}");
                self.stop_using(index, index.keys.error(why));
            }
        }
    }

    /// Returns false if the function has contradicted itself.
    fn update_index(
        &mut self,
        index: &DeclaredIndex,
        key: &[u8],
        [old_row, new_row]: [Option<&dyn Any>; 2],
    ) -> bool {
        let derive =
            |row: Option<&dyn Any>| row.map_or(Ok(Vec::new()), |row| index.entries(key, row));
        let new = self.or_fail(derive(new_row));
        let Ok(old) = derive(old_row) else { return false };

        let mut is_consistent = true;
        if self.state.slot.number().is_multiple_of(CHECKED_SLOTS)
            || self.rows_of(index.table) <= CHECKED_ROWS_MAX
        {
            let is_same = |again: Entries| {
                again.len() == new.len() && !again.iter().any(|(key, _)| lacks(&new, key))
            };
            is_consistent = derive(new_row).is_ok_and(is_same)
                && old.iter().all(|(key, _)| self.or_unwind(self.state.head(key)).is_some());
        }

        for (key, _) in old.iter().filter(|(key, _)| lacks(&new, key)) {
            is_consistent &= self.put(index.keys.name, key.clone(), None, None);
        }
        for (key, entry) in new.into_iter().filter(|(key, _)| lacks(&old, key)) {
            is_consistent &= !self.put(index.keys.name, key, Some(entry), None);
        }
        is_consistent
    }

    /// The command goes on, because other replicas may not have noticed anything.
    #[cold]
    fn stop_using(&mut self, index: &DeclaredIndex, cause: io::Error) {
        let Some(dir) = self.dir.clone() else { return self.or_unwind(Err(cause)) };
        let indexes = &mut Arc::make_mut(&mut self.view.state.summary).indexes;
        if let Some(summary) =
            indexes.get_mut(index.keys.name).filter(|summary| summary.is_usable())
        {
            summary.program = IndexSummary::UNUSABLE;
            dir.report_problem(unusable(&cause));
        }
    }
}
