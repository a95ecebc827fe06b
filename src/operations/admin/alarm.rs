//! Clears the alarm that a diverged state has left.

use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use serde::{Deserialize, Serialize};

use crate::equal_states::audit::AuditStatus;
use crate::operations::admin::plain;
use crate::operations::admin::wire::{Answer, Fault, FaultCode};
use crate::runtime::shared::Shared;

/// The result of clearing divergence alarms.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct AlarmReport {
    /// The node or host.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The number of groups whose alarm was cleared.
    pub cleared: usize,
}

/// Clears the alarms of these groups, unless one of them still awaits its repair.
pub(super) async fn clear(replica: ReplicaId, groups: Vec<Arc<Shared>>) -> Answer {
    let failed = |reason| Answer::Error(Fault { code: FaultCode::Failed, reason });
    if groups
        .iter()
        .filter_map(|shared| shared.audit())
        .any(|audit| audit.status(AuditStatus::is_diverged))
    {
        return failed("the state still differs; wait until it is repaired".to_owned());
    }

    let mut cleared = 0;
    for shared in groups {
        let Some(audit) = shared.audit() else { continue };
        cleared += usize::from(audit.change(AuditStatus::clear_alarm));
        if let Err(error) = Arc::clone(audit).store().await {
            return failed(format!("{error}; the alarm will return after a restart"));
        }
    }
    Answer::AlarmCleared(AlarmReport { replica, cleared })
}
