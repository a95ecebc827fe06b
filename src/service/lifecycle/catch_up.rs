//! Decides when a node that has just started is ready for the first time.

use tokio::time::{sleep, timeout};

use crate::equal_states::visibility::Use;
use crate::service::backups;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::state::{POLL_PAUSE, Phase, State};

/// Marks the service as serving once its replica has its final role and has applied everything
/// that was committed before, and a host's other replicas have too.
pub(super) async fn catch_up(state: &State, node: &AnyReplica) {
    let own_id = node.identity.replica;
    let is_settled = || match &node.memberships()[..] {
        [(Some(_), only)] => only.joining().iter().all(|joining| joining.id != own_id),
        _ => false,
    };
    while !(is_settled() && node.barrier().await.is_ok() && is_settled()) {
        sleep(POLL_PAUSE).await;
    }
    backups::wait_for_restore(state).await;
    while let Some(groups) = state.catalog_groups()
        && groups.wait_for_replicas().await.is_err()
    {
        sleep(POLL_PAUSE).await;
    }
    node.access().level_hold().wait(|| false).await;
    if let Some(groups) = state.catalog_groups() {
        groups.wait_until_caught_up().await;
    }
    // A majority may be unable to compare.
    drop(timeout(state.request_timeout() / 2, wait_for_comparison(node)).await);

    tracing::info!(replica = own_id.number(), "ready");
    state.phase.send_replace(Phase::Serving);
}

/// Waits until a majority has confirmed an app's state that was rebuilt by replaying commands, which
/// may have had another effect this time. Tables pass no barrier before their comparison.
async fn wait_for_comparison(node: &AnyReplica) {
    let access = node.access();
    let is_compared = access.is_audited_app() && node.membership().members().count() > 1;
    if !is_compared || access.meters().commands_applied.get() == 0 {
        return;
    }

    while node.status().comparison.confirmed.is_none() && !access.refuses(Use::Reply) {
        sleep(POLL_PAUSE).await;
    }
}
