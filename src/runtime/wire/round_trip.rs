//! Measures the round trip to a peer from the echoes of heartbeats. Does no I/O.
//!
//! It needs no message of its own, so it works with every transport and release. The peer holds an
//! echo until its own next heartbeat, so the result is off by up to half a heartbeat interval.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::Time;

use crate::base::delay::Delay;

/// The times at which the recent heartbeats were sent.
#[derive(Debug, Default)]
pub(crate) struct SendTimes {
    newest: u64,
    /// Newest first.
    times: VecDeque<Time>,
}

impl SendTimes {
    /// Records the heartbeat after the last, and forgets those older than `age_max`.
    pub(crate) fn record(&mut self, sequence: u64, age_max: Duration, now: Time) {
        self.newest = sequence;
        self.times.push_front(now);
        while self.times.back().is_some_and(|at| now.since(*at) > age_max) {
            self.times.pop_back();
        }
    }

    pub(crate) fn of(&self, sequence: u64) -> Option<Time> {
        let later = usize::try_from(self.newest.checked_sub(sequence)?).ok()?;
        self.times.get(later).copied()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RoundTrip {
    echoed: u64,
    /// The age of the newest echo when it arrived, until the next tick.
    age: Option<Duration>,
    delay: Delay,
}

impl RoundTrip {
    pub(crate) fn on_echo(&mut self, sequence: u64, sent: &SendTimes, now: Time) {
        if sequence > self.echoed {
            self.echoed = sequence;
            self.age = sent.of(sequence).map(|at| now.since(at));
        }
    }

    /// Takes one sample per heartbeat `interval`, so that the old echoes which arrive together after
    /// an outage count as one.
    pub(crate) fn on_tick(&mut self, interval: Duration, now: Time) {
        if let Some(age) = self.age.take() {
            self.delay.record(age.saturating_sub(interval / 2), now);
        }
    }

    pub(crate) fn get(&self, now: Time) -> Duration {
        self.delay.get(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Sends 40 heartbeats. Before each, the echoes arrive that `echoes` gives for its number.
    fn highest_round_trip(echoes: impl Fn(u64) -> Vec<u64>) -> Duration {
        let mut sent = SendTimes::default();
        let mut round_trip = RoundTrip::default();
        let measure = |sequence: u64| {
            let now = Time::ZERO.after(INTERVAL * sequence as u32);
            for echo in echoes(sequence) {
                round_trip.on_echo(echo, &sent, now);
            }
            round_trip.on_tick(INTERVAL, now);
            sent.record(sequence, INTERVAL * 40, now);
            round_trip.get(now)
        };
        (1..=40).map(measure).max().unwrap_or_default()
    }

    #[test]
    fn late_echoes_give_the_round_trip() {
        let round_trip = highest_round_trip(|sequence| vec![sequence.saturating_sub(4)]);
        assert_eq!(round_trip, Duration::from_millis(350));
    }

    #[test]
    fn outage_is_not_a_long_round_trip() {
        let round_trip = highest_round_trip(|sequence| match sequence {
            10..30 => Vec::new(),
            30 => (9..30).collect(),
            _ => vec![sequence - 1],
        });
        assert_eq!(round_trip, INTERVAL / 2);
    }
}
