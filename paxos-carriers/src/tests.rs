//! The checks that every carrier passes.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fmt::Debug;
use std::io::ErrorKind;

use adapter_kit::scenario;
use paxos_transport_quic::StreamCarrier;

use crate::shared_port::BACKLOG;

/// Starts a server that has only a new carrier, and returns its address and that carrier. The
/// server outlives the restarts of its node.
type Serve<C> = fn() -> (String, C);

pub(crate) async fn passes_the_suite<C: StreamCarrier + Clone>(serve: Serve<C>) {
    let servers = [serve(), serve(), serve()];
    let addresses = servers.each_ref().map(|(address, _)| address.as_str());
    let make =
        async |address: &str| servers.iter().find(|(own, _)| own == address).unwrap().1.clone();
    Box::pin(paxos::sim::suite::carrier(addresses, make)).await;
}

pub(crate) async fn passes_the_scenario<C: StreamCarrier + Clone>(serve: Serve<C>) {
    let servers = [serve(), serve(), serve()];
    let addresses = servers.each_ref().map(|(address, _)| address.clone());
    let run = scenario::run(addresses, |node, settings| settings.carrier(servers[node].1.clone()));
    Box::pin(run).await.unwrap();
}

/// `reason` is a part of the error that a refused dial returns.
pub(crate) async fn accepts_only_with_room<C>(serve: Serve<C>, reason: &str)
where
    C: StreamCarrier<Stream: Debug, Listener: Debug>,
{
    let (address, carrier) = serve();
    let refusal = async || carrier.connect(&address).await.unwrap_err().to_string();
    assert!(refusal().await.contains(reason));

    let listener = carrier.listen(&address).unwrap();
    assert_eq!(carrier.listen(&address).unwrap_err().kind(), ErrorKind::AddrInUse);
    for _ in 0..BACKLOG {
        carrier.connect(&address).await.unwrap();
    }
    assert!(refusal().await.contains(reason));

    drop(listener);
    assert!(refusal().await.contains(reason));
}

pub(crate) async fn dials_a_name_but_no_path<C: StreamCarrier<Stream: Debug>>(serve: Serve<C>) {
    let (address, carrier) = serve();
    let _listener = carrier.listen(&address).unwrap();
    carrier.connect(&address.replace("127.0.0.1", "localhost")).await.unwrap();

    let error = carrier.connect(&format!("{address}/counter?:1")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}
