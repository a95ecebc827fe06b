//! Raises a new cluster or group to the level that all of its founders support. Rule U9.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::{Epoch, Slot};
use paxos_core::value::{CommandKind, Level};
use tokio::time::{Instant, sleep};

use crate::low_level::node::Node;
use crate::low_level::node::client::Client;
use crate::runtime::shared::Shared;
use crate::runtime::worker::apply::SWEEP_INTERVAL;
use crate::types::machine::StateMachine;

const POLL_PAUSE: Duration = Duration::from_millis(10);
/// How long commands wait for a founder that is down, once there is a leader.
const HOLD_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the node looks for that founder afterwards.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Holds the node's commands, and spawns a task that raises the level and releases them. Call it
/// at a replica's first start, before it has clients. Does nothing unless the replica is a founder.
pub(crate) fn raise<M: StateMachine>(node: &Node<M>) {
    let shared = node.shared();
    let is_restored = node.status().replica.trimmed > Slot::ZERO;
    let is_founder = !is_restored && node.membership().epoch() == Epoch::FIRST;
    if is_founder && shared.raisable_level() != Level::default() {
        shared.level_hold.set(true);
        tokio::spawn(run(node.client(), shared));
    }
}

async fn run<M: StateMachine>(client: Client<M>, shared: Arc<Shared>) {
    let mut stopped = shared.stopped.subscribe();
    tokio::select! {
        () = raise_when_announced(&client, &shared) => {}
        () = wake_held_callers(&shared) => {}
        _ = stopped.wait_for(Option::is_some) => {}
    }
    shared.level_hold.set(false);
}

/// Lets the callers check their deadlines while they are held. Never returns.
async fn wake_held_callers(shared: &Shared) {
    while shared.level_hold.is_set() {
        shared.level_hold.wake();
        sleep(SWEEP_INTERVAL).await;
    }
    core::future::pending::<()>().await;
}

async fn raise_when_announced<M: StateMachine>(client: &Client<M>, shared: &Shared) {
    while shared.events.borrow().leader.is_none() || client.barrier().await.is_err() {
        sleep(POLL_PAUSE).await;
    }
    // This founder is late, and the others may have been upgraded since they started.
    if shared.metrics().commands_applied > 0 {
        return;
    }

    let deadline = Instant::now() + HOLD_TIMEOUT;
    let is_pending =
        || shared.level().machine == 0 && !shared.level().covers(shared.raisable_level());
    while is_pending() {
        if let Some(level) = shared.common_level()
            && (shared.level().covers(level)
                || client.execute_control(CommandKind::Raise { level }).await.is_ok())
        {
            return;
        }
        let is_held = Instant::now() < deadline;
        shared.level_hold.set(is_held);
        sleep(if is_held { POLL_PAUSE } else { RETRY_PAUSE }).await;
    }
}
