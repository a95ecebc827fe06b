//! Runs QUIC on the crate's sockets, also on one whose options were refused.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use quinn::udp::UdpSocketState;
use quinn::{AsyncUdpSocket, ClientConfig, Connection, Endpoint, EndpointConfig, ServerConfig};
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;

use crate::endpoint::{Purpose, endpoint_config, transport_config};
use crate::limits::Limits;
use crate::send_errors::SendErrors;

type Socket = Arc<dyn AsyncUdpSocket>;

fn bind() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").unwrap()
}

fn plain_socket() -> Socket {
    SendErrors::new().wrap(bind(), Err(io::ErrorKind::Unsupported.into())).unwrap()
}

fn usual_socket() -> Socket {
    SendErrors::new().runtime().wrap_udp_socket(bind()).unwrap()
}

/// Returns the client's and the server's end of a connection.
async fn connect(client: Socket, server: Socket) -> (Connection, Connection) {
    connect_to(client, server, endpoint_config()).await
}

async fn connect_to(
    client: Socket,
    server: Socket,
    server_endpoint: EndpointConfig,
) -> (Connection, Connection) {
    let certified = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
    let certificate = certified.cert.der();
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let server_config = ServerConfig::with_single_cert(vec![certificate.clone()], key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let mut client_config = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
    client_config.transport_config(transport_config(&Limits::default(), Purpose::Main));

    let open = |socket, endpoint, config| {
        let runtime = SendErrors::new().runtime();
        Endpoint::new_with_abstract_socket(endpoint, config, socket, runtime)
    };
    let client = open(client, endpoint_config(), None).unwrap();
    let server = open(server, server_endpoint, Some(server_config)).unwrap();

    let dialing = client.connect_with(client_config, server.local_addr().unwrap(), "node").unwrap();
    tokio::try_join!(dialing, async { server.accept().await.unwrap().await }).unwrap()
}

async fn assert_carries_a_stream(from: &Connection, to: &Connection) {
    let bytes: Vec<u8> = (0..=250).cycle().take(100_000).collect();
    let mut sending = from.open_uni().await.unwrap();
    sending.write_all(&bytes).await.unwrap();
    sending.finish().unwrap();

    let mut receiving = to.accept_uni().await.unwrap();
    assert_eq!(receiving.read_to_end(bytes.len()).await.unwrap(), bytes);
}

#[tokio::test]
async fn plain_socket_carries_streams_without_probing_the_mtu() {
    let (plain, usual) = connect(plain_socket(), usual_socket()).await;

    assert_carries_a_stream(&plain, &usual).await;
    assert_carries_a_stream(&usual, &plain).await;

    let stats = plain.stats();
    assert_eq!(stats.path.sent_plpmtud_probes, 0);
    assert_eq!(stats.udp_tx.ios, stats.udp_tx.datagrams, "each call sends one datagram");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn datagrams_grow_to_the_limit_of_the_peer() {
    for peer in [endpoint_config(), EndpointConfig::default()] {
        let limit = peer.get_max_udp_payload_size();
        let (client, server) = connect_to(usual_socket(), usual_socket(), peer).await;

        // The search ends within 20 bytes of the limit.
        let size = || u64::from(client.stats().path.current_mtu);
        let growing = async {
            while size() + 20 <= limit {
                assert_carries_a_stream(&client, &server).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(30), growing).await.unwrap();

        assert_carries_a_stream(&client, &server).await;
        assert!(size() <= limit);
    }
}

#[tokio::test]
async fn plain_socket_accepts_after_empty_and_oversized_datagrams() {
    let socket = plain_socket();
    for length in [0, 9000] {
        bind().send_to(&vec![0; length], socket.local_addr().unwrap()).unwrap();
    }

    let (usual, plain) = connect(usual_socket(), socket).await;
    assert_carries_a_stream(&usual, &plain).await;
}

#[tokio::test]
async fn socket_keeps_the_options_that_the_system_grants() {
    let granted = UdpSocketState::new((&bind()).into()).ok();
    let socket = usual_socket();

    assert_eq!(socket.may_fragment(), granted.as_ref().is_none_or(UdpSocketState::may_fragment));
    assert_eq!(socket.max_transmit_segments(), granted.map_or(1, |state| state.max_gso_segments()));
}
