//! The record of the release that last ran on the tables. See docs/formats/tables.md.

use std::io::{self, ErrorKind};

use paxos_env::fs;

use crate::operations::backup::state_files::{DROPPED_FIELDS, MIGRATION_NAMES, TABLE_NAMES};
use crate::service::StateDir;
use crate::tables::api::migration::DeclaredMigration;
use crate::tables::api::schema::Schema;
use crate::tables::indexes::unique::{self, Facts};

/// Begins the line with the level and the name of a migration, in the record of a release.
pub(super) const LINE_START: &str = "migration ";
/// The same for a retired one.
pub(super) const RETIRED_START: &str = "retired ";

pub(super) struct Record(Facts);

impl Record {
    /// Records what this release declares, once its node has started.
    pub(super) fn write(dir: &StateDir, schema: &Schema, facts: Facts) -> io::Result<Self> {
        let records = [
            (MIGRATION_NAMES, list_migrations(schema, facts)),
            // This release does not read it, but it is part of the directory's format.
            (DROPPED_FIELDS, schema.droppable.join("\n")),
            (TABLE_NAMES, schema.table_names().join("\n")),
        ];
        for (name, text) in records {
            if read_record(dir, name)? != text {
                dir.record(name, &text)?;
            }
        }
        Ok(Self(facts))
    }

    /// Records that the durable tables have reached this level.
    pub(super) fn on_stored(
        &mut self,
        dir: &StateDir,
        schema: &Schema,
        level: u32,
    ) -> io::Result<()> {
        // A refused release has withdrawn its record.
        if level > self.0.stored_level && !read_record(dir, MIGRATION_NAMES)?.is_empty() {
            let mut facts = self.0;
            facts.stored_level = level;
            *self = Self::write(dir, schema, facts)?;
        }
        Ok(())
    }
}

/// Withdraws that record, for a release that has refused the first rows that it was given.
pub(crate) fn forget_release(dir: &StateDir) -> io::Result<()> {
    [TABLE_NAMES, MIGRATION_NAMES].into_iter().try_for_each(|name| dir.record(name, ""))
}

/// Lists the release's level, if that is above 0, and then its migrations and unique indexes.
fn list_migrations(schema: &Schema, facts: Facts) -> String {
    let level = (schema.level > 0).then(|| schema.level.to_string());
    let names = schema.migrations.iter().map(|declared| format!("{:?}", declared.migration.name()));
    // Release 0.1.5 reads only the names, after a rollback.
    let line = |start: &str, declared: &DeclaredMigration| {
        format!("{start}{}", serde_json::json!((declared.migration.name(), declared.level)))
    };
    let with_levels = schema.migrations.iter().map(|declared| line(LINE_START, declared));
    let retired = schema.retired.iter().map(|declared| line(RETIRED_START, declared));
    level
        .into_iter()
        .chain(names)
        .chain(with_levels)
        .chain(retired)
        .chain(unique::list(schema, facts))
        .collect::<Vec<_>>()
        .join("\n")
}

pub(super) fn level_in(record: &str) -> u32 {
    record.lines().next().and_then(|line| line.parse().ok()).unwrap_or(0)
}

/// Reads a file with one name per line. A missing one is empty.
pub(super) fn read_record(dir: &StateDir, name: &str) -> io::Result<String> {
    match fs::read(dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => Ok(String::from_utf8_lossy(&read?).into_owned()),
    }
}
