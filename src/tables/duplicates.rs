//! Finds the keys that several rows had before their index became unique, and lists them in health.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use super::database::End;
use super::rows::Bounds;
use super::schema::{Schema, starting_with};
use super::state::{Scan, State};
use crate::base::problem::Problem;
use crate::service::StateDir;

const PROBLEM: &str = "duplicate_keys";
/// The most keys that are remembered. The indexes are read again when all of those are resolved.
const KEYS_MAX: usize = 1000;
const SHOWN_KEYS_MAX: usize = 10;

/// Counts the successive entries of an index that have the same key.
pub(super) struct KeyRuns<'a> {
    scan: Scan<'a>,
    key: Bytes,
    count: u64,
}

impl<'a> KeyRuns<'a> {
    pub(super) fn new(state: &'a State, bounds: Bounds) -> Self {
        Self { scan: state.scan(bounds), key: Bytes::new(), count: 0 }
    }

    /// Returns the key of the next entry, and the number of entries that have had it so far.
    pub(super) fn advance(&mut self) -> io::Result<Option<(Bytes, u64)>> {
        let Some((entry, content)) = self.scan.next(End::Front)? else { return Ok(None) };
        let key = entry.slice(..content.hash as usize);
        self.count = if key == self.key { self.count + 1 } else { 1 };
        self.key = key.clone();
        Ok(Some((key, self.count)))
    }

    fn next_duplicate(&mut self) -> io::Result<Option<Bytes>> {
        while let Some((key, count)) = self.advance()? {
            if count == 2 {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Keys of unique indexes that several rows may have, each with its index's prefix.
#[derive(Default)]
pub(super) struct Duplicates {
    keys: BTreeSet<Bytes>,
    has_more: bool,
}

impl Duplicates {
    /// Reads all unique indexes, and reports what it finds. Blocks on the disk.
    pub(super) fn find(dir: &StateDir, schema: &Schema, state: &State) -> io::Result<Self> {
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

    pub(super) fn insert(&mut self, key: Bytes) {
        if self.keys.len() < KEYS_MAX {
            self.keys.insert(key);
        } else {
            self.has_more = true;
        }
    }

    /// Adds the keys that a batch has repeated, and updates the report. Blocks on the disk.
    pub(super) fn update(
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
                shown.push(format!("{} in {:?}", index.show_key(&key), index.name));
                kept.push(key);
            }
        }
        self.keys.extend(kept);

        if shown.is_empty() {
            dir.clear_problem(PROBLEM);
        } else {
            let cause = format!("several rows share keys of a unique index: {}", shown.join(", "));
            let remedy = "change or remove those rows; `IndexView::duplicates` lists all such keys";
            dir.report_problem(Problem::warning(PROBLEM, cause, remedy));
        }
        Ok(())
    }
}
