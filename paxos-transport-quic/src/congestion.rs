//! Congestion control that keeps queues short, so that heartbeats arrive in time.
//!
//! A lane's priority applies only to data that has not been sent. CUBIC sends more until a packet
//! is lost, so it fills any queue on the path, including that of a receiver which is short of CPU.
//! Heartbeats then wait behind a whole flow control window. As in BBR, the bytes in flight are
//! therefore also limited by the measured delivery rate.
//!
//! # Invariants
//!
//! - The window never exceeds CUBIC's, and equals it up to [`LIMIT_MIN`].

use core::any::Any;
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The bytes that may be in flight whatever the delivery rate, as after a pause.
const LIMIT_MIN: u64 = 1 << 20;
/// The queueing delay that is allowed on top of half a round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(50);

/// Creates the controller of each connection.
pub(crate) struct ShortQueues;

impl ControllerFactory for ShortQueues {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        // Quinn's first window is ten packets of 1,200 bytes, whatever their size. A carrier's
        // larger packet would not fit into it, and the connection would never send anything.
        let mut config = CubicConfig::default();
        config.initial_window(10 * u64::from(mtu));
        Box::new(LimitedCubic {
            cubic: Cubic::new(Arc::new(config), now, mtu),
            delivered: Delivered::new(now),
        })
    }
}

/// The bytes acknowledged per period. With that many in flight, a round trip takes one period.
#[derive(Clone)]
struct Delivered {
    period_began: Instant,
    current: u64,
    previous: u64,
}

impl Delivered {
    fn new(now: Instant) -> Self {
        Self { period_began: now, current: 0, previous: 0 }
    }

    fn on_ack(&mut self, now: Instant, bytes: u64, shortest_round_trip: Duration) {
        let period = shortest_round_trip * 3 / 2 + QUEUE_DELAY;
        let elapsed = now.saturating_duration_since(self.period_began);
        if elapsed >= period {
            self.previous =
                (u128::from(self.current) * period.as_nanos() / elapsed.as_nanos()) as u64;
            self.current = 0;
            self.period_began = now;
        }
        self.current += bytes;
    }

    fn limit(&self) -> u64 {
        self.current.max(self.previous).max(LIMIT_MIN)
    }
}

#[derive(Clone)]
struct LimitedCubic {
    cubic: Cubic,
    delivered: Delivered,
}

impl Controller for LimitedCubic {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.delivered.on_ack(now, bytes, rtt.min());

        // An unused window must not grow, or reducing it after a loss would have no effect.
        let is_unused = app_limited || self.cubic.window() > self.delivered.limit();
        self.cubic.on_ack(now, sent, bytes, is_unused, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        lost_bytes: u64,
    ) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().min(self.delivered.limit())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Models a path with an unlimited queue in steps of a millisecond. Its rate falls, then rises.
    #[test]
    fn limit_fills_the_path_but_not_its_queue() {
        for round_trip in [1, 20, 200] {
            let mut now = Instant::now();
            let mut delivered = Delivered::new(now);
            let mut path = VecDeque::from(vec![0; round_trip as usize]);
            let mut queued = 0;

            for rate in [200_000, 30_000, 100_000] {
                for millis in 0..10_000 {
                    now += Duration::from_millis(1);
                    let acked = path.pop_front().expect("the path holds a round trip");
                    delivered.on_ack(now, acked, Duration::from_millis(round_trip));

                    queued += delivered.limit().saturating_sub(queued + path.iter().sum::<u64>());
                    let passed = queued.min(rate);
                    queued -= passed;
                    path.push_back(passed);

                    if millis > 8000 {
                        assert_eq!(passed, rate, "a path of {round_trip} ms is not full");
                        assert!(queued / rate <= 52 + round_trip / 2, "{queued} bytes wait");
                    }
                }
            }
        }
    }
}
