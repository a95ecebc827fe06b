//! Decides whether a certificate is a node's, a client's or neither.
//!
//! # Invariants
//!
//! - Only a certificate for the key that signed the handshake counts.
//! - With a secret, the authority decides the role, never the certificate's content: a client issues
//!   its own. Likewise only the authority's signed grant decides its name and rights.

use core::iter::once;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::KeyUsage;

use super::named::{Grant, Rights};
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

/// What a process's credentials say about it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[doc(hidden)]
pub struct Holder {
    /// Whether they are a node's.
    pub is_node: bool,
    /// The name in a named secret, or a certificate's first allowed DNS name.
    pub name: Option<String>,
    /// What it may do as a client.
    pub rights: Rights,
}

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
            Self::Secret { nodes, .. } => verify_derived(nodes, chain, now).map_err(|why| {
                let as_client = self.identify(chain, now);
                as_client.map_or(why, |_| Rejection::Other(CLIENT_SECRET.to_owned()))
            }),
            Self::Authority { roots, member_names, .. } => {
                authority::verify(roots, chain, now, SERVER_AUTH)?;
                names::check_allowed(chain.0, member_names, "member")?;
                host.map_or(Ok(()), |host| names::check_host(chain.0, host))
            }
        }
    }

    /// Checks that a certificate is a node's or a client's, and returns whose it is.
    pub(crate) fn identify(&self, chain: Chain<'_>, now: UnixTime) -> Result<Holder, Rejection> {
        let unrestricted = |is_node, name| Holder { is_node, name, rights: Rights::ReadWrite };
        match self {
            Self::Secret { nodes, .. } if verify_derived(nodes, chain, now).is_ok() => {
                Ok(unrestricted(true, None))
            }
            // The name comes first, so that a client can show its former secret to older nodes.
            Self::Secret { nodes, clients } => match named_holder(nodes, chain, now) {
                Some(holder) => Ok(holder),
                None => verify_derived(clients, chain, now).map(|()| unrestricted(false, None)),
            },
            Self::Authority { roots, member_names, client_names } => {
                let name = |allowed: &[String]| names::first_allowed(chain.0, allowed);
                match authority::verify(roots, chain, now, SERVER_AUTH) {
                    Ok(_) if names::check_allowed(chain.0, member_names, "member").is_ok() => {
                        return Ok(unrestricted(true, name(member_names)));
                    }
                    Err(Rejection::Usage(_)) => authority::verify(roots, chain, now, CLIENT_AUTH)?,
                    verified => verified?,
                };
                names::check_allowed(chain.0, client_names, "member or client")?;
                Ok(unrestricted(false, name(client_names)))
            }
        }
    }
}

/// Returns the holder, if the chain has an authority that has a grant and has certified its key.
fn named_holder(nodes: &RootCertStore, chain: Chain<'_>, now: UnixTime) -> Option<Holder> {
    chain.1.iter().take(DERIVED_CERTIFICATES_MAX - 1).find_map(|issuer| {
        let Grant { name, rights } = Grant::of(issuer, nodes)?;
        let roots = authority::roots_of(vec![issuer.clone().into_owned()]).ok()?;
        verify_derived(&roots, chain, now).ok()?;
        Some(Holder { is_node: false, name: Some(name.to_owned()), rights })
    })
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
    fn certificate_is_known_by_its_first_allowed_dns_name() {
        let mut issuer = rcgen::CertificateParams::default();
        issuer.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer =
            rcgen::CertifiedIssuer::self_signed(issuer, rcgen::KeyPair::generate().unwrap())
                .unwrap();
        let roots = authority::roots_of(vec![issuer.der().clone()]).unwrap();

        for (names, allowed, expected) in [
            (&["10.0.0.1", "Edge.svc", "web.svc"][..], None, Some("edge.svc")),
            (&["10.0.0.1"], None, None),
            (&["admin.other", "web.svc"], Some("*.svc"), Some("web.svc")),
            (&["admin.other", "10.0.0.1"], Some("10.0.0.1"), None),
        ] {
            let client_names = allowed.into_iter().map(str::to_owned).collect();
            let policy =
                Policy::Authority { roots: roots.clone(), member_names: Vec::new(), client_names };
            let names: Vec<_> = names.iter().map(ToString::to_string).collect();
            let mut client = rcgen::CertificateParams::new(names).unwrap();
            client.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
            let client = client.signed_by(&rcgen::KeyPair::generate().unwrap(), &issuer).unwrap();

            let holder = policy.identify((client.der(), &[]), UnixTime::now()).unwrap();
            assert_eq!((holder.is_node, holder.name.as_deref()), (false, expected));
        }
    }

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
