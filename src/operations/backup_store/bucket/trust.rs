//! Verifies the certificate of a bucket's server.
//!
//! # Invariants
//!
//! - A certificate is accepted only if it is trusted itself or has a trusted issuer, is within its
//!   dates, and names the server, which must prove that it has the key.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::kx_group;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

#[derive(Debug)]
pub(super) struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl Trust {
    pub(super) fn nobody() -> Self {
        Self::new(Vec::new())
    }

    /// Reads `ca_file`, and the system's certificates or those that `SSL_CERT_FILE` and `SSL_CERT_DIR`
    /// name. Blocks on the disk.
    pub(super) fn load(ca_file: Option<&Path>) -> io::Result<Self> {
        let system = rustls_native_certs::load_native_certs();
        let mut certificates = system.certs;
        if let Some(path) = ca_file {
            let unusable =
                |error| io::Error::other(format!("{error} in the CA file {}", path.display()));
            certificates.extend(read_pem(path).map_err(unusable)?);
        }

        match system.errors.first() {
            Some(error) if certificates.is_empty() => Err(io::Error::other(error.to_string())),
            Some(_) | None => Ok(Self::new(certificates)),
        }
    }

    /// Also trusts the certificates in `pem`.
    pub(super) fn with_pem(mut self, pem: &str) -> Self {
        self.certificates
            .extend(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        Self::new(self.certificates)
    }

    fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());

        let provider = CryptoProvider::get_default().cloned().unwrap_or_else(own_provider);
        Self { certificates, roots, provider }
    }

    pub(super) fn into_config(self) -> io::Result<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider));
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        Ok(builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth())
    }
}

/// rustls would put P-384 first, which is far slower in ring. It stays for servers that need it.
#[allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]
fn own_provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..crypto::ring::default_provider() })
}

fn read_pem(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = paxos_env::fs::read(path)?;
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(&text).map_while(Result::ok).collect();
    if certificates.is_empty() {
        return Err(io::Error::other("no PEM certificate"));
    }
    Ok(certificates)
}

/// Returns whether a certificate lacks a trusted issuer, or is an authority's own, as those of
/// `openssl req -x509` are. `webpki` reports either only after it has checked the dates.
pub(super) fn is_untrusted(error: &Error) -> bool {
    let Error::InvalidCertificate(reason) = error else { return false };
    if let CertificateError::Other(other) = reason {
        return matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity));
    }
    matches!(reason, CertificateError::UnknownIssuer | CertificateError::BadSignature)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let is_trusted_itself = self.certificates.iter().any(|trusted| **trusted == **end_entity);

        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            algorithms,
        ) {
            Err(error) if is_trusted_itself && is_untrusted(&error) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn first_key_share_is_x25519() {
        let config = Trust::nobody().into_config().unwrap();
        assert_eq!(config.crypto_provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test acts as the program")]
    fn provider_that_the_program_installed_is_used() {
        if !testkit::in_child_process(&[]) {
            return;
        }
        let mut provider = CryptoProvider::clone(&Trust::nobody().provider);
        assert!(provider.cipher_suites.len() > 1);
        provider.cipher_suites.truncate(1);
        provider.install_default().unwrap();

        let config = Trust::nobody().into_config().unwrap();
        assert_eq!(config.crypto_provider().cipher_suites.len(), 1);
    }
}
