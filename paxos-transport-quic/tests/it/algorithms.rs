//! The algorithms of keys and handshakes, which an update of rustls or rcgen must not change.

use std::fs;
use std::sync::Arc;

use paxos_transport_quic::{Identity, Limits};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
use rustls::{CipherSuite, NamedGroup};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::attack::{Aim, Attack};
use super::support::{Host, Seat, life, membership};

#[test]
fn generated_key_is_on_p256() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.pem");
    Identity::load_or_generate(&path).unwrap();

    let key = KeyPair::from_pem(&fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
}

#[tokio::test]
async fn peer_that_offers_every_algorithm_gets_x25519_and_aes() {
    let peer = Attack::new(&Limits::default());
    let connector = TlsConnector::from(Arc::new(peer.crypto(Aim::Link)));
    let socket = TcpStream::connect(peer.target).await.unwrap();
    let stream = connector.connect("x.internal".try_into().unwrap(), socket).await.unwrap();

    let (_, session) = stream.get_ref();
    let suite = session.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    assert_eq!(suite, CipherSuite::TLS13_AES_256_GCM_SHA384);
}

#[tokio::test]
async fn replica_with_a_p384_key_links() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
    let identity = Identity::from_pem(&key.serialize_pem()).unwrap();
    let mut seats = [Seat::new(1), Seat::new(2)];
    seats[0].member.keys = vec![identity.pin()];
    seats[0].identity = Some(identity);

    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let [_one, mut two] = seats.map(|mut seat| Host::start(seat.options(&members), life(1)));
    two.up(1).await;
}
