//! Measures a host's vitals, and watches the clocks of its shards.

use core::time::Duration;
use std::collections::BTreeMap;
use std::path::PathBuf;

use paxos::operations::status::Problem;
use paxos::types::capacity::resident_bytes;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{Hosted, SPAN_LOCKS};
use crate::environment::Environment as _;
use crate::overview;
use crate::shard::Shard;
use crate::store::AHEAD_MAX;
use crate::vitals::{self, Vitals};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// These keep a load report within gossip's limit.
const PROBLEMS_MAX: usize = 5;
const SHARDS_AHEAD_MAX: usize = 1000;

impl Hosted {
    /// Updates the host's vitals until it is dropped.
    pub(super) async fn monitor(&self, dir: Option<PathBuf>) {
        let mut measured_at = Instant::now();
        let mut measuring = None;
        let mut usage = (None, None);
        loop {
            let problems = self.service().probes().report().problems;
            let problems = problems.iter().take(PROBLEMS_MAX).map(Problem::without_data).collect();
            let (memory_bytes, disk) = usage;
            *self.vitals.lock() = Vitals {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                level: SPAN_LOCKS,
                memory_bytes,
                disk,
                traffic: self.store.meter().take(measured_at.elapsed()),
                problems,
                shards_ahead: self.shards_ahead(),
            };
            measured_at = Instant::now();
            self.store.environment().forget_retired();

            // A disk that hangs must not hold up the report of problems.
            let dir = dir.clone();
            let measure = move || (resident_bytes(), dir.as_deref().and_then(vitals::disk));
            measuring.get_or_insert_with(|| spawn_blocking(measure));
            sleep(MEASURE_INTERVAL).await;
            if let Some(measured) = measuring.take_if(|task| task.is_finished()) {
                usage = measured.await.unwrap_or_default();
            }
        }
    }

    /// Adopts the time that this host's replicas have skipped. Rule K16.
    pub(super) fn follow_skips(&self) {
        let network = self.store.environment();
        let map = self.store.map();
        let skips = map.shards().filter_map(|(group, _)| network.inspect(group, Shard::skipped));
        network.clock.skip_to(skips.max().unwrap_or_default());
    }

    fn shards_ahead(&self) -> Vec<(u64, u64)> {
        let network = self.store.environment();
        let map = self.store.map();
        let ahead = map.shards().filter_map(|(group, _)| {
            let ahead =
                network.inspect(group, Shard::clock)?.since(network.checked_now().ok()?.latest);
            (ahead > AHEAD_MAX).then_some((group.number(), ahead.as_secs()))
        });
        ahead.take(SHARDS_AHEAD_MAX).collect()
    }

    /// Keeps the host unready while any host has a shard whose clock is too far ahead to serve.
    pub(super) fn report_shards_ahead(&self) {
        let reported =
            overview::vitals(self.service()).into_values().flat_map(|of| of.shards_ahead);
        let ahead: BTreeMap<_, _> = reported.chain(self.shards_ahead()).collect();
        let problems = self.service().problems();
        let Some(seconds) = ahead.values().max() else {
            return problems.clear("shard_clock_ahead");
        };

        let minutes = humantime::format_duration(Duration::from_secs(seconds.next_multiple_of(60)));
        problems.report(Problem::unready(
            "shard_clock_ahead",
            format!(
                "shards refuse requests because their clocks are ahead of the hosts': {} of them, \
                 by up to {minutes}",
                ahead.len()
            ),
            "correct the hosts' clocks; if they are right, wait that long or send the command SKIPTIME",
        ));
    }
}
