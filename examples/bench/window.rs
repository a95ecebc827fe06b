//! The measurement window, which opens after the warm-up.

use std::time::{Duration, Instant};

use crate::cluster::Counts;
use crate::load::Load;
use crate::sampler::{Sample, Sampler};
use crate::tally::{Counted, Latencies};
use crate::target::Target;
use crate::usage::{Shares, Usage};

pub(crate) struct Window {
    begin: Instant,
    nodes: usize,
    counts: Counts,
    usage: Option<Usage>,
    watch: Sampler,
}

/// The results of one window.
pub(crate) struct Measured {
    pub(crate) elapsed: Duration,
    /// The answers received within the window. The latencies also include requests still in flight
    /// at its end, which may be the slowest.
    pub(crate) answered: u64,
    pub(crate) counted: Counted,
    /// The counters of the in-process nodes, if all of them survived the window.
    pub(crate) counts: Option<Counts>,
    /// The same from the start of the warm-up to the last answer, unless there was a fault.
    pub(crate) whole_counts: Option<Counts>,
    /// Each in-process node's longest sync since it started, in nanoseconds.
    pub(crate) longest_syncs: Vec<u64>,
    pub(crate) shares: Option<Shares>,
    pub(crate) samples: Vec<Sample>,
    /// How late open-loop requests were sent.
    pub(crate) late: Option<Latencies>,
}

impl Measured {
    pub(crate) fn rate(&self) -> f64 {
        self.answered as f64 / self.elapsed.as_secs_f64()
    }
}

impl Window {
    /// Starts measuring. `what` labels the progress lines.
    pub(crate) fn open(load: &Load, target: &Target, what: String, lasts: Duration) -> Self {
        let watch = Sampler::start(&load.tally, what, lasts);
        let (nodes, counts) = seen(target);
        let usage = Usage::now();
        drop(load.tally.take());
        Self { begin: Instant::now(), nodes, counts, usage, watch }
    }

    /// Stops the load and returns the results.
    pub(crate) async fn close(self, load: Load, target: &Target) -> Result<Measured, String> {
        let elapsed = self.begin.elapsed();
        let mut counted = load.tally.take();
        let answered = counted.answered();
        let shares = self.usage.and_then(Usage::so_far);
        let (nodes, counts) = seen(target);
        let longest_syncs = counts.longest_syncs.clone();
        let counts = (nodes > 0 && nodes == self.nodes).then(|| counts - self.counts);
        let samples = self.watch.end();
        let tally = std::sync::Arc::clone(&load.tally);
        let late = load.end().await?;
        counted.join(tally.take());
        Ok(Measured {
            elapsed,
            answered,
            counted,
            counts: counts.clone(),
            whole_counts: counts,
            longest_syncs,
            shares,
            samples,
            late,
        })
    }
}

fn seen(target: &Target) -> (usize, Counts) {
    let counts = target.counts().unwrap_or_default();
    (counts.longest_syncs.len(), counts)
}
