//! A client's socket, with or without TLS. New connections use renewed certificate files.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use clap::Args;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::listen::Protections;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The options that protect a client port of any protocol.
#[derive(Args, Clone, Debug, Default, Eq, PartialEq)]
pub struct PortOptions {
    /// Serve clients only over TLS, with this PEM certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// The PEM key of that certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Require a client certificate from an authority in this PEM file
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Let `run` serve clients with fewer protections than at its last start
    #[arg(long)]
    drop_protections: bool,
}

impl PortOptions {
    /// Reads the files, if TLS is on.
    pub fn load(&self) -> Result<Option<Arc<Tls>>, String> {
        let authority = self.tls_ca_cert_file.clone();
        let files = self.tls_cert_file.clone().zip(self.tls_key_file.clone());
        let tls =
            files.map(|(certificate, key)| Tls::new(TlsFiles { certificate, key, authority }));
        Ok(tls.transpose()?.map(Arc::new))
    }

    /// Returns the protections that are on.
    pub fn protections(&self) -> Protections {
        let flags = [
            self.tls_cert_file.as_ref().map(|_| "--tls-cert-file"),
            self.tls_ca_cert_file.as_ref().map(|_| "--tls-ca-cert-file"),
        ];
        Protections {
            flags: flags.into_iter().flatten().collect(),
            may_drop: self.drop_protections,
        }
    }
}

/// The receiving half of a connection.
pub type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
/// The sending half of a connection.
pub type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// The two directions of a connection.
pub struct Socket {
    /// The client's bytes.
    pub reader: Reader,
    /// The server's bytes, which must be flushed.
    pub writer: Writer,
    /// The client's address.
    pub peer: Option<SocketAddr>,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl Socket {
    /// Completes the handshake, if there is one.
    pub async fn accept(stream: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr().ok();
        let Some(tls) = tls else {
            let (reader, writer) = stream.into_split();
            return Ok(Self { reader: Box::new(reader), writer: Box::new(writer), peer });
        };

        let handshake = Box::pin(TlsAcceptor::from(tls.config().await?).accept(stream));
        let (reader, writer) = tokio::io::split(timeout(HANDSHAKE_TIMEOUT, handshake).await??);
        Ok(Self { reader: Box::new(reader), writer: Box::new(writer), peer })
    }
}

#[derive(Clone, Debug)]
struct TlsFiles {
    certificate: PathBuf,
    key: PathBuf,
    /// If given, every client needs a certificate from an authority in this file.
    authority: Option<PathBuf>,
}

impl TlsFiles {
    fn load(&self) -> Result<Arc<ServerConfig>, String> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = match &self.authority {
            Some(file) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(file)?);
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()
                    .map_err(|error| unusable(file, error))?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };

        let chain = certificates(&self.certificate)?;
        let key =
            PrivateKeyDer::from_pem_file(&self.key).map_err(|error| unusable(&self.key, error))?;
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|it| it.with_client_cert_verifier(verifier).with_single_cert(chain, key))
            .map(Arc::new)
            .map_err(|error| unusable(&self.certificate, error))
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(unusable(file, "it holds no PEM certificate")),
        found => found.map_err(|error| unusable(file, error)),
    }
}

fn unusable(file: &Path, error: impl fmt::Display) -> String {
    format!("cannot use {} for TLS: {error}", file.display())
}

/// The certificates of a client port.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    /// The last valid configuration, and when the files were last read.
    current: Mutex<(Arc<ServerConfig>, Instant)>,
}

impl Tls {
    fn new(files: TlsFiles) -> Result<Self, String> {
        Ok(Self { current: Mutex::new((files.load()?, Instant::now())), files })
    }

    async fn config(&self) -> io::Result<Arc<ServerConfig>> {
        let current = || self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current().1.elapsed() > RELOAD_INTERVAL {
            current().1 = Instant::now();
            let files = self.files.clone();
            match spawn_blocking(move || files.load()).await? {
                Ok(config) => current().0 = config,
                Err(error) => {
                    tracing::warn!(%error, "keeping the previous certificate for clients");
                }
            }
        }
        Ok(Arc::clone(&current().0))
    }
}
