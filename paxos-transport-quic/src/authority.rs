//! Authenticates members and clients by a certificate authority instead of pinned keys.
//!
//! # Invariants
//!
//! - A certificate identifies at most one member.
//! - Every handshake verifies the chain again, so an expired certificate opens no connection.
//! - A replica that left the membership is refused, whatever its certificate.

use core::fmt;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::RwLock;
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::KeyPin;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::bind::{Addresses, host_of};
use crate::certificate::{Chain, Rejection};
use crate::error::IdentityError;
use crate::provider::provider;
use crate::{names, pem_text};

/// The domain of [`Authority::name_of`].
const REPLICA_DOMAIN: &str = ".paxos.internal";

/// A certificate authority that identifies the replicas of one cluster, or its clients. Cheap to
/// clone.
///
/// A replica's certificate ([`crate::Identity::with_certificates`]) must chain to this authority,
/// be valid now, allow TLS server authentication, and have one of these as a subject alternative
/// name:
///
/// - The replica name, [`Authority::name_of`]. A certificate with the replica name of any cluster
///   is judged by that name only.
/// - The host name or IP address in one of the member's addresses. Wildcards and hosts that several
///   members share do not count, and a certificate for the hosts of two members is refused.
///
/// Anyone who can obtain such a certificate can act as that replica. If the authority also issues
/// certificates to other programs on the members' hosts, use [`Authority::replica_names_only`].
/// Revocation lists are not checked: remove the member instead.
#[derive(Clone)]
pub struct Authority {
    cluster: ClusterId,
    roots: Arc<RootCertStore>,
    accepts_hosts: bool,
    /// The certificate with which each key last passed verification, for use after the handshake.
    verified: Arc<RwLock<BTreeMap<KeyPin, CertificateDer<'static>>>>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// Two authorities are equal if they were configured alike.
impl PartialEq for Authority {
    fn eq(&self, other: &Self) -> bool {
        (self.cluster, self.accepts_hosts) == (other.cluster, other.accepts_hosts)
            && self.roots.roots == other.roots.roots
    }
}

impl Eq for Authority {}

impl Authority {
    /// Reads the authority's certificates from PEM: one, or the old and the new during a rotation.
    pub fn from_pem(cluster: ClusterId, pem: &str) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let roots = roots_of(pem_text::certificates(pem).map_err(refused)?)?;
        Ok(Self { cluster, roots: Arc::new(roots), accepts_hosts: true, verified: Arc::default() })
    }

    /// Identifies members only by [`Authority::name_of`], never by their hosts.
    #[must_use]
    pub fn replica_names_only(self) -> Self {
        Self { accepts_hosts: false, ..self }
    }

    /// Returns the DNS name that identifies a replica wherever it runs.
    pub fn name_of(cluster: ClusterId, replica: ReplicaId) -> String {
        format!("replica-{}.{cluster}{REPLICA_DOMAIN}", replica.number())
    }

    /// Returns the member that a certificate identifies. The other side has not yet proved that it
    /// holds the key, so a rejection leaves the record of that key unchanged.
    pub(crate) fn verify_member(
        &self,
        pin: &KeyPin,
        chain: Chain<'_>,
        now: UnixTime,
        members: &Addresses,
    ) -> Result<ReplicaId, Rejection> {
        verify(&self.roots, chain, now, (KeyUsage::server_auth(), "serverAuth"))?;
        let Some(replica) = self.identify(chain.0, members) else {
            return Err(Rejection::WrongName { names: names::as_written(chain.0) });
        };
        let mut verified = self.verified.write();
        verified.insert(*pin, chain.0.clone().into_owned());
        Ok(replica)
    }

    /// Returns the member that a certificate names.
    fn identify(&self, certificate: &CertificateDer<'_>, members: &Addresses) -> Option<ReplicaId> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        let names = dns_names(&certificate);
        let is_for = |name: &str| {
            let name = ServerName::try_from(name);
            name.is_ok_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok())
        };

        let mut ids = members.keys().copied();
        if !self.accepts_hosts || names.iter().any(|name| name.ends_with(REPLICA_DOMAIN)) {
            return ids.find(|id| is_for(&Self::name_of(self.cluster, *id)));
        }

        // `is_for` alone would also match a wildcard.
        let has_host = |host: &String| {
            names.contains(host) || (host.parse::<IpAddr>().is_ok() && is_for(host))
        };
        let mut owners = ids.filter(|id| exclusive_hosts(members, *id).iter().any(has_host));
        owners.next().filter(|_| owners.next().is_none())
    }

    pub(crate) fn verify_client(&self, chain: Chain<'_>, now: UnixTime) -> Result<(), Rejection> {
        verify(&self.roots, chain, now, (KeyUsage::client_auth(), "clientAuth")).map(drop)
    }

    /// Returns the member that this key's last verified certificate names.
    pub(crate) fn owner(&self, pin: &KeyPin, members: &Addresses) -> Option<ReplicaId> {
        let verified = self.verified.read();
        self.identify(verified.get(pin)?, members)
    }

    /// Returns the names that would identify `replica`, for error messages.
    pub(crate) fn names_for(&self, replica: ReplicaId, members: &Addresses) -> String {
        let name = Self::name_of(self.cluster, replica);
        let hosts = exclusive_hosts(members, replica);
        if !self.accepts_hosts {
            name
        } else if hosts.is_empty() {
            format!("{name}, because it has no host to itself")
        } else {
            format!("{name}, or {} (no wildcard) and no other member's host", hosts.join(" or "))
        }
    }

    /// Returns the members that the certificates verified so far identify.
    pub(crate) fn identified(&self, members: &Addresses) -> Vec<ReplicaId> {
        let verified = self.verified.read();
        verified.values().filter_map(|certificate| self.identify(certificate, members)).collect()
    }
}

pub(crate) fn roots_of(
    certificates: Vec<CertificateDer<'static>>,
) -> Result<RootCertStore, IdentityError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots
            .add(certificate)
            .map_err(|error| IdentityError::Certificate { what: error.to_string() })?;
    }
    Ok(roots)
}

/// Checks that a certificate chains to `roots`, is valid at `now` and allows `usage`.
pub(crate) fn verify<'a>(
    roots: &RootCertStore,
    (certificate, intermediates): Chain<'a>,
    now: UnixTime,
    (usage, usage_name): (KeyUsage, &'static str),
) -> Result<EndEntityCert<'a>, Rejection> {
    let rejected = |error| rejection(&error, usage_name);
    let algorithms = provider().signature_verification_algorithms;
    let parsed = EndEntityCert::try_from(certificate).map_err(rejected)?;
    let roots = &roots.roots;
    parsed
        .verify_for_usage(algorithms.all, roots, intermediates, now, usage, None, None)
        .map_err(rejected)?;
    Ok(parsed)
}

fn dns_names(certificate: &EndEntityCert<'_>) -> Vec<String> {
    certificate.valid_dns_names().map(str::to_ascii_lowercase).collect()
}

fn hosts_of(members: &Addresses, replica: ReplicaId) -> impl Iterator<Item = String> {
    members.get(&replica).into_iter().flatten().map(|address| host_of(address))
}

/// Returns the hosts of `replica` that no other member has.
fn exclusive_hosts(members: &Addresses, replica: ReplicaId) -> Vec<String> {
    let others = members.keys().filter(|id| **id != replica);
    let taken: Vec<_> = others.flat_map(|id| hosts_of(members, *id)).collect();
    hosts_of(members, replica).filter(|host| !taken.contains(host)).collect()
}

#[expect(clippy::wildcard_enum_match_arm, reason = "webpki has dozens of rare errors")]
fn rejection(error: &webpki::Error, usage: &'static str) -> Rejection {
    use webpki::Error;
    match *error {
        Error::CertExpired { time, not_after } => Rejection::Expired { now: time, not_after },
        Error::CertNotValidYet { time, not_before } => {
            Rejection::NotYetValid { now: time, not_before }
        }
        // A bad signature usually means another authority with the same name.
        Error::UnknownIssuer
        | Error::InvalidSignatureForPublicKey
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => Rejection::UnknownIssuer,
        Error::RequiredEkuNotFoundContext(_) => Rejection::Usage(usage),
        Error::CaUsedAsEndEntity => Rejection::Other(
            "its certificate is marked CA:TRUE; it needs one issued by the authority".into(),
        ),
        _ => Rejection::Other(format!("its certificate is invalid: {error}")),
    }
}
