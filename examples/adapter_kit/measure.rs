//! Measures a cluster with an adapter, so that a report can put it beside the built-in parts.

use std::error::Error;
use std::io;

use paxos::bench::{Bench, Load, Measurement};
use paxos::{App, Settings, TestCluster};

const NODES: usize = 3;

/// Runs the loads on a new cluster. `adapt` gets each node's settings and address, and may add a
/// carrier, a transport or a storage.
pub async fn measure<A: App<Command = u64> + Default>(
    loads: &[Load],
    adapt: impl AsyncFn(Settings, &str) -> io::Result<Settings>,
) -> Result<Vec<Measurement>, Box<dyn Error>> {
    let mut cluster = TestCluster::with_settings(NODES, Settings::default())?;
    let shared = cluster.settings_mut().clone();
    let mut nodes = Vec::new();
    for (index, address) in shared.peers.iter().enumerate() {
        *cluster.settings_mut() = adapt(shared.clone(), address).await?;
        nodes.push(Box::pin(cluster.open(index, A::default())).await?);
    }
    for node in &nodes {
        node.ready().await?;
    }

    // A lone client uses the first node. It must have the same role in each cluster.
    nodes.sort_by_cached_key(|node| node.leader() != node.id());
    let bench = Bench::commands(&nodes, |_| 1);
    let mut measurements = Vec::new();
    for load in loads {
        measurements.push(bench.run(*load).await?);
    }

    // These nodes must not take processor time from the next cluster.
    for index in 0..NODES {
        cluster.stop(index).await;
    }
    Ok(measurements)
}
