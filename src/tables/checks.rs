//! The checks at startup that a release reads the stored rows as they were meant.
//!
//! A command on a row that it cannot read would stop every replica, and a renamed table is empty, so
//! a node that dropped the old name would give wrong answers.

use std::io::{self, ErrorKind};

use paxos_env::fs;

use super::database::{Database, End};
use super::rows::Fingerprints;
use super::schema::{Declared, Schema, unsupported};
use super::state::State;
use super::{migration, unique};
use crate::operations::backup::state_files::{DROPPED_FIELDS, MIGRATION_NAMES, TABLE_NAMES};
use crate::service::StateDir;

/// The number of rows at the ends of a table that every start reads.
pub(super) const SAMPLE_ROWS: u64 = 16;
/// A check of more rows than this is logged, because it delays the start.
pub(super) const SILENT_ROWS_MAX: u64 = 10_000;

/// Checks the tables, also against what the previous release has declared.
pub(super) fn check_at_startup(
    dir: &StateDir,
    schema: &Schema,
    database: &mut Database,
) -> io::Result<()> {
    let state = State::of(database)?;
    check_rows(schema, &state, database.fingerprints())?;

    let tables = read_record(dir, TABLE_NAMES)?;
    let tables: Vec<_> = tables.lines().collect();
    check_not_renamed(&tables, &schema.table_names(), &state)?;

    let levels = read_record(dir, MIGRATION_NAMES)?;
    check_levels_are_new(schema, &levels, &migration::begun(schema, &state)?)?;
    unique::check_releases_agree(schema, &levels, level_in(&levels), &tables)?;

    drop(state);
    database.set_fingerprints(schema.fingerprints())
}

/// Records what this release declares, once its node has started.
pub(super) fn record_release(dir: &StateDir, schema: &Schema) -> io::Result<()> {
    let records = [
        (MIGRATION_NAMES, list_migrations(schema)),
        // Only release 0.1.4 reads these, after a rollback.
        (DROPPED_FIELDS, schema.droppable.join("\n")),
        (TABLE_NAMES, schema.table_names().join("\n")),
    ];
    for (name, text) in records {
        if read_record(dir, name)? != text {
            dir.record(name, &text)?;
        }
    }
    Ok(())
}

/// Withdraws that record, for a release that has refused the first rows that it was given.
pub(super) fn forget_release(dir: &StateDir) -> io::Result<()> {
    [TABLE_NAMES, MIGRATION_NAMES].into_iter().try_for_each(|name| dir.record(name, ""))
}

/// Reads all rows of each table whose types are not those that were `checked`, and a few of the
/// others.
pub(super) fn check_rows(schema: &Schema, state: &State, checked: &Fingerprints) -> io::Result<()> {
    for table in schema.check_summary(&state.summary)? {
        let is_unchanged =
            table.fingerprint.is_some_and(|own| checked.get(table.name) == Some(&own));
        let rows = state.summary.totals_of(table.name).rows;
        let rows = if is_unchanged { rows.min(SAMPLE_ROWS) } else { rows };
        if rows > SILENT_ROWS_MAX {
            tracing::info!(table = table.name, rows, "checking that this release reads every row");
        }

        // Release 0.1.4 stored keys without reading them back, so its tables may hold one that their
        // own type refuses. Those must still open.
        let keys = if checked.contains_key(table.name) { rows } else { SAMPLE_ROWS };
        check_table(table, state, rows, keys)?;
    }
    Ok(())
}

/// Checks a few rows of a copy, whose values have all been read already.
pub(super) fn check_copy(schema: &Schema, state: &State) -> io::Result<()> {
    migration::begun(schema, state)?;
    let tables = schema.check_summary(&state.summary)?;
    tables.into_iter().try_for_each(|table| check_table(table, state, SAMPLE_ROWS, SAMPLE_ROWS))
}

/// Reads that many rows from both ends, and the keys of the first of them.
fn check_table(table: &Declared, state: &State, rows: u64, keys: u64) -> io::Result<()> {
    let mut scan = state.scan(table.bounds());
    for (index, end) in (0..rows).zip([End::Front, End::Back].into_iter().cycle()) {
        let Some((key, row)) = scan.next(end)? else { break };
        if index < keys {
            table.check_key(&key)?;
        }
        table.check_value(&row)?;
    }
    Ok(())
}

/// Refuses a start that both gives up a table with rows and adds an empty one.
fn check_not_renamed(earlier: &[&str], names: &[&str], state: &State) -> io::Result<()> {
    let has_rows = |name: &str| state.summary.tables.contains_key(name);
    let removed = earlier.iter().copied().find(|name| !names.contains(name) && has_rows(name));
    let added = names.iter().copied().find(|name| !earlier.contains(name) && !has_rows(name));
    let Some((removed, added)) = removed.zip(added) else { return Ok(()) };

    Err(unsupported(format!(
        "this release drops the table {removed:?}, which has rows, and adds the empty table \
         {added:?}; if it was renamed, restore its name, because the rows do not move; otherwise \
         keep {removed:?} in `TableApp::TABLES`, and drop it in a later release"
    )))
}

/// Lists the release's level, if that is above 0, and then its migrations and unique indexes.
fn list_migrations(schema: &Schema) -> String {
    let level = (schema.level > 0).then(|| schema.level.to_string());
    let names = schema.migrations.iter().map(|declared| format!("{:?}", declared.migration.name()));
    level.into_iter().chain(names).chain(unique::list(schema)).collect::<Vec<_>>().join("\n")
}

fn level_in(record: &str) -> u32 {
    record.lines().next().and_then(|line| line.parse().ok()).unwrap_or(0)
}

/// Refuses a new migration at a level that the previous release supports, which would ignore its steps.
fn check_levels_are_new(schema: &Schema, earlier: &str, begun: &[String]) -> io::Result<()> {
    let earlier_level = level_in(earlier);
    for declared in schema.migrations.iter().filter(|declared| declared.level <= earlier_level) {
        let name = declared.migration.name();
        let quoted = format!("{name:?}");
        if !earlier.lines().any(|line| line == quoted) && !begun.iter().any(|other| other == name) {
            return Err(unsupported(format!(
                "this release adds the migration {quoted} at level {}, which the previous release \
                 supports without it; give it and `TableApp::LEVEL` a level above {earlier_level}",
                declared.level
            )));
        }
    }
    Ok(())
}

/// Reads a file with one name per line. A missing one is empty.
fn read_record(dir: &StateDir, name: &str) -> io::Result<String> {
    match fs::read(dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => Ok(String::from_utf8_lossy(&read?).into_owned()),
    }
}
