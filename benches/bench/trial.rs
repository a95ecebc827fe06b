//! Warms up and measures one load.

use std::error::Error;
use std::time::Duration;

use paxos::bench::{Bench, Load, Measurement, Running};

use crate::allocations;
use crate::client::Mix;
use crate::consumers::Consumers;
use crate::report::Row;
use crate::sampler::Sampler;
use crate::target::{Placement, Target};

/// The rate at which closed-loop clients submit their first requests. Encoding a gigabyte of
/// commands at once would keep the nodes, which share the runtime, from sending heartbeats.
const RAMP_BYTES_PER_SECOND: f64 = 128e6;
const LAST_DELIVERY_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) mix: Mix,
    pub(crate) placement: Placement,
    /// The number of connections that network clients share.
    pub(crate) links: Option<usize>,
}

impl Trial {
    /// Starts a load, whose clients share this many callers, and returns after the warm-up.
    pub(crate) async fn start(
        &self,
        target: &Target,
        mut load: Load,
        callers: usize,
    ) -> Result<Running, String> {
        if load.rate.is_none() {
            let bytes = load.clients * self.mix.together * self.mix.payload.len();
            load.ramp = Duration::from_secs_f64(bytes as f64 / RAMP_BYTES_PER_SECOND);
        }

        let callers = target.callers(callers, self.placement, self.links, &self.mix).await?;
        target.watch(Bench::new(callers)).start(load).await.map_err(|error| error.to_string())
    }

    pub(crate) async fn measure(&self, target: &Target, load: Load) -> Result<Measurement, String> {
        self.measure_row(target, load).await.map(|row| row.measurement)
    }

    /// Measures a load, and then the deliveries to the consumers that follow its writes.
    pub(crate) async fn measure_consumers(
        &self,
        target: &Target,
        load: Load,
        consumers: Consumers,
    ) -> Result<[Measurement; 2], Box<dyn Error>> {
        let count = consumers.count;
        let consumers = Bench::new(target.consumers(consumers, self.links).await?);
        let reading = Load::closed(count).warm_up(load.warm_up);
        let (writers, readers) =
            tokio::join!(self.start(target, load, load.clients), consumers.start(reading));
        let writers = writers?;
        let readers = readers?;
        tokio::time::sleep(load.duration).await;

        // A consumer's last call needs a further write, and none comes if the writes fail.
        let delivered = tokio::time::timeout(LAST_DELIVERY_MAX, readers.finish()).await;
        let mut delivered = delivered.map_err(|_| "a consumer got no further write")??;
        delivered.label = format!("{count} consumers");
        Ok([writers.finish().await?, delivered])
    }

    pub(crate) async fn measure_row(&self, target: &Target, load: Load) -> Result<Row, String> {
        let running = self.start(target, load, load.clients).await?;
        let sampler = Sampler::start(&running, load);
        let answered = running.progress();
        let answered_before = answered();
        let allocations = allocations::during(tokio::time::sleep(load.duration)).await;
        let answers = answered() - answered_before;

        let measurement = running.finish().await;
        sampler.end();
        let measurement = measurement.map_err(|error| error.to_string())?;
        Ok(Row {
            allocations_per_answer: (answers > 0).then(|| allocations as f64 / answers as f64),
            ..Row::new(measurement, self.mix.payload.len())
        })
    }
}
