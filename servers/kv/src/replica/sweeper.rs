//! Advances the store's clock while no client writes, so that expired keys are freed.

use std::time::Duration;

use paxos::low_level::node::Node;
use paxos::operations::status::{ClockStatus, Leadership};

use crate::replica::machine::{Machine, Published};
use crate::store::Command;

const INTERVAL: Duration = Duration::from_millis(100);
/// A smaller difference between log time and the date is taken for noise.
const OFFSET_MILLIS_MIN: u64 = 1000;

/// Runs until it is dropped. `node` returns the replica once there is one.
pub(crate) async fn run<'a>(node: impl Fn() -> Option<&'a Node<Machine>>, published: &Published) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        while let Some(node) = node()
            && tick(node, published).await
        {}
    }
}

/// Proposes a tick if this replica leads and one is due. Returns whether expired keys remain.
async fn tick(node: &Node<Machine>, published: &Published) -> bool {
    let summary = published.summary();
    let Some(clock) = summary.clock else { return false };
    if !matches!(*node.leadership().borrow(), Leadership::Leads(_)) {
        return false;
    }

    let ahead = log_ahead(node.status().clock);
    let has_drifted = ahead.abs_diff(clock.moment.ahead) >= OFFSET_MILLIS_MIN;
    let is_due = summary.next_deadline.is_some_and(|deadline| deadline < clock.estimate().end);
    if !has_drifted && !is_due {
        return false;
    }

    let ticked = node.client().execute(Command::Tick(has_drifted.then_some(ahead))).await;
    let summary = published.summary();
    ticked.is_ok()
        && summary.next_deadline.zip(summary.clock).is_some_and(|(at, now)| at < now.moment.clock)
}

/// Returns the milliseconds by which log time is ahead of most voters' clocks.
fn log_ahead(status: ClockStatus) -> u64 {
    let own = status.log_ahead.as_millis() as u64;
    let ahead = if own == 0 { 0 } else { own.saturating_add_signed(status.skew_millis) };
    if ahead < OFFSET_MILLIS_MIN { 0 } else { ahead }
}
