//! A shard's commands and queries, and their results. Their encoding is a stored and a wire format.

use bytes::Bytes;
use paxos::placement::Span;
use paxos::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::op::{Action, Op, Outcome};

/// Identifies one attempt of a transaction. Lower means older.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct AttemptId {
    /// The start of the transaction's first attempt.
    pub start: Timestamp,
    /// A random number.
    pub nonce: u64,
}

/// One attempt of a transaction.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Attempt {
    /// Its identity and age.
    pub id: AttemptId,
    /// The shard that owns this key is its *home*, which decides it.
    pub home: Key,
    /// A shard whose clock is past this neither locks nor commits for it.
    pub deadline: Timestamp,
}

/// One shard's part of a transaction.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Part {
    /// The operations, in order.
    pub ops: Vec<Op>,
    /// Keys that must not have been written after these times.
    pub watched: Vec<(Key, Timestamp)>,
}

impl Part {
    /// Returns its keys, perhaps with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.ops.iter().map(|op| &op.key).chain(self.watched.iter().map(|(key, _)| key))
    }
}

/// The fate of an attempt.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Verdict {
    /// It committed at this time.
    Committed(Timestamp),
    /// It can never commit.
    Aborted,
    /// It is past its deadline and has no record: it never committed, or it has no locks left.
    Forgotten,
}

/// A change of a shard. Only `Lock` and `Commit` must not be applied twice.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Command {
    /// Phase one: runs a part, and locks its keys with its pending writes.
    Lock {
        /// The attempt.
        attempt: Attempt,
        /// This shard's part.
        part: Part,
        /// The lock gets a higher timestamp than this.
        now: Timestamp,
    },
    /// Runs the home's part and, in the same step, commits the whole attempt.
    Commit {
        /// The attempt.
        attempt: Attempt,
        /// The home's part.
        part: Part,
        /// The commit gets a higher timestamp than this, which is at least that of every lock.
        now: Timestamp,
        /// The keys that the attempt has locked on other shards.
        locked: Vec<Key>,
    },
    /// Aborts an attempt at its home, unless it has committed, and returns its verdict.
    Abort(Attempt),
    /// Phase two: releases an attempt's locks on these keys, and writes them if it committed.
    Resolve(AttemptId, Verdict, Vec<Key>),
    /// Reports to their home that these committed attempts have no locks left.
    Finish(Vec<AttemptId>),
    /// Raises the clock, so that nothing more is locked or committed at or below this time.
    Advance(Timestamp),
    /// A step of a split.
    Handover(Step),
}

/// A step of handing a span to a new shard.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Step {
    /// At the target: starts the copy with this random id, and discards any other.
    Begin(u64),
    /// At the target: adds the next bytes of a copy.
    Import(u64, Bytes),
    /// At the source: stops serving the keys from this one on, for good.
    Freeze(Vec<u8>),
    /// At the target: completes a copy and starts serving its span, with the source's clock.
    Adopt(u64, Span, Timestamp),
    /// At the source: deletes the frozen keys, if they start at this one.
    Release(Vec<u8>),
}

/// A read of one replica, which need not be current.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Query {
    /// Runs reading operations on the snapshot at a time.
    Read(Timestamp, Vec<Op>),
    /// Runs a reading action on up to this many keys of the snapshot at a time, from a span's start.
    Scan(Timestamp, Span, usize, Action),
    /// Is refused with [`Refusal::Locked`] while this key is locked.
    Unlocked(Key),
    /// Returns the keys that an attempt has locked here.
    LockedBy(AttemptId),
    /// Runs reading operations on the newest values, which are the snapshot at the shard's clock.
    Newest(Vec<Op>),
    /// Returns no outcomes, and a time up to which all of the shard's versions have committed.
    Settled,
}

/// The result of a command or a query.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Reply {
    /// It is done.
    Done,
    /// The results of operations, and the highest timestamp that they reveal.
    Outcomes(Vec<Outcome>, Timestamp),
    /// Keys with their results, the key to continue from, and the highest timestamp revealed.
    Page(Vec<(Key, Outcome)>, Option<Vec<u8>>, Timestamp),
    /// The fate of an attempt.
    Verdict(Verdict),
    /// It had no effect.
    Refused(Refusal),
    /// Locked keys.
    Keys(Vec<Key>),
}

/// The reason why a command or a query had no effect.
#[derive(Clone, Debug, Deserialize, Serialize, thiserror::Error)]
pub enum Refusal {
    /// The shard does not own one of the keys.
    #[error("the key's shard is being created or split")]
    WrongShard,
    /// Another attempt holds this key.
    #[error("a key is locked by another transaction")]
    Locked(Key, Attempt),
    /// A watched key has changed, at this time or before.
    #[error("a watched key has changed")]
    Changed(Timestamp),
    /// The attempt was aborted.
    #[error("older transactions keep taking its keys")]
    Aborted,
    /// The shard's clock is past the attempt's deadline.
    #[error("the shard's clock is seconds ahead of this host's: check the hosts' clocks")]
    Expired,
    /// The results are too large.
    #[error("the results are too large")]
    TooLarge,
    /// The replica's clock has not reached the time of the read.
    #[error("the replica is behind")]
    Behind,
    /// Versions before this time are gone.
    #[error("the snapshot is too old")]
    TooOld(Timestamp),
    /// The target of a handover has adopted its span already.
    #[error("the span is adopted")]
    Adopted,
    /// Another copy has replaced this one, or its bytes are invalid.
    #[error("the copy was interrupted")]
    Interrupted,
}
