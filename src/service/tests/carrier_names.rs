//! The names that a custom carrier is given, and its time limit.

use std::io;

use futures::future::join_all;
use paxos_transport_quic::StreamCarrier;

use super::access::dialer;
use super::support::nodes::connected;
use super::transports::Pipes;
use super::*;
use crate::service::control::exchange::describe;

/// [`Pipes`] tell these names from their lower-case forms, which also sort differently.
fn names_with_capitals() -> Vec<String> {
    ["PeerZ:1", "Peera:1", "PeerM:1", "PeerJoins:1", "Client:1"].map(String::from).to_vec()
}

fn sorted_addresses(node: &AppNode<Words>) -> Vec<String> {
    let membership = node.membership().unwrap();
    let addresses = membership.members().flat_map(|member| member.addresses.clone());
    let mut addresses: Vec<_> = addresses.collect();
    addresses.sort();
    addresses
}

#[tokio::test]
async fn founders_a_joiner_and_a_client_reach_names_with_capitals() {
    let mut site = Site::new().await;
    site.addresses = names_with_capitals();
    let pipes = Pipes::default();
    let founders = (0..3).map(|node| start_ready(site.settings(node).carrier(pipes.clone())));
    let founders = join_all(founders).await;

    // These two learn most names from the membership, and no founder lists the joiner.
    let seeded = |node| site.listing(node, &[0]).carrier(pipes.clone());
    let joiner = start_ready(seeded(3).advertise(&site.addresses[3])).await;
    let client = connected(&seeded(4)).await;
    assert_eq!(sorted_addresses(&joiner), ["PeerJoins:1", "PeerM:1", "PeerZ:1", "Peera:1"]);

    founders[0].shutdown().await.unwrap();
    assert_eq!(say(&joiner, "first").await, 1);
    assert_eq!(client.execute("first".into()).await, Ok(2));
}

#[tokio::test]
async fn names_stored_in_lower_case_reach_the_carrier_as_the_settings_write_them() {
    let mut site = Site::new().await;
    let written = names_with_capitals();
    let lower_case = written.iter().map(|name| name.to_ascii_lowercase()).collect();
    let pipes = Pipes::default();

    for (addresses, expected) in [(lower_case, 1), (written, 2)] {
        site.addresses = addresses;
        let settings = |node| site.settings(node).carrier(pipes.clone());
        let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
        let client = connected(&settings(4)).await;
        assert_eq!(client.execute("first".into()).await, Ok(expected));
        assert_eq!(sorted_addresses(&nodes[0]), ["peera:1", "peerm:1", "peerz:1"]);

        for node in nodes {
            node.shutdown().await.unwrap();
        }
    }
}

struct Stalled;

impl StreamCarrier for Stalled {
    type Stream = tokio::io::DuplexStream;
    type Listener = ();

    fn listen(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    async fn accept(&self, (): &mut ()) -> io::Result<Self::Stream> {
        core::future::pending().await
    }

    async fn connect(&self, _: &str) -> io::Result<Self::Stream> {
        core::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn slow_carrier_is_named_with_its_limit() {
    let mut settings = Settings::new("dir", ["Peer:1"], Secret::generate()).carrier(Stalled);
    settings.network.handshake_timeout = Duration::from_secs(3);

    let error = describe(&dialer(&settings), "Peer:1", None).await.unwrap_err();
    assert!(error.contains("the carrier did not connect within 3s"), "{error}");
    assert!(error.contains("`network.handshake_timeout`"), "{error}");
}
