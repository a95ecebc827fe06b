//! Observes shards through `/status.json`, and writes filler keys so that they keep splitting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use paxos::sim::Rng;
use serde_json::Value;

use crate::connection::Connection;
use crate::{Run, spread};

/// The number of splits that the filler aims at, evenly over the run.
const SPLITS: f64 = 100.0;

/// The voters that each group was seen to have.
#[derive(Default)]
pub(crate) struct Placements {
    voters: BTreeMap<u64, BTreeSet<u64>>,
    initial_groups: usize,
}

impl Placements {
    pub(crate) fn new(status: &Value) -> Self {
        let mut placements = Self::default();
        placements.record(status);
        Self { initial_groups: placements.voters.len(), ..placements }
    }

    pub(crate) fn record(&mut self, status: &Value) {
        for shard in shards(status) {
            let voters = shard["voters"].as_array().expect("voters").iter();
            let seen = self.voters.entry(shard["group"].as_u64().expect("a group")).or_default();
            seen.extend(voters.map(|voter| voter.as_u64().expect("a host id")));
        }
    }

    /// Each split creates a group.
    pub(crate) fn splits(&self) -> usize {
        self.voters.len() - self.initial_groups
    }

    /// Each move brings a new voter into a group of three.
    pub(crate) fn moves(&self) -> usize {
        self.voters.values().map(|voters| voters.len().saturating_sub(3)).sum()
    }
}

pub(crate) fn shards(status: &Value) -> &[Value] {
    status["shards"].as_array().expect("a list of shards")
}

/// Returns whether every shard has reported that it holds no lock.
pub(crate) fn is_unlocked(status: &Value) -> bool {
    !shards(status).is_empty() && shards(status).iter().all(|shard| shard["usage"]["locks"] == 0)
}

/// Polls the hosts until the run ends.
pub(crate) fn observe(run: &Run, mut placements: Placements, mut rng: Rng) -> Placements {
    while run.pace(&mut rng) {
        let hosts = run.hosts.load(Ordering::Relaxed);
        if let Some(status) = rng.pick(&run.addresses[..hosts]).status() {
            placements.record(&status);
            run.splits.store(placements.splits() as u32, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(500));
    }
    placements
}

/// Writes filler keys whenever splits are behind schedule, up to a limit in case none happen.
pub(crate) fn fill(run: &Run, split_bytes: u64, mut rng: Rng) {
    const VALUES_PER_SHARD: u64 = 16;
    let mut connections = [0, 1].map(|database| Connection::new(run, database, rng.fork()));
    let value = "x".repeat((split_bytes / VALUES_PER_SHARD) as usize);
    let mut written = 0;
    while run.pace(&mut rng) && written < 120 * VALUES_PER_SHARD {
        let connection = &mut connections[usize::from(rng.chance(700))];
        let behind = f64::from(run.splits.load(Ordering::Relaxed)) < SPLITS * run.progress();
        if behind && connection.connect() {
            let command = format!("SET {} {value}", spread("filler", written));
            written += u64::from(connection.call(&command).is_ok());
        }
        sleep(Duration::from_millis(40));
    }
}
