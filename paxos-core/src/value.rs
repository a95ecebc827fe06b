//! The values stored in log slots: no-ops, memberships and batches of commands.
//!
//! See protocol.md §3.
//!
//! # Invariants
//!
//! - A value is immutable and shared by reference.
//! - A batch is encoded at most once. The same bytes go to every peer and to the log.
//! - A decoded command's payload is a slice of the received buffer.

pub(crate) mod encode;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::ids::{ClientId, LogClock, RequestNumber, SessionId, SessionTtl};
use crate::membership::Membership;
use crate::membership::encode::membership_len;

/// The content of a slot. Cheap to clone.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Value {
    /// A filler for a slot that would otherwise stay empty. Applying it has no effect.
    Noop,
    /// A new membership, which takes effect [`Membership::window`] slots later.
    Membership(Arc<Membership>),
    /// One or more commands.
    Batch(Batch),
}

impl Value {
    /// Returns the value's encoded length in messages and in the log, without framing.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Membership(membership) => membership_len(membership),
            Self::Batch(batch) => batch.encoded_len(),
        }
    }
}

/// The kind of a command. A replica that meets an unknown kind, written by a newer release, stops
/// with an error.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum CommandKind {
    /// A payload for the state machine.
    Apply,
    /// Opens a session (protocol.md §13). Has no payload.
    OpenSession {
        /// The session. No other command may open the same id.
        session: SessionId,
        /// The idle time after which the session expires.
        ttl: SessionTtl,
    },
    /// A payload for the state machine that is applied at most once, however often it is sent.
    InSession {
        /// The session.
        session: SessionId,
        /// The request's number within the session. Retries use the same number.
        request: RequestNumber,
    },
    /// Closes a session. Has no payload.
    CloseSession {
        /// The session.
        session: SessionId,
    },
    /// Raises the feature level. Later slots may hold values that require it. Has no payload.
    Raise {
        /// The new level. A level that is not above the current one has no effect.
        level: Level,
    },
}

/// The feature level required to read a log. Both numbers are zero in the first release.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
pub struct Level {
    /// The level of the library's values and commands.
    pub library: u16,
    /// The level of the state machine's commands.
    pub machine: u32,
}

impl Level {
    /// Returns the level that this release supports with a state machine of level `machine`.
    pub const fn known(machine: u32) -> Self {
        Self { library: 0, machine }
    }

    /// Returns whether both numbers are at least those of `other`.
    pub fn covers(self, other: Self) -> bool {
        self.library >= other.library && self.machine >= other.machine
    }

    /// Returns the lowest level that covers both levels.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self { library: self.library.max(other.library), machine: self.machine.max(other.machine) }
    }
}

impl core::fmt::Display for Level {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} of the library and {} of the state machine", self.library, self.machine)
    }
}

impl CommandKind {
    /// Returns the number of bytes between the header and the payload of a command of this kind.
    pub const fn encoded_len(self) -> usize {
        match self {
            Self::Apply => 0,
            Self::OpenSession { .. } => encode::OPEN_SESSION_LEN,
            Self::InSession { .. } => encode::IN_SESSION_LEN,
            Self::CloseSession { .. } => encode::CLOSE_SESSION_LEN,
            Self::Raise { .. } => encode::RAISE_LEN,
        }
    }
}

/// A client's command with its metadata.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Command {
    /// The kind of command.
    pub kind: CommandKind,
    /// The client that submitted it.
    pub client: ClientId,
    /// The client's request number. Each submission, including a retry, has a new one.
    pub request: RequestNumber,
    /// For a command in a session, the number below which requests are never retried. Otherwise
    /// zero.
    pub acknowledged_below: RequestNumber,
    /// Whether `payload` holds several state machine commands, to be applied in order with nothing
    /// in between. Each is prefixed with its length as a little-endian `u32`.
    pub is_group: bool,
    /// The state machine's input. Opaque to the protocol.
    pub payload: Bytes,
}

impl Command {
    /// Creates a command for the state machine, outside any session.
    pub fn apply(client: ClientId, request: RequestNumber, payload: Bytes) -> Self {
        Self {
            kind: CommandKind::Apply,
            client,
            request,
            acknowledged_below: RequestNumber::default(),
            is_group: false,
            payload,
        }
    }

    /// Returns the command's length in an encoded batch.
    pub fn encoded_len(&self) -> usize {
        encode::COMMAND_HEADER_LEN + self.kind.encoded_len() + self.payload.len()
    }
}

/// One or more commands that share a slot, with the leader's clock. Cheap to clone.
#[derive(Clone, Eq, Hash, PartialEq)]
pub struct Batch(Arc<BatchBody>);

#[derive(Eq, Hash, PartialEq)]
struct BatchBody {
    clock: LogClock,
    commands: Vec<Command>,
    encoded_len: usize,
    memo: Memo,
}

/// Lazily computed data. It is derived from the other fields, so equality and hashing ignore it.
#[derive(Default)]
struct Memo {
    encoded: OnceLock<Bytes>,
    #[cfg(any(test, feature = "sim"))]
    digest: OnceLock<u128>,
}

impl PartialEq for Memo {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Memo {}

impl Hash for Memo {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Batch {
    /// Creates a batch of `commands` stamped with the leader's clock.
    ///
    /// # Panics
    ///
    /// Panics if `commands` is empty. Use [`Value::Noop`] for an empty slot.
    pub fn new(clock: LogClock, commands: Vec<Command>) -> Self {
        assert!(!commands.is_empty(), "a batch must hold at least one command");
        let encoded_len =
            encode::BATCH_HEADER_LEN + commands.iter().map(Command::encoded_len).sum::<usize>();
        Self(Arc::new(BatchBody { clock, commands, encoded_len, memo: Memo::default() }))
    }

    /// Creates a decoded batch and keeps `encoded`, so that it is never encoded again.
    pub(crate) fn decoded(clock: LogClock, commands: Vec<Command>, encoded: Bytes) -> Self {
        let encoded_len = encoded.len();
        let memo = Memo { encoded: OnceLock::from(encoded), ..Memo::default() };
        Self(Arc::new(BatchBody { clock, commands, encoded_len, memo }))
    }

    /// Returns the leader's clock when the batch was created. See [`LogClock`] for its guarantees.
    pub fn clock(&self) -> LogClock {
        self.0.clock
    }

    /// Returns the commands in the order in which they are applied. Never empty.
    pub fn commands(&self) -> &[Command] {
        &self.0.commands
    }

    /// Returns the length of [`Batch::encoded`] without encoding the batch.
    pub fn encoded_len(&self) -> usize {
        self.0.encoded_len
    }

    /// Returns the encoded batch, which is computed on the first call and then cached.
    #[inline]
    pub fn encoded(&self) -> &Bytes {
        self.0.memo.encoded.get_or_init(|| encode::encode_batch(self.clock(), self.commands()))
    }

    /// Returns the digest of the commands, computed by `make` on the first call and then cached.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn digest(&self, make: impl FnOnce(&[Command]) -> u128) -> u128 {
        *self.0.memo.digest.get_or_init(|| make(self.commands()))
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("clock", &self.0.clock)
            .field("commands", &self.0.commands)
            .finish()
    }
}
