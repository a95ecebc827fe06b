//! Decides when a node that has just started is ready for the first time.

use core::time::Duration;

use tokio::time::sleep;

use crate::service::running::Running;
use crate::service::state::{Phase, State};

/// How often a starting node checks whether it has caught up.
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Marks the service as serving once its replica has its final role and has applied everything
/// that was committed before, and a host's other replicas have too.
pub(super) async fn catch_up(state: &State, node: &Running) {
    let own = node.place.replica;
    let is_settled = || match &node.memberships()[..] {
        [(Some(_), only)] => only.joining().iter().all(|joining| joining.id != own),
        _ => false,
    };
    while !(is_settled() && node.barrier().await.is_ok() && is_settled()) {
        sleep(POLL_PAUSE).await;
    }
    while let Some(groups) = state.groups.get()
        && groups.wait_for_replicas().await.is_err()
    {
        sleep(POLL_PAUSE).await;
    }
    node.shared().level_hold.wait(|| false).await;
    if let Some(groups) = state.groups.get() {
        groups.wait_until_caught_up().await;
    }

    tracing::info!(replica = %own, "ready");
    state.phase.send_replace(Phase::Serving);
}
