//! Measures the carrier beside TCP, in one report.

use std::error::Error;
use std::io;

use adapter_kit::measure;
use paxos::bench::{Load, Report};
use paxos::quic::Carrier;
use tokio::net::TcpListener;
use tonic::service::Routes;

use crate::api::Numbers;
use crate::carrier::GrpcCarrier;

pub(crate) async fn compare(loads: &[Load]) -> Result<Report, Box<dyn Error>> {
    let tcp = measure::<Numbers>(loads, async |settings, _| Ok(settings.transport([Carrier::Tcp])));
    let tcp = tcp.await?;
    let grpc = measure::<Numbers>(loads, async |settings, address| {
        Ok(settings.carrier(serve_carrier(address).await?))
    });
    let grpc = grpc.await?;

    Ok(Report::compare("a set of one number on three nodes", [("tcp", tcp), ("grpc", grpc)]))
}

/// Returns a new carrier, and serves only that at `address` until the runtime ends.
pub(crate) async fn serve_carrier(address: &str) -> io::Result<GrpcCarrier> {
    let carrier = GrpcCarrier::default();
    crate::spawn_server(TcpListener::bind(address).await?, Routes::new(carrier.clone()));
    Ok(carrier)
}
