//! Resolves a command-line path to a replica's data directory.

use std::path::{Path, PathBuf};

use crate::layout::META;

/// The subdirectory in which programs like `kv` keep their data.
const DATA: &str = "data";

/// Returns the data directory for `named`: the path itself, or its `data` subdirectory. The latter
/// is returned even if an interrupted recovery left it missing.
pub fn data(named: &str) -> PathBuf {
    let named = Path::new(named);
    let inner = named.join(DATA);
    let is_home = inner.exists() || named.join(format!("{DATA}.recovering")).exists();
    if !named.join(META).exists() && is_home { inner } else { named.to_owned() }
}

/// Returns whether `named` resolves to a formatted data directory.
pub fn is_data(named: &str) -> bool {
    data(named).join(META).exists()
}
