//! Derives a certificate authority from a shared secret.
//!
//! HKDF-SHA256 (RFC 5869) turns the secret into the seed of an Ed25519 key (RFC 8032), so every
//! holder of the secret computes the same authority and can certify its own key. Anyone can test
//! guesses of the secret against a certificate, so the secret must be random.
//!
//! A second authority certifies clients. A *client secret* holds its seed and the public key of the
//! first, so its holder can recognize a node but cannot pass for one.

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SignatureAlgorithm,
};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::named::NamedSecret;
use crate::ed25519::key_of;

const SALT: &[u8] = b"multi-paxos shared secret";
pub(super) const INFO: &[u8] = b"certificate authority 1";
const AUTHORITY_NAME: &str = "multi-paxos shared secret";
const CLIENT_INFO: &[u8] = b"client authority 1";
const CLIENT_AUTHORITY_NAME: &str = "multi-paxos client secret";
pub(super) const CLIENT_PREFIX: &str = "paxos-client-";
const HOLDER_NAME: &str = "control.paxos.internal";

/// An Ed25519 public key.
pub(super) struct PublicKey(pub(super) Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// Returns three certificates in PEM: the nodes' authority's, one for `key`, and the clients'
/// authority's. None expires in practice. For a client secret, the clients' authority signs them.
pub(super) fn certify(secret: &[u8], key: &KeyPair) -> Result<[String; 3], rcgen::Error> {
    if let Some(named) = NamedSecret::parse(secret) {
        return named.certify(key);
    }

    let (client_seed, node_key) = client_parts(secret)?;
    let issuer = match parse_client_secret(secret) {
        Some(_) => Issuer::new(authority(CLIENT_AUTHORITY_NAME), key_of(&client_seed)?),
        None => Issuer::new(authority(AUTHORITY_NAME), key_of(&seed(secret, INFO))?),
    };

    // Self-signed, so that no chain leads from a client to the nodes' authority.
    let client_root = authority(CLIENT_AUTHORITY_NAME).self_signed(&key_of(&client_seed)?)?;
    chain(key, &issuer, &node_key, &client_root)
}

/// Returns the result of [`certify`], in which `issuer` certifies `key`.
pub(super) fn chain(
    key: &KeyPair,
    issuer: &Issuer<'_, KeyPair>,
    node_key: &PublicKey,
    client_root: &Certificate,
) -> Result<[String; 3], rcgen::Error> {
    // Only the name and the key of a trust anchor count, not its signature.
    let node_root = authority(AUTHORITY_NAME).signed_by(node_key, issuer)?;
    let holder = CertificateParams::new(vec![HOLDER_NAME.into()])?.signed_by(key, issuer)?;
    Ok([node_root.pem(), holder.pem(), client_root.pem()])
}

/// Returns the client secret that belongs to `secret`. That of any client's secret is itself.
pub(super) fn client_secret(secret: &[u8]) -> Result<String, rcgen::Error> {
    if NamedSecret::parse(secret).is_some() {
        return Ok(String::from_utf8_lossy(secret).into_owned());
    }

    let (client_seed, node_key) = client_parts(secret)?;
    Ok(format!("{CLIENT_PREFIX}{}{}", to_hex(&client_seed), to_hex(&node_key.0)))
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

pub(super) fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    digits.chunks(2).map(byte).collect()
}

/// Returns the seed of the clients' authority and the key of the nodes', from either kind of secret.
fn client_parts(secret: &[u8]) -> Result<([u8; 32], PublicKey), rcgen::Error> {
    if let Some(parts) = parse_client_secret(secret) {
        return Ok(parts);
    }
    let node_key = key_of(&seed(secret, INFO))?.public_key_raw().to_vec();
    Ok((seed(secret, CLIENT_INFO), PublicKey(node_key)))
}

fn parse_client_secret(secret: &[u8]) -> Option<([u8; 32], PublicKey)> {
    let digits = secret.strip_prefix(CLIENT_PREFIX.as_bytes()).filter(|rest| rest.len() == 128)?;
    let bytes = from_hex(digits)?;
    let (client_seed, node_key) = bytes.split_first_chunk()?;
    Some((*client_seed, PublicKey(node_key.to_vec())))
}

pub(super) fn authority(name: &str) -> CertificateParams {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, name);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    authority
}

pub(super) fn seed(secret: &[u8], info: &[u8]) -> [u8; 32] {
    let mut seed = [0; 32];
    let extracted = Salt::new(HKDF_SHA256, SALT).extract(secret);
    let expanded = extracted.expand(&[info], HKDF_SHA256).and_then(|okm| okm.fill(&mut seed));
    expanded.expect("HKDF-SHA256 yields 32 bytes");
    seed
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use core::fmt::Write as _;

    use super::*;

    /// Nodes of different releases must derive the same key. The expected value is from OpenSSL.
    #[test]
    fn derived_key_is_pinned() {
        let key = key_of(&seed(b"test secret", INFO)).unwrap();
        let mut hex = String::new();
        key.public_key_raw().iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
        assert_eq!(hex, "b1fe507e775b65da3d84fda96e8721d0e16f65293877da5ff875618afd31ed59");
    }

    /// The expected seed is from Python's `hmac`.
    #[test]
    fn client_secret_is_pinned() {
        let expected = "paxos-client-\
            8018773ad52add2c7f30ef47dd69b4a74354fc371b6f862b23dad0a8837edb4a\
            b1fe507e775b65da3d84fda96e8721d0e16f65293877da5ff875618afd31ed59";
        assert_eq!(client_secret(b"test secret").unwrap(), expected);
        assert_eq!(client_secret(expected.as_bytes()).unwrap(), expected);
    }
}
