//! Tests the carrier of messages in one process. Test a carrier of your own in the same two ways.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use adapter_kit::scenario;
use testkit::free_address;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::api::deliver;
use crate::unary::UnaryCarrier;

/// Starts a server that has only `Deliver`, and outlives the restarts of its node.
fn server() -> (String, UnaryCarrier) {
    let address = free_address();
    let carrier = UnaryCarrier::default();
    let served = carrier.clone();
    let service = tower::service_fn(move |request| {
        let carrier = served.clone();
        async move { Ok::<_, !>(deliver(&carrier, request).await) }
    });

    let incoming = TcpIncoming::bind(address).unwrap().with_nodelay(Some(true));
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
    (address.to_string(), carrier)
}

#[tokio::test(flavor = "multi_thread")]
async fn unary_carrier_passes_the_suite() {
    let servers = [server(), server(), server()];
    let addresses = servers.each_ref().map(|(address, _)| address.as_str());
    let make = async |address: Option<&str>| {
        let own = servers.iter().find(|(own, _)| Some(own.as_str()) == address);
        own.map_or_default(|(_, carrier)| carrier.clone())
    };
    println!("{}", Box::pin(paxos::sim::suite::message_carrier(addresses, make)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn unary_carrier_passes_the_shared_scenario() {
    let servers = [server(), server(), server()];
    let addresses = servers.each_ref().map(|(address, _)| address.clone());
    let adapt =
        |node: usize, settings: paxos::Settings| settings.message_carrier(servers[node].1.clone());
    Box::pin(scenario::run(addresses, adapt)).await.unwrap();
}
