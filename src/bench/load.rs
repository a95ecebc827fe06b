//! [`Load`]: how many requests are sent, and for how long.

use core::fmt;
use core::time::Duration;

/// The most clients, and the most requests in flight.
const TASKS_MAX: usize = 1 << 20;

/// The intensity and length of a run. Closed and open loops follow Schroeder et al.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Load {
    /// The number of clients, from 1 to 1,048,576. Those of an open loop take turns.
    pub clients: usize,
    /// An open loop's requests per second, from 0.01 to 100 million. `None` for a closed loop.
    pub rate: Option<f64>,
    /// An open loop counts, but does not send, the requests beyond this many in flight. Default
    /// 50,000, which a node queues without answering `Busy`; at most 1,048,576.
    pub in_flight_max: usize,
    /// The time over which a closed loop starts its clients. Default zero.
    pub ramp: Duration,
    /// The time between the ramp and the measurement. Default 0.5 s.
    pub warm_up: Duration,
    /// The measurement time. Default 5 s.
    pub duration: Duration,
}

impl Load {
    /// Returns a closed loop: each client sends its next request when the previous one is answered.
    /// With enough clients, this finds the peak throughput.
    pub const fn closed(clients: usize) -> Self {
        Self {
            clients,
            rate: None,
            in_flight_max: 50_000,
            ramp: Duration::ZERO,
            warm_up: Duration::from_millis(500),
            duration: Duration::from_secs(5),
        }
    }

    /// Returns an open loop of 64 clients: `rate` requests per second arrive as a Poisson process,
    /// regardless of answers. This finds the latency at that rate, including queueing.
    pub const fn open(rate: f64) -> Self {
        Self { rate: Some(rate), ..Self::closed(64) }
    }

    /// Sets the warm-up time.
    #[must_use]
    pub const fn warm_up(self, warm_up: Duration) -> Self {
        Self { warm_up, ..self }
    }

    /// Sets the measurement time.
    #[must_use]
    pub const fn duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    pub(super) fn check(&self) -> Result<(), LoadError> {
        if ![self.clients, self.in_flight_max].iter().all(|tasks| (1..=TASKS_MAX).contains(tasks)) {
            return Err(LoadError::Invalid(
                "clients and in_flight_max must be from 1 to 1,048,576",
            ));
        }

        if self.rate.is_some_and(|rate| !(0.01..=1e8).contains(&rate)) {
            return Err(LoadError::Invalid("the rate must be from 0.01 to 100 million per second"));
        }
        Ok(())
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rate {
            Some(rate) => write!(f, "{rate:.0} requests/s"),
            None if self.clients == 1 => f.write_str("1 client"),
            None => write!(f, "{} clients", self.clients),
        }
    }
}

/// The reason why a load gave no measurement.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The load is out of range. Nothing was sent.
    #[error("cannot run the load: {0}")]
    Invalid(&'static str),
    /// The open loop's thread did not start.
    #[error("cannot start the thread of an open loop: {0}")]
    Thread(#[source] std::io::Error),
    /// A call ended without a result.
    #[error("the measurement is incomplete: a caller panicked, or its runtime shut down")]
    CallerLost,
}
