//! What a tool must know about the directory of a stopped node (docs/formats/control.md).

use std::path::Path;

use paxos_env::fs;

/// Returns the settings that the node with the log in `dir` remembers, or null if it has none.
#[doc(hidden)]
pub fn node_record(dir: &Path) -> serde_json::Value {
    let record = fs::read(dir.join("../node.json")).unwrap_or_default();
    serde_json::from_slice(&record).unwrap_or_default()
}

/// Returns whether the cluster of the log in `dir` has groups other than a main one.
#[doc(hidden)]
pub fn has_several_groups(dir: &Path) -> bool {
    let exists = |name| fs::is_present(dir.join(name));
    node_record(dir)["is_host"] == true || exists("../has-groups") || exists("../restore/plan.json")
}
