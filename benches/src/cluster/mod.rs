//! An in-process cluster, used by the `bench` example and the `read` and `cluster` benchmarks.

mod machine;
mod relay;
mod setup;
mod throttle;

use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use paxos::core::port::{Storage, Transport};
use paxos::quic::Carrier;
use paxos::storage::{MemoryStorage, Wal, WalOptions};
use paxos::{Builder, MemoryNetwork, Node, NodeOptions};

pub use self::machine::Sink;
pub use self::setup::{CLUSTER, NodeSetup};
pub use self::throttle::Throttle;
use self::throttle::Throttled;

/// The time allowed for electing a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Above any load used here, so that no request is rejected and missed by the measurement.
const REQUESTS_MAX: usize = 1 << 18;

/// Long enough to wait behind 4,096 commands of 256 KiB, which are a gigabyte.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// The number of voters.
    pub replicas: u16,
    /// The network carrier, or `None` for the in-memory transport.
    pub carrier: Option<Carrier>,
    /// The time added to each round trip between nodes, over QUIC.
    pub round_trip: Option<Duration>,
    /// The directory of the logs, or `None` for in-memory storage.
    pub disk: Option<PathBuf>,
    /// The lease duration, if leases are used.
    pub lease: Option<Duration>,
    /// Whether disks can be throttled. That costs one thread per node, even with in-memory storage.
    pub throttled: bool,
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
#[derive(Debug)]
pub struct Cluster {
    /// The running nodes.
    pub nodes: Vec<Node<Sink>>,
    /// The setup and disk throttle of each node.
    pub setups: Vec<(NodeSetup, Throttle)>,
    /// The in-memory network, used if there is no carrier.
    pub network: MemoryNetwork,
}

impl Cluster {
    /// Starts the nodes.
    pub async fn start(plan: &Plan) -> Result<Self, String> {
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
    pub async fn leader(&self) -> Result<usize, String> {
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

    /// Shuts the nodes down. Fails if one had already stopped.
    pub async fn stop(self) -> Result<(), String> {
        if let Some(reason) = self.nodes.iter().find_map(|node| node.status().stopped) {
            return Err(format!("a node stopped: {reason}"));
        }
        for node in self.nodes {
            node.shutdown().await;
        }
        Ok(())
    }
}

/// Returns options under which a node queues every load.
pub fn node_options() -> NodeOptions {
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

fn to_message(error: impl Display) -> String {
    error.to_string()
}
