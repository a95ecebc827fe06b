//! Records an operator's explicit order that this node's cluster replaces others.

use std::path::Path;

use paxos_core::ids::ClusterId;
use paxos_env::time;

use crate::operations::admin::SupersedeReport;
use crate::service::directory::Directory;
use crate::service::directory::opened::read_replica;
use crate::service::error::ServiceError;
use crate::service::lineage::{Disputes, explicit_order};
use crate::service::protocol::description::Description;
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::wall_millis;

const NO_CLUSTER: &str = "this node is empty; give the order to a node whose data is to be kept";

/// Orders the cluster of the stopped node in `dir` to replace `clusters`, as `paxosctl supersede`
/// does. A running node takes [`crate::operations::admin::Request::Supersede`]. Blocks on the disk.
///
/// Their nodes stop when they hear of it, and keep their directories. Their writes are not merged.
///
/// # Errors
///
/// Fails if the directory is in use or holds no replica, or if one of the clusters is its own or is
/// known to have replaced it.
pub fn supersede(dir: &Path, clusters: &[ClusterId]) -> Result<SupersedeReport, ServiceError> {
    if !Directory::holds_replica(dir) {
        return Err(ServiceError::directory(dir, "it holds no replica"));
    }
    let directory = Directory::lock(dir)?;
    let record = directory.record()?.ok_or_else(|| directory.failed(&NO_CLUSTER))?;
    let mut replica = read_replica(&directory, record)?;

    let conflict = directory.conflict()?;
    let is_winner = |cluster: &ClusterId| {
        conflict.as_ref().is_some_and(|cause| cause.contains(&cluster.to_string()))
    };
    if let Some(cause) = conflict.as_ref().filter(|_| !clusters.iter().any(is_winner)) {
        return Err(directory.conflict_error(cause));
    }

    let report = add_orders(&mut replica.lineage, clusters, &[], replica.record.is_unstarted);
    let mut report = report.map_err(|reason| directory.failed(&reason))?;
    report.unknown.retain(|cluster| !is_winner(cluster));
    directory.store_lineage(&replica.lineage)?;
    directory.clear_conflict()?;
    Ok(report)
}

/// Like [`supersede`], on a node that runs or waits.
pub(crate) async fn answer(
    disputes: &Disputes,
    clusters: &[ClusterId],
) -> Result<SupersedeReport, String> {
    let discovery = &disputes.state.discovery;
    let own = disputes.state.describe();
    let mut ordered = own.view().and(own.lineage()).ok_or(NO_CLUSTER)?.clone();
    let rivals: Vec<_> = clusters.iter().filter_map(|cluster| disputes.rival(*cluster)).collect();
    let report = add_orders(&mut ordered, clusters, &rivals, own.is_unstarted())?;

    let stored = discovery.lineage.update(move |lineage| lineage.merge(&ordered)).await;
    stored.map_err(|error| error.to_string())?;
    for cluster in clusters {
        tracing::warn!("an operator has ordered this cluster to replace cluster {cluster}");
    }
    Ok(report)
}

/// Adds the orders, and raises the floor above the tokens of `rivals`.
fn add_orders(
    lineage: &mut Lineage,
    clusters: &[ClusterId],
    rivals: &[Description],
    is_unstarted: bool,
) -> Result<SupersedeReport, String> {
    let cluster = lineage.cluster.ok_or(NO_CLUSTER)?;
    let unknown = explicit_order::add(lineage, cluster, clusters, rivals, is_unstarted)?;

    let floors = rivals.iter().filter_map(Description::lineage).map(|theirs| theirs.round_floor);
    lineage.raise_floor(floors.max().unwrap_or(0), wall_millis(time::system_now()));
    Ok(SupersedeReport { cluster, unknown })
}
