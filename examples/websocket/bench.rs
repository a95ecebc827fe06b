//! Measures the carrier beside the built-in transports, in one report.

use std::error::Error;
use std::io;

use axum::serve::ListenerExt as _;
use paxos::bench::{Bench, Load, Measurement, Report};
use paxos::quic::Carrier;
use paxos::{Settings, TestCluster};
use tokio::net::TcpListener;

use crate::Counter;
use crate::carrier::WebSockets;

const NODES: usize = 3;

pub(crate) async fn compare(loads: &[Load]) -> Result<Report, Box<dyn Error>> {
    let quic = measure(loads, async |settings, _| Ok(settings)).await?;
    let tcp = measure(loads, async |settings, _| Ok(settings.transport([Carrier::Tcp]))).await?;
    let websocket =
        measure(loads, async |settings, address| Ok(settings.carrier(serve_route(address).await?)))
            .await?;

    let setups = [("quic", quic), ("tcp", tcp), ("websocket", websocket)];
    Ok(Report::compare("a counter on three nodes", setups))
}

/// Runs the loads on a new cluster. `adapt` gets each node's settings and address, and may add a
/// carrier, a transport or a storage.
async fn measure(
    loads: &[Load],
    adapt: impl AsyncFn(Settings, &str) -> io::Result<Settings>,
) -> Result<Vec<Measurement>, Box<dyn Error>> {
    let mut cluster = TestCluster::with_settings(NODES, Settings::default())?;
    let shared = cluster.settings_mut().clone();
    let mut nodes = Vec::new();
    for (index, address) in shared.peers.iter().enumerate() {
        *cluster.settings_mut() = adapt(shared.clone(), address).await?;
        nodes.push(Box::pin(cluster.open(index, Counter::default())).await?);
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

/// Returns a new carrier, and serves only its route at `address` until the runtime ends.
pub(crate) async fn serve_route(address: &str) -> io::Result<WebSockets> {
    // Small messages would otherwise wait for acknowledgements. `process.listen` sets this itself.
    let listener =
        TcpListener::bind(address).await?.tap_io(|socket| drop(socket.set_nodelay(true)));
    let carrier = WebSockets::default();
    tokio::spawn(axum::serve(listener, carrier.route()).into_future());
    Ok(carrier)
}
