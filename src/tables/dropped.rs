//! The record of the fields that the last start was allowed to drop.
//!
//! A row keeps such a field's data until a command rewrites it. If the permission ended before
//! that, the next command on the row would stop every replica.

use std::io::{self, ErrorKind};

use paxos_env::fs;
use paxos_storage::atomic::{Access, Fsync, write_atomically};

use super::schema::{SAMPLE_ROWS, Schema};
use super::state::State;
use crate::service::StateDir;

const FILE: &str = "dropped-fields";

/// Checks a sample of the rows, or all of them if a field may no longer be dropped.
pub(super) fn check_at_startup(dir: &StateDir, schema: &Schema, state: &State) -> io::Result<()> {
    let path = dir.join(FILE);
    let recorded = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => String::from_utf8_lossy(&read?).into_owned(),
    };

    let is_droppable = |name: &str| schema.droppable.iter().any(|listed| listed == name);
    let rows = if recorded.lines().all(is_droppable) { SAMPLE_ROWS } else { usize::MAX };
    schema.check(state, rows)?;

    let listed = schema.droppable.join("\n");
    if listed == recorded {
        return Ok(());
    }
    let temporary = path.with_extension("tmp");
    write_atomically(
        &path,
        &temporary,
        &[listed.as_bytes()],
        Access::Mode(0o600),
        Fsync::FileAndDirectory,
    )
}
