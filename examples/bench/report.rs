//! The results of a run, shared by the table, the JSON file and the HTML page.

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::cluster::Counts;
use crate::fault::Dip;
use crate::floor::Floor;
use crate::tally::Latencies;
use crate::trial::LoadLevel;
use crate::usage::Shares;
use crate::window::Measured;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// A description of the configuration.
    pub(crate) setting: String,
    /// The arguments that reproduce the run.
    pub(crate) arguments: String,
    /// `None` for external servers, or if no request needs a round trip.
    pub(crate) floor: Option<Floor>,
    pub(crate) rows: Vec<Row>,
    pub(crate) dip: Option<Dip>,
}

impl Report {
    /// Returns whether the rows differ in their command size.
    pub(crate) fn has_several_payloads(&self) -> bool {
        self.rows.iter().any(|row| row.payload != self.rows[0].payload)
    }

    /// Names a row among the others.
    pub(crate) fn label(&self, row: &Row) -> String {
        match row.groups {
            Some(1) => format!("1 group, {}", self.load(row)),
            Some(groups) => format!("{groups} groups, {}", self.load(row)),
            None => self.load(row),
        }
    }

    /// Names a row's load.
    pub(crate) fn load(&self, row: &Row) -> String {
        if self.has_several_payloads() {
            format!("{}, {} bytes", row.level(), row.payload)
        } else {
            row.level().to_string()
        }
    }

    /// Returns whether the rows differ in their number of groups.
    pub(crate) fn has_several_groups(&self) -> bool {
        self.rows.iter().any(|row| row.groups != self.rows[0].groups)
    }
}

/// The results of one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// The number of groups on each host. `None` for plain nodes.
    pub(crate) groups: Option<usize>,
    pub(crate) clients: usize,
    /// The target requests per second. `None` in a closed loop.
    pub(crate) rate: Option<f64>,
    /// The size of each command.
    pub(crate) payload: usize,
    pub(crate) seconds: f64,
    pub(crate) answers_per_second: f64,
    pub(crate) writes: Option<Latency>,
    pub(crate) reads: Option<Latency>,
    /// The latency distribution of all requests, as pairs of quantile and microseconds.
    pub(crate) curve: Vec<(f64, f64)>,
    pub(crate) errors: u64,
    pub(crate) error: Option<String>,
    /// Open-loop requests skipped because too many were in flight.
    pub(crate) unsent: u64,
    /// The median and p99 of the open loop's own send delay, which is included in the latencies.
    pub(crate) late_us: Option<(f64, f64)>,
    pub(crate) costs: Option<Costs>,
    pub(crate) delays: Option<Delays>,
    pub(crate) processor: Option<Shares>,
    /// This process's CPU time per answer.
    pub(crate) processor_us: Option<f64>,
    /// The maximum commands per second of one log at this concurrency.
    pub(crate) commit_limit: Option<f64>,
}

/// Latency statistics in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) count: u64,
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) max: f64,
}

impl Latency {
    /// Returns `None` for an empty histogram.
    fn of(latencies: &Latencies) -> Option<Self> {
        let micros = |at| latencies.value_at_quantile(at) as f64 / 1e3;
        (!latencies.is_empty()).then(|| Self {
            count: latencies.len(),
            mean: latencies.mean() / 1e3,
            p50: micros(0.5),
            p90: micros(0.9),
            p99: micros(0.99),
            p999: micros(0.999),
            max: latencies.max() as f64 / 1e3,
        })
    }
}

/// The cost of commands, summed over the in-process nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Costs {
    pub(crate) commands_per_batch: f64,
    pub(crate) syncs_per_command: f64,
    /// The mean time of a log write with its fsync.
    pub(crate) sync_us: f64,
    /// Counts traffic between nodes only.
    pub(crate) wire_bytes_per_command: f64,
    pub(crate) frames_per_command: f64,
    pub(crate) udp_sends_per_command: f64,
}

impl Costs {
    /// Returns `None` if nothing was proposed.
    fn of(counts: &Counts) -> Option<Self> {
        let (commands, batches) = (counts.commands as f64, counts.batches as f64);
        (counts.batches > 0).then(|| Self {
            commands_per_batch: commands / batches,
            syncs_per_command: counts.syncs as f64 / commands,
            sync_us: counts.sync_nanos as f64 / counts.syncs.max(1) as f64 / 1e3,
            wire_bytes_per_command: counts.wire_bytes as f64 / commands,
            frames_per_command: counts.frames as f64 / commands,
            udp_sends_per_command: counts.udp_sends as f64 / commands,
        })
    }
}

/// The usual causes of slow answers, over the in-process nodes, including the warm-up.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Delays {
    pub(crate) frames_dropped: u64,
    /// Frames that waited for room in a transport lane.
    pub(crate) frames_held: u64,
    pub(crate) retransmissions: u64,
    pub(crate) values_fetched: u64,
    pub(crate) elections: u64,
    /// Each node's longest log write with its fsync, including those before this load.
    pub(crate) longest_sync_us: Vec<f64>,
}

impl Row {
    pub(crate) fn of(measured: &Measured, level: LoadLevel, payload: usize) -> Self {
        let Measured { counted, shares, late, .. } = measured;
        let micros = |late: &Histogram<u64>, at| late.value_at_quantile(at) as f64 / 1e3;
        let answered = measured.answered.max(1) as f64;
        Self {
            groups: None,
            clients: level.clients,
            rate: level.rate,
            payload,
            seconds: measured.elapsed.as_secs_f64(),
            answers_per_second: measured.rate(),
            writes: Latency::of(&counted.writes),
            reads: Latency::of(&counted.reads),
            curve: curve(&counted.all()),
            errors: counted.errors,
            error: counted.error.clone(),
            unsent: counted.unsent,
            late_us: late.as_ref().map(|late| (micros(late, 0.5), micros(late, 0.99))),
            costs: measured.counts.as_ref().and_then(Costs::of),
            delays: measured.whole_counts.as_ref().map(|counts| Delays {
                frames_dropped: counts.dropped,
                frames_held: counts.held,
                retransmissions: counts.retransmissions,
                values_fetched: counts.fetched,
                elections: counts.elections,
                longest_sync_us: measured.longest_syncs.iter().map(|ns| *ns as f64 / 1e3).collect(),
            }),
            processor: *shares,
            processor_us: shares.map(|shares| shares.own_seconds * 1e6 / answered),
            commit_limit: None,
        }
    }

    pub(crate) fn level(&self) -> LoadLevel {
        LoadLevel { clients: self.clients, rate: self.rate }
    }

    /// Returns the median latency as a multiple of the floor. Uses reads only if there are no
    /// writes.
    pub(crate) fn above_floor(&self, floor: &Floor) -> Option<f64> {
        match (self.writes, self.reads) {
            (Some(writes), _) => Some(writes.p50 / floor.write_us()),
            (None, reads) => reads.map(|reads| reads.p50 / floor.round_trip_us),
        }
    }

    /// Returns the write rate as a fraction of `commit_limit`.
    pub(crate) fn of_limit(&self) -> Option<f64> {
        self.commit_limit.map(|limit| self.writes_per_second() / limit)
    }

    /// Returns the payload that was written, in millions of bytes per second.
    pub(crate) fn megabytes_per_second(&self) -> f64 {
        self.writes_per_second() * self.payload as f64 / 1e6
    }

    fn writes_per_second(&self) -> f64 {
        let count = |latency: Option<Latency>| latency.map_or(0.0, |latency| latency.count as f64);
        let (writes, reads) = (count(self.writes), count(self.reads));
        self.answers_per_second * writes / (writes + reads).max(1.0)
    }
}

/// Samples ten quantiles per nine, as far as the number of requests allows.
fn curve(latencies: &Latencies) -> Vec<(f64, f64)> {
    let nines = (latencies.len() as f64).log10().clamp(0.0, 5.0);
    let points = (nines * 10.0) as u32;
    let point = |step: u32| {
        let share = 1.0 - 10_f64.powf(-f64::from(step) / 10.0);
        (share, latencies.value_at_quantile(share) as f64 / 1e3)
    };
    (0..=points).map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tally::no_latencies;

    #[test]
    fn latency_percentiles_are_in_microseconds_up_to_the_maximum() {
        let mut latencies = no_latencies();
        assert_eq!(Latency::of(&latencies), None);
        for millis in 1..=1000 {
            latencies.saturating_record(millis * 1_000_000);
        }
        let latency = Latency::of(&latencies).expect("the histogram is not empty");
        let near = |told: f64, millis: f64| (told / 1e3 / millis - 1.0).abs() < 0.002;
        assert!(near(latency.p50, 500.0) && near(latency.p99, 990.0), "{latency:?}");
        assert!(near(latency.p999, 999.0) && near(latency.max, 1000.0), "{latency:?}");
        let curve = curve(&latencies);
        assert_eq!(curve.len(), 31);
        assert!(curve.is_sorted_by(|one, next| one.0 < next.0 && one.1 <= next.1), "{curve:?}");
    }
}
