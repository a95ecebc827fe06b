//! Closes a control connection once the other side's certificate would be refused.

use core::time::Duration;

use quinn::Connection;
use rustls::pki_types::UnixTime;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::credentials::{Accepted, ClusterCredentials};
use crate::wire::Code;
use crate::{bind, connection};

/// The longest time between two checks, and so the longest that an expired certificate stays in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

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
    pub(super) async fn run(mut self, connection: Connection) {
        let certificates = connection::certificates_of(&connection).unwrap_or_default();
        let Some(chain) = certificates.split_first() else { return };

        let reason = loop {
            tokio::select! {
                _ = connection.closed() => return,
                _ = timeout(CHECK_INTERVAL, self.changes.changed()) => {}
            }
            let verified = match &self.host {
                Some(host) => self.credentials.verify_node(chain, UnixTime::now(), host),
                None => self.credentials.verify_caller(chain, UnixTime::now()).map(drop),
            };
            if let Err(why) = verified {
                break why.to_string();
            }
        };

        let remote = bind::unmapped(connection.remote_address());
        tracing::info!(%remote, reason, "disconnecting a process that is no longer accepted");
        connection.close(Code::Key.number(), reason.as_bytes());
    }
}
