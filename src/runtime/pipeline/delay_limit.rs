//! Turns a limit on queueing delay into a number of permits, by Little's law.
//!
//! One request at a time is a *probe*. It ends when the node has answered as many requests as were
//! pending at its admission, which gives the rate at which the queue drains. A permit stands for a
//! request or for a byte, as the caller chooses.
//!
//! # Invariants
//!
//! - There are at least [`Bounds::min`] permits.
//! - The queue does not grow while probes are late.
//! - One pause of a lightly loaded node has no lasting effect on its permits.

use core::time::Duration;

use paxos_core::ids::Time;

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The permits until the first probes have ended.
    pub(super) first: usize,
    /// Keeps batches useful under a limit that is shorter than a round trip.
    pub(super) min: usize,
}

/// The bounds when each permit is a request.
pub(super) const REQUESTS: Bounds = Bounds { first: 1024, min: 16 };
/// A probe justifies at most this many permits for each request that it saw answered.
const GROWTH_MAX: usize = 16;

#[derive(Debug)]
struct Probe {
    began: Time,
    pending: usize,
    answered: usize,
}

/// The result of a probe: so many permits came back in this time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drained {
    pub(super) permits: usize,
    pub(super) delay: Duration,
}

#[derive(Debug)]
pub(super) struct DelayLimit {
    pub(super) delay_max: Duration,
    bounds: Bounds,
    permits: usize,
    probe: Option<Probe>,
    /// Whether the last probe took longer than `delay_max`.
    was_late: bool,
    /// The length of the queue when a probe became late, until one is on time or the queue is empty.
    late_length: Option<usize>,
}

impl DelayLimit {
    pub(super) fn new(delay_max: Duration, bounds: Bounds) -> Self {
        Self {
            delay_max,
            bounds,
            permits: bounds.first,
            probe: None,
            was_late: false,
            late_length: None,
        }
    }

    /// Returns the number of requests that the node is expected to answer within the limit.
    pub(super) fn permits(&self) -> usize {
        self.late_length.map_or(self.permits, |length| length.clamp(self.bounds.min, self.permits))
    }

    /// Records an admission, after which `pending` requests are unanswered.
    pub(super) fn on_admitted(&mut self, pending: usize, now: Time) {
        let probe = self.probe.get_or_insert(Probe { began: now, pending, answered: 0 });
        if now.since(probe.began) > self.delay_max {
            self.late_length.get_or_insert(pending);
        }
    }

    /// Lets a probe that is late end with the next answer, so that a long queue is measured early.
    pub(super) fn shorten_late_probe(&mut self, now: Time) {
        if let Some(probe) =
            self.probe.as_mut().filter(|probe| now.since(probe.began) > self.delay_max)
        {
            probe.pending = 0;
        }
    }

    /// Records `count` answers, after which `pending` requests are unanswered. Returns the result of
    /// a probe that has ended.
    pub(super) fn on_answered(
        &mut self,
        count: usize,
        pending: usize,
        now: impl FnOnce() -> Time,
    ) -> Option<Drained> {
        self.late_length.take_if(|_| pending == 0);
        let ended = self.probe.take_if(|probe| {
            probe.answered += count;
            probe.answered >= probe.pending || pending == 0
        });
        let Probe { began, answered, .. } = ended?;

        let delay = now().since(began);
        let in_time =
            (answered as u128).saturating_mul(self.delay_max.as_nanos()) / delay.as_nanos().max(1);
        let in_time = in_time.min(answered.saturating_mul(GROWTH_MAX) as u128) as usize;

        let is_late = delay > self.delay_max;
        let kept = if !is_late || answered <= self.bounds.min {
            self.permits
        } else if self.was_late {
            0
        } else if answered >= self.permits / 2 {
            self.permits / 2
        } else {
            self.permits
        };
        self.permits = in_time.max(kept).max(self.bounds.min);
        self.was_late = is_late;
        self.late_length.take_if(|_| !is_late);
        Some(Drained { permits: answered, delay })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the permits under a limit of 10 ms, after probes of these sizes and milliseconds.
    fn permits_after(probes: &[(usize, u64)]) -> usize {
        let mut limit = DelayLimit::new(Duration::from_millis(10), REQUESTS);
        for &(pending, millis) in probes {
            limit.on_admitted(pending, Time::ZERO);
            limit.on_answered(pending, 1, || Time::from_nanos(millis * 1_000_000));
        }
        limit.permits()
    }

    #[test]
    fn permits_follow_the_rate_of_answers() {
        assert_eq!(permits_after(&[(1000, 2)]), 5000);
        assert_eq!(permits_after(&[(1000, 0)]), 1000 * GROWTH_MAX);
        assert_eq!(permits_after(&[(1000, 100)]), REQUESTS.first / 2);
        assert_eq!(permits_after(&[(1000, 100), (500, 50)]), 100);
        assert_eq!(permits_after(&[(100, 900), (100, 900)]), REQUESTS.min);
        assert_eq!(permits_after(&[(100, 900), (100, 900), (16, 1)]), 160);
    }

    #[test]
    fn queue_stops_growing_while_a_probe_is_late() {
        let mut limit = DelayLimit::new(Duration::from_nanos(10), REQUESTS);
        let late = Time::from_nanos(11);

        limit.on_admitted(1, Time::ZERO);
        limit.on_admitted(70, late);
        limit.on_answered(1, 69, || late);
        assert_eq!(limit.permits(), 70);

        limit.on_answered(69, 0, || late);
        assert_eq!(limit.permits(), REQUESTS.first);
    }

    #[test]
    fn pauses_under_a_light_load_cost_no_permits() {
        assert_eq!(permits_after(&[(100, 900), (100, 5), (100, 900)]), REQUESTS.first);
        assert_eq!(permits_after(&[(3, 900), (3, 900)]), REQUESTS.first);
    }
}
