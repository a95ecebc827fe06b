//! The error types of this crate.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use paxos_core::ids::ReplicaId;

/// Why a transport could not be made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuicError {
    /// This replica is not a member.
    #[error("{0} is not in the membership")]
    NotMember(ReplicaId),
    /// The identity's key is not among those that the membership pins for this replica, so that no
    /// peer would believe it.
    #[error("the key of this identity, {fingerprint}, is not among those pinned for {replica}")]
    OwnKey {
        /// This replica.
        replica: ReplicaId,
        /// The first bytes of the identity's pin.
        fingerprint: String,
    },
    /// The authority does not accept the identity's certificate as this replica's, so no peer would.
    #[error("this identity cannot be used for {replica}: {reason}")]
    OwnCertificate {
        /// This replica.
        replica: ReplicaId,
        /// The cause and the remedy.
        reason: String,
    },
    /// A key that is to be let in as a client's is pinned for this member: it would have a replica's
    /// rights at its peers. Give the client a key of its own.
    #[error("a key of {0} cannot also be a client's: give the client a separate key")]
    ClientIsMember(ReplicaId),
    /// The membership cannot serve this transport.
    #[error("{0}")]
    Roster(#[source] RosterError),
    /// Raw public keys were asked for, and an authority given: that judges certificates, and there are none.
    #[error("raw public keys cannot be combined with a certificate authority: choose one")]
    NothingToCertify,
    /// No address or socket to listen on was given, and the membership has no address either.
    #[error("there is no address to listen on")]
    NoAddress,
    /// The address is not `host:port`, or its name is unknown.
    #[error("address {} cannot be resolved: {source}", address.escape_debug())]
    Address {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// Somebody else listens there.
    #[error("address {address} is in use")]
    InUse {
        /// The address.
        address: SocketAddr,
    },
    /// The socket could not be made or used.
    #[error("cannot listen on address {address}: {source}")]
    Socket {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// A bound is out of its own bounds.
    #[error("{rule}")]
    Limits {
        /// The rule that is broken.
        rule: &'static str,
    },
    /// The key does not fit the TLS provider.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[source] CryptoError),
    /// TCP with and without TLS were asked for at the same addresses. A cluster that changes from one to the other goes
    /// by way of QUIC.
    #[cfg(feature = "tcp")]
    #[error("one port cannot serve both tcp and tcp-plain: switch between them by way of QUIC")]
    OneTcp,
    /// There is no tokio runtime here.
    #[error("the transport must be created within a tokio runtime")]
    NoRuntime,
}

impl QuicError {
    pub(crate) fn tls(error: rustls::Error) -> Self {
        Self::Tls(CryptoError(CryptoCause::Tls(error)))
    }
}

/// Why a membership cannot serve this transport.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RosterError {
    /// The member has no key pinned, so nobody could prove to be it.
    #[error("{0} has no key pinned: add one to the membership")]
    NoKey(ReplicaId),
    /// Two members have the same key pinned.
    #[error("{0} and {1} have the same key pinned")]
    SharedKey(ReplicaId, ReplicaId),
}

/// Why there is no identity.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The file is not there.
    #[error("there is no key file {path}")]
    Missing {
        /// The key file.
        path: PathBuf,
    },
    /// The file's group can write it, or other users can access it.
    #[error(
        "key file {path} has mode {mode:04o}: other users can read or replace the key; set its \
         mode to 0600, or to 0440 if its group must read it (in Kubernetes, `defaultMode`)"
    )]
    Exposed {
        /// The key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file holds no private key in PEM that can sign.
    #[error("cannot use key file {path}: {source}")]
    Malformed {
        /// The key file.
        path: PathBuf,
        /// What the parser said.
        source: CryptoError,
    },
    /// The file is larger than any key.
    #[error("key file {path} is larger than {max} bytes: check the path", max = FILE_BYTES_MAX)]
    TooLarge {
        /// The key file.
        path: PathBuf,
    },
    /// Reading or writing failed.
    #[error("cannot {what} {path}: {source}")]
    Io {
        /// What was attempted.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// No key or certificate could be made.
    #[error("cannot generate a key: {source}")]
    Generate {
        /// What the generator said.
        source: CryptoError,
    },
    /// A text holds no certificate that serves here.
    #[error("no usable certificate: {what}")]
    Certificate {
        /// What is wrong with it.
        what: String,
    },
    /// The key is one that TLS cannot sign with here.
    #[error("TLS cannot sign with this key: {source}")]
    Unfit {
        /// What it said.
        source: CryptoError,
    },
}

/// What the libraries for TLS and for keys say is wrong: their words, and none of their types, so that a new version of
/// theirs changes nothing here.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CryptoError(pub(crate) CryptoCause);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CryptoCause {
    #[error("{0}")]
    Tls(rustls::Error),
    #[error("{0}")]
    Key(rcgen::Error),
    #[error("{0}")]
    Text(String),
}

/// The largest key file that is read: enough for a key with a bundle of certificates.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;
