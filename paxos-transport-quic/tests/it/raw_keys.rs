//! Raw public keys instead of certificates, with the same pins and the same refusals.

use std::sync::Arc;

use paxos_core::port::{Lane, Sent};
use paxos_transport_quic::{Authority, Identity, Limits, QuicError, QuicOptions, QuicTransport};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::ClientConfig;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::CertifiedKey;

use super::attack::{Aim, Attack, Credulous, hello, opening};
use super::support::{self, Host, Seat, frame, id, life, membership};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_public_keys_link_members_by_the_same_pins() {
    let mut seats = [Seat::new(1), Seat::new(2), Seat::new(3)];
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    // Replica 3 has a key that the others have not pinned.
    let stranger = Identity::generate().unwrap();
    let mut own = seats[2].member.clone();
    own.keys = vec![stranger.pin()];
    seats[2].identity = Some(stranger);
    let view_three = membership(vec![seats[0].member.clone(), seats[1].member.clone(), own]);
    let mut views = [&members, &members, &view_three].into_iter();
    let [mut one, mut two, mut three] = seats.map(|mut seat| {
        Host::start(seat.options(views.next().unwrap()).raw_public_keys(), life(1))
    });
    one.up(2).await;
    two.up(1).await;
    for lane in [Lane::Control, Lane::Log, Lane::Bulk] {
        assert_eq!(one.send(2, frame(lane, &b"raw"[..])), Sent::Queued);
        assert_eq!(&two.frame().await[..], b"raw");
    }
    for host in [&mut one, &mut three] {
        let (_, reason) = host.refused("not pinned").await;
        assert!(reason.starts_with("wrong key"), "{reason}");
    }
    three.no_up().await;
    assert_eq!(one.handle.links().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_and_raw_key_mismatch_is_reported_on_both_sides() {
    let (mut seats, members) = support::seats(2);
    let mut one = Host::start(seats[0].options(&members), life(1));
    let mut two = Host::start(seats[1].options(&members).raw_public_keys(), life(1));
    for host in [&mut one, &mut two] {
        // Each host reports the mismatch both as dialler and as listener.
        for who in ["refused by the peer", "wrong key: TLS negotiation failed"] {
            let (_, reason) = host.refused(who).await;
            assert!(
                reason.contains("uses a raw public key and the other a certificate"),
                "{reason}"
            );
        }
        host.no_up().await;
    }
}

/// Returns a TLS configuration that presents the peer's raw key and signs with `signer`.
fn raw(attack: &Attack, signer: &KeyPair) -> ClientConfig {
    let private = PrivatePkcs8KeyDer::from(signer.serialize_der());
    let signer = rustls::crypto::ring::sign::any_supported_type(&private.into()).unwrap();
    let shown = CertifiedKey::new(vec![attack.key.subject_public_key_info().into()], signer);
    let mut crypto = attack.crypto(Aim::Link);
    crypto.dangerous().set_certificate_verifier(Arc::new(Credulous { raw: true }));
    crypto.client_auth_cert_resolver =
        Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::new(shown)));
    crypto
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_key_with_a_wrong_signature_is_refused() {
    let mut attack = Attack::on(&Limits::default(), QuicOptions::raw_public_keys);
    attack.refused_by_tls(raw(&attack, &KeyPair::generate().unwrap())).await;
    let mut honest = attack.connect_with(raw(&attack, &attack.key)).await;
    honest.say(&opening(0, &hello())).await;
    attack.host.up(2).await;
}

#[tokio::test]
async fn authority_with_raw_keys_is_an_error() {
    let (mut seats, members) = support::seats(1);
    let key = KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(Vec::new()).unwrap().self_signed(&key).unwrap();
    let authority = Authority::from_pem(support::CLUSTER, &certificate.pem()).unwrap();
    let options = seats[0].options_for(&support::format(id(1), &members));
    let refused = QuicTransport::new(options.raw_public_keys().authority(authority)).unwrap_err();
    assert!(matches!(refused, QuicError::NothingToCertify), "{refused}");
}
