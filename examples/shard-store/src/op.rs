//! The operations that transactions consist of.
//!
//! Each concerns one key, so a shard can run its part of a transaction without the others' values.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::Key;

/// The size limit of a transaction: the sum of [`Op::bytes`] and of its watched keys.
pub const TRANSACTION_BYTES_MAX: usize = 512 << 10;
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
}

impl Op {
    /// Returns whether it never changes its key.
    pub fn is_read(&self) -> bool {
        use Action::{Get, Kind, ListLength, Range, StringLength};
        matches!(self.action, Get | StringLength | Kind | ListLength | Range(..))
    }

    /// Returns its size, for [`TRANSACTION_BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        use Action::{Append, GetSet, Push, Set};
        let values = if let Set(value, _) | GetSet(value, _) | Append(value) = &self.action {
            value.len()
        } else if let Push(_, items) = &self.action {
            weight(items)
        } else {
            0
        };
        self.key.len() + 2 * OVERHEAD + values
    }
}

impl Outcome {
    /// Returns its size, for [`RESULT_BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        if let Self::List(items) = self {
            weight(items) + OVERHEAD
        } else if let Self::String(value) = self {
            value.len() + OVERHEAD
        } else {
            OVERHEAD
        }
    }
}

pub(crate) fn weight<'a>(items: impl IntoIterator<Item = &'a Bytes>) -> usize {
    items.into_iter().map(|item| item.len() + OVERHEAD).sum()
}
