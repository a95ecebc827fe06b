//! Secrets that give a client a name and rights (docs/formats/control.md).
//!
//! A node keeps no secret, only the public key of the nodes' authority. So a named secret holds the
//! seed of an authority of its own, and a *grant*: the name and the rights, signed by the nodes'
//! authority together with that one's key.
//!
//! # Invariants
//!
//! - Only the cluster's secret makes a grant. The holder of any client secret can change no name.
//! - No chain leads from a named client to the nodes' or the clients' authority. A release that knows
//!   no grants therefore refuses it, instead of giving it all rights.

use rcgen::{Issuer, KeyPair, PublicKeyData as _, SanType, SigningKey as _};
use ring::signature::{ED25519, UnparsedPublicKey};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::secret::{self, PublicKey};
use crate::ed25519::key_of;
use crate::pin::{pin_of, pin_of_key};

pub(super) const PREFIX: &str = "paxos-named-";
const URI_PREFIX: &str = "paxos-named:";
const AUTHORITY_NAME: &str = "multi-paxos named client";
/// Begins a seed's info and a signed message. The same key signs certificates, which begin otherwise.
const CONTEXT: &[u8] = b"named client 1 ";
const NAME_BYTES_MAX: usize = 64;

/// What a named client may do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Rights {
    /// Queries, feeds and watches.
    ReadOnly,
    /// Also commands and sessions.
    ReadWrite,
}

/// A named secret cannot be derived.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[doc(hidden)]
pub enum NamedSecretError {
    #[error("a client's name has 1 to 64 lower-case letters, digits, dots, hyphens or underscores")]
    Name,
    #[error("only the cluster's secret can give a client a name, and this is a client's")]
    ClientSecret,
}

/// A client's name and rights.
#[derive(Clone, Copy)]
pub(super) struct Grant<'a> {
    pub(super) name: &'a str,
    pub(super) rights: Rights,
}

impl<'a> Grant<'a> {
    /// Reads `RIGHTS-NAME-DIGITS`, and also returns the bytes of the digits.
    fn parse(text: &'a str) -> Option<(Self, Vec<u8>)> {
        let (grant, digits) = text.rsplit_once('-')?;
        let grant = match grant.split_once('-')? {
            ("ro", name) => Self { name, rights: Rights::ReadOnly },
            ("rw", name) => Self { name, rights: Rights::ReadWrite },
            _ => return None,
        };
        Some((grant, secret::from_hex(digits.as_bytes())?))
    }

    fn text(self) -> String {
        let rights = if self.rights == Rights::ReadOnly { "ro" } else { "rw" };
        format!("{rights}-{}", self.name)
    }

    /// Returns what the nodes' authority signs for the authority whose key has this pin.
    fn message(self, pin: &[u8]) -> Vec<u8> {
        [CONTEXT, pin, self.text().as_bytes()].concat()
    }

    /// Returns the grant in an authority's certificate, if `nodes` has signed it for that key.
    pub(super) fn of(certificate: &'a CertificateDer<'a>, nodes: &RootCertStore) -> Option<Self> {
        let (grant, signature) = Self::parse(uri_of(certificate)?)?;

        // The information on an Ed25519 key ends with that key (RFC 8410 §4).
        let key = nodes.roots.first()?.subject_public_key_info.last_chunk::<32>()?;
        let message = grant.message(&pin_of(certificate).ok()?);
        UnparsedPublicKey::new(&ED25519, key).verify(&message, &signature).ok().map(|()| grant)
    }
}

/// Returns the grant and its signature as a certificate claims them.
pub(super) fn uri_of<'a>(certificate: &'a CertificateDer<'a>) -> Option<&'a str> {
    let uri = EndEntityCert::try_from(certificate).ok()?.valid_uri_names().next()?;
    uri.strip_prefix(URI_PREFIX)
}

/// Returns the named secret. The same arguments always give the same text.
pub(super) fn derive(cluster_secret: &[u8], grant: Grant<'_>) -> Result<String, NamedSecretError> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
    if !(1..=NAME_BYTES_MAX).contains(&grant.name.len()) || !grant.name.bytes().all(is_allowed) {
        return Err(NamedSecretError::Name);
    }
    if [PREFIX, secret::CLIENT_PREFIX].iter().any(|it| cluster_secret.starts_with(it.as_bytes())) {
        return Err(NamedSecretError::ClientSecret);
    }

    let text = grant.text();
    let seed = secret::seed(cluster_secret, &[CONTEXT, text.as_bytes()].concat());
    let [own, nodes] = [seed, secret::seed(cluster_secret, secret::INFO)]
        .map(|seed| key_of(&seed).expect("any 32 bytes are an Ed25519 key"));
    let pin = pin_of_key(&own.subject_public_key_info()).expect("SHA-256 is available");
    let signature = nodes.sign(&grant.message(&pin)).expect("Ed25519 signs any message");

    let digits = secret::to_hex(&[&seed, nodes.public_key_raw(), &signature].concat());
    Ok(format!("{PREFIX}{text}-{digits}"))
}

/// The parts of a named secret.
pub(super) struct NamedSecret {
    seed: [u8; 32],
    node_key: PublicKey,
    /// The signed grant, as the certificate of the secret's authority has it.
    uri: String,
}

impl NamedSecret {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let (grant, bytes) = Grant::parse(str::from_utf8(text).ok()?.strip_prefix(PREFIX)?)?;
        let (seed, rest) = bytes.split_first_chunk()?;
        let (node_key, signature) = rest.split_at_checked(32)?;

        let uri = format!("{URI_PREFIX}{}-{}", grant.text(), secret::to_hex(signature));
        Some(Self { seed: *seed, node_key: PublicKey(node_key.to_vec()), uri })
    }

    /// Like [`secret::certify`], with the secret's own authority in place of the clients'.
    pub(super) fn certify(self, key: &KeyPair) -> Result<[String; 3], rcgen::Error> {
        let mut authority = secret::authority(AUTHORITY_NAME);
        authority.subject_alt_names = vec![SanType::URI(self.uri.try_into()?)];

        let own_key = key_of(&self.seed)?;
        let own_root = authority.self_signed(&own_key)?;
        secret::chain(key, &Issuer::new(authority, own_key), &self.node_key, &own_root)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use rustls::pki_types::UnixTime;
    use webpki::KeyUsage;

    use super::*;
    use crate::authority;
    use crate::credentials::policy::Policy;
    use crate::credentials::{ClusterCredentials, Holder};
    use crate::identity::Identity;

    fn credentials(secret: &str) -> ClusterCredentials {
        ClusterCredentials::from_secret(secret.as_bytes(), &Identity::generate().unwrap()).unwrap()
    }

    fn named(secret: &str, name: &str, rights: Rights) -> String {
        derive(secret.as_bytes(), Grant { name, rights }).unwrap()
    }

    fn holder(node: &ClusterCredentials, client: &ClusterCredentials) -> Option<Holder> {
        let certificates = client.identity().certificates();
        node.identify(certificates.split_first().unwrap(), UnixTime::now()).ok()
    }

    fn client(name: &str, rights: Rights) -> Holder {
        Holder { is_node: false, name: Some(name.to_owned()), rights }
    }

    #[test]
    fn named_secret_proves_its_name_and_rights_to_its_own_cluster() {
        for rights in [Rights::ReadOnly, Rights::ReadWrite] {
            for name in ["a", "-", "rw-edge-1.eu_west", &"x".repeat(NAME_BYTES_MAX)] {
                let edge = credentials(&named("right", name, rights));
                assert_eq!(holder(&credentials("right"), &edge), Some(client(name, rights)));
                assert_eq!(holder(&credentials("wrong"), &edge), None);
                assert!(edge.check_node().unwrap_err().0.contains("client secret"));
            }
        }
    }

    /// Release 0.1.9 admits exactly the certificates that one of these two authorities has issued.
    #[test]
    fn neither_authority_of_earlier_releases_certifies_a_named_client() {
        let policy = credentials("right").policy();
        let Policy::Secret { nodes, clients } = &*policy else { panic!("it has a secret") };
        let shown =
            credentials(&named("right", "edge", Rights::ReadOnly)).identity().certificates();

        for roots in [nodes, clients] {
            let usage = (KeyUsage::server_auth(), "serverAuth");
            let chain = shown.split_first().unwrap();
            assert!(authority::verify(roots, chain, UnixTime::now(), usage).is_err());
        }
    }

    #[test]
    fn edited_secret_is_unusable() {
        let edge = named("right", "edge", Rights::ReadOnly);
        let admin = named("right", "admin", Rights::ReadWrite);
        let seed = |secret: &str| secret.rsplit_once('-').unwrap().1[..64].to_owned();

        for edited in [
            edge.replace("-ro-", "-rw-"),
            edge.replace("-edge-", "-admin-"),
            admin.replace(&seed(&admin), &seed(&edge)),
            edge[..edge.len() - 2].to_owned(),
        ] {
            let key = Identity::generate().unwrap();
            assert!(ClusterCredentials::from_secret(edited.as_bytes(), &key).is_err(), "{edited}");
        }
    }

    #[test]
    fn grant_of_another_client_gives_nothing() {
        let [edge, admin] = [("edge", Rights::ReadOnly), ("admin", Rights::ReadWrite)]
            .map(|(name, rights)| credentials(&named("right", name, rights)));
        let own = edge.identity().certificates();
        let shown = [admin.identity().certificates(), own[2..].to_vec()].concat();

        let found = credentials("right").identify((&own[0], &shown), UnixTime::now());
        assert_eq!(found.ok(), Some(client("edge", Rights::ReadOnly)));
    }

    #[test]
    fn name_and_rights_outlast_a_change_of_the_secret() {
        let [old, new] = ["old", "new"].map(|secret| named(secret, "edge", Rights::ReadOnly));
        let both = credentials(&new).with_previous_secret(old.as_bytes()).unwrap();
        let switching = credentials("new").with_previous_secret(b"old").unwrap();
        let expected = Some(client("edge", Rights::ReadOnly));

        for node in [&credentials("old"), &switching, &credentials("new")] {
            assert_eq!(holder(node, &both), expected);
        }
        assert_eq!(holder(&switching, &credentials(&old)), expected);
        switching.accept_previous_secret(false);
        assert_eq!(holder(&switching, &credentials(&old)), None);
    }

    #[test]
    fn only_the_clusters_secret_and_a_plain_name_make_a_grant() {
        let grant = |name| Grant { name, rights: Rights::ReadWrite };
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for name in ["", "Edge", "a b", long.as_str()] {
            assert_eq!(derive(b"right", grant(name)), Err(NamedSecretError::Name));
        }

        let plain = ClusterCredentials::client_secret(b"right").unwrap();
        for secret in [plain, named("right", "edge", Rights::ReadOnly)] {
            assert_eq!(derive(secret.as_bytes(), grant("a")), Err(NamedSecretError::ClientSecret));
            assert_eq!(ClusterCredentials::client_secret(secret.as_bytes()).unwrap(), secret);
        }
    }
}
