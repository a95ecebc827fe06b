//! The results of one load.

use serde::Serialize;

use super::latencies::Latency;
use super::load::Load;
use super::timeline::Interval;
use super::usage::Shares;

/// The results of one load. [`super::Report`] shows them as a table.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Measurement {
    /// The name of the load in a report's notes, such as `64 clients`.
    pub label: String,
    /// See [`Load::clients`].
    pub clients: usize,
    /// See [`Load::rate`].
    pub rate: Option<f64>,
    /// The measurement time.
    pub seconds: f64,
    /// The rate of successful commands and reads within that time.
    pub answers_per_second: f64,
    /// The latency of commands. It includes those in flight at the end, which may be the slowest.
    pub writes: Option<Latency>,
    /// Likewise for reads.
    pub reads: Option<Latency>,
    /// Likewise for both together.
    pub latency: Option<Latency>,
    /// The distribution of `latency`, as pairs of quantile and microseconds.
    pub curve: Vec<(f64, f64)>,
    /// The rate and latency over time, in up to 512 equal intervals of at least 0.1 s.
    pub timeline: Vec<Interval>,
    /// The number of failed calls, including those of the warm-up.
    pub errors: u64,
    /// One of the first errors.
    pub error: Option<String>,
    /// The longest wait of a call that failed after the warm-up. The latencies leave those out.
    pub longest_failure_us: Option<f64>,
    /// The requests skipped because of [`Load::in_flight_max`], including those of the warm-up.
    pub unsent: u64,
    /// The median and p99 of an open loop's own send delay, which is included in the latencies.
    pub late_us: Option<(f64, f64)>,
    /// The cost of a command, if a watched node proposed any.
    pub costs: Option<Costs>,
    /// The usual causes of slow answers, if nodes are watched.
    pub delays: Option<Delays>,
    /// The use of the machine's cores. Linux only.
    pub processor: Option<Shares>,
    /// This process's CPU time per answer. Linux only.
    pub processor_us: Option<f64>,
}

impl Measurement {
    pub(super) fn new(load: Load) -> Self {
        Self { label: load.to_string(), clients: load.clients, rate: load.rate, ..Self::default() }
    }

    /// Returns the commands' part of `answers_per_second`.
    pub fn writes_per_second(&self) -> f64 {
        let count = |latency: Option<Latency>| latency.map_or(0.0, |latency| latency.count as f64);
        let writes = count(self.writes);
        self.answers_per_second * writes / (writes + count(self.reads)).max(1.0)
    }
}

/// The cost of commands, summed over the watched nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Costs {
    /// The commands that were proposed in the measurement time, including those of other clients.
    pub commands: u64,
    /// The mean number of commands in a slot.
    pub commands_per_batch: f64,
    /// Log writes, each of which ends in an fsync on a disk.
    pub syncs_per_command: f64,
    /// The mean time of a log write with its fsync.
    pub sync_us: f64,
    /// Bytes sent between replicas.
    pub wire_bytes_per_command: f64,
    /// Frames sent between replicas.
    pub frames_per_command: f64,
    /// UDP sends of all processes in the network namespace. Linux only.
    pub udp_sends_per_command: Option<f64>,
}

/// Events on the watched nodes that delay answers, from the warm-up to the last answer.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Delays {
    /// Frames that a node or its transport dropped.
    pub frames_dropped: u64,
    /// Frames that waited for room in a transport lane.
    pub frames_held: u64,
    /// Messages that were sent again.
    pub retransmissions: u64,
    /// Values that a node fetched because it fell behind.
    pub values_fetched: u64,
    /// Elections that were started, whether or not they were won.
    pub elections: u64,
    /// Snapshots that were completed.
    pub snapshots: u64,
    /// Each host's longest log write with its fsync, including those before this load.
    pub longest_sync_us: Vec<f64>,
}
