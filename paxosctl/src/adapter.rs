//! Finds and opens the log of a stopped node that keeps it in a storage adapter.

use std::path::{Path, PathBuf};

use paxos::operations::backup::StoppedLog;
use paxos::operations::backup_store::BackupOptions;
use paxos::service::open_adapter_log;
use paxos::storage::report::directory;

use crate::backups::failed;
use crate::outcome::Failure;
use crate::program;

/// Returns whether `named` is the directory of a node with a storage adapter.
pub(crate) fn holds_log(named: &str) -> bool {
    Path::new(named).join("replica/storage.json").exists()
}

/// Like [`directory::data`]. With an adapter, that is where the built-in log would be, beside the
/// node's records.
pub(crate) fn log_directory(named: &str) -> PathBuf {
    if holds_log(named) { Path::new(named).join("replica/data") } else { directory::data(named) }
}

/// Locks the node's directory and opens its adapter. Returns `None` if `named` has nothing to do
/// with one.
pub(crate) fn open(named: &str) -> Result<Option<Box<dyn StoppedLog>>, Failure> {
    if holds_log(named) {
        let settings = program::node_settings(named, BackupOptions::default())?;
        if let Some(log) = open_adapter_log(Path::new(named), &settings).map_err(failed)? {
            return Ok(Some(log));
        }
    }

    // An adapter's own files may look like the built-in log, and must not be read as that.
    directory::check_no_adapter(named).map_err(failed)?;
    Ok(None)
}
