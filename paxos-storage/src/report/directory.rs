//! Resolves a command-line path to a replica's data directory.

use std::path::{Path, PathBuf};

use paxos_core::port::StorageError;
use paxos_env::fs;

use crate::fs::ReadOnlyFs;
use crate::inspect::adapter_error;
use crate::layout::META;

/// The subdirectory in which programs like `kv` keep their data.
const DATA: &str = "data";

/// The subdirectory that holds `data` in a directory that the library manages.
const REPLICA: &str = "replica";

/// Returns the data directory for `named`: the path itself, or its subdirectory `data` or
/// `replica/data`. A subdirectory is returned even if an interrupted recovery left it missing.
pub fn data(named: &str) -> PathBuf {
    let named = Path::new(named);
    let is_home = |home: &PathBuf| {
        fs::is_present(home.join(DATA)) || fs::is_present(home.join(format!("{DATA}.recovering")))
    };
    let home = [named.join(REPLICA), named.to_owned()].into_iter().find(is_home);
    home.filter(|_| !fs::is_present(named.join(META)))
        .map_or_else(|| named.to_owned(), |at| at.join(DATA))
}

/// Fails, and says what to do, if `named` belongs to a node whose log is in a storage adapter.
pub fn check_no_adapter(named: &str) -> Result<(), StorageError> {
    adapter_error(&ReadOnlyFs, Path::new(named)).map_or(Ok(()), Err)
}

/// Returns whether `named` resolves to a formatted data directory.
pub fn is_data(named: &str) -> bool {
    fs::is_present(data(named).join(META))
}
