//! Refuses the writes that would repeat a key of a unique index.
//!
//! # Invariants
//!
//! - At its levels, no write gives a row a key that another row has. A row keeps those that it had.
//! - Successive releases agree on the levels that both support.

use core::ops::Range;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::database::End;
use super::index::DeclaredIndex;
use super::key::{AsKey, Key};
use super::rows::{IndexSummary, Indexes};
use super::schema::{NewRow, Schema, Table, Value, starting_with, unsupported};
use super::transaction::Transaction;

/// Begins the line of a unique index in the record of a release.
const LINE_START: &str = "unique ";

/// A write would have given a second row the same key in a [unique](super::Index::unique) index.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("another row has the key {key} in the unique index {index:?}")]
#[non_exhaustive]
pub struct Duplicate {
    /// The name of the index. Of several, it is the first in the order of their names.
    pub index: String,
    /// The key as JSON, or the start of a long one. It is for people, so do not store it.
    pub key: String,
}

impl Transaction {
    /// Like [`Transaction::insert`], but lets the command handle a duplicate.
    ///
    /// # Errors
    ///
    /// Fails, and writes nothing, if another row has one of this row's new keys in a unique index.
    pub fn try_insert<K: Key, V: Value>(
        &mut self,
        table: Table<K, V>,
        key: &(impl AsKey<K> + ?Sized),
        value: &V,
    ) -> Result<(), Duplicate> {
        let table = self.declared(table);
        let Some(new) = self.or_refuse(table.encode_row(key, value)) else { return Ok(()) };
        self.try_insert_row(table.position, new)
    }

    /// Checks a row for the table at this position, and notes the duplicates that the level still allows.
    pub(super) fn check_unique(&mut self, position: usize, new: &NewRow) -> Result<(), Duplicate> {
        if self.schema.tables[position].indexes.is_empty() {
            return Ok(());
        }

        let schema = Arc::clone(&self.schema);
        let mut refusals = Vec::new();
        for index in schema.unique_indexes(self.level).filter(|index| index.table == position) {
            if index.index.unique_levels().contains(&self.level) {
                self.or_fail(self.find_index(index.keys.name, index.keys.types));
            }

            let row = self.or_unwind(schema.tables[position].decode_row(&new.key, &new.row));
            for (entry, content) in self.or_fail(index.entries(&new.key, &*row)) {
                let key = entry.slice(..content.hash as usize);
                let first = self.state.scan(starting_with(key.to_vec())).next_key(End::Front);
                if self.or_unwind(first).is_none()
                    || self.or_unwind(self.state.head(&entry)).is_some()
                {
                    continue;
                }

                if index.index.unique_levels().contains(&self.level) {
                    refusals.push((&index.keys, key));
                    break;
                }
                self.duplicates.insert(key);
            }
        }

        // Releases may list their indexes in different orders.
        match refusals.into_iter().min_by_key(|(keys, _)| keys.name) {
            Some((keys, key)) => {
                Err(Duplicate { index: keys.name.to_owned(), key: keys.show_key(&key) })
            }
            None => Ok(()),
        }
    }
}

impl Schema {
    /// Returns the indexes that are unique at this level or a higher one.
    pub(super) fn unique_indexes(&self, level: u32) -> impl Iterator<Item = &DeclaredIndex> {
        self.indexes.iter().filter(move |index| {
            let levels = index.index.unique_levels();
            levels.start.max(level) < levels.end
        })
    }
}

/// A unique index, as the record of a release has it.
#[derive(Deserialize, Serialize)]
struct Constraint {
    index: String,
    table: String,
    levels: Range<u32>,
}

fn constraints(schema: &Schema) -> impl Iterator<Item = Constraint> {
    schema.unique_indexes(0).map(|index| Constraint {
        index: index.keys.name.to_owned(),
        table: schema.tables[index.table].name.to_owned(),
        levels: index.index.unique_levels(),
    })
}

/// Returns the lines for the record of this release.
pub(super) fn list(schema: &Schema) -> impl Iterator<Item = String> {
    constraints(schema).map(|constraint| format!("{LINE_START}{}", serde_json::json!(constraint)))
}

fn recorded(record: &str) -> Vec<Constraint> {
    let parse = |line: &str| serde_json::from_str(line.strip_prefix(LINE_START)?).ok();
    record.lines().filter_map(parse).collect()
}

/// Refuses a release that derives other keys than the previous one for an index that is unique in both.
pub(super) fn check_functions_agree(
    schema: &Schema,
    record: &str,
    stored: &Indexes,
    verified: &Indexes,
) -> io::Result<()> {
    for Constraint { index, .. } in recorded(record) {
        if constraints(schema).any(|own| own.index == index)
            && stored.get(&index).is_some_and(IndexSummary::is_usable)
            && !verified.contains_key(&index)
            && !schema.droppable.contains(&index)
        {
            return Err(unsupported(format!(
                "this release changes the function of the unique index {index:?}, so its replicas would \
                 accept other writes than those of the previous one; restore the function, end the \
                 index with `until`, and add another with `unique_from`; if the function did not depend \
                 on its row alone, correct it, stop all nodes, and start them once with the index's \
                 name in the setting `drop_fields` (PAXOS_DROP_FIELDS)"
            )));
        }
    }
    Ok(())
}

/// Refuses a release that would accept other writes than the previous one, which had this record,
/// level and tables.
pub(super) fn check_releases_agree(
    schema: &Schema,
    record: &str,
    level: u32,
    tables: &[&str],
) -> io::Result<()> {
    let earlier = recorded(record);
    let own: Vec<_> = constraints(schema).collect();
    let shared_level = level.min(schema.level);

    for Constraint { index, table, .. } in earlier.iter().chain(&own) {
        let shared_levels = |release: &[Constraint]| {
            let Range { start, end } = release.iter().find(|other| other.index == *index)?.levels;
            (start <= shared_level).then_some(start..end.min(shared_level.saturating_add(1)))
        };
        let differs = shared_levels(&earlier) != shared_levels(&own);
        if differs && tables.contains(&table.as_str()) && schema.named(table).is_some() {
            return Err(unsupported(format!(
                "this release and the previous one differ in whether the index {index:?} is unique, \
                 so their replicas would diverge; begin that with `unique_from`, or end it with \
                 `until`, and give it and `TableApp::LEVEL` a level above {level}; if only this node \
                 has run the previous release, first roll that back"
            )));
        }
    }
    Ok(())
}
