//! Decides whether a certificate is a node's, a client's or neither.
//!
//! # Invariants
//!
//! - Only a certificate for the key that signed the handshake counts.
//! - With a secret, the authority decides the role, never the certificate's content: a client issues
//!   its own.

use core::iter::once;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::KeyUsage;

use crate::certificate::{Chain, Rejection};
use crate::pin::pin_of;
use crate::{authority, names};

/// Both sides log this, so it must be true from either point of view.
const WRONG_SECRET: &str =
    "wrong secret: the two processes have different secrets; give all of them the same one";
const CLIENT_SECRET: &str = "it has the client secret, but a node needs the cluster's secret";
const SERVER_AUTH: (KeyUsage, &str) = (KeyUsage::server_auth(), "serverAuth");
const CLIENT_AUTH: (KeyUsage, &str) = (KeyUsage::client_auth(), "clientAuth");
/// The most certificates that are looked at: three each of the current and the previous secret.
const DERIVED_CERTIFICATES_MAX: usize = 6;

/// The certificates that one secret or one set of authorities admits.
#[derive(Clone)]
pub(crate) enum Policy {
    Secret {
        nodes: RootCertStore,
        clients: RootCertStore,
    },
    /// An empty list allows any name.
    Authority {
        roots: RootCertStore,
        member_names: Vec<String>,
        client_names: Vec<String>,
    },
}

impl Policy {
    /// Returns the authorities that certify nodes.
    pub(crate) fn roots(&self) -> &RootCertStore {
        let (Self::Secret { nodes: roots, .. } | Self::Authority { roots, .. }) = self;
        roots
    }

    /// Checks that a certificate is a node's, and valid for `host` if one is given.
    pub(crate) fn verify_node(
        &self,
        chain: Chain<'_>,
        now: UnixTime,
        host: Option<&str>,
    ) -> Result<(), Rejection> {
        match self {
            Self::Secret { nodes, clients } => verify_derived(nodes, chain, now).map_err(|why| {
                let as_client = verify_derived(clients, chain, now);
                as_client.map_or(why, |()| Rejection::Other(CLIENT_SECRET.to_owned()))
            }),
            Self::Authority { roots, member_names, .. } => {
                authority::verify(roots, chain, now, SERVER_AUTH)?;
                names::check_allowed(chain.0, member_names, "member")?;
                host.map_or(Ok(()), |host| names::check_host(chain.0, host))
            }
        }
    }

    /// Checks that a certificate is a node's or a client's, and returns whether it is a node's.
    pub(crate) fn verify_caller(&self, chain: Chain<'_>, now: UnixTime) -> Result<bool, Rejection> {
        match self {
            Self::Secret { nodes, .. } if verify_derived(nodes, chain, now).is_ok() => Ok(true),
            Self::Secret { clients, .. } => verify_derived(clients, chain, now).map(|()| false),
            Self::Authority { roots, member_names, client_names } => {
                match authority::verify(roots, chain, now, SERVER_AUTH) {
                    Ok(_) if names::check_allowed(chain.0, member_names, "member").is_ok() => {
                        return Ok(true);
                    }
                    Err(Rejection::Usage(_)) => authority::verify(roots, chain, now, CLIENT_AUTH)?,
                    verified => verified?,
                };
                names::check_allowed(chain.0, client_names, "member or client").map(|()| false)
            }
        }
    }
}

/// Checks that `roots` directly certified the key of the first certificate, in that certificate or
/// in a second one. A process with two secrets presents one for each.
fn verify_derived(
    roots: &RootCertStore,
    (first, others): Chain<'_>,
    now: UnixTime,
) -> Result<(), Rejection> {
    let key = pin_of(first).ok();
    let has_key = |other: &&CertificateDer<'_>| pin_of(other).is_ok_and(|pin| Some(pin) == key);
    let second = others.iter().take(DERIVED_CERTIFICATES_MAX - 1).find(has_key);

    for certificate in once(first).chain(second) {
        match authority::verify(roots, (certificate, &[]), now, SERVER_AUTH) {
            Err(Rejection::UnknownIssuer) => {}
            verified => return verified.map(drop),
        }
    }
    Err(Rejection::Other(WRONG_SECRET.to_owned()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::{ClusterCredentials, Identity};

    #[test]
    fn certificate_for_another_key_grants_nothing() {
        let derive = |secret: &[u8]| {
            ClusterCredentials::from_secret(secret, &Identity::generate().unwrap()).unwrap()
        };
        let node = derive(b"right");
        let client = derive(ClusterCredentials::client_secret(b"right").unwrap().as_bytes());
        let copied = node.identity().certificates();

        for (caller, expected) in [(client, Some(false)), (derive(b"wrong"), None)] {
            let own = caller.identity().certificates();
            let chain = (&own[0], &copied[..]);
            assert_eq!(node.verify_caller(chain, UnixTime::now()).ok(), expected);
            assert!(node.verify_node(chain, UnixTime::now(), "localhost").is_err());
        }
    }
}
