//! Picks up changed certificate files, and reports certificates that need an operator.

use core::time::Duration;
use std::time::SystemTime;

use paxos_env::time;
use paxos_transport_quic::{ClusterCredentials, Identity};
use tokio::time::sleep;

use crate::base::blocking::spawn_blocking;
use crate::base::problem::{Problem, Problems};
use crate::service::directory::SavedCredentials;
use crate::service::directory::credentials;
use crate::service::error::ServiceError;
use crate::types::metrics::Page;

/// How often the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY: &str = "certificate_expiry";
const FILES: &str = "certificate_files";

/// The role that a renewed certificate must allow.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Role {
    Node,
    Client,
}

/// Runs until it is cancelled. Returns at once for a secret.
pub(crate) async fn keep_current(
    current: ClusterCredentials,
    saved: SavedCredentials,
    role: Role,
    problems: Problems,
) {
    if matches!(saved, SavedCredentials::Derived(_)) {
        return;
    }

    let mut files = Files { current, saved, role, in_use: None };
    loop {
        match expiry_problem(files.current.identity()) {
            Some(problem) => problems.report(problem),
            None => problems.clear(EXPIRY),
        }
        sleep(RELOAD_INTERVAL).await;

        // Fails only if the runtime is shutting down.
        let Ok((outcome, returned)) = spawn_blocking(move || (files.reload(), files)).await else {
            return;
        };
        files = returned;
        match outcome {
            Ok(()) => problems.clear(FILES),
            Err(error) => {
                let remedy = "correct the files: the earlier ones stay in use, but a restart fails";
                problems.report(Problem::warning(FILES, error.to_string(), remedy));
            }
        }
    }
}

struct Files {
    current: ClusterCredentials,
    saved: SavedCredentials,
    role: Role,
    /// The authority and the certificate at the last renewal. The certificate determines the key.
    in_use: Option<[String; 2]>,
}

impl Files {
    /// Blocks on the disk.
    fn reload(&mut self) -> Result<(), ServiceError> {
        let SavedCredentials::Files { authority, certificate, .. } = &self.saved else {
            return Ok(());
        };
        let contents = Some([credentials::read(authority)?, credentials::read(certificate)?]);
        if contents == self.in_use {
            return Ok(());
        }

        let renewed = credentials::load(&self.saved, self.current.identity())?;
        if self.role == Role::Node {
            renewed.check_node().map_err(|reason| ServiceError::Credentials(reason.to_string()))?;
        }
        self.current.renew(&renewed);
        self.in_use = contents;
        Ok(())
    }
}

/// An expired certificate leaves a node ready: replication does not use it, and the certificates of
/// all nodes tend to expire together.
fn expiry_problem(identity: &Identity) -> Option<Problem> {
    let expiry = identity.expires_at().filter(|_| identity.needs_renewal())?;
    let time = humantime::format_rfc3339_seconds(expiry);
    let cause = if expiry < time::system_now() {
        format!("the certificate expired at {time}, so remote clients, joins and a restart fail")
    } else {
        format!("the certificate expires at {time}")
    };
    Some(Problem::warning(EXPIRY, cause, "renew `tls.certificate`, which needs no restart"))
}

/// Reports the certificate's expiry. The page is empty for a secret.
pub(crate) fn metrics(credentials: &ClusterCredentials) -> Page {
    let mut page = Page::default();
    let expiry = credentials.identity().expires_at().filter(|_| credentials.derived().is_none());
    let Some(expiry) = expiry else { return page };

    let seconds = expiry.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let help = "When the first certificate of the node's chain expires.";
    page.gauge("paxos_certificate_expiry_timestamp_seconds", help, seconds);
    page
}
