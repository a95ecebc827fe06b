//! Lets the clients of a hosted group that were answered together share their next batch.
//!
//! On a busy host their tasks wait behind those of other groups, so the driver often runs after the
//! first of them has sent again. That command would take a slot alone, and its client would stay
//! out of step with the others. So the driver yields while it has fewer requests than last time.
//!
//! # Invariants
//!
//! - Only a loaded host waits. Elsewhere, several small batches in flight are faster than one large one.
//! - The wait ends after [`YIELDS_MAX`] yields, and no yield begins after a tenth of a heartbeat
//!   interval. It uses no timer, so it is short on an idle runtime.
//! - Clients that have left are waited for once.

use core::time::Duration;

use paxos_core::ids::Time;

use super::Hosting;
use crate::runtime::driver::Env;

/// More yields did not raise the throughput of 256 groups.
const YIELDS_MAX: u32 = 4;
const WAITS_PER_HEARTBEAT: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct ReturningClients {
    /// The number of unanswered requests when the driver last took some.
    expected: usize,
    /// The yields of the current wait, and the time of the first.
    yields: u32,
    began_at: Time,
}

impl ReturningClients {
    /// Returns whether to yield once more, with `waiting` unanswered requests.
    fn awaits(&mut self, waiting: usize, limit: Duration, now: impl FnOnce() -> Time) -> bool {
        if waiting < self.expected && self.yields < YIELDS_MAX {
            let now = now();
            if self.yields == 0 {
                self.began_at = now;
            }
            if now.since(self.began_at) < limit {
                self.yields += 1;
                return true;
            }
        }

        self.expected = waiting;
        self.yields = 0;
        false
    }
}

impl Hosting {
    /// Returns whether to yield before the collected requests are handled.
    pub(crate) fn awaits_returning_clients(&mut self, env: &Env, has_requests: bool) -> bool {
        let Some(hosted) = &mut self.hosted else { return false };
        let is_host_loaded = hosted.slowdown.stretch > 1;
        if !is_host_loaded || !has_requests {
            return false;
        }

        let limit = env.config.heartbeat_interval / WAITS_PER_HEARTBEAT;
        hosted.returning_clients.awaits(env.shared.waiting(), limit, || env.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(10);

    fn after_batch_of(count: usize) -> ReturningClients {
        let mut clients = ReturningClients::default();
        assert!(!clients.awaits(count, LIMIT, || Time::ZERO));
        clients
    }

    #[test]
    fn waits_until_all_clients_of_the_last_batch_are_back() {
        let mut clients = after_batch_of(4);
        let answers = [1, 3, 4].map(|waiting| clients.awaits(waiting, LIMIT, || Time::ZERO));
        assert_eq!(answers, [true, true, false]);
    }

    #[test]
    fn clients_that_have_left_are_waited_for_once() {
        let mut clients = after_batch_of(4);
        let yields = (0..100).take_while(|_| clients.awaits(1, LIMIT, || Time::ZERO)).count();
        assert_eq!(yields, YIELDS_MAX as usize);
        assert!(!clients.awaits(1, LIMIT, || Time::ZERO));
    }

    #[test]
    fn slow_yield_is_not_repeated() {
        let mut clients = after_batch_of(4);
        assert!(clients.awaits(1, LIMIT, || Time::ZERO));
        assert!(!clients.awaits(1, LIMIT, || Time::ZERO.after(LIMIT)));
    }
}
