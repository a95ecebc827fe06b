//! TLS for clients. Changed certificate files take effect without a restart.
//!
//! # Invariants
//!
//! - Unusable files never replace working ones.
//! - No handshake waits for a file: a thread reads them.
//! - A handshake has a turn only while it computes, never while it waits for its client.

mod options;
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod turns;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use std::{fmt, future, io, thread};

use futures::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};
pub use rustls;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, server};

use self::options::{Configs, Loaded};
pub use self::options::{Pem, TlsOptions};
pub use self::socket::{Reader, Socket, Writer};
pub use self::stream::TlsStream;
use self::turns::Turns;
use crate::process::error::ProcessError;
use crate::process::throttle::Throttle;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The current certificates of a client port.
pub struct Tls {
    options: TlsOptions,
    current: watch::Sender<Loaded>,
    faults: Mutex<Faults>,
    turns: Turns,
}

#[derive(Default)]
struct Faults {
    handshakes: Throttle,
    /// The reason why the files on disk are not the ones in use.
    reload: Option<String>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the files now, and every two seconds until the result is dropped.
    pub fn load(options: TlsOptions) -> Result<Arc<Self>, ProcessError> {
        let current = watch::Sender::new(options.parse(options.read()?)?);
        let turns = Turns::new();
        let tls = Arc::new(Self { options, current, faults: Mutex::default(), turns });

        let weak = Arc::downgrade(&tls);
        thread::Builder::new()
            .name("certificates".into())
            .spawn(move || keep_reloading(&weak))
            .map_err(ProcessError::system("start the thread that reloads certificates"))?;
        Ok(tls)
    }

    /// Returns when the first certificate of the server's chain expires.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.current.borrow().identity.as_ref()?.expires_at()
    }

    /// Completes a handshake within ten seconds. A refused one is counted, and logged with `peer`.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        peer: Option<SocketAddr>,
    ) -> io::Result<TlsStream<S>> {
        let current = self.current.subscribe();
        let configs = current.borrow().configs.clone();
        let handshake = timeout(HANDSHAKE_TIMEOUT, self.shake_hands(stream, configs)).await?;
        let stream = handshake.inspect_err(|error| self.count_failure(peer, error))?;

        let chain = stream.get_ref().1.peer_certificates();
        self.check_name(chain.unwrap_or_default())
            .inspect_err(|error| self.count_failure(peer, error))?;
        let revoked = chain.map(|chain| revoked(current, chain.to_vec(), peer).boxed());
        Ok(TlsStream::new(stream, revoked))
    }

    async fn shake_hands<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        configs: Configs,
    ) -> io::Result<server::TlsStream<BufReader<S>>> {
        // The buffer only lets the stream be peeked. Longer reads pass it by.
        let stream = BufReader::with_capacity(1, stream);
        let mut hello =
            LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;

        // Meanwhile the runtime learns which clients have left.
        let turn = self.turns.take().await;
        if hello.io.fill_buf().now_or_never().transpose()?.is_some_and(<[u8]>::is_empty) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let config = configs.choose(&hello.client_hello());
        // This call signs, which is the costly part.
        turn.compute(|| hello.into_stream(config)).await
    }

    fn check_name(&self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let names = &self.options.client_names;
        if names.is_empty() {
            return Ok(());
        }

        if let Some(Ok(certificate)) = chain.first().map(ParsedCertificate::try_from)
            && names.iter().any(|name| verify_server_name(&certificate, name).is_ok())
        {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "its certificate names no allowed host"))
    }

    fn count_failure(&self, peer: Option<SocketAddr>, error: &io::Error) {
        // Other errors come from port scans and from load balancers' TCP checks.
        if error.kind() != io::ErrorKind::InvalidData {
            return;
        }
        let Some(total) = self.faults().handshakes.count() else { return };

        let mut error = error.to_string();
        if error.contains("UnsupportedCertVersion") {
            "its certificate must be X.509 version 3".clone_into(&mut error);
        }
        let remote = peer.map(tracing::field::display);
        tracing::warn!(remote, total, %error, "a client's TLS handshake failed");
    }

    pub(super) fn handshake_failures(&self) -> u64 {
        self.faults().handshakes.total
    }

    pub(super) fn reload_failure(&self) -> Option<String> {
        self.faults().reload.clone()
    }

    /// Describes the certificate, if it should be renewed now.
    pub(super) fn due_renewal(&self) -> Option<String> {
        let identity = self.current.borrow().identity.clone()?;
        let time = humantime::format_rfc3339_seconds(identity.expires_at()?);
        let source = &self.options.certificate;
        identity.needs_renewal().then(|| {
            format!("the client port's certificate is valid only until {time}, in {source:?}")
        })
    }

    fn reload(&self) -> Result<(), ProcessError> {
        let contents = self.options.read()?;
        if contents != self.current.borrow().contents {
            self.current.send_replace(self.options.parse(contents)?);
            tracing::info!("loaded the changed certificates of the client port");
        }
        Ok(())
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock()
    }
}

fn keep_reloading(tls: &Weak<Tls>) {
    loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(tls) = tls.upgrade() else { return };

        let failure = tls.reload().err().map(String::from);
        if failure != tls.reload_failure()
            && let Some(error) = &failure
        {
            tracing::warn!("keeping the previous certificates: {error}");
        }
        tls.faults().reload = failure;
    }
}

/// Waits until changed files would refuse a connected client's certificates.
async fn revoked(
    mut current: watch::Receiver<Loaded>,
    chain: Vec<CertificateDer<'static>>,
    peer: Option<SocketAddr>,
) {
    while let Some((certificate, intermediates)) = chain.split_first()
        && current.changed().await.is_ok()
    {
        let verifier = Arc::clone(&current.borrow().verifier);
        if let Err(error) = verifier.verify_client_cert(certificate, intermediates, UnixTime::now())
        {
            let remote = peer.map(tracing::field::display);
            tracing::info!(remote, %error, "disconnecting a client");
            return;
        }
    }
    future::pending::<()>().await;
}
