//! Turns for handshakes, and their algorithms.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use futures::future::join_all;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_rustls::TlsConnector;

use super::*;

const BUFFER_BYTES: usize = 16 << 10;
const MOMENT: Duration = Duration::from_millis(100);

fn server() -> Arc<Tls> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = Pem::Text(made.signing_key.serialize_pem());
    Tls::load(TlsOptions::new(Pem::Text(made.cert.pem()), key)).unwrap()
}

/// Returns the client's and the server's end of a stream on which a `ClientHello` was sent.
async fn greeted() -> (DuplexStream, DuplexStream) {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut client = ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();

    let (mut near, far) = duplex(BUFFER_BYTES);
    near.write_all(&hello).await.unwrap();
    (near, far)
}

/// Runs the server for a moment. Returns whether it has answered the client.
async fn is_answered(tls: &Tls, mut near: DuplexStream, far: DuplexStream) -> bool {
    drop(timeout(MOMENT, tls.accept(far, None)).await);
    near.read_u8().await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn handshake_waits_for_a_turn_and_is_skipped_if_its_client_has_left() {
    let tls = server();
    let all_turns = tls.turns.free.acquire_many(tls.turns.free.available_permits() as u32).await;
    let (near, far) = greeted().await;
    assert!(!is_answered(&tls, near, far).await);
    drop(all_turns);

    let (mut near, far) = greeted().await;
    near.shutdown().await.unwrap();
    assert!(!is_answered(&tls, near, far).await);
}

#[tokio::test(start_paused = true)]
async fn clients_that_fall_silent_hold_no_turn() {
    let tls = server();
    let mut streams = Vec::new();
    for _ in 0..tls.turns.free.available_permits() {
        streams.extend([duplex(BUFFER_BYTES), greeted().await]);
    }
    let (_clients, silent): (Vec<_>, Vec<_>) = streams.into_iter().unzip();

    let (near, far) = greeted().await;
    tokio::select! {
        biased;
        _ = join_all(silent.into_iter().map(|far| tls.accept(far, None))) => unreachable!(),
        is_answered = is_answered(&tls, near, far) => assert!(is_answered),
    }
}

#[tokio::test(start_paused = true)]
async fn client_gets_its_first_group_without_another_round_trip() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = Pem::Text(made.signing_key.serialize_pem());
    let tls = Tls::load(TlsOptions::new(Pem::Text(made.cert.pem()), key)).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();

    let offers = [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, SECP256R1, X25519],
        vec![SECP384R1],
    ];
    for kx_groups in offers {
        for version in [&TLS12, &TLS13] {
            let mut provider = rustls::crypto::ring::default_provider();
            provider.kx_groups.clone_from(&kx_groups);
            let config = ClientConfig::builder_with_provider(provider.into())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let connector = TlsConnector::from(Arc::new(config));
            let (near, far) = duplex(BUFFER_BYTES);
            let connecting = connector.connect("localhost".try_into().unwrap(), near);
            let (client, _server) = tokio::try_join!(connecting, tls.accept(far, None)).unwrap();

            let (_, session) = client.get_ref();
            let group = session.negotiated_key_exchange_group().unwrap();
            assert_eq!(group.name(), kx_groups[0].name());
            assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
}
