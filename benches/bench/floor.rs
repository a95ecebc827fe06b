//! Measures the machine's own limits: round-trip time, fsync time and the maximum rate of one log.

use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos::core::port::{Channel, Frame, Lane, Sent, Transport, TransportEvent};
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::types::cluster::{Incarnation, ReplicaId};
use paxos_benches::cluster::{NodeSetup, Plan};
use paxos_benches::sync_time::sync_times;

/// The number of round trips whose median is reported.
const TIMES: usize = 100;
/// The timeout of the round-trip measurement.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The log's overhead per command in bytes: the envelope and the session position.
const COMMAND_AROUND: usize = 58;
/// `commit_limit` times at least this many writes, for at least this long.
const WRITES_MIN: usize = 24;
const WRITING_MIN: Duration = Duration::from_millis(300);

/// The maximum write size. Larger writes do not increase throughput.
const TOGETHER_MAX: usize = 16 << 20;

/// The latencies of the machine without any replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(crate) struct Floor {
    /// The round-trip time of a frame over the same transport.
    pub(crate) round_trip_us: f64,
    /// The fdatasync time before and after the run. `None` without a disk.
    pub(crate) sync_us: Option<(f64, f64)>,
}

impl Floor {
    /// Returns the lowest possible write latency.
    pub(crate) fn write_us(&self) -> f64 {
        self.round_trip_us
            + self.sync_us.map_or(0.0, |(before, after)| f64::midpoint(before, after))
    }
}

fn median_us(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

/// Returns the median fdatasync time in microseconds.
pub(crate) fn sync_us(dir: &Path) -> io::Result<f64> {
    std::fs::create_dir_all(dir)?;
    sync_times(dir).map(median_us)
}

/// Returns the commands per second that one log can persist with `outstanding` always ready, using
/// one write and one fsync per group.
///
/// The fastest write decides. The others may have waited for another writer or for a core, which
/// can take many times as long as the write itself.
pub(crate) fn commit_limit(dir: &Path, outstanding: usize, payload: usize) -> io::Result<f64> {
    let path = dir.join("commit-probe");
    let file = File::create(&path)?;
    let together = outstanding.min(TOGETHER_MAX / (payload + COMMAND_AROUND));
    let bytes = vec![1; together * (payload + COMMAND_AROUND)];
    let at = |number: u64| number % 4 * bytes.len() as u64;
    for number in 0..4 {
        file.write_all_at(&bytes, at(number))?;
    }
    file.sync_all()?;

    let mut times = Vec::new();
    let end = Instant::now() + WRITING_MIN;
    while times.len() < WRITES_MIN || Instant::now() < end {
        let begin = Instant::now();
        file.write_all_at(&bytes, at(times.len() as u64))?;
        file.sync_data()?;
        times.push(begin.elapsed());
    }
    std::fs::remove_file(&path)?;

    let fastest = times.iter().min().expect("some writes were timed");
    Ok(together as f64 / fastest.as_secs_f64())
}

/// Returns the median round-trip time of a frame in microseconds.
pub(crate) async fn round_trip_us(plan: &Plan) -> Result<f64, String> {
    let setups = NodeSetup::all(&Plan { replicas: 2, ..plan.clone() });
    let setups = setups.map_err(|error| error.to_string())?;
    let network = MemoryNetwork::new();
    let mut ends = Vec::new();
    for mut setup in setups {
        ends.push(setup.transport().map_err(|error| error.to_string())?);
    }
    let times = if let (Some(one), Some(other)) = (ends.pop().flatten(), ends.pop().flatten()) {
        bounce(one, other).await
    } else {
        let end = |number| network.transport(ReplicaId::new(number));
        bounce(end(1), end(2)).await
    };
    times.map(median_us).ok_or_else(|| {
        "cannot measure the round trip: the two transports did not exchange frames".to_owned()
    })
}

async fn bounce(
    mut near: impl Transport + 'static,
    mut far: impl Transport + 'static,
) -> Option<Vec<Duration>> {
    let (here, there) = (near.replica(), far.replica());
    near.start(Incarnation::first(0));
    far.start(Incarnation::first(0));
    let echo = tokio::spawn(async move {
        while let Some(event) = poll_fn(|cx| far.poll_event(cx)).await {
            if let TransportEvent::Frame { bytes, .. } = event {
                far.send(here, frame(bytes));
            }
        }
    });
    // Run in a spawned task, as a node does.
    let mut thrown = tokio::spawn(async move {
        while !matches!(poll_fn(|cx| near.poll_event(cx)).await?, TransportEvent::Up { .. }) {}
        let mut times = Vec::new();
        while times.len() < TIMES {
            let begin = Instant::now();
            if near.send(there, frame(Bytes::from_static(&[7; 64]))) != Sent::Queued {
                return None;
            }
            let mut event = poll_fn(|cx| near.poll_event(cx)).await?;
            while !matches!(event, TransportEvent::Frame { .. }) {
                event = poll_fn(|cx| near.poll_event(cx)).await?;
            }
            times.push(begin.elapsed());
        }
        Some(times)
    });
    let times = tokio::time::timeout(TIMEOUT, &mut thrown).await;
    thrown.abort();
    echo.abort();
    times.ok()?.ok()?
}

fn frame(bytes: Bytes) -> Frame {
    Frame { lane: Lane::Log, key: None, channel: Channel::Core, chunks: vec![bytes] }
}
