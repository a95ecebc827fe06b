//! Measures the carrier beside the built-in transports, in one report.

use std::error::Error;
use std::io;

use adapter_kit::measure;
use axum::serve::ListenerExt as _;
use paxos::bench::{Load, Report};
use paxos::quic::Carrier;
use tokio::net::TcpListener;

use crate::Counter;
use crate::carrier::WebSockets;

pub(crate) async fn compare(loads: &[Load]) -> Result<Report, Box<dyn Error>> {
    let quic = measure::<Counter>(loads, async |settings, _| Ok(settings)).await?;
    let tcp = measure::<Counter>(loads, async |settings, _| Ok(settings.transport([Carrier::Tcp])))
        .await?;
    let websocket = measure::<Counter>(loads, async |settings, address| {
        Ok(settings.carrier(serve_route(address).await?))
    })
    .await?;

    let setups = [("quic", quic), ("tcp", tcp), ("websocket", websocket)];
    Ok(Report::compare("a counter on three nodes", setups))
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
