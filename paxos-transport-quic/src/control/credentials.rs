//! The credentials of control connections: a shared secret, or certificates from an authority.

use core::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::RootCertStore;
use rustls::pki_types::{ServerName, UnixTime};
use webpki::KeyUsage;

use crate::authority::{self, dns_names};
use crate::certificate::{Chain, Rejection};
use crate::control::secret;
use crate::error::IdentityError;
use crate::identity::{self, Identity};
use crate::pem_text;

/// Both sides log this, so it must be true from either point of view.
const WRONG_SECRET: &str =
    "wrong secret: the two processes have different secrets; give all of them the same one";

/// Proof that a process belongs to a cluster, and the means to check the proofs of others. Cheap to
/// clone.
#[derive(Clone)]
pub struct ClusterCredentials {
    identity: Identity,
    roots: Arc<RwLock<Arc<RootCertStore>>>,
    /// The certificates that were derived from a secret, in PEM. `None` for an authority's.
    derived: Option<Arc<str>>,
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
        Self::from_derived(&certificates.concat(), key)
    }

    /// Returns the certificates that [`ClusterCredentials::from_secret`] derived, which hold
    /// neither the secret nor a private key.
    pub fn derived(&self) -> Option<&str> {
        self.derived.as_deref()
    }

    /// Restores credentials from [`ClusterCredentials::derived`] and the key that they certify.
    pub fn from_derived(pem: &str, key: &Identity) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let mut certificates = pem_text::certificates(pem).map_err(refused)?;
        certificates.truncate(1);
        let roots = authority::roots_of(certificates)?;
        let identity = key.clone().with_certificates(pem)?;
        Self::checked(identity, roots, Some(pem.into()))
    }

    /// Uses the certificates in `authority` (PEM) to check others, and presents `identity`, which
    /// needs a certificate from that authority.
    ///
    /// A node's certificate must allow `serverAuth` and be valid for the host that others dial. A
    /// certificate that allows only `clientAuth` identifies a client.
    pub fn from_certificates(authority: &str, identity: Identity) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let roots = authority::roots_of(pem_text::certificates(authority).map_err(refused)?)?;
        Self::checked(identity, roots, None)
    }

    fn checked(
        identity: Identity,
        roots: RootCertStore,
        derived: Option<Arc<str>>,
    ) -> Result<Self, IdentityError> {
        let credentials = Self { identity, roots: Arc::new(RwLock::new(Arc::new(roots))), derived };
        match credentials.verify_own() {
            Ok(_) => Ok(credentials),
            Err(why) => Err(IdentityError::Certificate { what: why.to_string() }),
        }
    }

    /// Returns whether these credentials allow a process to act as a node.
    pub fn is_node(&self) -> bool {
        self.verify_own().unwrap_or(false)
    }

    /// Returns whether both trust the same authority, as they do if derived from the same secret.
    pub fn has_same_authority(&self, other: &Self) -> bool {
        self.roots().roots == other.roots().roots
    }

    /// Switches these credentials and their clones to the key, certificates and authority of
    /// `renewed`. Open connections are unaffected.
    pub fn renew(&self, renewed: &Self) {
        let roots = renewed.roots();
        *self.roots.write().unwrap_or_else(PoisonError::into_inner) = roots;
        self.identity.replace(&renewed.identity);
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    fn roots(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.roots.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn verify_own(&self) -> Result<bool, Rejection> {
        let certificates = self.identity.certificates();
        let chain = certificates.split_first().expect("an identity has a certificate");
        self.verify_caller(chain, UnixTime::now())
    }

    /// Checks the certificate of a process that dialled this one, and returns whether it is a
    /// node's.
    pub(crate) fn verify_caller(&self, chain: Chain<'_>, now: UnixTime) -> Result<bool, Rejection> {
        let roots = self.roots();
        match authority::verify(&roots, chain, now, (KeyUsage::server_auth(), "serverAuth")) {
            Ok(_) => Ok(true),
            Err(Rejection::Usage(_)) => {
                let usage = (KeyUsage::client_auth(), "clientAuth");
                authority::verify(&roots, chain, now, usage).map(|_| false)
            }
            Err(why) => Err(self.explain(why)),
        }
    }

    /// Checks the certificate of the node that was dialled at `host`.
    pub(crate) fn verify_node(
        &self,
        chain: Chain<'_>,
        now: UnixTime,
        host: &str,
    ) -> Result<(), Rejection> {
        let usage = (KeyUsage::server_auth(), "serverAuth");
        let verified = authority::verify(&self.roots(), chain, now, usage);
        let certificate = verified.map_err(|why| self.explain(why))?;
        let is_for_host = ServerName::try_from(host)
            .is_ok_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok());
        if is_for_host || self.derived.is_some() {
            return Ok(());
        }
        Err(Rejection::Other(format!(
            "its certificate is not valid for {host}, where it was dialled; its DNS names are [{}]",
            dns_names(&certificate).join(", ")
        )))
    }

    fn explain(&self, why: Rejection) -> Rejection {
        if self.derived.is_some() && matches!(why, Rejection::UnknownIssuer) {
            return Rejection::Other(WRONG_SECRET.to_owned());
        }
        why
    }
}
