//! The commands in the log, their operations, and the outcomes.
//!
//! Invariant: their encoding never changes. New variants go at the end, and need a new level.

use std::slice;

use bytes::Bytes;
use resp_server::expiry::{Expiry, Requirement};
use serde::{Deserialize, Serialize};

use crate::store::claims::Turn;
use crate::store::keyspace::{Entry, Listing};

/// The level at which a script can hold all keys.
pub(crate) const HOLD_ALL_LEVEL: u32 = 2;

/// A command in the replicated log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Command {
    /// One client's operations of level 0, executed in order without interleaving others. They
    /// assume that no key has a deadline, so after any other command they are returned unexecuted.
    Many(Vec<Op>),
    /// Any operations. They are returned unexecuted if it is not their turn. If a watched key has
    /// changed, the only outcome is [`Refusal::Changed`].
    Guarded { ops: Vec<Op>, watched: Watched, turn: Turn },
    /// Advances the clock and frees expired keys. May also set [`Moment::ahead`].
    Tick(Option<u64>),
}

impl Command {
    /// Returns whether it can make the store larger.
    pub(crate) fn adds_data(&self) -> bool {
        use Write::{Del, Expire, Flush, GetDel, GetExpire};
        let (Self::Many(ops) | Self::Guarded { ops, .. }) = self else { return false };
        !ops.iter().all(|op| {
            matches!(
                op,
                Op::Read(_) | Op::Write(Del(_) | GetDel(_) | Flush | Expire(..) | GetExpire(..))
            )
        })
    }

    /// Returns the level that the log needs for it.
    pub fn level(&self) -> u32 {
        match self {
            Self::Many(_) => 0,
            Self::Guarded { turn: Turn::HoldAll(_) | Turn::WriteAll(_), .. } => HOLD_ALL_LEVEL,
            Self::Guarded { .. } | Self::Tick(_) => 1,
        }
    }
}

/// Reads of one replica. They are returned unexecuted if they need a [`Command::Tick`] first.
#[derive(Clone, Debug)]
pub struct Query {
    pub reads: Vec<Read>,
    /// Whether a tick was applied after the client had sent them.
    pub is_clock_fresh: bool,
}

/// A point in the store's history.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Moment {
    /// The number of writes so far.
    pub version: u64,
    /// Log time, in milliseconds.
    pub clock: u64,
    /// How far log time is ahead of the date. It is zero unless clocks have been wrong.
    pub ahead: u64,
}

/// Keys, each with the moment since which it must not have changed.
pub(crate) type Watched = Vec<(Bytes, Moment)>;

/// A read-only operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Read {
    Get(Bytes),
    Exists(Vec<Bytes>),
    StrLen(Bytes),
    MGet(Vec<Bytes>),
    DbSize,
    /// Like `Exists` if the key has no deadline.
    Deadline(Bytes),
    /// Returns the key's entry.
    Load(Bytes),
    Moment,
    /// Returns about `count` keys.
    Scan {
        cursor: u64,
        count: usize,
    },
    /// Returns all keys. It never leaves the process.
    #[serde(skip)]
    Listing,
}

/// The precondition of a `SET`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Condition {
    Always,
    /// The key must not exist.
    Absent,
    /// The key must exist.
    Present,
}

/// An operation that may change the map.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Write {
    Set {
        key: Bytes,
        value: Bytes,
        condition: Condition,
        /// Whether to return the old value.
        old: bool,
    },
    GetDel(Bytes),
    Del(Vec<Bytes>),
    Add {
        key: Bytes,
        delta: i64,
    },
    Append {
        key: Bytes,
        value: Bytes,
    },
    MSet(Vec<(Bytes, Bytes)>),
    SetExpiring {
        key: Bytes,
        value: Bytes,
        condition: Condition,
        old: bool,
        expiry: Expiry,
    },
    MSetExpiring(Vec<(Bytes, Bytes)>, Expiry),
    Expire(Bytes, Expiry, Requirement),
    GetExpire(Bytes, Expiry),
    /// The effect of a script, with a deadline in log time.
    Put {
        key: Bytes,
        value: Bytes,
        deadline: u64,
    },
    Flush,
}

/// One client command.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Op {
    Read(Read),
    Write(Write),
}

/// The reason why an operation was refused. The map is unchanged.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Refusal {
    /// The value is not an integer.
    NotAnInteger,
    /// The result would overflow an `i64`.
    Overflow,
    /// The value would exceed [`crate::limits::VALUE_BYTES_MAX`].
    ValueTooLarge,
    /// The requested values exceed [`crate::limits::REPLY_BYTES_MAX`].
    ReplyTooLarge,
    /// A watched key has changed, or the claim of a [`Turn::WriteAll`] has ended.
    Changed,
}

/// The result of one operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Outcome {
    Done,
    Integer(i64),
    /// `None` if there is no value to return.
    Value(Option<Bytes>),
    Values(Vec<Option<Bytes>>),
    Refused(Refusal),
    /// Both are in milliseconds since 1970.
    Deadline {
        deadline: u64,
        now: u64,
    },
    Entry(Option<Box<Entry>>),
    Moment(Moment),
    /// Keys, and the next cursor or zero.
    Page(Vec<Bytes>, u64),
    #[serde(skip)]
    Listing(Box<Listing>),
}

impl Outcome {
    /// Returns the total size of the values in this outcome.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(Some(value)) => value.len(),
            Self::Values(values) => values.iter().flatten().map(Bytes::len).sum(),
            Self::Entry(Some(entry)) => entry.value.len(),
            Self::Deadline { .. }
            | Self::Entry(None)
            | Self::Moment(_)
            | Self::Page(..)
            | Self::Listing(_)
            | Self::Done
            | Self::Integer(_)
            | Self::Value(None)
            | Self::Refused(_) => 0,
        }
    }
}

impl Read {
    /// Returns the keys that it names.
    pub(crate) fn keys(&self) -> &[Bytes] {
        match self {
            Self::Get(key) | Self::StrLen(key) | Self::Deadline(key) | Self::Load(key) => {
                slice::from_ref(key)
            }
            Self::Exists(keys) | Self::MGet(keys) => keys,
            Self::DbSize | Self::Moment | Self::Scan { .. } | Self::Listing => &[],
        }
    }
}

impl Op {
    /// Returns the keys that it names.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (keys, pairs): (&[Bytes], &[(Bytes, Bytes)]) = match self {
            Self::Read(read) => (read.keys(), &[]),
            Self::Write(
                Write::Set { key, .. }
                | Write::GetDel(key)
                | Write::Add { key, .. }
                | Write::Append { key, .. }
                | Write::SetExpiring { key, .. }
                | Write::Expire(key, ..)
                | Write::GetExpire(key, _)
                | Write::Put { key, .. },
            ) => (slice::from_ref(key), &[]),
            Self::Write(Write::Del(keys)) => (keys, &[]),
            Self::Write(Write::MSet(pairs) | Write::MSetExpiring(pairs, _)) => (&[], pairs),
            Self::Write(Write::Flush) => (&[], &[]),
        };
        keys.iter().chain(pairs.iter().map(|(key, _)| key))
    }

    /// Returns whether it needs the time for more than to tell which keys have expired.
    pub(crate) fn uses_clock(&self) -> bool {
        match self {
            Self::Read(read) => matches!(read, Read::Deadline(_) | Read::Moment),
            Self::Write(
                Write::SetExpiring { expiry, .. }
                | Write::MSetExpiring(_, expiry)
                | Write::Expire(_, expiry, _)
                | Write::GetExpire(_, expiry),
            ) => matches!(expiry, Expiry::After(_) | Expiry::At(_)),
            Self::Write(write) => matches!(write, Write::Put { .. }),
        }
    }

    /// Returns an operation of level 0 that is equivalent while no key has a deadline.
    pub(crate) fn at_level_zero(&self) -> Option<Self> {
        use Read::{DbSize, Exists, Get, MGet, StrLen};
        use Write::{Add, Append, Del, GetDel, MSet, Set};
        Some(match self.clone() {
            op @ (Self::Read(Get(_) | Exists(_) | StrLen(_) | MGet(_) | DbSize)
            | Self::Write(
                Set { .. } | GetDel(_) | Del(_) | Add { .. } | Append { .. } | MSet(_),
            )) => op,
            Self::Read(Read::Deadline(key)) => Self::Read(Exists(vec![key])),
            Self::Write(Write::Expire(_, Expiry::Never, _)) => Self::Read(Exists(Vec::new())),
            Self::Write(Write::GetExpire(key, Expiry::Never)) => Self::Read(Get(key)),
            Self::Write(Write::MSetExpiring(pairs, Expiry::Keep)) => Self::Write(MSet(pairs)),
            Self::Write(Write::SetExpiring {
                key,
                value,
                condition,
                old,
                expiry: Expiry::Keep,
            }) => Self::Write(Set { key, value, condition, old }),
            Self::Read(_) | Self::Write(_) => return None,
        })
    }
}
