//! Settles a dispute between states, or about a command that has panicked, on an operator's order.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::equal_states::audit::{AuditStatus, Choice};
use crate::equal_states::skips::SharedSkips;
use crate::operations::admin::plain;
use crate::operations::admin::wire::{Answer, Fault, FaultCode};
use crate::runtime::mailbox::Control;
use crate::runtime::shared::Shared;

/// The request for a check is repeated, because it may be lost or the leader may change.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
const VERDICT_TIMEOUT: Duration = Duration::from_secs(50);

/// The result of choosing a state.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct KeptStateReport {
    /// The replica whose state was kept.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
}

async fn await_skip(skips: &SharedSkips, slot: Slot) -> Result<(), &'static str> {
    let tables = || skips.rules().progress();
    let passed = async {
        while tables().applied < slot.number() {
            sleep(ASK_INTERVAL).await;
        }
    };
    timeout(VERDICT_TIMEOUT, passed).await.map_err(|_| {
        "the command is not skipped yet: that needs a leader that has panicked, and that no \
         running replica has applied it; the order stands until this node restarts"
    })?;

    if tables().last_panic < slot.number() {
        return Err("another replica has applied the command, so it stands");
    }
    Ok(())
}

/// Marks the replica's state as chosen, and waits for the verdict.
pub(super) async fn keep_state(replica: ReplicaId, shared: &Shared) -> Answer {
    let failed =
        |reason: &str| Answer::Error(Fault { code: FaultCode::Failed, reason: reason.to_owned() });
    if let Some(skips) = shared.skips() {
        let ordered = skips.rules().order_skip();
        if let Some(slot) = ordered {
            let outcome = await_skip(skips, slot).await;
            return outcome
                .map_or_else(failed, |()| Answer::StateKept(KeptStateReport { replica }));
        }
    }

    let Some(audit) = shared.audit().filter(|audit| audit.change(AuditStatus::choose)) else {
        return failed("this replica's state is not waiting for a choice; see `paxosctl health`");
    };

    let is_overruled = || audit.status(AuditStatus::choice) == Choice::Overruled;
    let verdict = async {
        while audit.status(AuditStatus::is_diverged) && !is_overruled() {
            shared.request(Control::Recheck);
            sleep(ASK_INTERVAL).await;
        }
    };
    if timeout(VERDICT_TIMEOUT, verdict).await.is_err() {
        return failed(
            "no verdict has kept this state yet: that needs a leader, and that no other replica \
             has a field which this one dropped; the choice stands until this node restarts",
        );
    }

    if is_overruled() {
        return failed("another state was kept first");
    }
    Answer::StateKept(KeptStateReport { replica })
}
