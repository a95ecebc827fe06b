//! The options of a TLS port, and the reading of its files.

#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use core::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;

use paxos_transport_quic::Identity;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::ring::{DEFAULT_CIPHER_SUITES, default_provider};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, WebPkiClientVerifier};
use rustls::{NamedGroup, RootCertStore, ServerConfig, SupportedCipherSuite};

use crate::process::error::ProcessError;

const FILE_BYTES_MAX: u64 = 4 << 20;
static FAST_GROUPS: [&dyn SupportedKxGroup; 2] = [X25519, SECP256R1];

/// A source of certificates or of a key.
#[derive(Clone, Eq, PartialEq)]
#[non_exhaustive]
pub enum Pem {
    /// A file of up to 4 MiB, which may change.
    File(PathBuf),
    /// The text itself.
    Text(String),
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Text(_) => f.write_str("the given PEM text"),
        }
    }
}

impl Pem {
    /// Returns the current contents. It may block.
    pub fn read(&self) -> Result<Vec<u8>, ProcessError> {
        let file = match self {
            Self::File(path) => File::open(path),
            Self::Text(text) => return Ok(text.clone().into()),
        };

        let mut bytes = Vec::new();
        file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| self.unusable(&error))?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(self.unusable(&"it is larger than 4 MiB"));
        }
        Ok(bytes)
    }

    fn certificates(&self, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, ProcessError> {
        match CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(self.unusable(&"it holds no PEM certificate")),
            found => found.map_err(|error| self.unusable(&error)),
        }
    }

    fn revocation_lists(
        &self,
        bytes: &[u8],
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, ProcessError> {
        match CertificateRevocationListDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Ok(vec![bytes.to_vec().into()]),
            found => found.map_err(|error| self.unusable(&error)),
        }
    }

    fn unusable(&self, reason: &dyn fmt::Display) -> ProcessError {
        ProcessError::Tls { origin: format!("{self:?}"), reason: reason.to_string() }
    }
}

/// The certificates of a port, and the clients that it admits.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TlsOptions {
    /// The server's certificate chain.
    pub certificate: Pem,
    /// Its private key.
    pub key: Pem,
    /// If given, every client needs a certificate from one of these authorities.
    pub authority: Option<Pem>,
    /// The revocation lists of `authority`: any number as PEM, or one as DER.
    pub revocations: Option<Pem>,
    /// If not empty, a client's certificate must be for one of these hosts. Needs `authority`.
    pub client_names: Vec<ServerName<'static>>,
    /// The cipher suites, which also decide the versions. Default: rustls's for TLS 1.2 and 1.3.
    pub cipher_suites: Vec<SupportedCipherSuite>,
    /// The application protocols to negotiate, such as `h2`. Default none.
    pub alpn_protocols: Vec<Vec<u8>>,
}

/// One version of the files. Those that are not given are empty.
#[derive(Eq, PartialEq)]
pub(super) struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Vec<u8>,
    revocations: Vec<u8>,
}

/// One version of the files, ready for use.
pub(super) struct Loaded {
    pub(super) contents: Contents,
    pub(super) configs: Configs,
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// The same key and certificates, for their expiry.
    pub(super) identity: Option<Identity>,
}

/// The configurations of a port, which differ only in the key exchange.
///
/// A client usually sends its key for the group that it lists first. Any other group then costs
/// another round trip, after which the server signs without a turn. rustls picks P-384 whenever both
/// sides list it, so only a client that puts it before the other groups is offered it.
#[derive(Clone)]
pub(super) struct Configs {
    fast: Arc<ServerConfig>,
    p384: Arc<ServerConfig>,
}

impl Configs {
    pub(super) fn choose(self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        let is_slow = |name: &&NamedGroup| FAST_GROUPS.iter().all(|fast| fast.name() != **name);
        let mut before_fast = offered.iter().take_while(is_slow);
        if before_fast.any(|name| *name == SECP384R1.name()) { self.p384 } else { self.fast }
    }
}

impl TlsOptions {
    /// Returns options that admit any client.
    pub fn new(certificate: Pem, key: Pem) -> Self {
        Self {
            certificate,
            key,
            authority: None,
            revocations: None,
            client_names: Vec::new(),
            cipher_suites: DEFAULT_CIPHER_SUITES.to_vec(),
            alpn_protocols: Vec::new(),
        }
    }

    pub(super) fn read(&self) -> Result<Contents, ProcessError> {
        Ok(Contents {
            certificate: self.certificate.read()?,
            key: self.key.read()?,
            authority: self.authority.as_ref().map_or(Ok(Vec::new()), Pem::read)?,
            revocations: self.revocations.as_ref().map_or(Ok(Vec::new()), Pem::read)?,
        })
    }

    pub(super) fn parse(&self, contents: Contents) -> Result<Loaded, ProcessError> {
        let verifier = self.verifier(&contents)?;
        let chain = self.certificate.certificates(&contents.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key)
            .map_err(|_| self.key.unusable(&"it holds no unencrypted PEM private key"))?;

        let mut versions = rustls::DEFAULT_VERSIONS.to_vec();
        versions
            .retain(|version| self.cipher_suites.iter().any(|suite| suite.version() == *version));
        let config_with = |kx_groups| -> Result<Arc<ServerConfig>, rustls::Error> {
            let cipher_suites = self.cipher_suites.clone();
            let provider = CryptoProvider { cipher_suites, kx_groups, ..default_provider() };
            let mut config = ServerConfig::builder_with_provider(provider.into())
                .with_protocol_versions(&versions)?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_single_cert(chain.clone(), key.clone_key())?;
            config.alpn_protocols.clone_from(&self.alpn_protocols);
            Ok(Arc::new(config))
        };
        let unusable = |error: rustls::Error| {
            self.certificate.unusable(&format!("with {:?}: {error}", self.key))
        };
        let fast = config_with(FAST_GROUPS.to_vec()).map_err(unusable)?;
        let p384 = config_with(vec![SECP384R1]).map_err(unusable)?;

        let pem = [&contents.key[..], b"\n", &contents.certificate].concat();
        let identity = Identity::from_pem(&String::from_utf8_lossy(&pem)).ok();
        Ok(Loaded { contents, configs: Configs { fast, p384 }, verifier, identity })
    }

    fn verifier(&self, contents: &Contents) -> Result<Arc<dyn ClientCertVerifier>, ProcessError> {
        let Some(authority) = &self.authority else {
            if self.revocations.is_some() || !self.client_names.is_empty() {
                return Err(ProcessError::Tls {
                    origin: "`revocations` or `client_names`".to_owned(),
                    reason: "set `authority` too".to_owned(),
                });
            }
            return Ok(WebPkiClientVerifier::no_client_auth());
        };

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authority.certificates(&contents.authority)?);
        let builder =
            WebPkiClientVerifier::builder_with_provider(roots.into(), default_provider().into());
        let verifier = builder.clone().build().map_err(|error| authority.unusable(&error))?;
        let Some(revocations) = &self.revocations else { return Ok(verifier) };

        builder
            .with_crls(revocations.revocation_lists(&contents.revocations)?)
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| {
                revocations.unusable(&format!("it must hold version 2 lists: {error}"))
            })
    }
}
