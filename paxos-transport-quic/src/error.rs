//! The error types of this crate.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use paxos_core::ids::ReplicaId;

/// The reason a transport, listener or connector could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuicError {
    /// This replica is not a member.
    #[error("{0} is not in the membership")]
    NotMember(ReplicaId),
    /// The membership does not pin the identity's key for this replica, so no peer would accept it.
    #[error("the key of this identity, {fingerprint}, is not among those pinned for {replica}")]
    OwnKey {
        /// This replica.
        replica: ReplicaId,
        /// The first bytes of the identity's pin.
        fingerprint: String,
    },
    /// The authority does not accept the identity's certificate as this replica's, so no peer
    /// would.
    #[error("this identity cannot be used for {replica}: {reason}")]
    OwnCertificate {
        /// This replica.
        replica: ReplicaId,
        /// The cause and the remedy.
        reason: String,
    },
    /// An allowed client key is pinned for this member, so that client could act as the replica.
    /// Give the client a separate key.
    #[error("a key of {0} cannot also be a client's: give the client a separate key")]
    ClientIsMember(ReplicaId),
    /// The membership's keys are unusable.
    #[error("{0}")]
    Roster(#[source] RosterError),
    /// Raw public keys were combined with a certificate authority.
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
    /// The address is already in use.
    #[error("address {address} is in use")]
    InUse {
        /// The address.
        address: SocketAddr,
    },
    /// The socket could not be created or used.
    #[error("cannot listen on address {address}: {source}")]
    Socket {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// A limit is out of range.
    #[error("{rule}")]
    Limits {
        /// The rule that is broken.
        rule: &'static str,
    },
    /// The TLS provider rejected the configuration.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[source] CryptoError),
    /// TCP was requested both with and without TLS on the same addresses. To switch between them,
    /// go through QUIC.
    #[error("one port cannot serve both tcp and tcp-plain: switch between them by way of QUIC")]
    OneTcp,
    /// A control endpoint was asked to run without TLS.
    #[error("tcp-plain cannot authenticate the nodes that join: use tcp")]
    PlainControl,
    /// The call was made outside a tokio runtime.
    #[error("the transport must be created within a tokio runtime")]
    NoRuntime,
}

impl QuicError {
    pub(crate) fn tls(error: rustls::Error) -> Self {
        Self::Tls(CryptoError(CryptoCause::Tls(error)))
    }
}

/// The reason a membership's keys are unusable.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RosterError {
    /// The member has no pinned key, so it could never authenticate.
    #[error("{0} has no key pinned: add one to the membership")]
    NoKey(ReplicaId),
    /// Two members have the same key pinned.
    #[error("{0} and {1} have the same key pinned")]
    SharedKey(ReplicaId, ReplicaId),
}

/// The reason an identity could not be loaded or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The key file does not exist.
    #[error("there is no key file {path}")]
    Missing {
        /// The key file.
        path: PathBuf,
    },
    /// The file's group can write it, or other users can access it.
    #[error(
        "key file {path} has mode {mode:04o}: other users can read or replace the key; {advice}",
        advice = paxos_env::platform::fs::HOW_TO_RESTRICT
    )]
    Exposed {
        /// The key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file holds no usable private key in PEM.
    #[error("cannot use key file {path}: {source}")]
    Malformed {
        /// The key file.
        path: PathBuf,
        /// The parser's error.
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
        /// The failed operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A key or certificate could not be generated.
    #[error("cannot generate a key: {source}")]
    Generate {
        /// The generator's error.
        source: CryptoError,
    },
    /// The text holds no usable certificate.
    #[error("no usable certificate: {what}")]
    Certificate {
        /// The reason.
        what: String,
    },
    /// TLS cannot sign with the key.
    #[error("TLS cannot sign with this key: {source}")]
    Unfit {
        /// The cause.
        source: CryptoError,
    },
}

/// An error from the TLS or key libraries. It is opaque, so that upgrading them does not change
/// this crate's API.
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
