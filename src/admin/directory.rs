//! What a tool must know about the directory of a stopped node (docs/formats/control.md).

use std::path::Path;

use paxos_env::fs;

/// Returns whether the cluster of the log in `dir` has groups other than a main one.
pub fn has_several_groups(dir: &Path) -> bool {
    let record = fs::read(dir.join("../node.json")).unwrap_or_default();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap_or_default();

    let exists = |name| fs::is_present(dir.join(name));
    record["is_host"] == true || exists("../has-groups") || exists("../restore/plan.json")
}
