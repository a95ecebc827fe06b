//! An in-process cluster, used by the `bench` example and the `read` and `cluster` benchmarks.

mod machine;
mod relay;
mod runtime;
mod setup;
mod throttle;

use std::fmt::Display;
use std::ops::Sub;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use paxos::core::port::{Storage, Transport};
use paxos::quic::Carrier;
use paxos::storage::{MemoryStorage, Wal, WalOptions};
use paxos::{Builder, MemoryNetwork, Node, NodeOptions};

pub(crate) use self::machine::Sink;
pub(crate) use self::runtime::OwnRuntime;
pub(crate) use self::setup::{CLUSTER, NodeSetup};
pub(crate) use self::throttle::Throttle;
use self::throttle::Throttled;

/// The time allowed for electing a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Above any load used here, so that no request is rejected and missed by the measurement.
const REQUESTS_MAX: usize = 1 << 18;

/// Long enough to wait behind 4,096 commands of 256 KiB, which are a gigabyte.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Plan {
    pub(crate) replicas: u16,
    /// The network carrier, or `None` for the in-memory transport.
    pub(crate) carrier: Option<Carrier>,
    /// The time added to each round trip between nodes, over QUIC.
    pub(crate) round_trip: Option<Duration>,
    /// The directory of the logs, or `None` for in-memory storage.
    pub(crate) disk: Option<PathBuf>,
    /// The lease duration, if leases are used.
    pub(crate) lease: Option<Duration>,
    /// Whether disks can be throttled. That costs one thread per node, even with in-memory storage.
    pub(crate) throttled: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            replicas: 3,
            carrier: None,
            round_trip: None,
            disk: None,
            lease: None,
            throttled: false,
        }
    }
}

/// A running in-process cluster.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node<Sink>>,
    /// The setup and disk throttle of each node.
    pub(crate) setups: Vec<(NodeSetup, Throttle)>,
    /// The in-memory network, used if there is no carrier.
    pub(crate) network: MemoryNetwork,
}

impl Cluster {
    /// Starts the nodes.
    pub(crate) async fn start(plan: &Plan) -> Result<Self, String> {
        let setups = NodeSetup::all(plan).map_err(to_message)?;
        let mut cluster =
            Self { nodes: Vec::new(), setups: Vec::new(), network: MemoryNetwork::new() };
        for mut setup in setups {
            let throttle = Throttle::default();
            let memory = cluster.network.transport(setup.format.replica);
            let node = match setup.transport().map_err(to_message)? {
                None => start_node(plan, &setup, &throttle, memory).await?,
                Some(transport) => start_node(plan, &setup, &throttle, transport).await?,
            };
            cluster.nodes.push(node);
            cluster.setups.push((setup, throttle));
        }
        Ok(cluster)
    }

    /// Waits for a leader and returns its index.
    pub(crate) async fn leader(&self) -> Result<usize, String> {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            let leads = |node: &Node<Sink>| node.watch().borrow().is_leader;
            if let Some(leader) = self.nodes.iter().position(leads) {
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(format!("the nodes elected no leader in {TIMEOUT:?}"))
    }

    /// Sums the counters of all nodes.
    pub(crate) fn counts(&self) -> Counts {
        Counts::of(self.nodes.chunks(1))
    }

    /// Shuts the nodes down. Fails if one had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        if let Some(reason) = self.nodes.iter().find_map(|node| node.status().stopped) {
            return Err(format!("a node stopped: {reason}"));
        }
        for node in self.nodes {
            node.shutdown().await;
        }
        Ok(())
    }
}

pub(crate) fn node_options() -> NodeOptions {
    NodeOptions {
        requests_max: REQUESTS_MAX,
        request_timeout: REQUEST_TIMEOUT,
        ..NodeOptions::default()
    }
}

async fn start_node(
    plan: &Plan,
    setup: &NodeSetup,
    throttle: &Throttle,
    transport: impl Transport + 'static,
) -> Result<Node<Sink>, String> {
    let builder = Node::builder().transport(transport).options(node_options());
    let builder = match &plan.disk {
        None => {
            with_throttle(plan, throttle, builder, MemoryStorage::formatted(setup.format.clone()))
        }
        Some(dir) => {
            let dir = dir.join(setup.format.replica.number().to_string());
            let wal = Wal::open_or_format(dir, &setup.format, WalOptions::default());
            with_throttle(plan, throttle, builder, wal.map_err(to_message)?)
        }
    };
    builder.start(Sink::default()).await.map_err(to_message)
}

fn with_throttle(
    plan: &Plan,
    throttle: &Throttle,
    builder: Builder<Sink>,
    storage: impl Storage + 'static,
) -> Builder<Sink> {
    if plan.throttled {
        builder.storage(Throttled(storage, throttle.clone()))
    } else {
        builder.storage(storage)
    }
}

/// Counters summed over all nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Counts {
    pub(crate) commands: u64,
    pub(crate) batches: u64,
    /// Storage calls that end in an fsync, or would on a real disk.
    pub(crate) syncs: u64,
    pub(crate) sync_nanos: u64,
    /// Bytes sent between nodes.
    pub(crate) wire_bytes: u64,
    /// Frames that a node or its transport dropped.
    pub(crate) dropped: u64,
    /// Frames that waited for room in a transport lane.
    pub(crate) held: u64,
    pub(crate) retransmissions: u64,
    /// Values that a node fetched because it fell behind.
    pub(crate) fetched: u64,
    pub(crate) frames: u64,
    pub(crate) udp_sends: u64,
    pub(crate) elections: u64,
    /// Each host's longest log write with its fsync since it started, in nanoseconds.
    pub(crate) longest_syncs: Vec<u64>,
}

impl Counts {
    /// Sums the counters of hosts, each given as the nodes of its groups.
    pub(crate) fn of<'a>(hosts: impl Iterator<Item = &'a [Node<Sink>]>) -> Self {
        let mut counts = Self { udp_sends: udp_sends().unwrap_or_default(), ..Self::default() };
        for nodes in hosts {
            // A host's groups share this histogram.
            let sync = nodes[0].metrics().sync;
            counts.syncs += sync.count;
            counts.sync_nanos += sync.sum;
            counts.longest_syncs.push(sync.max);

            for metrics in nodes.iter().map(Node::metrics) {
                counts.commands += metrics.commands_proposed;
                counts.batches += metrics.batches_proposed;
                counts.frames += metrics.transport.frames_sent;
                counts.wire_bytes += metrics.transport.bytes_sent;
                counts.dropped += metrics.dropped_full
                    + metrics.dropped_down
                    + metrics.dropped_too_large
                    + metrics.transport.dropped_oldest
                    + metrics.transport.dropped_down;
                counts.held += metrics.frames_held;
                counts.retransmissions += metrics.core.retransmissions;
                counts.fetched += metrics.core.values_fetched;
                counts.elections += metrics.core.campaigns;
            }
        }
        counts
    }
}

/// Returns the number of UDP sends in this network namespace. Linux only.
fn udp_sends() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = text.lines().filter(|line| line.starts_with("Udp:"));
    let column = lines.next()?.split(' ').position(|name| name == "OutDatagrams")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            commands: self.commands.saturating_sub(earlier.commands),
            batches: self.batches.saturating_sub(earlier.batches),
            syncs: self.syncs.saturating_sub(earlier.syncs),
            sync_nanos: self.sync_nanos.saturating_sub(earlier.sync_nanos),
            wire_bytes: self.wire_bytes.saturating_sub(earlier.wire_bytes),
            dropped: self.dropped.saturating_sub(earlier.dropped),
            held: self.held.saturating_sub(earlier.held),
            retransmissions: self.retransmissions.saturating_sub(earlier.retransmissions),
            fetched: self.fetched.saturating_sub(earlier.fetched),
            frames: self.frames.saturating_sub(earlier.frames),
            udp_sends: self.udp_sends.saturating_sub(earlier.udp_sends),
            elections: self.elections.saturating_sub(earlier.elections),
            longest_syncs: self.longest_syncs,
        }
    }
}

fn to_message(error: impl Display) -> String {
    error.to_string()
}
