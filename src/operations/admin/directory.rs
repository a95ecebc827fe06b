//! What a tool must know about the directory of a stopped node (docs/formats/control.md).

use std::path::{Path, PathBuf};

use paxos_env::fs;

/// Returns the path of a file beside the log in `dir`. A node with a storage adapter has no `dir`.
fn beside(dir: &Path, name: &str) -> PathBuf {
    if fs::is_present(dir) { dir.join("..").join(name) } else { dir.with_file_name(name) }
}

/// Returns the settings that the node with the log in `dir` remembers, or null if it has none.
#[doc(hidden)]
pub fn node_record(dir: &Path) -> serde_json::Value {
    let record = fs::read(beside(dir, "node.json")).unwrap_or_default();
    serde_json::from_slice(&record).unwrap_or_default()
}

/// Returns whether the cluster of the log in `dir` has groups other than a main one.
#[doc(hidden)]
pub fn has_several_groups(dir: &Path) -> bool {
    let exists = |name| fs::is_present(beside(dir, name));
    node_record(dir)["is_host"] == true || exists("has-groups") || exists("restore/plan.json")
}
