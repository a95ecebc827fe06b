//! Turns the configured or remembered credentials into those of a control endpoint.

use core::time::Duration;
use std::fs::File;
use std::io::Read as _;
use std::path::{self, Path};

use paxos_transport_quic::{ClusterCredentials, Identity, IdentityError};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::service::directory::SavedCredentials;
use crate::service::error::ServiceError;
use crate::settings::{Credentials, Secret, Settings, SettingsError};

/// How often certificate files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the credentials of the process that has `key`, and what to remember of them. Blocks on
/// the disk.
pub(super) fn resolve(
    settings: &Settings,
    saved: Option<&SavedCredentials>,
    key: &Identity,
) -> Result<(ClusterCredentials, SavedCredentials), ServiceError> {
    let chosen = match (&settings.credentials, saved) {
        (None, None) => return Err(SettingsError::missing("secret").into()),
        (None, Some(saved)) => saved.clone(),
        (Some(Credentials::Secret(secret)), Some(SavedCredentials::Derived(pem))) => {
            let known = ClusterCredentials::from_derived(pem, key).map_err(unusable)?;
            let matches =
                |secret| Ok::<_, ServiceError>(derive(secret, key)?.has_same_authority(&known));
            if matches(secret)? {
                SavedCredentials::Derived(pem.clone())
            } else if settings.previous_secret.as_ref().map_or(Ok(false), matches)? {
                tracing::info!("switching this directory to the new secret");
                saved_secret(secret, key)?
            } else {
                return Err(ServiceError::Credentials(
                    "wrong secret: this directory was created with a different one; to change the \
                     cluster's secret, also give the old one as `previous_secret` \
                     (PAXOS_PREVIOUS_SECRET)"
                        .to_owned(),
                ));
            }
        }
        (Some(Credentials::Secret(secret)), _) => saved_secret(secret, key)?,
        (Some(Credentials::Certificates { authority, certificate, key }), _) => {
            let absolute = |file: &Path| path::absolute(file).unwrap_or_else(|_| file.to_owned());
            let [authority, certificate, key] =
                [authority, certificate, key].map(|at| absolute(at));
            SavedCredentials::Files { authority, certificate, key }
        }
    };
    Ok((load(&chosen, key)?, chosen))
}

fn derive(secret: &Secret, key: &Identity) -> Result<ClusterCredentials, ServiceError> {
    ClusterCredentials::from_secret(secret.expose(), key).map_err(unusable)
}

fn saved_secret(secret: &Secret, key: &Identity) -> Result<SavedCredentials, ServiceError> {
    let derived = derive(secret, key)?.derived().map(str::to_owned);
    Ok(SavedCredentials::Derived(derived.expect("a secret's certificates are derived")))
}

fn load(saved: &SavedCredentials, own: &Identity) -> Result<ClusterCredentials, ServiceError> {
    match saved {
        SavedCredentials::Derived(pem) => {
            ClusterCredentials::from_derived(pem, own).map_err(unusable)
        }
        SavedCredentials::Files { authority, certificate, key } => {
            let failed = |error| {
                let (certificate, authority) = (certificate.display(), authority.display());
                let text =
                    format!("cannot use {certificate} with the authority {authority}: {error}");
                ServiceError::Credentials(text)
            };
            let identity = Identity::load(key).map_err(unusable)?;
            let identity = identity.with_certificates(&read(certificate)?).map_err(failed)?;
            ClusterCredentials::from_certificates(&read(authority)?, identity).map_err(failed)
        }
    }
}

fn read(path: &Path) -> Result<String, ServiceError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|why| {
        ServiceError::Credentials(format!("cannot read {}: {why}", path.display()))
    })?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn unusable(error: IdentityError) -> ServiceError {
    ServiceError::Credentials(error.to_string())
}

/// Picks up renewed certificate files until it is cancelled. Returns at once for a secret.
pub(super) async fn keep_current(
    current: ClusterCredentials,
    saved: SavedCredentials,
    own: Identity,
) {
    if matches!(saved, SavedCredentials::Derived(_)) {
        return;
    }
    loop {
        sleep(RELOAD_INTERVAL).await;
        let (saved, own) = (saved.clone(), own.clone());
        match spawn_blocking(move || load(&saved, &own)).await {
            Ok(Ok(renewed)) => current.renew(&renewed),
            Ok(Err(error)) => {
                tracing::warn!(%error, "keeping the certificates that were read before");
            }
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}
