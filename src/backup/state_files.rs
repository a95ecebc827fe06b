//! Where a node keeps the files of its on-disk state machines (docs/formats/state.md).

use std::path::{Path, PathBuf};

use paxos_core::ids::ClusterId;

use crate::node::NodeIdentity;

const ROOT: &str = "state";
/// Names the replica that a state directory belongs to.
pub(crate) const OWNER: &str = "paxos-owner";
/// Holds the damage that a running replica found. The files are not opened while it exists.
pub(crate) const DAMAGED: &str = "paxos-damaged";
/// Holds the reason why the last start could not use the files.
pub(crate) const UNUSABLE: &str = "paxos-unusable";

/// Returns the parent of a cluster's state directories. `home` is the parent of the log's directory.
pub(crate) fn cluster_dir(home: &Path, cluster: ClusterId) -> PathBuf {
    home.join(ROOT).join(cluster.to_string())
}

pub(crate) fn replica_dir(home: &Path, owner: NodeIdentity) -> PathBuf {
    let name = format!("{}-{}", owner.group.number(), owner.replica.number());
    cluster_dir(home, owner.cluster).join(name)
}

/// Returns the contents of [`OWNER`].
pub(crate) fn owner_line(owner: NodeIdentity) -> String {
    let NodeIdentity { cluster, group, replica } = owner;
    format!("version 1 cluster {cluster} group {} replica {}\n", group.number(), replica.number())
}
