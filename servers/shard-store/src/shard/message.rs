//! A shard's commands and queries, and their results. Their encoding is a stored and a wire format.

use core::time::Duration;

use bytes::Bytes;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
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
    /// Returns whether it can make the store larger.
    pub(crate) fn adds_data(&self) -> bool {
        self.ops.iter().any(|op| op.action.adds_data())
    }

    /// Returns its keys, perhaps with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.ops.iter().map(|op| &op.key).chain(self.watched.iter().map(|(key, _)| key))
    }
}

/// A request for the lock of one shard's part of a span.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SpanRequest {
    /// The attempt.
    pub attempt: Attempt,
    /// This shard's part.
    pub span: Span,
    /// Whether the span's keys are deleted if the attempt commits.
    pub clears: bool,
    /// Transactions that started before this time, and wait in the shard's queue, go first.
    pub asked_at: Timestamp,
    /// The lock gets a higher timestamp than this.
    pub now: Timestamp,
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

/// A change of a shard. Only `Lock`, `Commit` and `Clear` must not be applied twice. Those after
/// `Handover` need level 1, and `LockSpan` level 2.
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
    /// A step of a split below level 1, which counts as one of plan 0.
    Handover(Step),
    /// A step of the split or merge with this number.
    Planned(u64, Step),
    /// Keeps younger transactions off these keys until this one has run, for a second at most.
    JoinQueue {
        /// The transaction's [`AttemptId::start`].
        start: Timestamp,
        /// Its keys on this shard.
        keys: Vec<Key>,
        /// The gateway's time.
        now: Timestamp,
    },
    /// Gives up the place of the transaction with this start.
    LeaveQueue(Timestamp),
    /// Drops the versions that were replaced by this time, because a host is short of space.
    Prune(Timestamp),
    /// Deletes a span's unlocked keys at a timestamp above this one, and returns that timestamp.
    Clear(Span, Timestamp),
    /// Records that the store's time is at least this far ahead of the date, and raises the clock.
    Skip(Duration, Timestamp),
    /// Keeps this span and its versions for the backup with this random id, until a deadline.
    /// Returns the clock.
    Hold(u64, Span, Timestamp),
    /// Ends that backup's hold.
    EndHold(u64),
    /// Phase one for a whole span. It returns [`Reply::Holders`] until no key in it is locked.
    LockSpan(SpanRequest),
}

/// A step of handing a span to another shard.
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
    /// At a merge's target: starts the copy with this random id, of the span from this key.
    BeginMerge(u64, Vec<u8>),
    /// At a merge's source: stops serving, for good.
    Close,
    /// At a merge's target: stores the next bytes of a copy, without using them yet.
    Stage(u64, Bytes),
    /// At a merge's target: adds a whole copy and its span to its own, with the source's clock.
    Absorb(u64, Span, Timestamp),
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
    /// Is refused while one of these keys is locked, or an older transaction waits for it.
    Turn {
        /// The transaction's [`AttemptId::start`].
        start: Timestamp,
        /// Its keys on this shard.
        keys: Vec<Key>,
        /// The gateway's time.
        now: Timestamp,
    },
    /// Is refused with [`Refusal::Changed`] if one of these keys was written after its time.
    Unchanged(Vec<(Key, Timestamp)>),
    /// Returns the `Integer` number of keys in a span of one database, with all writes up to a time
    /// and perhaps later ones.
    Count(Timestamp, Span),
    /// Returns no outcomes, and the shard's clock.
    Clock,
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
    /// Some of the attempts that still have keys in a locked span, each with one of those.
    Holders(Vec<(Key, Attempt)>),
}

/// The reason why a command or a query had no effect.
#[derive(Clone, Debug, Deserialize, Serialize, thiserror::Error)]
pub enum Refusal {
    /// The shard does not own one of the keys.
    #[error("the key's shard is being created, split or merged")]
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
    #[error("the shard's clock is ahead of this host's: see `health` in INFO")]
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
    /// Another copy or a later plan has replaced this one, or its bytes are invalid.
    #[error("the copy was interrupted")]
    Interrupted,
    /// An older transaction waits for one of the keys.
    #[error("too many transactions wait for the same key")]
    Queued,
    /// A backup is reading the shard, or a span of it is locked.
    #[error("the shard is being backed up, or is locked")]
    Held,
}
