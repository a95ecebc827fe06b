//! What a member sends to the node that surveys the cluster.

use serde::{Deserialize, Serialize};

use crate::operations::admin::{Activity, BackupAge, NodeReport, TroubledGroup};

/// The most groups that a report names.
pub(crate) const TROUBLED_GROUPS_MAX: usize = 20;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct OwnReport {
    pub(crate) node: NodeReport,
    pub(crate) troubled_groups: Vec<TroubledGroup>,
    pub(crate) backups: Option<BackupAge>,
    /// Oldest first.
    pub(crate) history: Vec<Activity>,
}
