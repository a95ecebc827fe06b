//! Tells what the next raise would mean for the unique indexes.

use std::io;

use crate::tables::api::duplicates::KeyRuns;
use crate::tables::api::migration::DeclaredMigration;
use crate::tables::api::schema::{Schema, unsupported};
use crate::tables::storage::state::State;

const LISTED_KEYS_MAX: u64 = 100;

/// Lists the keys that several rows have in the indexes that become unique above `level`. Blocks on the disk.
pub(crate) fn duplicates(schema: &Schema, state: &State, level: u32) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for index in schema.becoming_unique(level) {
        let name = index.keys.name;
        let mut runs = KeyRuns::new(state, index.keys.bounds());
        let mut count = 0;
        while let Some(key) = runs.next_duplicate()? {
            count += 1;
            if count <= LISTED_KEYS_MAX {
                let key = index.keys.show_key(&key);
                warnings.push(format!("several rows have the key {key} in the index {name:?}"));
            }
        }

        if count > 0 {
            warnings.push(format!(
                "the index {name:?} becomes unique at level {}; keys that several rows have: {count}; \
                 those rows stay until you change them",
                index.index.unique_levels().start
            ));
        }
    }
    Ok(warnings)
}

/// Refuses a move that takes the rows to a table with fewer unique indexes.
pub(crate) fn check_none_is_left_behind(
    schema: &Schema,
    declared: &DeclaredMigration,
) -> io::Result<()> {
    let Some(target) = declared.target else { return Ok(()) };
    let unique_in = |table| -> Vec<_> {
        let indexes = schema.unique_indexes(declared.level).filter(|index| index.table == table);
        indexes.map(|index| index.keys.name).collect()
    };

    let old = unique_in(declared.source);
    let new = unique_in(target);
    if new.len() >= old.len() {
        return Ok(());
    }
    Err(unsupported(format!(
        "the migration {:?} moves the rows from a table with the unique indexes {old:?} to {:?}, \
         which has {new:?}; indexes do not move, so go back to the previous release, and then \
         declare them on the new table too, or end them with `.until({})`",
        declared.migration.name(),
        schema.tables[target].name,
        declared.level
    )))
}
