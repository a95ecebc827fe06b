//! Evens out the number of replicas per host, a few moves at a time.

use std::sync::Arc;

use crate::service::groups::{Command, GroupError, Groups};

/// The number of groups that may be moving before rebalancing waits.
const MOVING_MAX: usize = 4;

impl Groups {
    /// Starts the next moves, and returns their number.
    pub(crate) async fn rebalance(self: &Arc<Self>) -> Result<usize, GroupError> {
        self.report_hosts().await?;
        let plan = || {
            // Read the epoch second: a host that is removed meanwhile then counts as unreachable,
            // or makes the epoch newer than the catalog's.
            let unreachable = self.unreachable_hosts();
            let epoch = self.hosts.published(|published| published.membership.epoch());

            let catalog = self.catalog();
            if unreachable.iter().all(|host| catalog.roster().is_excluded(*host))
                && catalog.plan_repairs(&unreachable).is_empty()
            {
                catalog.plan_moves(epoch, MOVING_MAX)
            } else {
                Vec::new()
            }
        };

        // A balanced cluster needs no read barrier, so group 0 stays quiescent.
        if plan().is_empty() {
            return Ok(0);
        }

        self.refresh().await?;
        let mut started = 0;
        for (group, from, to) in plan() {
            match self.execute(Command::Move { group, from: Some(from), to: Some(to) }).await {
                Ok(()) => started += 1,
                Err(error) if error.is_retryable() => return Err(error),
                // The catalog has changed since the plan was made.
                Err(_) => break,
            }
        }
        Ok(started)
    }
}
