//! Ed25519 keys that are derived from a seed.

use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::PrivatePkcs8KeyDer;

/// The PKCS#8 encoding of an Ed25519 private key, up to its 32-byte seed (RFC 8410 §7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

pub(crate) fn key_of(seed: &[u8; 32]) -> Result<KeyPair, rcgen::Error> {
    let encoded = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], seed].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&encoded, &PKCS_ED25519)
}
