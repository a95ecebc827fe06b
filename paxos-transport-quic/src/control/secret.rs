//! Derives a certificate authority from a shared secret.
//!
//! HKDF-SHA256 (RFC 5869) turns the secret into the seed of an Ed25519 key (RFC 8032), so every
//! holder of the secret computes the same authority and can certify its own key. Anyone can test
//! guesses of the secret against a certificate, so the secret must be random.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519,
};
use ring::hkdf::{HKDF_SHA256, Salt};
use rustls::pki_types::PrivatePkcs8KeyDer;

const SALT: &[u8] = b"multi-paxos shared secret";
const INFO: &[u8] = b"certificate authority 1";
const AUTHORITY_NAME: &str = "multi-paxos shared secret";
const HOLDER_NAME: &str = "control.paxos.internal";
/// The PKCS#8 encoding of an Ed25519 private key, up to its 32-byte seed (RFC 8410 §7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Returns the authority's certificate and one that it issued for `key`, in PEM. Neither expires in
/// practice.
pub(super) fn certify(secret: &[u8], key: &KeyPair) -> Result<[String; 2], rcgen::Error> {
    let authority_key = authority_key(secret)?;
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, AUTHORITY_NAME);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let root = authority.self_signed(&authority_key)?;
    let issuer = Issuer::new(authority, authority_key);
    let holder = CertificateParams::new(vec![HOLDER_NAME.into()])?.signed_by(key, &issuer)?;
    Ok([root.pem(), holder.pem()])
}

fn authority_key(secret: &[u8]) -> Result<KeyPair, rcgen::Error> {
    let mut seed = [0; 32];
    let extracted = Salt::new(HKDF_SHA256, SALT).extract(secret);
    let expanded = extracted.expand(&[INFO], HKDF_SHA256).and_then(|okm| okm.fill(&mut seed));
    expanded.expect("HKDF-SHA256 yields 32 bytes");
    let encoded = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], &seed].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&encoded, &PKCS_ED25519)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use core::fmt::Write as _;

    use super::*;

    /// Nodes of different releases must derive the same key. The expected value is from OpenSSL.
    #[test]
    fn derived_key_is_pinned() {
        let key = authority_key(b"test secret").unwrap();
        let mut hex = String::new();
        key.public_key_raw().iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
        assert_eq!(hex, "b1fe507e775b65da3d84fda96e8721d0e16f65293877da5ff875618afd31ed59");
    }
}
