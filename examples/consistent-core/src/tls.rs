//! TLS on the client port. Renewed certificate files are picked up without a restart.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The PEM files of the client port.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct TlsFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// If given, every client needs a certificate from one of the authorities in this file.
    pub(crate) authority: Option<PathBuf>,
}

#[derive(Clone, Eq, PartialEq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
}

/// The acceptor for the current certificates.
pub(crate) type Tls = watch::Receiver<TlsAcceptor>;

/// Reads the PEM file that `flag` names.
pub(crate) fn read(flag: &str, path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| format!("cannot read {flag} {}: {error}", path.display()))?;
    Ok(bytes)
}

fn certificates(flag: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(format!("{flag} holds no PEM certificate")),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("{flag} is not valid PEM: {error}")),
    }
}

impl TlsFiles {
    /// Loads the files, and keeps checking them for changes until the result is dropped.
    pub(crate) fn watch(self) -> Result<Tls, String> {
        let contents = self.read()?;
        let (sender, current) = watch::channel(self.acceptor(&contents)?);
        tokio::spawn(self.reload(contents, sender));
        Ok(current)
    }

    async fn reload(self, contents: Contents, current: watch::Sender<TlsAcceptor>) {
        let mut last = Ok(contents);
        while !current.is_closed() {
            sleep(RELOAD_INTERVAL).await;
            let files = self.clone();
            let Ok(read) = spawn_blocking(move || files.read()).await else { return };
            if read == last {
                continue;
            }
            match read.clone().and_then(|contents| self.acceptor(&contents)) {
                Ok(acceptor) => {
                    current.send_replace(acceptor);
                    tracing::info!("loaded the changed certificates of the client port");
                }
                Err(error) => tracing::warn!("keeping the previous certificates: {error}"),
            }
            last = read;
        }
    }

    fn read(&self) -> Result<Contents, String> {
        let authority = self.authority.as_ref().map(|path| read("--trusted-ca-file", path));
        Ok(Contents {
            certificate: read("--cert-file", &self.certificate)?,
            key: read("--key-file", &self.key)?,
            authority: authority.transpose()?,
        })
    }

    fn acceptor(&self, contents: &Contents) -> Result<TlsAcceptor, String> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3");
        let builder = match &contents.authority {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                let unusable = |why: String| format!("cannot use --trusted-ca-file: {why}");
                let mut roots = RootCertStore::empty();
                for certificate in certificates("--trusted-ca-file", pem)? {
                    roots.add(certificate).map_err(|error| unusable(error.to_string()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.build().map_err(|error| unusable(error.to_string()))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let (chain, key) = (self.certificate.display(), self.key.display());
        let private = PrivateKeyDer::from_pem_slice(&contents.key)
            .map_err(|_| format!("--key-file {key} holds no unencrypted PEM private key"))?;
        let mut config = builder
            .with_single_cert(certificates("--cert-file", &contents.certificate)?, private)
            .map_err(|error| format!("cannot use the certificate {chain} with {key}: {error}"))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config).into())
    }
}
