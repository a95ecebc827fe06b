//! The TLS options of the client port, from etcd's flags.

mod policy;

use std::path::PathBuf;
use std::sync::Arc;

use paxos::process::tls::{Pem, Tls, TlsOptions};

use crate::config::url::Url;
pub(crate) use crate::server::tls::policy::Policy;

/// The PEM files of the client port.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct TlsFiles {
    pub(crate) key_pair: KeyPair,
    /// If given, every client needs a certificate from one of the authorities in this file.
    pub(crate) authority: Option<PathBuf>,
    pub(crate) revocations: Option<PathBuf>,
    pub(crate) policy: Policy,
}

/// The server's certificate and private key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum KeyPair {
    Files { certificate: PathBuf, key: PathBuf },
    SelfSigned { certificate: String, key: String },
}

impl KeyPair {
    pub(crate) fn self_signed(urls: &[Url]) -> Result<Self, String> {
        let hosts = urls.iter().filter_map(|url| url.address.rsplit_once(':'));
        let hosts: Vec<_> = hosts.map(|(host, _)| host.replace(['[', ']'], "")).collect();

        let failed =
            |error: rcgen::Error| format!("cannot make a certificate for --auto-tls: {error}");
        // rcgen's default is P-384, which makes every handshake far slower.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let params = rcgen::CertificateParams::new(hosts).map_err(failed)?;
        let certificate = params.self_signed(&key).map_err(failed)?;
        Ok(Self::SelfSigned { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

impl TlsFiles {
    pub(crate) fn load(self) -> Result<Arc<Tls>, String> {
        let [certificate, key] = match self.key_pair {
            KeyPair::Files { certificate, key } => [certificate, key].map(Pem::File),
            KeyPair::SelfSigned { certificate, key } => [certificate, key].map(Pem::Text),
        };

        let mut options = TlsOptions::new(certificate, key);
        options.authority = self.authority.map(Pem::File);
        options.revocations = self.revocations.map(Pem::File);
        options.client_names = self.policy.client_names();
        options.cipher_suites = self.policy.cipher_suites()?;
        options.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Tls::load(options)?)
    }
}
