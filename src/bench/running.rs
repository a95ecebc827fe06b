//! [`Running`]: the measurement window, which opens after the warm-up.

use std::sync::Arc;
use std::time::Instant;

use super::counts::{Counts, Watched};
use super::generator::Generator;
use super::load::{Load, LoadError};
use super::measurement::Measurement;
use super::usage::Usage;

/// A load that is being measured.
#[derive(Debug)]
#[must_use = "dropping it stops the load"]
pub struct Running {
    load: Load,
    generator: Generator,
    watched: Watched,
    before_warm_up: Counts,
    after_warm_up: Counts,
    usage: Option<Usage>,
    begin: Instant,
    answered_before: u64,
}

impl Running {
    pub(super) fn new(
        load: Load,
        generator: Generator,
        watched: Watched,
        before_warm_up: Counts,
    ) -> Self {
        let after_warm_up = watched.counts();
        let usage = Usage::now();
        generator.tally().end_warm_up();

        let begin = Instant::now();
        let answered_before = generator.tally().answered();
        Self {
            load,
            generator,
            watched,
            before_warm_up,
            after_warm_up,
            usage,
            begin,
            answered_before,
        }
    }

    /// Returns a function that reads the number of answers so far, including the warm-up's.
    pub fn progress(&self) -> impl Fn() -> u64 + Send + Sync + use<> {
        let tally = Arc::clone(self.generator.tally());
        move || tally.answered()
    }

    /// Stops the load, waits for its last answer and returns the results.
    pub async fn finish(mut self) -> Result<Measurement, LoadError> {
        let answered = (self.generator.tally().answered() - self.answered_before) as f64;
        let duration = self.begin.elapsed();
        let seconds = duration.as_secs_f64();
        let processor = self.usage.and_then(Usage::so_far);
        let costs = self.watched.counts().costs_since(&self.after_warm_up);

        let late = self.generator.finish().await?;
        let counted = self.generator.tally().take();
        let mut latencies = counted.writes.clone();
        latencies.join(&counted.reads);

        Ok(Measurement {
            seconds,
            answers_per_second: answered / seconds.max(1e-9),
            writes: counted.writes.summary(),
            reads: counted.reads.summary(),
            latency: latencies.summary(),
            curve: latencies.curve(),
            timeline: counted.timeline.finish(duration),
            errors: counted.errors,
            error: counted.error,
            longest_failure_us: counted.longest_failure.map(|wait| wait.as_secs_f64() * 1e6),
            unsent: counted.unsent,
            late_us: late.map(|late| (late.quantile(0.5), late.quantile(0.99))),
            costs,
            delays: self.watched.counts().delays_since(&self.before_warm_up),
            processor,
            processor_us: processor
                .filter(|_| answered > 0.0)
                .map(|shares| shares.own_seconds * 1e6 / answered),
            ..Measurement::new(self.load)
        })
    }
}
