//! The operations that transactions consist of.
//!
//! Each concerns one key, so a shard can run its part of a transaction without the others' values.

use bytes::Bytes;
use resp_server::expiry::{Expiry, Requirement};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::key::Key;

/// The size limit of a transaction: the sum of [`Op::bytes`] and of its watched keys.
pub const TRANSACTION_BYTES_MAX: usize = 2 << 20;
/// The size limit of one encoded command to a shard, which must fit in a batch of its log.
pub const COMMAND_BYTES_MAX: usize = 1000 << 10;
/// The size limit of a string.
pub const STRING_BYTES_MAX: usize = 512 << 10;
/// The size limit of one shard's results in one transaction.
pub const RESULT_BYTES_MAX: usize = 1 << 20;
/// The size limit of a stored key.
pub const KEY_BYTES_MAX: usize = 8 << 10;
/// The bytes counted for each key and value, besides its own.
pub const OVERHEAD: usize = 16;

/// An operation on one key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Op {
    /// The stored key.
    pub key: Key,
    /// The operation.
    pub action: Action,
}

/// One end of a list.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum End {
    /// The left end.
    Front,
    /// The right end.
    Back,
}

/// The condition of a [`Action::Set`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Condition {
    /// None.
    Always,
    /// The key does not exist.
    IfAbsent,
    /// The key exists.
    IfPresent,
}

/// The operations, with Redis's semantics. A negative index counts from the end of the list.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Action {
    /// Returns the `String`, or `Nil`.
    Get,
    /// Returns the `Integer` length of the string.
    StringLength,
    /// Returns the `Kind` of the value, or `Nil`.
    Kind,
    /// Returns the `Integer` length of the list.
    ListLength,
    /// Returns the `List` of the items from the first index to the second, inclusive.
    Range(i64, i64),
    /// Stores a string. Returns the `Integer` 1 if the condition held, and 0 if not.
    Set(Bytes, Condition),
    /// Like `Set`, but returns the old `String` or `Nil`, and fails on a list.
    GetSet(Bytes, Condition),
    /// Deletes a string and returns it, or `Nil`.
    GetDelete,
    /// Returns the `Integer` 1 if the key existed, and 0 if not.
    Delete,
    /// Returns the new `Integer`.
    Increment(i64),
    /// Returns the new `Integer` length.
    Append(Bytes),
    /// Pushes the items one by one, and returns the new `Integer` length.
    Push(End, Vec<Bytes>),
    /// Returns the `List` of up to this many removed items, or `Nil` if the key does not exist.
    Pop(End, u64),
    /// Returns the `Integer` deadline in milliseconds since 1970, -1 for none, or -2 for no key.
    Deadline,
    /// Changes the deadline. Returns the `Integer` 1 if the key exists and meets the requirement.
    Expire(Expiry, Requirement),
    /// Like `Set`, with a deadline.
    SetExpiring(Bytes, Condition, Expiry),
    /// Like `GetSet`, with a deadline.
    GetSetExpiring(Bytes, Condition, Expiry),
    /// Like `Get`, and changes the string's deadline.
    GetExpire(Expiry),
    /// Removes up to this many equal items: all for 0, and the last ones if it is negative. Returns
    /// their `Integer` number.
    Remove(i64, Bytes),
    /// Keeps only the items from the first index to the second. Returns the `Integer` 1.
    Trim(i64, i64),
    /// Returns `Nil`, the `String`, the whole `List` if it is short, or else its `Kind`.
    Load,
    /// Runs the actions on a copy of the value, and returns the last one's outcome.
    Preview(Vec<Action>),
    /// Runs the action and returns `Nil`. Unless its outcome has this [`Outcome::fingerprint`], the
    /// whole transaction ends as if a watched key had changed.
    Expect(Box<Action>, u128),
}

/// The type of a value.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Kind {
    /// A string or a counter.
    String,
    /// A list, which is never empty.
    List,
}

/// The result of an operation. One that fails has no effect, and the others of its transaction
/// still run, as in Redis.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Outcome {
    /// The key does not exist.
    Nil,
    /// A number.
    Integer(i64),
    /// A string.
    String(Bytes),
    /// Items of a list.
    List(Vec<Bytes>),
    /// The type of the value.
    Kind(Kind),
    /// Failure: the key holds the other type.
    WrongType,
    /// Failure: the string is not a 64-bit integer.
    NotAnInteger,
    /// Failure: the counter would overflow.
    Overflow,
    /// Failure: the string would exceed [`STRING_BYTES_MAX`].
    TooLong,
    /// An [`Action::Expect`] failed. It never leaves the shard.
    Unexpected,
    /// The outcome of a query on a key with this deadline. It never leaves the [`crate::Store`].
    Expiring(u64, Box<Outcome>),
}

impl Op {
    /// Returns whether it never changes its key.
    pub fn is_read(&self) -> bool {
        self.action.is_read()
    }

    /// Returns the level that the cluster needs for it.
    pub fn level(&self) -> u32 {
        match self.action {
            Action::Get
            | Action::StringLength
            | Action::Kind
            | Action::ListLength
            | Action::Range(..)
            | Action::Set(..)
            | Action::GetSet(..)
            | Action::GetDelete
            | Action::Delete
            | Action::Increment(_)
            | Action::Append(_)
            | Action::Push(..)
            | Action::Pop(..) => 0,
            Action::Deadline
            | Action::Expire(..)
            | Action::SetExpiring(..)
            | Action::GetSetExpiring(..)
            | Action::GetExpire(_)
            | Action::Remove(..)
            | Action::Trim(..)
            | Action::Load
            | Action::Preview(_)
            | Action::Expect(..) => 1,
        }
    }

    /// Returns its size, for [`TRANSACTION_BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        self.key.len() + 2 * OVERHEAD + self.action.bytes()
    }
}

impl Action {
    /// Returns whether a query can run it.
    pub fn is_read(&self) -> bool {
        use Action::{Deadline, Get, Kind, ListLength, Load, Preview, Range, StringLength};
        matches!(
            self,
            Get | StringLength | Kind | ListLength | Range(..) | Deadline | Load | Preview(_)
        )
    }

    pub(crate) fn expiry_mut(&mut self) -> Option<&mut Expiry> {
        let (Self::Expire(expiry, _)
        | Self::SetExpiring(.., expiry)
        | Self::GetSetExpiring(.., expiry)
        | Self::GetExpire(expiry)) = self
        else {
            return None;
        };
        Some(expiry)
    }

    /// Returns what stands in for this action of level 1 while no key has a deadline.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the previous release has only these")]
    pub(crate) fn at_level_zero(&self) -> Option<Self> {
        match self.clone() {
            Self::Deadline => Some(Self::Kind),
            Self::SetExpiring(value, condition, Expiry::Keep) => Some(Self::Set(value, condition)),
            Self::GetSetExpiring(value, condition, Expiry::Keep) => {
                Some(Self::GetSet(value, condition))
            }
            _ => None,
        }
    }

    /// Returns whether it can make the store larger.
    pub(crate) fn adds_data(&self) -> bool {
        use Action::{Delete, Expect, Expire, GetDelete, GetExpire, Pop, Remove, Trim};
        if let Expect(action, _) = self {
            return action.adds_data();
        }

        let removes = matches!(self, Delete | GetDelete | Pop(..) | Remove(..) | Trim(..));
        !(removes || self.is_read() || matches!(self, Expire(..) | GetExpire(_)))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others carry no data")]
    fn bytes(&self) -> usize {
        match self {
            Self::Set(value, _)
            | Self::GetSet(value, _)
            | Self::Append(value)
            | Self::SetExpiring(value, ..)
            | Self::GetSetExpiring(value, ..)
            | Self::Remove(_, value) => value.len(),
            Self::Push(_, items) => weight(items),
            Self::Preview(actions) => actions.iter().map(|it| it.bytes() + 2 * OVERHEAD).sum(),
            Self::Expect(action, _) => action.bytes() + OVERHEAD,
            _ => 0,
        }
    }
}

impl Outcome {
    /// Returns 128 bits of the SHA-256 of its encoding.
    pub fn fingerprint(&self) -> u128 {
        let encoded = postcard::to_vec(self).expect("an outcome can be encoded");
        let hash = digest(&SHA256, &encoded);
        u128::from_le_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
    }

    /// Returns its size, for [`RESULT_BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        if let Self::List(items) = self {
            weight(items) + OVERHEAD
        } else if let Self::String(value) = self {
            value.len() + OVERHEAD
        } else if let Self::Expiring(_, outcome) = self {
            outcome.bytes()
        } else {
            OVERHEAD
        }
    }
}

pub(crate) fn weight<'a>(items: impl IntoIterator<Item = &'a Bytes>) -> usize {
    items.into_iter().map(|item| item.len() + OVERHEAD).sum()
}
