//! Mutual TLS 1.3 (RFC 8446) with pinned keys, certificates or raw public keys (RFC 7250).
//!
//! Each handshake reads the current roster or client keys, so a membership change needs no new TLS
//! configuration.
//!
//! # Invariants
//!
//! - A handshake completes only if the other side signs with a pinned or certified key. A former
//!   member may also dial in, to receive its removal notice. Over TCP, and before a transport
//!   starts, a control endpoint checks certificates after the handshake instead.
//! - A dialled peer must authenticate as the replica that was dialled.
//! - Tickets, resumption and early data are off: resumption would skip the key check, and early
//!   data can be replayed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::{FormerMember, KeyPin, Member, Membership};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ClientConfig, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ServerConfig};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme};

use crate::admission::SharedClients;
use crate::authority::Authority;
use crate::bind;
use crate::bind::Addresses;
use crate::certificate::{self, Chain, Rejection};
use crate::clock::{WallClock, unix_now};
use crate::close::NEW_REPLICA_HINT;
use crate::credentials::ClusterCredentials;
use crate::error::{QuicError, RosterError};
use crate::identity::{CertResolver, Form, Identity};
use crate::pin::{fingerprint, pin_of, pin_of_key};
use crate::provider::provider;

/// The connection that carries the control and log lanes.
pub(crate) const ALPN_MAIN: &[u8] = b"paxos/1";
/// The connection that carries the bulk lane.
pub(crate) const ALPN_BULK: &[u8] = b"paxos-bulk/1";
/// Every socket of a TCP link between replicas.
pub(crate) const ALPN_TCP: &[u8] = b"paxos-tcp/1";
/// A socket that a member opens so that the other side can dial it.
pub(crate) const ALPN_TCP_REVERSE: &[u8] = b"paxos-tcp-reverse/1";
/// Marks a TCP socket that was dialled because a custom carrier failed. It is never selected.
pub(crate) const ALPN_FALLBACK: &[u8] = b"paxos-fallback/1";
/// A remote client's TCP socket.
pub(crate) const ALPN_TCP_CLIENT: &[u8] = b"paxos-tcp-client/1";
/// A control connection, on the replicas' port.
pub(crate) const ALPN_CONTROL: &[u8] = b"paxos-control/1";
/// The protocols of a port with control connections. The first that both sides offer is chosen, so
/// whenever the control certificate is presented, the connection is a control connection.
pub(crate) const ALPN_WITH_CONTROL: [&[u8]; 3] = [ALPN_CONTROL, ALPN_MAIN, ALPN_BULK];
/// A remote client's QUIC connection. No port accepts both client and replica protocols.
pub(crate) const ALPN_CLIENT: &[u8] = b"paxos-client/1";

/// The members' keys and addresses.
#[derive(Debug)]
pub(crate) struct Roster {
    /// Certifies members whose keys are not pinned.
    authority: Option<Authority>,
    owner_by_pin: BTreeMap<KeyPin, ReplicaId>,
    addresses: Addresses,
}

impl Roster {
    pub(crate) fn new(
        membership: &Membership,
        authority: Option<&Authority>,
    ) -> Result<Self, RosterError> {
        Self::of(membership.members(), authority)
    }

    pub(crate) fn of<'a>(
        members: impl IntoIterator<Item = &'a Member>,
        authority: Option<&Authority>,
    ) -> Result<Self, RosterError> {
        let mut owner_by_pin = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for member in members {
            if member.keys.is_empty() && authority.is_none() {
                return Err(RosterError::NoKey(member.id));
            }

            for pin in &member.keys {
                match owner_by_pin.insert(*pin, member.id) {
                    Some(other) if other != member.id => {
                        return Err(RosterError::SharedKey(other, member.id));
                    }
                    Some(_) | None => {}
                }
            }
            addresses.insert(member.id, member.addresses.clone());
        }
        Ok(Self { authority: authority.cloned(), owner_by_pin, addresses })
    }

    /// Returns the member for which a key is pinned, or was certified in its last handshake.
    pub(crate) fn owner(&self, pin: &KeyPin) -> Option<ReplicaId> {
        let vouched = || self.authority.as_ref()?.owner(pin, &self.addresses);
        self.owner_by_pin.get(pin).copied().or_else(vouched)
    }

    /// Identifies a member by its pinned key, or else by the authority.
    fn judge(&self, pin: &KeyPin, chain: Chain<'_>, now: UnixTime) -> Result<ReplicaId, Rejection> {
        match (self.owner_by_pin.get(pin), &self.authority) {
            (Some(owner), None) => Ok(*owner),
            (Some(owner), Some(authority)) => {
                // The pin decides. The authority records whether the key is valid without it too.
                let _ = authority.verify_member(pin, chain, now, &self.addresses);
                Ok(*owner)
            }
            (None, Some(authority)) => authority.verify_member(pin, chain, now, &self.addresses),
            (None, None) => Err(Rejection::Other(format!(
                "its key {} is not pinned for any member; {NEW_REPLICA_HINT}",
                fingerprint(pin)
            ))),
        }
    }

    pub(crate) fn authority(&self) -> Option<&Authority> {
        self.authority.as_ref()
    }

    /// Fails if peers would not accept `identity` as `replica`.
    pub(crate) fn check_own(
        &self,
        replica: ReplicaId,
        identity: &Identity,
    ) -> Result<(), QuicError> {
        let pin = identity.pin();
        let wrong_key = || QuicError::OwnKey { replica, fingerprint: fingerprint(&pin) };
        let certificates = identity.certificates();
        let verdict = certificates.split_first().map(|chain| self.judge(&pin, chain, unix_now()));
        if matches!(verdict, Some(Ok(owner)) if owner == replica) {
            return Ok(());
        }

        let (None, Some(authority)) = (self.owner_by_pin.get(&pin), &self.authority) else {
            return Err(wrong_key());
        };

        let names = authority.names_for(replica, &self.addresses);
        let reason = match verdict.filter(|_| identity.is_issued()) {
            Some(Ok(owner)) => {
                format!("its certificate has the wrong name: it is {owner}'s; it must name {names}")
            }
            Some(Err(why @ Rejection::WrongName { .. })) => format!("{why}; it must name {names}"),
            Some(Err(why)) => why.to_string(),
            None if self.owner_by_pin.values().any(|id| *id == replica) => return Err(wrong_key()),
            None => format!("it has no certificate; it needs one that names {names}"),
        };
        Err(QuicError::OwnCertificate { replica, reason })
    }

    /// Refuses a next roster in which another member's host makes a member's certificate ambiguous.
    pub(crate) fn check_change(&self, next: &Self) -> Result<(), String> {
        let Some(authority) = &self.authority else { return Ok(()) };
        let still = authority.identified(&next.addresses);
        let is_lost = |id: &ReplicaId| {
            let is_pinned = next.owner_by_pin.values().any(|owner| owner == id);
            next.addresses.get(id) == self.addresses.get(id) && !is_pinned && !still.contains(id)
        };
        authority.identified(&self.addresses).into_iter().find(is_lost).map_or(Ok(()), |id| {
            Err(format!(
                "a certificate would no longer identify {id}, because it names another member's \
                 host: use another host, remove {id} first, or certify its replica name"
            ))
        })
    }

    /// Returns the addresses that `replica` binds in order to be reachable at `names`.
    pub(crate) fn listen_addresses(&self, replica: ReplicaId, names: &[String]) -> Vec<String> {
        names.iter().map(|name| bind::reachable(name, replica, &self.addresses)).collect()
    }

    /// Returns whether the key belongs to replica `id` or, without a key, whether `id` is a member.
    pub(crate) fn knows(&self, id: ReplicaId, pin: Option<&KeyPin>) -> bool {
        match pin {
            Some(pin) => self.owner(pin) == Some(id),
            None => self.contains(id),
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.addresses.keys().copied()
    }

    pub(crate) fn contains(&self, id: ReplicaId) -> bool {
        self.addresses.contains_key(&id)
    }

    pub(crate) fn addresses(&self, id: ReplicaId) -> &[String] {
        self.addresses.get(&id).map_or(&[], Vec::as_slice)
    }
}

/// The keys of former members, and the removal notice to send them.
#[derive(Debug, Default)]
pub(crate) struct FormerMembers {
    owner_by_pin: BTreeMap<KeyPin, ReplicaId>,
    frame: Bytes,
}

impl FormerMembers {
    /// `frame` is the encoded notice, including its header.
    pub(crate) fn new(former: &[FormerMember], frame: Bytes) -> Self {
        let pins = former.iter().flat_map(|left| left.keys.iter().map(|pin| (*pin, left.id)));
        Self { owner_by_pin: pins.collect(), frame }
    }
}

/// The current roster and former members, shared by verifiers, dialers and links.
#[derive(Clone, Debug)]
pub(crate) struct SharedRoster {
    /// The form in which members present their keys.
    form: Form,
    members: Arc<RwLock<Arc<Roster>>>,
    former: Arc<RwLock<FormerMembers>>,
    /// The addresses that the transport was configured with. They outlive membership changes.
    configured: Arc<BTreeMap<ReplicaId, Vec<String>>>,
    /// Where members were last found, apart from the membership.
    suggested: Arc<RwLock<BTreeMap<ReplicaId, String>>>,
}

impl SharedRoster {
    pub(crate) fn new(roster: Roster, form: Form) -> Self {
        let configured = Arc::new(roster.addresses.clone());
        let members = Arc::new(RwLock::new(Arc::new(roster)));
        Self { form, members, former: Arc::default(), configured, suggested: Arc::default() }
    }

    pub(crate) fn suggest(&self, id: ReplicaId, address: String) {
        self.suggested.write().insert(id, address);
    }

    /// Returns the addresses to dial: those in the membership, the suggested and the configured.
    pub(crate) fn dial_addresses(&self, id: ReplicaId) -> Vec<String> {
        let mut addresses = self.current().addresses(id).to_vec();
        let suggested = self.suggested.read();
        let configured = self.configured.get(&id).into_iter().flatten();
        for address in suggested.get(&id).into_iter().chain(configured) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    pub(crate) fn current(&self) -> Arc<Roster> {
        let roster = self.members.read();
        Arc::clone(&roster)
    }

    pub(crate) fn replace(&self, roster: Roster) {
        *self.members.write() = Arc::new(roster);
    }

    pub(crate) fn replace_former(&self, farewell: FormerMembers) {
        *self.former.write() = farewell;
    }

    /// Returns the former member with this key and its removal notice, unless a current member has
    /// the key.
    pub(crate) fn farewell(&self, pin: &KeyPin) -> Option<(ReplicaId, Bytes)> {
        if self.current().owner(pin).is_some() {
            return None;
        }
        let former = self.former.read();
        let owner = former.owner_by_pin.get(pin)?;
        Some((*owner, former.frame.clone()))
    }
}

/// Returns the TLS configuration for accepting QUIC connections with one of the `alpn` protocols.
pub(crate) fn server_config(
    identity: &Identity,
    trust: Trust,
    alpn: &[&[u8]],
) -> Result<QuicServerConfig, Error> {
    QuicServerConfig::try_from(server_tls(identity, trust, alpn)?)
        .map_err(|_| Error::General("the provider lacks QUIC's initial cipher suite".into()))
}

/// Returns the TLS configuration for accepting connections over any carrier.
pub(crate) fn server_tls(
    identity: &Identity,
    trust: Trust,
    alpn: &[&[u8]],
) -> Result<ServerConfig, Error> {
    let provider = provider();
    let control = trust.control().map(|control| (ALPN_CONTROL, control.identity().clone()));
    let shown = CertResolver { identity: identity.clone(), form: trust.form(), control };
    let verifier = Arc::new(Verifier { trust, provider: Arc::clone(&provider) });
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(shown));
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
    Ok(config)
}

/// Returns the TLS configuration for dialling `expected` over QUIC.
pub(crate) fn client_config(
    identity: &Identity,
    roster: &SharedRoster,
    expected: ReplicaId,
    alpn: &[u8],
) -> Result<QuicClientConfig, Error> {
    QuicClientConfig::try_from(client_tls(identity, roster, expected, alpn)?)
        .map_err(|_| Error::General("the provider lacks QUIC's initial cipher suite".into()))
}

/// Returns the TLS configuration for dialling `expected` over any carrier.
pub(crate) fn client_tls(
    identity: &Identity,
    roster: &SharedRoster,
    expected: ReplicaId,
    alpn: &[u8],
) -> Result<ClientConfig, Error> {
    dial_tls(identity, Trust::Members { roster: roster.clone(), expected: Some(expected) }, alpn)
}

/// Returns the TLS configuration for dialling a process that `trust` accepts.
pub(crate) fn dial_tls(
    identity: &Identity,
    trust: Trust,
    alpn: &[u8],
) -> Result<ClientConfig, Error> {
    let provider = provider();
    let shown = CertResolver { identity: identity.clone(), form: trust.form(), control: None };
    let verifier = Arc::new(Verifier { trust, provider: Arc::clone(&provider) });
    let mut config = ClientConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(shown));
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

/// Returns a cryptographically random number.
pub(crate) fn random() -> Result<u128, Error> {
    let mut bytes = [0; 16];
    paxos_env::random::fill(&mut bytes, |bytes| provider().secure_random.fill(bytes))?;
    Ok(u128::from_le_bytes(bytes))
}

/// The keys that a handshake accepts.
#[derive(Clone, Debug)]
pub(crate) enum Trust {
    /// The key of any member, or only of `expected`.
    Members { roster: SharedRoster, expected: Option<ReplicaId> },
    /// The key of an allowed client.
    Clients(SharedClients),
    /// The key of any member, or credentials for a control connection. Which of the two the
    /// connection needs is checked after the handshake.
    MembersOrControl(SharedRoster, ClusterCredentials),
    /// Any key. The credentials are checked after the handshake.
    Deferred(ClusterCredentials),
    /// The credentials of the node that was dialled at `host`.
    Node { credentials: ClusterCredentials, host: String },
}

impl Trust {
    /// Returns the form in which both sides present their keys.
    fn form(&self) -> Form {
        match self {
            Self::Members { roster, .. } => roster.form,
            Self::Clients(_)
            | Self::MembersOrControl(..)
            | Self::Deferred(_)
            | Self::Node { .. } => Form::Certificate,
        }
    }

    /// Returns the credentials with which control connections are accepted.
    fn control(&self) -> Option<&ClusterCredentials> {
        match self {
            Self::MembersOrControl(_, credentials) | Self::Deferred(credentials) => {
                Some(credentials)
            }
            Self::Members { .. } | Self::Clients(_) | Self::Node { .. } => None,
        }
    }
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn judge(
        &self,
        certificate: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let pin = match self.trust.form() {
            Form::Certificate => pin_of(certificate)?,
            Form::Raw => pin_of_key(certificate)?,
        };

        let refused = match &self.trust {
            Trust::Members { roster, expected } => {
                match (roster.current().judge(&pin, (certificate, more), now), *expected) {
                    (Ok(_), None) => return Ok(()),
                    (Ok(owner), Some(expected)) if owner == expected => return Ok(()),
                    (Ok(owner), Some(expected)) => {
                        Rejection::Other(format!("its key belongs to {owner}, not {expected}"))
                    }
                    // A former member gets its removal notice but no link. See `hello`.
                    (Err(_), None) if roster.farewell(&pin).is_some() => return Ok(()),
                    (Err(why), _) => why,
                }
            }
            Trust::Clients(clients) => match clients.check(&pin, (certificate, more), now) {
                Ok(()) => return Ok(()),
                Err(why) => why,
            },
            Trust::MembersOrControl(roster, credentials) => {
                match roster.current().judge(&pin, (certificate, more), now) {
                    Ok(_) => return Ok(()),
                    Err(_) if roster.farewell(&pin).is_some() => return Ok(()),
                    Err(why) if certificate::is_generated(certificate) => why,
                    Err(_) => match credentials.verify_caller((certificate, more), now) {
                        Ok(_) => return Ok(()),
                        Err(why) => why,
                    },
                }
            }
            Trust::Deferred(_) => return Ok(()),
            Trust::Node { credentials, host } => {
                return Ok(credentials.verify_node((certificate, more), now, host)?);
            }
        };
        Err(refused.into())
    }

    fn verify(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match self.trust.form() {
            Form::Certificate => {
                rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
            }
            Form::Raw => {
                let key = SubjectPublicKeyInfoDer::from(certificate.as_ref());
                verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
            }
        }
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn tls12<T>() -> Result<T, Error> {
    Err(PeerIncompatible::Tls12NotOffered.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.judge(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.trust.form() == Form::Raw
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.trust.form() == Form::Raw
    }
}
