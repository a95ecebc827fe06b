//! QUIC-specific behaviour: a peer that allows no streams.

use std::sync::Arc;
use std::time::Duration;

use paxos_transport_quic::Limits;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, TransportConfig};

use super::attack::{Aim, Attack, hello, opening};

/// Regression: the link stayed up forever, because it was not yet monitored when its greeting timed
/// out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_is_never_given_its_streams_ends() {
    let limits = Limits { handshake_timeout: Duration::from_secs(2), ..Limits::default() };
    let mut attack = Attack::new(&limits);
    let mut transport = TransportConfig::default();
    transport.max_concurrent_uni_streams(0_u32.into());
    let crypto = QuicClientConfig::try_from(attack.crypto(Aim::Link)).unwrap();
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport));
    let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connecting = endpoint.connect_with(config, attack.target, "replica.paxos.internal");
    let connection = connecting.unwrap().await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    stream.write_all(&opening(0, &hello())).await.unwrap();
    attack.host.up(2).await;
    attack.host.down(2).await;
    assert!(attack.host.handle.links().is_empty());
}
