//! Computes key pins: SHA-256 of the subject public key info (RFC 7469 §2.4).

use core::fmt::Write as _;

use paxos_core::membership::KeyPin;
use rustls::Error;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::server::ParsedCertificate;

/// Returns the first bytes of a pin in hexadecimal, for messages.
pub(crate) fn fingerprint(pin: &KeyPin) -> String {
    pin[..6].iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        text
    })
}

pub(crate) fn public_key_of(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(ParsedCertificate::try_from(certificate)?.subject_public_key_info())
}

/// Returns the SHA-256 of the certificate's subject public key info.
pub(crate) fn pin_of(certificate: &CertificateDer<'_>) -> Result<KeyPin, Error> {
    pin_of_key(&public_key_of(certificate)?)
}

/// Returns the pin of a certificate or a raw public key. The two cannot be confused: the second
/// ASN.1 element is a sequence in one and a bit string in the other.
pub(crate) fn pin_of_proven(shown: &CertificateDer<'_>) -> Result<KeyPin, Error> {
    pin_of(shown).or_else(|_| pin_of_key(shown))
}

/// Returns the SHA-256 of a subject public key info.
pub(crate) fn pin_of_key(key: &[u8]) -> Result<KeyPin, Error> {
    let suite = TLS13_AES_128_GCM_SHA256
        .tls13()
        .ok_or_else(|| Error::General("the suite named TLS 1.3 is not one".into()))?;
    let digest = suite.common.hash_provider.hash(key);
    KeyPin::try_from(digest.as_ref()).map_err(|_| Error::General("SHA-256 has 32 bytes".into()))
}
