//! Refuses the writes that would repeat a key of a unique index.
//!
//! # Invariants
//!
//! - At its levels, no write gives a row a key that another row has. A row keeps those that it had.
//! - Successive releases agree on the levels that both support, unless the stored tables have passed them all.

use core::ops::Range;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::tables::api::duplicates::Duplicate;
use crate::tables::api::index::DeclaredIndex;
use crate::tables::api::key::{AsKey, Key};
use crate::tables::api::schema::{NewRow, Schema, Table, Value, starting_with, unsupported};
use crate::tables::api::transaction::Transaction;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{IndexSummary, Indexes};

/// Begins the line of a unique index in the record of a release.
const LINE_START: &str = "unique ";
/// Begins the line with the [`Facts`].
const FACTS_START: &str = "facts ";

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
    pub(crate) fn check_unique(&mut self, position: usize, new: &NewRow) -> Result<(), Duplicate> {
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
    pub(crate) fn unique_indexes(&self, level: u32) -> impl Iterator<Item = &DeclaredIndex> {
        self.indexes.iter().filter(move |index| {
            let levels = index.index.unique_levels();
            levels.start.max(level) < levels.end
        })
    }

    /// Returns the indexes that are unique only from a level above this one.
    pub(crate) fn becoming_unique(&self, level: u32) -> impl Iterator<Item = &DeclaredIndex> {
        self.unique_indexes(level).filter(move |index| index.index.unique_levels().start > level)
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

/// What a node has seen that lets a later release drop a unique index, or return to its earlier function.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Facts {
    /// A level that the durable tables have reached.
    pub(crate) stored_level: u32,
    /// The build that runs, if it has a unique index.
    build: Option<u64>,
    /// The one that ran before, unless this is a return from it.
    previous_build: Option<u64>,
}

impl Facts {
    pub(crate) fn of(record: &str) -> Self {
        let parse = |line: &str| serde_json::from_str(line.strip_prefix(FACTS_START)?).ok();
        record.lines().find_map(parse).unwrap_or_default()
    }

    fn is_return_to(self, build: Option<u64>) -> bool {
        build.is_some() && build == self.previous_build
    }

    fn after_start_of(self, build: Option<u64>) -> Self {
        if build == self.build {
            return self;
        }
        let previous_build = self.build.filter(|_| !self.is_return_to(build));
        Self { build, previous_build, ..self }
    }
}

/// Returns the lines for the record of this release.
pub(crate) fn list(schema: &Schema, facts: Facts) -> impl Iterator<Item = String> {
    let facts =
        (facts != Facts::default()).then(|| format!("{FACTS_START}{}", serde_json::json!(facts)));
    let line = |constraint| format!("{LINE_START}{}", serde_json::json!(constraint));
    constraints(schema).map(line).chain(facts)
}

fn recorded(record: &str) -> Vec<Constraint> {
    let parse = |line: &str| serde_json::from_str(line.strip_prefix(LINE_START)?).ok();
    record.lines().filter_map(parse).collect()
}

/// Refuses a release that derives other keys than the previous one for an index that is unique in both,
/// unless it undoes that one's rollout. Returns the facts to record.
pub(crate) fn check_functions_agree(
    schema: &Schema,
    record: &str,
    stored: &Indexes,
    verified: &Indexes,
) -> io::Result<Facts> {
    let facts = Facts::of(record);
    let build = constraints(schema).next().and_then(|_| (schema.program)());
    for Constraint { index, levels, .. } in recorded(record) {
        let has_changed = levels.end > facts.stored_level
            && constraints(schema).any(|own| own.index == index)
            && stored.get(&index).is_some_and(IndexSummary::is_usable)
            && !verified.contains_key(&index)
            && !schema.droppable.contains(&index);
        if has_changed && facts.is_return_to(build) {
            tracing::warn!(
                "this rollback restores the function of the unique index {index:?}; roll back the other \
                 nodes too, because they accept other writes"
            );
        } else if has_changed {
            return Err(unsupported(format!(
                "this release changes the function of the unique index {index:?}, so its replicas would \
                 accept other writes than those of the previous one; roll every node back to the \
                 very file that it ran before that change, then end the index with `until`, and add \
                 another with `unique_from`; to use this release all the same, stop the nodes that run the other \
                 function, and start each once with the index's name in the setting `drop_fields` \
                 (PAXOS_DROP_FIELDS)"
            )));
        }
    }
    Ok(facts.after_start_of(build))
}

/// Refuses a release that would accept other writes than the previous one, which had this record,
/// level and tables.
pub(crate) fn check_releases_agree(
    schema: &Schema,
    record: &str,
    level: u32,
    tables: &[&str],
) -> io::Result<()> {
    let earlier = recorded(record);
    let own: Vec<_> = constraints(schema).collect();
    let shared_level = level.min(schema.level);
    let stored_level = Facts::of(record).stored_level;

    for Constraint { index, table, .. } in earlier.iter().chain(&own) {
        let shared_levels = |release: &[Constraint]| {
            let Range { start, end } = release.iter().find(|other| other.index == *index)?.levels;
            let is_relevant = start <= shared_level && end > stored_level;
            is_relevant.then_some(start..end.min(shared_level.saturating_add(1)))
        };
        let differs = shared_levels(&earlier) != shared_levels(&own);
        if differs && tables.contains(&table.as_str()) && schema.named(table).is_some() {
            if schema.level < stored_level {
                return Err(unsupported(format!(
                    "this release supports levels up to {}, but the tables have reached level \
                     {stored_level}; start a release that supports that level",
                    schema.level
                )));
            }
            if let Some(ended) =
                earlier.iter().find(|other| other.index == *index && other.levels.end <= level)
                && own.iter().all(|other| other.index != *index)
            {
                return Err(unsupported(format!(
                    "this release drops the index {index:?}, which is unique until level {}, but the stored \
                     tables have not reached that; start the previous release, built with version 0.1.7 \
                     of the library or a later one, raise the level, and run `paxosctl snapshot` and \
                     `paxosctl trim` on every node",
                    ended.levels.end
                )));
            }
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
