//! Lets lagging replicas overwrite their old states with this node's, on an operator's order.

use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use serde::{Deserialize, Serialize};

use crate::equal_states::visibility::Use;
use crate::operations::admin::plain;
use crate::operations::admin::wire::{Answer, Fault, FaultCode};
use crate::runtime::mailbox::Control;
use crate::runtime::shared::{COPY_NEEDS_QUORUM, Shared};

/// The result of allowing copies.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct AllowedCopiesReport {
    /// The node or host that sends them.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The number of groups in which a peer was waiting.
    pub groups: usize,
}

/// Allows the copies that peers wait for in these groups.
pub(super) fn allow(replica: ReplicaId, mut groups: Vec<Arc<Shared>>) -> Answer {
    groups.retain(|shared| {
        shared.problems.list().iter().any(|problem| problem.name == COPY_NEEDS_QUORUM)
    });
    if groups.is_empty() {
        let reason = format!(
            "no peer waits for a copy from this node; run this where `paxosctl health` shows \
             {COPY_NEEDS_QUORUM}"
        );
        return Answer::Error(Fault { code: FaultCode::Failed, reason });
    }

    groups.retain(|shared| !shared.visibility.refuses(Use::Witness));
    if groups.is_empty() {
        let reason = "this node's own state needs a repair first; see `paxosctl health`".to_owned();
        return Answer::Error(Fault { code: FaultCode::Failed, reason });
    }

    for shared in &groups {
        shared.request(Control::AllowCopies);
    }
    Answer::CopiesAllowed(AllowedCopiesReport { replica, groups: groups.len() })
}
