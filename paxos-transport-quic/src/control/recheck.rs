//! Closes a control connection once the other side's certificate would be refused.

use core::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock::unix_now;
use crate::credentials::{Accepted, ClusterCredentials};
use crate::port::Port;
use crate::stream_carrier::BoxFuture;
use crate::tcp::client::{CloseHandle, Stream};
use crate::wire::Code;
use crate::{bind, connection};

/// The longest time between two checks, and so the longest that an expired certificate stays in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Observes and closes a control connection over any carrier.
pub(super) struct ConnectionHandle {
    /// The other side's certificates.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    remote: String,
    /// Resolves when the connection has ended, or has to end with its port.
    ended: BoxFuture<'static, ()>,
    closer: Closer,
}

enum Closer {
    Quic(quinn::Connection),
    Stream(CloseHandle),
}

impl ConnectionHandle {
    pub(super) fn of_quic(connection: quinn::Connection) -> Self {
        Self {
            certificates: connection::certificates_of(&connection).unwrap_or_default(),
            remote: bind::unmapped(connection.remote_address()).to_string(),
            closer: Closer::Quic(connection.clone()),
            ended: Box::pin(async move { drop(connection.closed().await) }),
        }
    }

    pub(super) fn of_stream(
        stream: &Stream,
        certificates: Vec<CertificateDer<'static>>,
        port: &Port,
    ) -> Self {
        let (handle, stream_closed) = stream.observe();
        let port_closed = port.closed();
        let ended = Box::pin(async {
            tokio::select! {
                _ = stream_closed => {}
                () = port_closed => {}
            }
        });
        Self { certificates, remote: stream.remote.clone(), ended, closer: Closer::Stream(handle) }
    }
}

/// The later checks of one connection. Create it before the first check, so that it misses no change.
pub(super) struct Recheck {
    credentials: ClusterCredentials,
    changes: watch::Receiver<Accepted>,
    /// The host that this side dialled, or `None` if it accepted the connection.
    host: Option<String>,
}

impl Recheck {
    pub(super) fn new(credentials: &ClusterCredentials, host: Option<String>) -> Self {
        Self { credentials: credentials.clone(), changes: credentials.changes(), host }
    }

    /// Runs until the connection is closed.
    pub(super) async fn run(self, connection: ConnectionHandle) {
        let ConnectionHandle { certificates, remote, ended, closer } = connection;
        let reason = tokio::select! {
            () = ended => {
                if let Closer::Stream(handle) = closer {
                    handle.cut(Code::Shutdown, "the process is stopping");
                }
                return;
            }
            reason = self.refused(&certificates) => reason,
        };

        tracing::info!(%remote, reason, "disconnecting a process that is no longer accepted");
        match closer {
            Closer::Quic(connection) => connection.close(Code::Key.number(), reason.as_bytes()),
            Closer::Stream(handle) => handle.cut(Code::Key, &reason),
        }
    }

    /// Waits until the certificates are refused, and returns why.
    async fn refused(mut self, certificates: &[CertificateDer<'static>]) -> String {
        let chain = certificates.split_first().expect("the first check has passed");
        loop {
            let _ = timeout(CHECK_INTERVAL, self.changes.changed()).await;
            let verified = match &self.host {
                Some(host) => self.credentials.verify_node(chain, unix_now(), host),
                None => self.credentials.verify_caller(chain, unix_now()).map(drop),
            };
            if let Err(why) = verified {
                return why.to_string();
            }
        }
    }
}
