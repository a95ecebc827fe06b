//! TLS on the client port. Renewed certificate files are picked up without a restart.

mod policy;

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use paxos::quic::Identity;
use paxos::{Problem, Problems};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use crate::config::url::Url;
use crate::metrics::Metrics;
pub(crate) use crate::server::tls::policy::Policy;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const FILE_BYTES_MAX: u64 = 4 << 20;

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

        let made = rcgen::generate_simple_self_signed(hosts)
            .map_err(|error| format!("cannot make a certificate for --auto-tls: {error}"))?;
        Ok(Self::SelfSigned { certificate: made.cert.pem(), key: made.signing_key.serialize_pem() })
    }
}

#[derive(Clone, Eq, PartialEq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
    revocations: Option<Vec<u8>>,
}

/// The current certificates.
pub(crate) type Tls = watch::Receiver<Loaded>;

/// One version of the files, ready for use.
pub(crate) struct Loaded {
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) policy: Policy,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The same key and certificates, for their expiry.
    identity: Option<Identity>,
}

/// Waits until changed files would refuse a connected client's certificates, and returns why.
pub(crate) async fn revoked(mut tls: Tls, chain: &[CertificateDer<'_>]) -> rustls::Error {
    while let Some((certificate, intermediates)) = chain.split_first()
        && tls.changed().await.is_ok()
    {
        let verifier = Arc::clone(&tls.borrow().verifier);
        if let Err(error) = verifier.verify_client_cert(certificate, intermediates, UnixTime::now())
        {
            return error;
        }
    }
    std::future::pending().await
}

/// Keeps the certificate's expiry in the metrics and, when it is near, among the problems.
pub(crate) async fn report_expiry(tls: Tls, metrics: Arc<Metrics>, problems: Problems) {
    const PROBLEM: &str = "client_port_certificate_expiry";

    loop {
        let identity = tls.borrow().identity.clone();
        let expiry = identity.as_ref().and_then(Identity::expires_at).unwrap_or(UNIX_EPOCH);
        let seconds = expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        metrics.certificate_expiry.store(seconds, Ordering::Relaxed);

        if identity.is_some_and(|identity| identity.needs_renewal()) {
            let time = humantime::format_rfc3339_seconds(expiry);
            let cause = format!("the client port's certificate is valid only until {time}");
            problems.report(Problem::warning(PROBLEM, cause, "renew --cert-file"));
        } else {
            problems.clear(PROBLEM);
        }
        sleep(RELOAD_INTERVAL).await;
    }
}

/// Reads the PEM file that `flag` names.
pub(crate) fn read(flag: &str, path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| format!("cannot read {flag} {}: {error}", path.display()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{flag} {} is larger than 4 MiB", path.display()));
    }
    Ok(bytes)
}

fn certificates(flag: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(format!("{flag} holds no PEM certificate")),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("{flag} is not valid PEM: {error}")),
    }
}

/// Parses any number of lists as PEM, or one as DER.
fn revocation_lists(bytes: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    match CertificateRevocationListDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Ok(vec![bytes.to_vec().into()]),
        found => found.map_err(|error| format!("--client-crl-file is not valid PEM: {error}")),
    }
}

impl TlsFiles {
    /// Loads the files, and keeps checking them for changes until the result is dropped.
    pub(crate) fn watch(self) -> Result<Tls, String> {
        let contents = self.read()?;
        let (sender, current) = watch::channel(self.load(&contents)?);
        tokio::spawn(self.reload(contents, sender));
        Ok(current)
    }

    async fn reload(self, contents: Contents, current: watch::Sender<Loaded>) {
        let mut last = Ok(contents);
        while !current.is_closed() {
            sleep(RELOAD_INTERVAL).await;
            let files = self.clone();
            let Ok(read) = spawn_blocking(move || files.read()).await else { return };
            if read == last {
                continue;
            }

            match read.clone().and_then(|contents| self.load(&contents)) {
                Ok(loaded) => {
                    current.send_replace(loaded);
                    tracing::info!("loaded the changed certificates of the client port");
                }
                Err(error) => tracing::warn!("keeping the previous certificates: {error}"),
            }
            last = read;
        }
    }

    fn read(&self) -> Result<Contents, String> {
        let authority = self.authority.as_ref().map(|path| read("--trusted-ca-file", path));
        let revocations = self.revocations.as_ref().map(|path| read("--client-crl-file", path));
        let [certificate, key] = match &self.key_pair {
            KeyPair::Files { certificate, key } => {
                [read("--cert-file", certificate)?, read("--key-file", key)?]
            }
            KeyPair::SelfSigned { certificate, key } => {
                [certificate, key].map(|pem| pem.clone().into())
            }
        };
        Ok(Contents {
            certificate,
            key,
            authority: authority.transpose()?,
            revocations: revocations.transpose()?,
        })
    }

    fn load(&self, contents: &Contents) -> Result<Loaded, String> {
        let (provider, versions) = self.policy.provider()?;
        let provider = Arc::new(provider);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .expect("each of these versions has a cipher suite");

        let verifier = match &contents.authority {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(pem) => {
                let unusable = |why: String| format!("cannot use --trusted-ca-file: {why}");
                let mut roots = RootCertStore::empty();
                for certificate in certificates("--trusted-ca-file", pem)? {
                    roots.add(certificate).map_err(|error| unusable(error.to_string()))?;
                }

                let lists = contents.revocations.as_deref().map(revocation_lists).transpose()?;
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider)
                    .with_crls(lists.unwrap_or_default())
                    .allow_unknown_revocation_status()
                    .build()
                    .map_err(|error| {
                        format!("--client-crl-file must hold version 2 lists: {error}")
                    })?
            }
        };

        let [chain, key] = match &self.key_pair {
            KeyPair::Files { certificate, key } => [certificate.display(), key.display()],
            KeyPair::SelfSigned { .. } => {
                ["of --auto-tls", "its key"].map(|text| Path::new(text).display())
            }
        };
        let private = PrivateKeyDer::from_pem_slice(&contents.key)
            .map_err(|_| format!("--key-file {key} holds no unencrypted PEM private key"))?;
        let mut config = builder
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(certificates("--cert-file", &contents.certificate)?, private)
            .map_err(|error| format!("cannot use the certificate {chain} with {key}: {error}"))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

        let pem = [&contents.key[..], b"\n", &contents.certificate].concat();
        let identity = Identity::from_pem(&String::from_utf8_lossy(&pem)).ok();
        Ok(Loaded {
            acceptor: Arc::new(config).into(),
            policy: self.policy.clone(),
            verifier,
            identity,
        })
    }
}
