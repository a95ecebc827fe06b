//! The records of the tables that the last start declared, and of the fields that it could drop.
//!
//! A row keeps such a field's data until a command rewrites it. If the permission ended before
//! that, the next command on the row would stop every replica.
//!
//! A renamed table is empty, so a node that dropped the old name would give wrong answers.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use paxos_env::fs;
use paxos_storage::atomic::{Access, Fsync, write_atomically};

use super::schema::{SAMPLE_ROWS, Schema, unsupported};
use super::state::State;
use crate::backup::state_files::{DROPPED_FIELDS, TABLE_NAMES};
use crate::service::StateDir;

/// Checks a sample of the rows, or all of them if a field may no longer be dropped.
pub(super) fn check_at_startup(dir: &StateDir, schema: &Schema, state: &State) -> io::Result<()> {
    let dropped = Record::read(dir.join(DROPPED_FIELDS))?;
    let declared = Record::read(dir.join(TABLE_NAMES))?;

    let is_droppable = |name: &str| schema.droppable.iter().any(|listed| listed == name);
    let rows = if dropped.text.lines().all(is_droppable) { SAMPLE_ROWS } else { usize::MAX };
    schema.check(state, rows)?;

    let names = schema.table_names();
    let earlier: Vec<_> = declared.text.lines().collect();
    check_not_renamed(&earlier, &names, state)?;

    dropped.update(&schema.droppable.join("\n"))?;
    declared.update(&names.join("\n"))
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

/// A file with one name per line. A missing one is empty.
struct Record {
    path: PathBuf,
    text: String,
}

impl Record {
    fn read(path: PathBuf) -> io::Result<Self> {
        let text = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => String::from_utf8_lossy(&read?).into_owned(),
        };
        Ok(Self { path, text })
    }

    fn update(self, text: &str) -> io::Result<()> {
        if text == self.text {
            return Ok(());
        }

        let temporary = self.path.with_extension("tmp");
        write_atomically(
            &self.path,
            &temporary,
            &[text.as_bytes()],
            Access::Mode(0o600),
            Fsync::FileAndDirectory,
        )
    }
}
