//! Turns the configured or remembered credentials into those of a control endpoint.

use std::io::Read as _;
use std::path::{self, Path};

use paxos_env::fs::File;
use paxos_transport_quic::{ClusterCredentials, Identity, IdentityError};

use crate::base::problem::Problem;
use crate::service::directory::{Directory, SavedCredentials};
use crate::service::error::ServiceError;
use crate::settings::{Credentials, Secret, Settings, SettingsError};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the credentials of the process that has `key`, and what to remember of them. Blocks on
/// the disk.
pub(crate) fn resolve(
    settings: &Settings,
    saved: Option<&SavedCredentials>,
    key: &Identity,
) -> Result<(ClusterCredentials, SavedCredentials), ServiceError> {
    // A member that has switched accepts the previous secret only once `rotation` sees a need.
    let mut accepts_previous = saved.is_none();
    let chosen = match (&settings.credentials, saved) {
        (None, None) => return Err(SettingsError::missing("secret").into()),
        (None, Some(saved)) => saved.clone(),
        (Some(Credentials::Secret(secret)), Some(SavedCredentials::Derived(pem))) => {
            let known = ClusterCredentials::from_derived(pem, key).map_err(unusable)?;
            let matches =
                |secret| Ok::<_, ServiceError>(derive(secret, key)?.has_same_authority(&known));
            if matches(secret)? {
                saved_secret(secret, key)?
            } else if settings.previous_secret.as_ref().map_or(Ok(false), matches)? {
                tracing::info!("switching this directory to the new secret");
                accepts_previous = true;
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
                [authority, certificate, key].map(|file| absolute(file));
            let member_names = settings.member_names.clone();
            let client_names = settings.client_names.clone();
            SavedCredentials::Files { authority, certificate, key, member_names, client_names }
        }
    };

    let mut credentials = load(&chosen, key)?;
    if let Some(previous) = &settings.previous_secret {
        // Not an error, because this is how a cluster moves away from such a secret.
        if let Some(reason) = previous.misreading() {
            tracing::warn!("the previous secret {reason}");
        }
        credentials = credentials.with_previous_secret(previous.expose()).map_err(unusable)?;
        credentials.accept_previous_secret(accepts_previous);
    }
    Ok((credentials, chosen))
}

/// Refuses to start a node with only one list of names, or without the certificates or the lists
/// that it `last` had.
pub(crate) fn check_protections(
    last: Option<&SavedCredentials>,
    next: &SavedCredentials,
) -> Result<(), ServiceError> {
    let lists = |saved: &SavedCredentials| match saved {
        SavedCredentials::Derived(_) => None,
        SavedCredentials::Files { member_names, client_names, .. } => {
            Some([member_names, client_names].map(|names| !names.is_empty()))
        }
    };
    let missing = |what| {
        format!(
            "this node last ran with {what}: give them again. To do without them, first delete \
             `credentials` from replica/node.json in its directory"
        )
    };

    let refusal = match (last.and_then(lists), lists(next)) {
        (_, Some([true, false])) => "`tls.member_names` is set without `tls.client_names`, so any \
            certificate from the authority could be a client: list the clients' names, or the \
            members' if there are no remote clients"
            .to_owned(),
        (_, Some([false, true])) => "`tls.client_names` is set without `tls.member_names`, so any \
            server's certificate from the authority would pass for a node's: list the nodes' names"
            .to_owned(),
        (Some(_), None) => missing("certificates for its peers"),
        (Some([true, _] | [_, true]), Some([false, false])) => {
            missing("lists of allowed names (`tls.member_names`, `tls.client_names`)")
        }
        (None, _) | (Some(_), Some(_)) => return Ok(()),
    };
    Err(ServiceError::Credentials(refusal))
}

/// Refuses to create a replica with a value that is probably not meant literally. For an
/// existing replica, returns the problem. Blocks on the disk.
pub(crate) fn check_literals(settings: &Settings) -> Result<Option<Problem>, ServiceError> {
    let Some(cause) = settings.misread_values() else { return Ok(None) };
    if settings.dir.as_deref().is_some_and(Directory::holds_replica) {
        let remedy = "correct the setting; give the old secret as `previous_secret`. While the node \
                      is stopped, move its directory to a corrected path, or put a corrected name in \
                      `names` in replica/node.json";
        return Ok(Some(Problem::warning("misread_setting", cause, remedy).quoting_data()));
    }

    Err(SettingsError::new(format!(
        "{cause}. Values are taken literally: correct the setting. If the cluster already runs \
         with such a secret, give that one as `previous_secret` beside a new `secret`"
    ))
    .into())
}

fn derive(secret: &Secret, key: &Identity) -> Result<ClusterCredentials, ServiceError> {
    ClusterCredentials::from_secret(secret.expose(), key).map_err(unusable)
}

fn saved_secret(secret: &Secret, key: &Identity) -> Result<SavedCredentials, ServiceError> {
    let derived = derive(secret, key)?.derived().map(str::to_owned);
    Ok(SavedCredentials::Derived(derived.expect("a secret's certificates are derived")))
}

pub(crate) fn load(
    saved: &SavedCredentials,
    own: &Identity,
) -> Result<ClusterCredentials, ServiceError> {
    match saved {
        SavedCredentials::Derived(pem) => {
            ClusterCredentials::from_derived(pem, own).map_err(unusable)
        }
        SavedCredentials::Files { authority, certificate, key, member_names, client_names } => {
            let failed = |error| {
                let certificate = certificate.display();
                let authority = authority.display();
                let text =
                    format!("cannot use {certificate} with the authority {authority}: {error}");
                ServiceError::Credentials(text)
            };

            let identity = Identity::load(key).map_err(unusable)?;
            let identity = identity.with_certificates(&read(certificate)?).map_err(failed)?;
            let credentials = ClusterCredentials::from_certificates(&read(authority)?, identity);
            Ok(credentials.map_err(failed)?.with_allowed_names(member_names, client_names))
        }
    }
}

pub(crate) fn read(path: &Path) -> Result<String, ServiceError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|reason| {
        ServiceError::Credentials(format!("cannot read {}: {reason}", path.display()))
    })?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn unusable(error: IdentityError) -> ServiceError {
    ServiceError::Credentials(error.to_string())
}
