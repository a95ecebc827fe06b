//! Lease expiry, timed by this node's monotonic clock (the Lease pattern).
//!
//! Every node restarts a lease's timer when it applies a renewal, and the leader proposes `Expire`
//! for timers that run out. `Expire` names the lease's generation, so a renewal that reaches the
//! log first cancels it. A leader change restarts all timers: holders may get extra time, but never
//! less.
//!
//! # Invariants
//!
//! - A node expires a lease only after a full TTL has passed both since it applied the last renewal
//!   and since it became leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use paxos::low_level::node::Client;
use paxos::operations::status::Leadership;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::member::machine::Machine;
use crate::store::Command;
use crate::store::entry::LeaseId;
use crate::store::leases::{Generation, Lease};

/// Interval between expiry checks.
const TICK: Duration = Duration::from_millis(100);
/// Maximum number of leases expired per check.
const EXPIRE_BATCH_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl: Duration,
    generation: Generation,
    /// The deadline, or `None` (never) if it overflows `Instant`.
    end: Option<Instant>,
}

impl Clock {
    fn begin(lease: &Lease, now: Instant) -> Self {
        let ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        Self { ttl, generation: lease.generation, end: now.checked_add(ttl) }
    }
}

#[derive(Debug, Default)]
struct Running {
    clocks: BTreeMap<LeaseId, Clock>,
    ends: BTreeSet<(Instant, LeaseId)>,
}

impl Running {
    fn set(&mut self, id: LeaseId, clock: Clock) {
        self.clear(id);
        self.ends.extend(clock.end.map(|end| (end, id)));
        self.clocks.insert(id, clock);
    }

    fn clear(&mut self, id: LeaseId) {
        if let Some(end) = self.clocks.remove(&id).and_then(|clock| clock.end) {
            self.ends.remove(&(end, id));
        }
    }
}

/// The timers of all leases.
#[derive(Debug, Default)]
pub(crate) struct Clocks(Mutex<Running>);

impl Clocks {
    /// Updates a lease's timer after a command on that lease. A new generation restarts the timer.
    pub(crate) fn update(&self, id: LeaseId, lease: Option<&Lease>) {
        let mut running = self.0.lock();
        match lease {
            None => running.clear(id),
            Some(lease) => {
                let known = running.clocks.get(&id).map(|clock| clock.generation);
                if known != Some(lease.generation) {
                    running.set(id, Clock::begin(lease, Instant::now()));
                }
            }
        }
    }

    /// Replaces all timers, after a snapshot is restored.
    pub(crate) fn replace<'a>(&self, leases: impl Iterator<Item = (LeaseId, &'a Lease)>) {
        let mut running = Running::default();
        let now = Instant::now();
        leases.for_each(|(id, lease)| running.set(id, Clock::begin(lease, now)));
        *self.0.lock() = running;
    }

    /// Restarts every timer with its full TTL.
    fn restart(&self, now: Instant) {
        let mut running = self.0.lock();
        let clocks = std::mem::take(&mut *running).clocks;
        for (id, clock) in clocks {
            running.set(id, Clock { end: now.checked_add(clock.ttl), ..clock });
        }
    }

    /// Returns the expired leases, oldest first.
    fn expired(&self, now: Instant) -> Vec<(LeaseId, Generation)> {
        let running = self.0.lock();
        let expired = running.ends.iter().take_while(|(end, _)| *end <= now).take(EXPIRE_BATCH_MAX);
        expired.map(|(_, id)| (*id, running.clocks[id].generation)).collect()
    }

    /// Returns a lease's remaining time on this node: zero if it has expired but is not yet
    /// revoked.
    pub(crate) fn remaining(&self, id: LeaseId) -> Option<Duration> {
        let clock = *self.0.lock().clocks.get(&id)?;
        let end = clock.end.map(|end| end.saturating_duration_since(Instant::now()));
        Some(end.unwrap_or(clock.ttl))
    }
}

/// Expires leases whenever this node is the leader. Runs until aborted.
pub(crate) async fn expire_leases(
    clocks: Arc<Clocks>,
    client: Client<Machine>,
    mut leadership: watch::Receiver<Leadership>,
) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;

        // `has_changed` also catches leadership that was lost and regained between two ticks.
        let leads = {
            let seen = leadership.borrow_and_update();
            if seen.has_changed() {
                clocks.restart(Instant::now());
            }
            matches!(*seen, Leadership::Leads(_))
        };
        if !leads {
            continue;
        }

        let expired = clocks.expired(Instant::now()).into_iter();
        let ends = expired.map(|(id, generation)| client.execute(Command::Expire(id, generation)));
        // A failed expiry is retried on the next tick.
        join_all(ends).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(ttl: i64, generation: u64) -> Lease {
        Lease {
            ttl,
            generation: Generation(generation),
            keys: rpds::RedBlackTreeSetSync::new_sync(),
        }
    }

    #[test]
    fn lease_expires_after_its_ttl_and_not_before() {
        let clocks = Clocks::default();
        let id = LeaseId(1);
        let begin = Instant::now();
        clocks.update(id, Some(&lease(10, 3)));

        let noted = Instant::now();
        let ttl = Duration::from_secs(10);
        assert_eq!(clocks.expired(begin + Duration::from_millis(9_999)), []);
        assert_eq!(clocks.expired(noted + ttl), [(id, Generation(3))]);

        clocks.update(id, None);
        assert_eq!(clocks.expired(noted + ttl), []);
        assert_eq!(clocks.remaining(id), None);
    }

    #[test]
    fn renewal_or_leader_change_restarts_the_ttl() {
        let clocks = Clocks::default();
        let id = LeaseId(1);
        clocks.update(id, Some(&lease(10, 0)));

        let later = Instant::now() + Duration::from_secs(9);
        clocks.restart(later);
        assert_eq!(clocks.expired(later + Duration::from_secs(9)), []);
        assert_eq!(clocks.expired(later + Duration::from_secs(10)), [(id, Generation(0))]);

        // A command that does not renew the lease leaves its timer unchanged.
        clocks.update(id, Some(&lease(10, 0)));
        assert_eq!(clocks.expired(later + Duration::from_secs(10)).len(), 1);

        clocks.update(id, Some(&lease(10, 1)));
        assert_eq!(clocks.expired(Instant::now() + Duration::from_secs(9)), []);
        assert_eq!(clocks.expired(Instant::now() + Duration::from_secs(10)), [(id, Generation(1))]);
    }

    #[test]
    fn ttl_that_overflows_the_clock_never_expires() {
        let clocks = Clocks::default();
        clocks.replace([(LeaseId(1), &lease(i64::MAX, 0))].into_iter());
        assert_eq!(clocks.expired(Instant::now() + Duration::from_secs(1 << 40)), []);
        assert!(clocks.remaining(LeaseId(1)).is_some());
    }
}
