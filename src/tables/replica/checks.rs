//! The checks at startup that a release reads the stored rows as they were meant.
//!
//! A command on a row that it cannot read would stop every replica, and a renamed table is empty, so
//! a node that dropped the old name would give wrong answers.

use std::io;

use paxos_core::ids::Slot;

use super::record::{LINE_START, RETIRED_START, level_in, read_record};
use crate::base::long_work::LongWork;
use crate::base::problem::Problem;
use crate::operations::backup::state_files::{MIGRATION_NAMES, TABLE_NAMES};
use crate::service::StateDir;
use crate::tables::api::schema::{Declared, Schema, unsupported};
use crate::tables::indexes::build::{self, SAMPLE_ROWS};
use crate::tables::indexes::unique::{self, Facts};
use crate::tables::migrations::history::{History, run_release_with};
use crate::tables::storage::database::{Database, End};
use crate::tables::storage::rows::{Fingerprints, Indexes};
use crate::tables::storage::state::State;

pub(crate) const RELEASE_SKIPPED: &str = "release_skipped";

/// Checks the tables, also against what the previous release has declared. Returns the indexes
/// that match their rows, and the facts for the next record.
pub(crate) fn check_at_startup(
    dir: &StateDir,
    schema: &Schema,
    database: &mut Database,
) -> io::Result<(Indexes, Facts)> {
    let state = State::of(database)?;
    let tables = read_record(dir, TABLE_NAMES)?;
    let tables: Vec<_> = tables.lines().collect();
    let levels = read_record(dir, MIGRATION_NAMES)?;

    check_may_delete(schema, &levels)?;

    // A missing migration explains why rows do not fit, so it is named first.
    let history = History::check(schema, &state)?;
    // Blank tables show no history: it is still in the log, or arrives with a copy.
    // But a main group of level 0 has no founding entry, and may have commands that it never stored.
    let is_unfounded = !dir.is_of_created_group() && level_in(&levels) == 0;
    let has_past = state.slot > Slot::ZERO || is_unfounded;
    if has_past {
        if !tables.is_empty() {
            history.check_has_retired(level_in(&levels))?;
        }
        check_none_is_dropped(schema, &levels, &history)?;
        check_ended_are_listed(schema, &levels, &history)?;
    }

    check_rows(schema, &state, database.fingerprints())?;
    warn_if_renamed(&tables, &schema.table_names(), &state);
    if has_past {
        check_levels_are_new(dir, schema, &levels, &history)?;
    }
    unique::check_releases_agree(schema, &levels, level_in(&levels), &tables)?;
    let indexes = build::verified(schema, &state)?;
    let facts = unique::check_functions_agree(schema, &levels, &state.summary.indexes, &indexes)?;

    warn_of_gaps(dir, schema, &history, level_in(&levels));
    drop(state);
    database.set_fingerprints(schema.fingerprints())?;
    Ok((indexes, facts))
}

/// Refuses to delete data for a release that would then stop at the raise in its log.
fn check_may_delete(schema: &Schema, record: &str) -> io::Result<()> {
    let reached = Facts::of(record).stored_level;
    if schema.given_up.is_empty() || reached <= schema.level {
        return Ok(());
    }

    Err(unsupported(format!(
        "the data has reached level {reached}, but this release supports only {}: it cannot be \
         downgraded, so `drop_fields` has deleted nothing; start the previous release or a newer one, \
         or restore the backup from before the raise",
        schema.level
    )))
}

/// A release that does not list a migration cannot tell a level that had one from any other.
pub(crate) fn warn_of_gaps(dir: &StateDir, schema: &Schema, history: &History<'_>, level: u32) {
    for migration in history.unlisted() {
        tracing::warn!(
            migration,
            "list this migration as `Retired`, so that data without it is refused"
        );
    }

    if history.may_skip_before(level, schema.level) {
        let cause =
            format!("this release of level {} has found data of level {level}", schema.level);
        let remedy = "if a release in between had a migration, run that release and raise to its level \
                      first; otherwise raise the level";
        dir.report_problem(Problem::warning(RELEASE_SKIPPED, cause, remedy));
    }
}

/// Reads all rows of each table whose types are not those that were `checked`, and a few of the
/// others.
pub(crate) fn check_rows(schema: &Schema, state: &State, checked: &Fingerprints) -> io::Result<()> {
    for table in schema.check_summary(&state.summary)? {
        let is_unchanged =
            table.fingerprint.is_some_and(|own| checked.get(table.name) == Some(&own));
        let rows = state.summary.totals_of(table.name).rows;
        let rows = if is_unchanged { rows.min(SAMPLE_ROWS) } else { rows };

        // Release 0.1.4 stored keys without reading them back, so its tables may hold one that their
        // own type refuses. Those must still open.
        let keys = if checked.contains_key(table.name) { rows } else { SAMPLE_ROWS };
        check_table(table, state, rows, keys)?;
    }
    Ok(())
}

/// Checks a few rows of a copy, whose values have all been read already.
pub(crate) fn check_copy(
    dir: &StateDir,
    schema: &Schema,
    state: &State,
    level: Option<u32>,
) -> io::Result<()> {
    let history = History::check(schema, state)?;
    if let Some(level) = level {
        history.check_at_level(dir, level)?;
        // A peer's copy may be from between a raise and the first step.
        if dir.awaits_start() || !dir.is_managed() {
            history.check_not_renamed(level)?;
        }
        warn_of_gaps(dir, schema, &history, level);
        if let Err(doubt) = history.check_has_retired(level)
            && history.has_rows
        {
            let cause = format!("unless this group was created after that release, {doubt}");
            let remedy = "if it was created later, raise the group's level";
            dir.report_problem(Problem::warning(RELEASE_SKIPPED, cause, remedy));
        }
    }

    let tables = schema.check_summary(&state.summary)?;
    tables.into_iter().try_for_each(|table| check_table(table, state, SAMPLE_ROWS, SAMPLE_ROWS))
}

/// Reads that many rows from both ends, and the keys of the first of them.
fn check_table(table: &Declared, state: &State, rows: u64, keys: u64) -> io::Result<()> {
    let mut scan = state.scan(table.bounds());
    let mut work = LongWork::begin();
    for (index, end) in (0..rows).zip([End::Front, End::Back].into_iter().cycle()) {
        if work.is_report_due() {
            let table = table.name;
            tracing::info!(
                table,
                done = index,
                total = rows,
                "checking that this release reads every row"
            );
        }
        let Some((key, row)) = scan.next(end)? else { break };
        if index < keys {
            table.check_key(&key)?;
        }
        table.check_value(&row)?;
    }
    Ok(())
}

/// Warns of a start that both gives up a table with rows and adds an empty one. A node that has
/// missed a release does that too.
fn warn_if_renamed(earlier: &[&str], names: &[&str], state: &State) {
    let has_rows = |name: &str| state.summary.tables.contains_key(name);
    let removed = earlier.iter().copied().find(|name| !names.contains(name) && has_rows(name));
    let added = names.iter().copied().find(|name| !earlier.contains(name) && !has_rows(name));
    if let Some((removed, added)) = removed.zip(added) {
        tracing::warn!(
            "this release drops the table {removed:?}, which has rows, and adds the empty table \
             {added:?}; if it was renamed, restore its name, because the rows do not move"
        );
    }
}

/// Refuses a release that would let the level pass a migration of the previous one, which has not run.
fn check_none_is_dropped(schema: &Schema, earlier: &str, history: &History<'_>) -> io::Result<()> {
    let name_only = |line| Some((serde_json::from_str(line).ok()?, level_in(earlier)));
    let with_level = |line: &str| serde_json::from_str(line.strip_prefix(LINE_START)?).ok();
    let listed = earlier.lines().filter_map(|line| -> Option<(String, u32)> {
        with_level(line).or_else(|| name_only(line))
    });

    for (name, level) in listed {
        let is_kept = schema.migrations.iter().any(|known| known.migration.name() == name);
        let is_needed =
            history.has_rows || schema.retired.iter().any(|known| known.migration.name() == name);
        if is_needed && level <= schema.level && !is_kept && !history.covers(&name, level) {
            return Err(unsupported(format!(
                "the data has not had the migration {name:?} of the previous release, which this one \
                 drops; {}; to withdraw it instead, first roll back to a release below its level",
                run_release_with(&name)
            )));
        }
    }
    Ok(())
}

/// Refuses a release that forgets a migration which the previous one has listed. Only data that has
/// had the migration can tell, and other data would skip it unnoticed.
fn check_ended_are_listed(schema: &Schema, earlier: &str, history: &History<'_>) -> io::Result<()> {
    let parse = |line: &str| -> Option<(String, u32)> {
        let rest = line.strip_prefix(LINE_START).or_else(|| line.strip_prefix(RETIRED_START))?;
        serde_json::from_str(rest).ok()
    };
    // A release below that level is a rollback, which the raise in the log stops.
    let mut listed = earlier.lines().filter_map(parse).filter(|(_, level)| *level <= schema.level);

    match listed.find(|(name, _)| history.unlisted().any(|unlisted| unlisted == name)) {
        Some((name, level)) => Err(unsupported(format!(
            "this release drops the migration {name:?}, so it would accept data that has missed it; \
             put `&Retired::new({name:?}, {level})` in its place, and run the previous release until then"
        ))),
        None => Ok(()),
    }
}

/// Refuses a new migration at a level that the previous release supports, which would ignore its steps.
fn check_levels_are_new(
    dir: &StateDir,
    schema: &Schema,
    earlier: &str,
    history: &History<'_>,
) -> io::Result<()> {
    let earlier_level = level_in(earlier);
    // This is a rollback, perhaps to a release that was skipped.
    if schema.level < earlier_level {
        return Ok(());
    }

    for declared in schema.migrations.iter().filter(|declared| declared.level <= earlier_level) {
        let name = declared.migration.name();
        let quoted = format!("{name:?}");
        if earlier.lines().any(|line| line == quoted) || history.includes(name) {
            continue;
        }

        // A group that was created under a release without the migration meets it in a rollback.
        if dir.is_of_created_group() && history.covers(name, declared.level) {
            tracing::warn!(
                "the migration {quoted} will not run in this group, which began at its level; if it \
                 is new, give it and `TableApp::LEVEL` a level above {earlier_level}"
            );
        } else {
            return Err(unsupported(format!(
                "this release adds the migration {quoted} at level {}, which the previous release \
                 supports without it; give it and `TableApp::LEVEL` a level above {earlier_level}, or if its \
                 release was skipped, first roll back to that release, or to an earlier one",
                declared.level
            )));
        }
    }
    Ok(())
}
