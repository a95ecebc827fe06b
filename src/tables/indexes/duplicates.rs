//! Finds the keys that several rows had before their index became unique, and lists them in health.

use std::io;

use crate::base::problem::Problem;
use crate::service::StateDir;
use crate::tables::api::duplicates::{Duplicates, KeyRuns};
use crate::tables::api::schema::{Schema, starting_with};
use crate::tables::storage::state::State;

const PROBLEM: &str = "duplicate_keys";
const SHOWN_KEYS_MAX: usize = 10;

impl Duplicates {
    /// Reads all unique indexes, and reports what it finds. Blocks on the disk.
    pub(crate) fn find(dir: &StateDir, schema: &Schema, state: &State) -> io::Result<Self> {
        let mut found = Self::default();
        for index in schema.unique_indexes(schema.level) {
            let mut runs = KeyRuns::new(state, index.keys.bounds());
            while !found.has_more
                && let Some(key) = runs.next_duplicate()?
            {
                found.insert(key);
            }
        }
        found.report(dir, schema, state)?;
        Ok(found)
    }

    /// Adds the keys that a batch has repeated, and updates the report. Blocks on the disk.
    pub(crate) fn update(
        &mut self,
        added: Self,
        dir: &StateDir,
        schema: &Schema,
        state: &State,
    ) -> io::Result<()> {
        self.has_more |= added.has_more;
        for key in added.keys {
            self.insert(key);
        }

        if !self.keys.is_empty() {
            self.report(dir, schema, state)?;
        }
        if self.keys.is_empty() && self.has_more {
            *self = Self::find(dir, schema, state)?;
        }
        Ok(())
    }

    /// Shows the first keys that are still duplicates, and forgets the others before them.
    fn report(&mut self, dir: &StateDir, schema: &Schema, state: &State) -> io::Result<()> {
        // The warning is of no use for an index whose uniqueness this release ends.
        let indexes = || schema.unique_indexes(schema.level).map(|index| &index.keys);
        let mut shown = Vec::new();
        let mut kept = Vec::new();
        while shown.len() < SHOWN_KEYS_MAX
            && let Some(key) = self.keys.pop_first()
        {
            if let Some(index) = indexes().find(|index| key.starts_with(&index.prefix))
                && KeyRuns::new(state, starting_with(key.to_vec())).next_duplicate()?.is_some()
            {
                // This runs outside any command, where a panic in the key's code would stop the node.
                let text = index.catching("cannot read a key", || Ok(index.show_key(&key)));
                let text = text.unwrap_or_else(|_| "an unreadable key".to_owned());
                shown.push(format!("{text} in {:?}", index.name));
                kept.push(key);
            }
        }
        self.keys.extend(kept);

        if shown.is_empty() {
            dir.clear_problem(PROBLEM);
        } else {
            let cause = format!("several rows share keys of a unique index: {}", shown.join(", "));
            let remedy = "change or remove those rows; `IndexView::duplicates` lists all such keys";
            dir.report_problem(Problem::warning(PROBLEM, cause, remedy).quoting_data());
        }
        Ok(())
    }
}
