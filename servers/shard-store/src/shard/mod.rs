//! One shard's replicated state: versioned values, locks, decisions and a hybrid clock.
//!
//! # Invariants
//!
//! - Every new lock and commit gets a timestamp above the clock, which never goes back.
//! - A locked key changes only when its lock is resolved, at a time above the lock's.
//! - An attempt commits only at its home, before its deadline and while it has no decision there.
//! - A decision is kept until the deadline, and a commit also until it has no locks left.
//! - Nothing is read or changed outside the span.

mod hold;
mod image;
mod merge;
mod message;
mod queue;
mod read;
mod row;
mod span_lock;
mod split;
mod table;
#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use paxos::sharding::clocks::{HybridClock, Timestamp};
use paxos::sharding::placement::Span;
use serde::{Deserialize, Serialize};

pub use self::image::Restore;
pub(crate) use self::image::row_chunks;
pub use self::message::{
    Attempt, AttemptId, Command, Part, Query, Refusal, Reply, SpanRequest, Step, Verdict,
};
use self::queue::Queue;
use self::span_lock::SpanLock;
pub(crate) use self::split::Export;
pub(crate) use self::table::Rows;
use self::table::Table;
use crate::key::Key;
use crate::op::{Op, Outcome, RESULT_BYTES_MAX};
use crate::value::{Draft, Patch};

/// How long a replaced version stays readable. All replicas must agree on it.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);
/// Above this size, the oldest versions are dropped early. All replicas must agree on it.
const HISTORY_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Lock {
    holder: Attempt,
    at: Timestamp,
    /// The write to make if the holder commits.
    patch: Option<Patch>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Decision {
    attempt: Attempt,
    verdict: Verdict,
    /// The keys that a committed attempt may still have locked.
    locked: Vec<Key>,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
struct Header {
    /// `None` until the shard has adopted its span.
    span: Option<Span>,
    /// The first key of a span that was frozen and is not yet released.
    frozen: Option<Vec<u8>>,
    /// The id of the copy that is being imported, and its bytes that are not yet a whole record.
    import: Option<(u64, Vec<u8>)>,
    clock: HybridClock,
    /// The earliest time that can be read.
    horizon: Timestamp,
}

/// The state that only commands of level 1 change. Until they do, snapshots leave it out.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
struct Extension {
    /// The number of the last split or merge that has begun here.
    plan: u64,
    /// The time at which it last absorbed a span. Every read reveals it. Rule K12.
    merged: Timestamp,
    /// How far the store's time is ahead of the date.
    skipped: Duration,
    queue: Queue,
    /// The deadline of each backup's hold.
    holds: BTreeMap<u64, Timestamp>,
}

/// The state of one shard. Every prefix of its log gives a state that may be queried.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct Shard {
    header: Header,
    extension: Extension,
    table: Table,
    locks: BTreeMap<Key, Lock>,
    span_lock: Option<SpanLock>,
    decisions: BTreeMap<AttemptId, Decision>,
    /// The decisions that are dropped at their deadlines.
    expiry: BTreeSet<(Timestamp, AttemptId)>,
}

/// The size of a shard.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Usage {
    /// The number of existing keys.
    pub keys: usize,
    /// The size of their names and newest values.
    pub bytes: usize,
    /// The number of locked keys and spans.
    pub locks: usize,
    /// The number of decisions that are kept.
    pub decisions: usize,
}

/// An attempt that may hold locks on these keys.
#[derive(Debug)]
pub(crate) struct Unresolved {
    pub(crate) attempt: Attempt,
    pub(crate) keys: Vec<Key>,
    /// Whether it committed on this shard, so that the keys are all that it has locked.
    pub(crate) is_home: bool,
}

/// The results of a part, and the write to each of its keys.
type Evaluated = (Vec<Outcome>, Vec<(Key, Option<Patch>)>);

impl Shard {
    /// Applies a command. The result depends only on the state and the command.
    pub fn apply(&mut self, command: Command) -> Reply {
        let reply = match command {
            Command::Lock { attempt, part, now } => {
                self.take_turn(attempt.id, |shard| shard.lock(&attempt, &part, now))
            }
            Command::Commit { attempt, part, now, locked } => {
                self.take_turn(attempt.id, |shard| shard.commit(attempt, &part, now, locked))
            }
            Command::Abort(attempt) => self.abort(attempt),
            Command::Resolve(id, verdict, keys) => self.resolve(id, verdict, &keys),
            Command::Finish(ids) => Ok(self.finish(&ids)),
            Command::Prune(through) => Ok(self.prune(through)),
            Command::Advance(to) => {
                self.header.clock.observe(to);
                Ok(Reply::Done)
            }
            Command::Handover(step) => self.step_of_plan(0, step).map(|()| Reply::Done),
            Command::Planned(number, step) => self.step_of_plan(number, step).map(|()| Reply::Done),
            Command::JoinQueue { start, keys, now } => {
                self.header.clock.observe(now);
                self.extension.queue.join(start, keys, now);
                Ok(Reply::Done)
            }
            Command::LeaveQueue(start) => {
                self.extension.queue.leave(start);
                Ok(Reply::Done)
            }
            Command::Hold(id, span, until) => self.hold(id, &span, until),
            Command::EndHold(id) => Ok(self.end_hold(id)),
            Command::Clear(span, now) => self.clear(&span, now),
            Command::LockSpan(request) => self.lock_span(request),
            Command::Skip(skipped, to) => {
                self.extension.skipped = self.extension.skipped.max(skipped);
                self.header.clock.observe(to);
                Ok(Reply::Done)
            }
        };
        self.collect_garbage();
        reply.unwrap_or_else(Reply::Refused)
    }

    /// Estimates the memory of the rows, with their older versions.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.memory_bytes()
    }

    /// Returns the shard's size.
    pub fn usage(&self) -> Usage {
        let locks = self.locks.len() + usize::from(self.span_lock.is_some());
        let decisions = self.decisions.len();
        Usage { keys: self.table.keys(), bytes: self.table.bytes, locks, decisions }
    }

    /// Returns the highest timestamp that the shard has issued or seen.
    pub fn clock(&self) -> Timestamp {
        self.header.clock.last()
    }

    /// Returns the time that the store has skipped, as far as this shard knows.
    pub fn skipped(&self) -> Duration {
        self.extension.skipped
    }

    /// Returns up to `limit` unlocked keys whose deadlines are before this millisecond.
    pub(crate) fn overdue(&self, now_millis: u64, limit: usize) -> Vec<Key> {
        let is_free = |key: &&[u8]| self.owns(key) && self.holder_of(key).is_none();
        self.table
            .overdue(now_millis)
            .filter(is_free)
            .take(limit)
            .map(Key::copy_from_slice)
            .collect()
    }

    /// Returns whether advancing the clock to `now` would drop old versions or decisions.
    pub fn has_garbage(&self, now: Timestamp) -> bool {
        self.has_old_versions(now)
            || self.expiry.first().is_some_and(|(deadline, _)| *deadline < now)
    }

    /// Returns the attempts that hold locks here, or have committed here and are not finished.
    pub(crate) fn unresolved(&self) -> Vec<Unresolved> {
        let mut holders = BTreeMap::new();
        for (key, holder) in self.all_locks().filter(|(key, _)| self.owns(key)) {
            let new = || Unresolved { attempt: holder.clone(), keys: Vec::new(), is_home: false };
            holders.entry(holder.id).or_insert_with(new).keys.push(key);
        }

        let unfinished = self.decisions.values().filter(|of| !of.locked.is_empty());
        let committed = unfinished.filter(|of| self.owns(&of.attempt.home)).map(|of| Unresolved {
            attempt: of.attempt.clone(),
            keys: of.locked.clone(),
            is_home: true,
        });
        holders.into_values().chain(committed).collect()
    }

    /// Returns each lock's key or anchor, with its holder.
    fn all_locks(&self) -> impl Iterator<Item = (Key, &Attempt)> {
        let of_keys = self.locks.iter().map(|(key, lock)| (key.clone(), &lock.holder));
        of_keys.chain(self.span_lock.iter().map(|lock| (lock.anchor(), &lock.holder)))
    }

    fn owns(&self, key: &[u8]) -> bool {
        self.header.span.as_ref().is_some_and(|span| span.contains(key))
    }

    fn check_owned<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> Result<(), Refusal> {
        keys.into_iter().all(|key| self.owns(key)).then_some(()).ok_or(Refusal::WrongShard)
    }

    fn check_owned_span(&self, span: &Span) -> Result<(), Refusal> {
        let own = self.header.span.as_ref().filter(|own| own.contains(&span.start));
        let reaches = |own: &Span| own.end.as_ref().is_none_or(|end| !span.contains(end));
        own.is_some_and(reaches).then_some(()).ok_or(Refusal::WrongShard)
    }

    fn check_unchanged(&self, watched: &[(Key, Timestamp)]) -> Result<(), Refusal> {
        for (key, since) in watched {
            let written = self.table.row(key).written;
            if written > *since {
                return Err(Refusal::Changed(written));
            }
        }
        Ok(())
    }

    /// Fails if a transaction with this start must wait for one of the keys.
    fn check_turn<'a>(
        &self,
        start: Timestamp,
        keys: impl IntoIterator<Item = &'a Key>,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        for key in keys {
            if let Some(lock) = self.locks.get(key) {
                return Err(Refusal::Locked(key.clone(), lock.holder.clone()));
            }
            self.extension.queue.check(start, key, now)?;
        }
        Ok(())
    }

    /// Runs an attempt's part, and removes it from the queue unless it must go on waiting.
    fn take_turn(
        &mut self,
        id: AttemptId,
        run: impl FnOnce(&mut Self) -> Result<Reply, Refusal>,
    ) -> Result<Reply, Refusal> {
        let reply = run(self);
        if !matches!(reply, Err(Refusal::Locked(..) | Refusal::Queued)) {
            self.extension.queue.leave(id.start);
        }
        reply
    }

    fn is_expired(&self, attempt: &Attempt) -> bool {
        self.header.clock.last() > attempt.deadline
    }

    /// Runs a part on the newest values, without changing them.
    fn evaluate(
        &self,
        attempt: &Attempt,
        part: &Part,
        now: Timestamp,
    ) -> Result<Evaluated, Refusal> {
        self.check_owned(part.keys())?;
        if self.is_expired(attempt) {
            return Err(Refusal::Expired);
        }

        self.check_unchanged(&part.watched)?;
        self.check_span_unlocked(Some(attempt.id), part.keys())?;
        self.check_turn(attempt.id.start, part.keys(), now)?;

        let mut rows = BTreeMap::new();
        for key in part.keys() {
            rows.entry(key).or_insert_with(|| self.table.row(key));
        }
        let mut drafts = BTreeMap::new();
        drafts.extend(rows.iter().map(|(key, row)| (*key, Draft::of(&row.value))));

        // An overdue key is deleted first, which is a change for those that watch it.
        let clock = self.header.clock.last();
        for (key, draft) in &mut drafts {
            if draft.set_time(clock.max(now)) && part.watched.iter().any(|(it, _)| it == *key) {
                return Err(Refusal::Changed(clock.max(now)));
            }
        }

        let run = |op: &Op| drafts.get_mut(&op.key).expect("a key").run(&op.action);
        let outcomes = within_limit(part.ops.iter().map(run))?;
        if outcomes.contains(&Outcome::Unexpected) {
            return Err(Refusal::Changed(Timestamp::ZERO));
        }

        let writes = drafts.into_iter().map(|(key, draft)| (key.clone(), draft.into_patch()));
        Ok((outcomes, writes.collect()))
    }

    fn lock(&mut self, attempt: &Attempt, part: &Part, now: Timestamp) -> Result<Reply, Refusal> {
        let (outcomes, writes) = self.evaluate(attempt, part, now)?;
        let at = self.header.clock.tick(now);
        for (key, patch) in writes {
            self.locks.insert(key, Lock { holder: attempt.clone(), at, patch });
        }
        Ok(Reply::Outcomes(outcomes, at))
    }

    fn commit(
        &mut self,
        attempt: Attempt,
        part: &Part,
        now: Timestamp,
        locked: Vec<Key>,
    ) -> Result<Reply, Refusal> {
        self.check_owned([&attempt.home])?;
        if self.decisions.contains_key(&attempt.id) {
            return Err(Refusal::Aborted);
        }

        let (outcomes, writes) = self.evaluate(&attempt, part, now)?;
        let at = self.header.clock.tick(now);
        for (key, patch) in writes {
            if let Some(patch) = patch {
                self.table.write(&key, patch, at);
            }
        }

        if !locked.is_empty() {
            self.record(Decision { attempt, verdict: Verdict::Committed(at), locked });
        }
        Ok(Reply::Outcomes(outcomes, at))
    }

    fn abort(&mut self, attempt: Attempt) -> Result<Reply, Refusal> {
        self.check_owned([&attempt.home])?;
        let verdict = if let Some(decision) = self.decisions.get(&attempt.id) {
            decision.verdict
        } else if self.is_expired(&attempt) {
            Verdict::Forgotten
        } else {
            self.record(Decision { attempt, verdict: Verdict::Aborted, locked: Vec::new() });
            Verdict::Aborted
        };
        Ok(Reply::Verdict(verdict))
    }

    fn resolve(&mut self, id: AttemptId, verdict: Verdict, keys: &[Key]) -> Result<Reply, Refusal> {
        self.check_owned(keys)?;
        for key in keys {
            if self.locks.get(key).is_some_and(|lock| lock.holder.id == id)
                && let (Some(lock), Verdict::Committed(at)) = (self.locks.remove(key), verdict)
            {
                self.header.clock.observe(at);
                lock.patch.into_iter().for_each(|patch| self.table.write(key, patch, at));
            }
        }
        self.resolve_span(id, verdict);
        Ok(Reply::Done)
    }

    fn clear(&mut self, span: &Span, now: Timestamp) -> Result<Reply, Refusal> {
        self.check_owned_span(span)?;
        self.check_not_held(&span.start)?;
        let at = self.header.clock.tick(now);
        self.remove_unlocked(span, at);
        Ok(Reply::Outcomes(Vec::new(), at))
    }

    /// Deletes a span's unlocked keys with their versions, so that no earlier time can be read.
    fn remove_unlocked(&mut self, span: &Span, at: Timestamp) {
        if self.table.entries_in(span).next().is_some() {
            self.table.remove_span(span, self.locks.keys());
            self.table.forgotten = self.table.forgotten.max(at);
            self.header.horizon = self.header.horizon.max(at);
        }
    }

    fn finish(&mut self, ids: &[AttemptId]) -> Reply {
        for id in ids {
            if let Some(decision) = self.decisions.remove(id) {
                self.record(Decision { locked: Vec::new(), ..decision });
            }
        }
        Reply::Done
    }

    fn record(&mut self, decision: Decision) {
        if decision.locked.is_empty() {
            self.expiry.insert((decision.attempt.deadline, decision.attempt.id));
        }
        self.decisions.insert(decision.attempt.id, decision);
    }

    /// Returns whether [`Command::Prune`] would drop a version.
    pub(crate) fn can_prune(&self, through: Timestamp) -> bool {
        !self.is_held() && self.table.next_expiry().is_some_and(|at| at <= through)
    }

    fn prune(&mut self, through: Timestamp) -> Reply {
        if self.can_prune(through) {
            self.header.horizon = self.header.horizon.max(through.min(self.header.clock.last()));
        }
        Reply::Done
    }

    fn collect_garbage(&mut self) {
        let now = self.header.clock.last();
        self.extension.queue.expire(now);
        self.drop_old_versions();

        while let Some(&(deadline, id)) = self.expiry.first()
            && deadline < now
        {
            self.expiry.pop_first();
            self.decisions.remove(&id);
        }
    }
}

/// Collects outcomes, and stops as soon as they are too large.
fn within_limit(outcomes: impl Iterator<Item = Outcome>) -> Result<Vec<Outcome>, Refusal> {
    let mut bytes = 0;
    let count = |outcome: Outcome| {
        bytes += outcome.bytes();
        if bytes > RESULT_BYTES_MAX { Err(Refusal::TooLarge) } else { Ok(outcome) }
    };
    outcomes.map(count).collect()
}
