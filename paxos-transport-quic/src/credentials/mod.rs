//! The credentials of control connections: a shared secret, or certificates from an authority.

mod named;
mod policy;
mod secret;

use core::fmt;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;

use self::named::Grant;
pub use self::named::{NamedSecretError, Rights};
pub use self::policy::Holder;
use self::policy::Policy;
use crate::certificate::{Chain, Rejection};
use crate::clock::unix_now;
use crate::error::IdentityError;
use crate::identity::{self, Identity};
use crate::{authority, pem_text};

/// Proof that a process belongs to a cluster, and the means to check the proofs of others. Cheap to
/// clone.
#[derive(Clone)]
#[doc(hidden)]
pub struct ClusterCredentials {
    identity: Identity,
    accepted: watch::Sender<Accepted>,
    /// The certificates that were derived from a secret, in PEM. `None` for an authority's.
    derived: Option<Arc<str>>,
    /// The same key's credentials under the previous secret.
    previous: Option<Arc<Self>>,
}

/// The part of the credentials that can change while connections are open.
#[derive(Clone)]
pub(crate) struct Accepted {
    policy: Arc<Policy>,
    includes_previous: bool,
}

impl fmt::Debug for ClusterCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCredentials")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl ClusterCredentials {
    /// Certifies `key` with an authority that is derived from `secret`. The secret is not kept.
    ///
    /// The secret must be random: anyone who can reach a node can test guesses offline.
    pub fn from_secret(secret: &[u8], key: &Identity) -> Result<Self, IdentityError> {
        let certificates = secret::certify(secret, &key.key_pair()).map_err(identity::generate)?;
        let credentials = Self::from_derived(&certificates.concat(), key);
        if credentials.is_err() && secret.starts_with(named::PREFIX.as_bytes()) {
            let what = "the named secret was changed or cut short; derive it again".to_owned();
            return Err(IdentityError::Certificate { what });
        }
        credentials
    }

    /// Derives a secret with which [`ClusterCredentials::from_secret`] gives the credentials of a
    /// client. Its holder can neither act as a node nor compute `secret`.
    pub fn client_secret(secret: &[u8]) -> Result<String, IdentityError> {
        secret::client_secret(secret).map_err(identity::generate)
    }

    /// Like [`ClusterCredentials::client_secret`], for a client with this name and these rights.
    pub fn named_secret(
        secret: &[u8],
        name: &str,
        rights: Rights,
    ) -> Result<String, NamedSecretError> {
        named::derive(secret, Grant { name, rights })
    }

    /// Returns the certificates that [`ClusterCredentials::from_secret`] derived, which hold
    /// neither the secret nor a private key.
    pub fn derived(&self) -> Option<&str> {
        self.derived.as_deref()
    }

    /// Restores credentials from [`ClusterCredentials::derived`] and the key that they certify.
    pub fn from_derived(pem: &str, key: &Identity) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let certificates = pem_text::certificates(pem).map_err(refused)?;
        let root = |index: usize| {
            authority::roots_of(certificates.get(index).cloned().into_iter().collect())
        };
        // Certificates that release 0.1.2 has stored have no authority for clients. A named client
        // has its own in that place, which counts only through its grant.
        let is_named = certificates.get(2).and_then(named::uri_of).is_some();
        let clients = if is_named { RootCertStore::empty() } else { root(2)? };
        let policy = Policy::Secret { nodes: root(0)?, clients };

        let identity = key.clone().with_certificates(pem)?;
        Self::checked(identity, policy, Some(pem.into()))
    }

    /// Uses the certificates in `authority` (PEM) to check others, and presents `identity`, which
    /// needs a certificate from that authority.
    ///
    /// A node's certificate must allow `serverAuth` and be valid for the host that others dial. A
    /// certificate that allows only `clientAuth` identifies a client.
    pub fn from_certificates(authority: &str, identity: Identity) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let roots = authority::roots_of(pem_text::certificates(authority).map_err(refused)?)?;
        let policy =
            Policy::Authority { roots, member_names: Vec::new(), client_names: Vec::new() };
        Self::checked(identity, policy, None)
    }

    fn checked(
        identity: Identity,
        policy: Policy,
        derived: Option<Arc<str>>,
    ) -> Result<Self, IdentityError> {
        let verified = policy.identify(own_chain(&identity.certificates()), unix_now());
        verified.map_err(|why| IdentityError::Certificate { what: why.to_string() })?;

        let accepted = Accepted { policy: Arc::new(policy), includes_previous: false };
        Ok(Self { identity, accepted: watch::Sender::new(accepted), derived, previous: None })
    }

    /// Accepts an authority's certificate as a node's only if it has one of the names in `members`,
    /// and otherwise as a client's only if it has one of `clients`. An empty list allows any name.
    ///
    /// A name is a DNS name, an IP address, or `*.DOMAIN` for one more label. Credentials from a
    /// secret have no names, and are returned unchanged.
    #[must_use]
    pub fn with_allowed_names(self, members: &[String], clients: &[String]) -> Self {
        let Policy::Authority { roots, .. } = &*self.policy() else { return self };
        let canonical = |name: &String| name.trim_end_matches('.').to_ascii_lowercase();
        let policy = Policy::Authority {
            roots: roots.clone(),
            member_names: members.iter().map(canonical).collect(),
            client_names: clients.iter().map(canonical).collect(),
        };

        let accepted = Accepted { policy: Arc::new(policy), includes_previous: false };
        Self { accepted: watch::Sender::new(accepted), ..self }
    }

    /// Also proves a previous secret, and accepts its holders until
    /// [`ClusterCredentials::accept_previous_secret`] ends that. Credentials from an authority are
    /// returned unchanged.
    pub fn with_previous_secret(self, secret: &[u8]) -> Result<Self, IdentityError> {
        let previous = Self::from_secret(secret, &self.identity)?;
        let Some((new, old)) = self.derived().zip(previous.derived()) else { return Ok(self) };

        let identity = self.identity.clone().with_certificates(&format!("{new}{old}"))?;
        Ok(Self { identity, previous: Some(Arc::new(previous)), ..self.accepting_both_secrets() })
    }

    /// Sets whether these credentials and their clones accept holders of the previous secret.
    /// Connections that depend on it close when it is no longer accepted.
    pub fn accept_previous_secret(&self, is_accepted: bool) {
        self.accepted.send_if_modified(|accepted| {
            core::mem::replace(&mut accepted.includes_previous, is_accepted) != is_accepted
        });
    }

    /// Returns whether a previous secret was given, be it accepted or not.
    pub fn has_previous_secret(&self) -> bool {
        self.previous.is_some()
    }

    /// Returns whether these credentials allow a process to act as a node.
    pub fn is_node(&self) -> bool {
        self.check_node().is_ok()
    }

    /// Like [`ClusterCredentials::is_node`], with the reason why not.
    pub fn check_node(&self) -> Result<(), NotANode> {
        let certificates = self.identity.certificates();
        match self.policy().verify_node(own_chain(&certificates), unix_now(), None) {
            Err(Rejection::Usage(_)) => Err(NotANode(
                "the certificate is a client's: a node's must allow serverAuth".into(),
            )),
            verified => {
                verified.map_err(|why| NotANode(format!("this process cannot be a node: {why}")))
            }
        }
    }

    /// Returns whether both trust the same authority, as they do if derived from the same secret.
    pub fn has_same_authority(&self, other: &Self) -> bool {
        self.policy().roots().roots == other.policy().roots().roots
    }

    /// Switches these credentials and their clones to the key, certificates, authority and allowed
    /// names of `renewed`. Open connections close if they would now be refused.
    pub fn renew(&self, renewed: &Self) {
        let policy = renewed.policy();
        self.identity.replace(&renewed.identity);
        self.accepted.send_modify(|accepted| accepted.policy = policy);
    }

    /// Returns the key and the certificates that this process presents.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.accepted.borrow().policy)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Accepted> {
        self.accepted.subscribe()
    }

    /// Returns the credentials under the previous secret, while that is accepted.
    fn accepted_previous(&self) -> Option<&Self> {
        self.previous.as_deref().filter(|_| self.accepted.borrow().includes_previous)
    }

    /// Returns a copy that accepts the previous secret, whatever these credentials do.
    pub(crate) fn accepting_both_secrets(&self) -> Self {
        let accepted = Accepted { policy: self.policy(), includes_previous: true };
        Self { accepted: watch::Sender::new(accepted), ..self.clone() }
    }

    /// Checks the certificate of a process that dialled this one, and returns whether it is a
    /// node's.
    pub(crate) fn verify_caller(&self, chain: Chain<'_>, now: UnixTime) -> Result<bool, Rejection> {
        self.identify(chain, now).map(|holder| holder.is_node)
    }

    /// Like [`ClusterCredentials::verify_caller`], with the caller's name and rights.
    pub(crate) fn identify(&self, chain: Chain<'_>, now: UnixTime) -> Result<Holder, Rejection> {
        self.verify(|policy| policy.identify(chain, now))
    }

    /// Checks the certificate of the node that was dialled at `host`.
    pub(crate) fn verify_node(
        &self,
        chain: Chain<'_>,
        now: UnixTime,
        host: &str,
    ) -> Result<(), Rejection> {
        self.verify(|policy| policy.verify_node(chain, now, Some(host)))
    }

    fn verify<T>(&self, check: impl Fn(&Policy) -> Result<T, Rejection>) -> Result<T, Rejection> {
        check(&self.policy()).or_else(|why| {
            self.accepted_previous().and_then(|previous| check(&previous.policy()).ok()).ok_or(why)
        })
    }
}

/// The reason why credentials do not allow a process to act as a node.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
#[doc(hidden)]
pub struct NotANode(pub(crate) String);

fn own_chain<'a>(certificates: &'a [CertificateDer<'static>]) -> Chain<'a> {
    certificates.split_first().expect("an identity has a certificate")
}
