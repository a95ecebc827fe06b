//! Decides which remote clients a listener accepts.
//!
//! A client's key is valid only on client ports, never on the ports that replicas use.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use paxos_core::membership::KeyPin;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::OwnedSemaphorePermit;

use crate::authority::Authority;
use crate::certificate::{Chain, Rejection};
use crate::clock::unix_now;
use crate::close::Close;
use crate::pin::{fingerprint, pin_of};
use crate::wire::Code;

/// The clients that a listener accepts. Every client must also prove that it holds its key.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ClientKeys {
    /// Only clients with one of these key pins ([`crate::Identity::pin`]).
    Pinned(Vec<KeyPin>),
    /// Any client that can reach the port, for trusted networks. Per-key limits do not restrain a
    /// client that generates new keys.
    Anyone,
    /// Every client whose certificate chains to this authority, is valid when it connects, and
    /// allows TLS client authentication. Its names are not checked.
    Certified(Authority),
}

/// The key that a client proved, and the certificates that it presented.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) pin: KeyPin,
    certificate: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
}

impl Credentials {
    pub(crate) fn of(chain: Option<&[CertificateDer<'static>]>) -> Result<Self, Close> {
        let missing = || Close::ours(Code::Key, "it presented no key");
        let (certificate, intermediates) =
            chain.and_then(<[_]>::split_first).ok_or_else(missing)?;
        let pin = pin_of(certificate).map_err(|_| missing())?;
        Ok(Self { pin, certificate: certificate.clone(), intermediates: intermediates.to_vec() })
    }
}

/// The current [`ClientKeys`], shared by the verifier and the links.
#[derive(Clone, Debug)]
pub(crate) struct SharedClients(Arc<RwLock<Allowed>>);

#[derive(Debug)]
enum Allowed {
    Pinned(BTreeSet<KeyPin>),
    Anyone,
    Certified(Authority),
}

impl SharedClients {
    pub(crate) fn new(keys: ClientKeys) -> Self {
        Self(Arc::new(RwLock::new(Allowed::of(keys))))
    }

    pub(crate) fn check(
        &self,
        pin: &KeyPin,
        chain: Chain<'_>,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        match &*self.0.read() {
            Allowed::Pinned(pins) if pins.contains(pin) => Ok(()),
            Allowed::Pinned(_) => Err(Rejection::Other(format!(
                "its key {} is not an allowed client key",
                fingerprint(pin)
            ))),
            Allowed::Anyone => Ok(()),
            Allowed::Certified(authority) => authority.verify_client(chain, now),
        }
    }

    /// Checks a client again after its handshake, as the allowed clients may have changed.
    pub(crate) fn recheck(&self, client: &Credentials) -> Result<(), Close> {
        let chain = (&client.certificate, &client.intermediates[..]);
        let checked = self.check(&client.pin, chain, unix_now());
        checked.map_err(|why| Close::ours(Code::Key, why.to_string()))
    }

    pub(crate) fn replace(&self, keys: ClientKeys) {
        *self.0.write() = Allowed::of(keys);
    }
}

impl Allowed {
    fn of(keys: ClientKeys) -> Self {
        match keys {
            ClientKeys::Pinned(pins) => Self::Pinned(pins.into_iter().collect()),
            ClientKeys::Anyone => Self::Anyone,
            ClientKeys::Certified(authority) => Self::Certified(authority),
        }
    }
}

/// A connection's permit and its entry in the listener's list. Dropping this releases both.
pub(crate) type ConnectionGuard = (OwnedSemaphorePermit, Box<dyn Send + Sync>);
