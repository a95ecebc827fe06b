//! Checks of the ledger with real processes. An application needs none of this.

pub(crate) mod full_disk;
pub(crate) mod large_state;
mod node_process;

use std::fs;
use std::path::Path;

use crate::Outcome;

/// Runs a check in a new directory under `TMPDIR`, which is kept if the check fails.
pub(crate) fn in_temporary_directory(check: impl FnOnce(&Path) -> Outcome<()>) -> Outcome<()> {
    let dir = tempfile::Builder::new().prefix("paxos-durable-app-").tempdir()?.keep();
    check(&dir).inspect_err(|_| println!("the trial's files are kept in {}", dir.display()))?;
    Ok(fs::remove_dir_all(&dir)?)
}
